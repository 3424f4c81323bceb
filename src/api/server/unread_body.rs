//! Finds the body of a request that was refused before all of it was read.
//!
//! In HTTP/2, a response before the end of its request resets the stream. That is valid (RFC 9113,
//! section 8.1), but older releases of curl then drop the response, and report a framing error.
//! In HTTP/1, it ends the connection. Unless the response says so, the client may send its next
//! request there, and lose it.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use tokio::sync::oneshot;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
const DISCARD_MAX_BYTES: usize = 8 << 20;

/// Gets a body back when its handler has dropped it.
pub(super) struct UnreadBody(oneshot::Receiver<Body>);

/// Wraps `body`, so that what its handler leaves unread is not dropped.
pub(super) fn intercept(body: &mut Body) -> UnreadBody {
    let (sender, receiver) = oneshot::channel();
    *body = Body::new(LentBody {
        body: std::mem::take(body),
        owner: Some(sender),
    });
    UnreadBody(receiver)
}

impl UnreadBody {
    /// Whether the handler has dropped the body before its end.
    pub(super) fn is_abandoned(&mut self) -> bool {
        self.0.try_recv().is_ok_and(|body| !body.is_end_stream())
    }

    /// Reads and drops the rest of the body, unless the handler still has it.
    pub(super) async fn discard(mut self) {
        let Ok(body) = self.0.try_recv() else { return };
        let mut body = Limited::new(body, DISCARD_MAX_BYTES);
        let read = async { while let Some(Ok(_)) = body.frame().await {} };
        // After the timeout, the response is sent anyway.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
    }
}

struct LentBody {
    body: Body,
    owner: Option<oneshot::Sender<Body>>,
}

impl Drop for LentBody {
    fn drop(&mut self) {
        if let Some(owner) = self.owner.take() {
            // There is no receiver if the request has succeeded or was cancelled.
            drop(owner.send(std::mem::take(&mut self.body)));
        }
    }
}

impl HttpBody for LentBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
