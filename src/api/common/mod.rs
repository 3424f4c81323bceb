//! What requests and responses of both APIs consist of: errors, headers, parameters and fields.

pub(crate) mod error;
pub(crate) mod fields;
pub(crate) mod headers;
pub(crate) mod json_schema;
pub(crate) mod on_drop;
pub(crate) mod params;
pub(crate) mod paths;
pub(crate) mod plan;
pub(crate) mod proposal_messages;
pub(crate) mod receipt;
pub(crate) mod request_trace;
