//! Estimates the memory in which h2 keeps what the requests of a connection have not read yet.

use std::sync::atomic::{AtomicUsize, Ordering};

/// How much of a request a client may send before the node has read it. The largest value takes
/// three round trips.
pub(super) const STREAM_WINDOW_BYTES: u32 = 512 << 10;
/// How much a client may send on all streams together. h2 counts each unread short message as 256
/// bytes, and closes the connection when the sum reaches half of this window. The keep-alives in
/// one full stream count as about 15 MiB.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// Memory of a frame in h2's queue, besides its payload.
const FRAME_BYTES: usize = 280;
/// The most that one stream can have in the queue, in short frames.
const STREAM_MAX_BYTES: usize = 40 * STREAM_WINDOW_BYTES as usize;
/// Memory of a stream in h2's table.
const STREAM_BYTES: usize = 512;

/// The frames that have arrived, less those that requests have read.
#[derive(Default)]
pub(super) struct UnreadInput(AtomicUsize);

impl UnreadInput {
    /// A `DATA` frame has arrived.
    pub(super) fn receive(&self, payload_bytes: usize) {
        self.0
            .fetch_add(frame_bytes(payload_bytes), Ordering::Relaxed);
    }

    /// A request has read a `DATA` frame.
    pub(super) fn consume(&self, payload_bytes: usize) {
        let less = |bytes: usize| Some(bytes.saturating_sub(frame_bytes(payload_bytes)));
        // Cannot fail, because `less` always returns a value.
        let _ = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// The memory of this many open streams and their unread frames. The frames of a request that
    /// has ended are never read, so the count is first capped at what the windows can hold.
    pub(super) fn buffered_bytes(&self, streams: u32) -> usize {
        let streams = streams as usize;
        let max = streams
            .saturating_mul(STREAM_MAX_BYTES)
            .min(2 * CONNECTION_WINDOW_BYTES as usize);
        let unread = self.0.fetch_min(max, Ordering::Relaxed).min(max);
        unread + streams * STREAM_BYTES
    }
}

const fn frame_bytes(payload_bytes: usize) -> usize {
    if payload_bytes == 0 {
        0
    } else {
        payload_bytes + FRAME_BYTES
    }
}
