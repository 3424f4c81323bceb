//! The headers that several files use.

use axum::http::HeaderName;
use bitacora_telemetry::traces;

/// The media type of gRPC. Clients may add the format of the messages.
pub(crate) const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// The id that a client gives to a write, so that it can send the write again.
pub(crate) const IDEMPOTENCY_KEY_HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// How long ago the first attempt of a write was sent.
pub(crate) const WRITE_AGE_HEADER: HeaderName = HeaderName::from_static("bitacora-write-age-ms");

/// The reason that a client gives for a write.
pub(crate) const MESSAGE: HeaderName = HeaderName::from_static("bitacora-message");

/// The trace that the client's request belongs to.
pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static(traces::TRACEPARENT);

/// The log index that the response is about.
pub(crate) const INDEX: HeaderName = HeaderName::from_static("bitacora-index");
/// The term of the log entry, or else of the responding node.
pub(crate) const TERM: HeaderName = HeaderName::from_static("bitacora-term");
/// The error code of every error, so that a forwarding node need not parse the body.
pub(crate) const ERROR_CODE: HeaderName = HeaderName::from_static("bitacora-error-code");

/// Of a forwarded request: the name of the forwarding node. A forwarded request is not forwarded
/// again.
pub(crate) const FORWARDED_BY: HeaderName = HeaderName::from_static("bitacora-forwarded");
/// Of a forwarded request: its tenant.
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("bitacora-forwarded-for");
/// Of a forwarded request: the cluster and the raft id of the node that it is for. Another node may
/// have this address by now.
pub(crate) const ADDRESSEE: HeaderName = HeaderName::from_static("bitacora-addressee");
/// The code of a gRPC status.
pub(crate) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// Its message, percent-encoded.
pub(crate) const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// Its details, in base64.
pub(crate) const GRPC_DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");
