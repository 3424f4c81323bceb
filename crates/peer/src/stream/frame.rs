//! The frames of a stream, and how both ends read and write them.
//!
//! ```text
//! length:u32 (big endian) | Frame (protobuf)
//! ```

use std::collections::VecDeque;
use std::io;
use std::sync::Mutex;

use bitacora_os::lock;
use bytes::{BufMut, Bytes};
use futures_util::StreamExt;
use prost::{Message, Oneof};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

/// The most bytes of a body in one frame.
pub(super) const DATA_MAX_BYTES: usize = 32 << 10;
/// Allows for the head of a request.
const FRAME_MAX_BYTES: usize = DATA_MAX_BYTES + (2 << 10);
/// About so many bytes are written at a time.
const BUFFER_BYTES: usize = 64 << 10;
/// While so many messages wait to be written, an [`Outbox`] is full.
const QUEUED_MAX: usize = 256;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Frame {
    /// Of the request. The ids of a stream rise.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// `None` if the frame continues a body.
    #[prost(oneof = "Kind", tags = "2, 3, 4, 5")]
    pub kind: Option<Kind>,
    /// The next bytes of the body.
    #[prost(bytes = "bytes", tag = "6")]
    pub data: Bytes,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Kind {
    #[prost(message, tag = "2")]
    Request(RequestStart),
    #[prost(message, tag = "3")]
    Response(ResponseStart),
    /// The client no longer waits for this request.
    #[prost(message, tag = "4")]
    Cancel(()),
    /// The server handles neither this request nor a later one.
    #[prost(message, tag = "5")]
    GoAway(()),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RequestStart {
    #[prost(uint64, tag = "1")]
    pub body_bytes: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub head: Bytes,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct ResponseStart {
    #[prost(uint64, tag = "1")]
    pub body_bytes: u64,
    #[prost(uint32, tag = "2")]
    pub status: u32,
}

impl Frame {
    /// A frame with a whole body. The [`Outbox`] splits it if it is too long.
    pub(super) const fn new(id: u64, kind: Kind, data: Bytes) -> Self {
        Self {
            id,
            kind: Some(kind),
            data,
        }
    }
}

/// The error for bytes that no node would send. It ends the stream.
pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

pub(super) struct FrameReader<R>(FramedRead<R, LengthDelimitedCodec>);

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(reader: R) -> Self {
        let codec = LengthDelimitedCodec::builder()
            .max_frame_length(FRAME_MAX_BYTES)
            .new_codec();
        Self(FramedRead::new(reader, codec))
    }

    /// `None` if the other end has closed the stream. Cancel-safe.
    pub(super) async fn next(&mut self) -> io::Result<Option<Frame>> {
        // One read may hold thousands of frames, and other tasks must run between them.
        consume_budget().await;
        let Some(bytes) = self.0.next().await.transpose()? else {
            return Ok(None);
        };
        let frame = Frame::decode(bytes.freeze())?;
        if frame.kind.is_none() && frame.data.is_empty() {
            return Err(invalid("a frame is empty"));
        }
        Ok(Some(frame))
    }
}

/// A body while it arrives. It has a buffer of its own, so that it keeps no read buffer alive.
pub(super) struct PartialBody {
    received: Vec<u8>,
    length: usize,
}

impl PartialBody {
    /// Allocates `length` bytes, which the caller must have admitted.
    pub(super) fn new(length: usize) -> Self {
        Self {
            received: Vec::with_capacity(length),
            length,
        }
    }

    /// Adds the data of a frame. Returns the body if that has completed it.
    pub(super) fn extend(&mut self, data: &[u8]) -> io::Result<Option<Bytes>> {
        if self.received.len().saturating_add(data.len()) > self.length {
            return Err(invalid("a body is longer than its first frame has said"));
        }
        self.received.extend_from_slice(data);
        let is_complete = self.received.len() == self.length;
        Ok(is_complete.then(|| std::mem::take(&mut self.received).into()))
    }
}

/// The messages that wait to be written. They begin in order, and then take turns frame by frame.
#[derive(Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    added: Notify,
    taken: Notify,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Frame>,
    is_finished: bool,
}

impl Outbox {
    pub(super) fn push(&self, message: Frame) {
        lock(&self.queue).messages.push_back(message);
        self.added.notify_one();
    }

    /// Removes what is left of a message. True if something was left: then the other end cannot
    /// have all of it.
    pub(super) fn withdraw(&self, id: u64) -> bool {
        let messages = &mut lock(&self.queue).messages;
        let position = messages.iter().position(|message| message.id == id);
        position.and_then(|at| messages.remove(at)).is_some()
    }

    /// Lets [`Self::write_to`] end when all messages are written.
    pub(super) fn finish(&self) {
        lock(&self.queue).is_finished = true;
        self.added.notify_one();
    }

    /// Waits while the outbox is full. Cancel-safe.
    pub(super) async fn wait_for_room(&self) {
        while lock(&self.queue).messages.len() >= QUEUED_MAX {
            self.taken.notified().await;
        }
    }

    /// Writes messages as they are added, until [`Self::finish`].
    pub(super) async fn write_to(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut buffer = Vec::new();
        loop {
            let is_finished = lock(&self.queue).is_finished;
            buffer.clear();
            self.fill(&mut buffer);
            if !buffer.is_empty() {
                self.taken.notify_one();
                writer.write_all(&buffer).await?;
                writer.flush().await?;
            } else if is_finished {
                return writer.shutdown().await;
            } else {
                self.added.notified().await;
            }
        }
    }

    fn fill(&self, buffer: &mut Vec<u8>) {
        while buffer.len() < BUFFER_BYTES
            && let Some(frame) = self.next_frame()
        {
            let length = frame.encoded_len();
            debug_assert!(length <= FRAME_MAX_BYTES, "the head of a request is short");
            buffer.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
            // Encoding fails only if the buffer is full, and a vector grows.
            let _ = frame.encode(buffer);
        }
    }

    fn next_frame(&self) -> Option<Frame> {
        let messages = &mut lock(&self.queue).messages;
        let mut frame = messages.pop_front()?;
        if frame.data.len() > DATA_MAX_BYTES {
            messages.push_back(Frame {
                id: frame.id,
                kind: None,
                data: frame.data.split_off(DATA_MAX_BYTES),
            });
        }
        Some(frame)
    }
}
