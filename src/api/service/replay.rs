//! Frees the memory of an output while its client does not read, and builds it again afterwards.
//!
//! A client may pause within a message, so the rest must continue the bytes that it has. The history
//! never changes, so the same entries give the same bytes again, and those that were sent are
//! skipped. A checksum confirms that. If it differs, the stream breaks, and the client resumes.

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bitacora_admission::Budget;
use bitacora_os::lock;
use bitacora_tasks::{OnError, StopToken, Tasks, Worker};
use bytes::Bytes;
use futures_util::stream::{BoxStream, Peekable};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::store::StoreError;

/// A connection gets at most this much at a time, and keeps it while its client does not read.
pub(crate) const SLICE_BYTES: usize = 32 << 10;
/// An output is dropped after its client has read nothing for so long. This doubles each time, so a
/// slow client causes few replays, but only while other streams do not wait for the memory.
const PATIENCE: Duration = Duration::from_millis(100);

/// Output that is produced lazily as the client reads it. An error after the first chunk may be
/// within a message, so it breaks the stream.
pub(crate) type Chunks = BoxStream<'static, Result<Bytes, StoreError>>;

/// Builds an output again, from its beginning.
pub(crate) type Replay = Box<dyn Fn() -> Chunks + Send + Sync>;

/// The length and the checksum of the beginning of an output.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Prefix {
    length: usize,
    crc: u32,
}

impl Prefix {
    fn extend(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }
}

/// The rest of an output.
struct Unsent {
    /// The rest of the current chunk.
    chunk: Bytes,
    later: Peekable<Chunks>,
    last_read: Instant,
}

impl Unsent {
    fn new(chunks: Chunks, budget: Budget) -> Self {
        let charged = chunks.map_ok(move |chunk| budget.hold(chunk));
        Self {
            chunk: Bytes::new(),
            later: charged.boxed().peekable(),
            last_read: Instant::now(),
        }
    }

    /// The next bytes, at most `max_bytes`; `None` at the end.
    async fn take(&mut self, max_bytes: usize) -> Result<Option<Bytes>, StoreError> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.later.try_next().await? else {
                return Ok(None);
            };
            self.chunk = chunk;
        }
        Ok(Some(self.chunk.split_to(max_bytes.min(self.chunk.len()))))
    }

    /// Whether nothing follows. A read that was begun and left would keep its place among the scans
    /// of its tenant, so this waits for the next chunk.
    async fn is_at_end(&mut self) -> bool {
        self.chunk.is_empty() && Pin::new(&mut self.later).peek().await.is_none()
    }
}

/// Has the rest of an output only while that waits for the client.
type Slot = Mutex<Option<Unsent>>;

struct Sender {
    slot: Arc<Slot>,
    sent: Prefix,
    /// Everything was sent, so a replay, which may fail, would only find the end.
    is_finished: bool,
    replay: Replay,
    budget: Budget,
}

impl Sender {
    async fn next_slice(mut self) -> Result<Option<(Bytes, Self)>, StoreError> {
        if self.is_finished {
            return Ok(None);
        }
        let waiting = lock(&self.slot).take();
        let mut unsent = match waiting {
            Some(unsent) => unsent,
            None => self.rebuild().await?,
        };
        // A copy, because the slice would keep its whole chunk in memory.
        let taken = unsent.take(SLICE_BYTES).await?;
        let Some(slice) = taken.map(|slice| Bytes::copy_from_slice(&slice)) else {
            return Ok(None);
        };
        self.sent.extend(&slice);
        self.is_finished = unsent.is_at_end().await;
        unsent.last_read = Instant::now();
        *lock(&self.slot) = Some(unsent);
        Ok(Some((slice, self)))
    }

