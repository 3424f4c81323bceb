//! The result of a handler: a typed message from this node, or the leader's encoded response.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use tokio::time::Instant;

use super::budget::ResponseBudget;
use super::encoding::{Encoding, Message};
use super::method::{Method, ResultKind};
use super::status::Status;
use crate::api::app::App;
use crate::store::StoreError;

/// A larger response is encoded on a blocking thread.
const INLINE_MAX_BYTES: usize = 1 << 20;

pub(super) enum Reply<T> {
    Local {
        message: T,
        headers: HeaderMap,
        /// Holds the memory of a message with keys until it is encoded.
        budget: Option<ResponseBudget>,
    },
    /// In the encoding of the request: the leader's message or status, or a large range.
    Encoded(Response),
}

impl<T: Message> Reply<T> {
    pub(super) fn new(message: T) -> Self {
        Self::Local {
            message,
            headers: HeaderMap::new(),
            budget: None,
        }
    }

    /// The message, for another handler. Decodes it only if it comes from the leader.
    pub(super) async fn into_message(self) -> Result<T, Status> {
        match self {
            Self::Local { message, .. } => Ok(message),
            Self::Encoded(response) if response.status().is_success() => {
                let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
                // A body that cannot be read becomes empty, which is not a valid frame.
                Ok(Encoding::Grpc.decode(&body.unwrap_or_default())?)
            }
            Self::Encoded(response) => Err(Status::from_trailers(response.headers())),
        }
    }

    /// Encodes the message for the client.
    pub(super) async fn into_response(
        self,
        app: &App,
        method: Method,
        encoding: Encoding,
    ) -> Result<Response, Status> {
        let (message, mut headers, budget) = match self {
            Self::Local {
                message,
                headers,
                budget,
            } => (message, headers, budget),
            Self::Encoded(response) => return Ok(response),
        };
        let encode = move || match method.spec().kind {
            ResultKind::Stream => encoding.encode_stream_item(&message),
            ResultKind::Read | ResultKind::Write | ResultKind::Recipe => encoding.encode(&message),
        };
        let body = match budget {
            Some(budget) if budget.estimated_bytes() > INLINE_MAX_BYTES => {
                // The permit limits the threads, each of which keeps memory of its own. A write
                // must get its response, so after the deadline the message is encoded without it.
                let deadline = Instant::now() + app.config.limits.request_timeout;
                let _permit = Box::pin(budget.acquire_scan(deadline)).await;
                // The budget moves to the thread, so that the message stays charged while it is
                // encoded. Afterwards the server charges the body instead.
                let task = app
                    .tasks
                    .spawn_blocking("etcd-encode", move || (encode(), budget));
                let (body, _) = task.await.map_err(|error| StoreError::Internal {
                    reason: error.to_string(),
                })?;
                body
            }
            _ => encode(),
        };
        headers.insert(CONTENT_TYPE, encoding.content_type());
        let mut response = Response::new(body.into());
        *response.headers_mut() = headers;
        Ok(response)
    }
}