    async fn rebuild(&self) -> Result<Unsent, StoreError> {
        let mut unsent = Unsent::new((self.replay)(), self.budget.clone());
        let mut skipped = Prefix::default();
        while skipped.length < self.sent.length
            && let Some(bytes) = unsent.take(self.sent.length - skipped.length).await?
        {
            skipped.extend(&bytes);
        }
        if skipped != self.sent {
            return Err(StoreError::Internal {
                reason: "a stream cannot continue the message in which it has paused, for example after an erasure".to_owned(),
            });
        }
        Ok(unsent)
    }
}

/// The same bytes as `chunks`, in slices. While the client does not read, only `replay` is kept.
pub(crate) fn release_while_unread(
    tasks: &Tasks,
    budget: Budget,
    chunks: Chunks,
    replay: Replay,
) -> Chunks {
    let slot = Arc::new(Mutex::new(Some(Unsent::new(chunks, budget.clone()))));
    // A connection does not poll a body that its client does not read, so this needs a task.
    let release = release_after_pauses(Arc::downgrade(&slot), budget.clone(), tasks.stop_token());
    tasks.spawn_on(&Worker::current(), "unread-output", OnError::Log, release);
    let sender = Sender {
        slot,
        sent: Prefix::default(),
        is_finished: false,
        replay,
        budget,
    };
    stream::try_unfold(sender, Sender::next_slice).boxed()
}

async fn release_after_pauses(slot: Weak<Slot>, budget: Budget, stop: StopToken) {
    let mut patience = PATIENCE;
    while stop.sleep(PATIENCE).await
        && let Some(slot) = slot.upgrade()
    {
        // Asking for memory may evict a larger tenant, so only a stream that holds some does it.
        if lock(&slot).is_some() && !budget.has_memory() {
            patience = PATIENCE;
        }
        let released = lock(&slot).take_if(|unsent| unsent.last_read.elapsed() >= patience);
        if released.is_some() {
            patience *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    fn sender(chunks: Chunks, replay: Replay) -> Sender {
        Sender {
            slot: Arc::new(Mutex::new(Some(Unsent::new(chunks, Budget::default())))),
            sent: Prefix::default(),
            is_finished: false,
            replay,
            budget: Budget::default(),
        }
    }

    /// Reads one slice of three, drops the rest, and reads on from a replay with these chunks.
    async fn read_with_a_pause(
        original: &Bytes,
        replayed: Vec<Bytes>,
    ) -> Result<Vec<u8>, StoreError> {
        let chunks = |chunks: Vec<Bytes>| stream::iter(chunks).map(Ok).boxed();
        let replay = Box::new(move || chunks(replayed.clone()));
        let sender = sender(chunks(vec![original.clone()]), replay);
        let (first, sender) = sender.next_slice().await?.unwrap();
        lock(&sender.slot).take();
        let rest: Vec<_> = stream::try_unfold(sender, Sender::next_slice)
            .try_collect()
            .await?;
        Ok([first.to_vec(), rest.concat()].concat())
    }

    #[tokio::test]
    async fn a_replay_continues_an_output_only_if_it_begins_with_the_bytes_that_were_sent() {
        let original: Bytes = (0..=250).cycle().take(3 * SLICE_BYTES).collect();
        let in_other_chunks = vec![original.slice(..7), Bytes::new(), original.slice(7..)];
        assert_eq!(
            read_with_a_pause(&original, in_other_chunks).await.unwrap(),
            original
        );
        for different in [original.slice(1..), original.slice(..7)] {
            assert!(read_with_a_pause(&original, vec![different]).await.is_err());
        }
    }

    #[tokio::test]
    async fn no_read_is_in_progress_while_a_slice_waits_for_the_client() {
        static SCANS: Semaphore = Semaphore::const_new(1);
        let chunks = stream::iter(["first", "second"]).then(async |text| {
            let _permit = SCANS.acquire().await;
            tokio::task::yield_now().await;
            Ok(Bytes::from(text))
        });
        let sender = sender(chunks.boxed(), Box::new(|| stream::empty().boxed()));
        let _waiting = sender.next_slice().await.unwrap();
        assert_eq!(SCANS.available_permits(), 1);
    }
}
