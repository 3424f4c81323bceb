//! Delays a commit notification so that it can be piggybacked on the next entries.
//!
//! A follower learns what is committed from the next message with entries, or from a notification:
//! a message without entries. openraft sends a notification as soon as something is committed. At
//! that moment the clients do not know of the commit yet, and their next writes would carry the
//! same commit index. Without this module, each commit would cost a round trip to every follower,
//! and the next writes would wait for it.
//!
//! # Invariants
//! - A follower learns of a commit at most [`COALESCE_DELAY`] later than without this module,
//!   as far as the runtime's clock can measure it.
//! - Only a message without entries is dropped, and only if the next message says everything
//!   that it said.

use std::pin::pin;
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;

use crate::raft::types::TypeConfig;

/// How long a notification waits for the next message: the shortest time that the runtime's clock
/// can measure.
const COALESCE_DELAY: Duration = Duration::from_millis(1);

type Request = AppendEntriesRequest<TypeConfig>;

/// The same messages, without the notifications that the next message replaces. The first message
/// is always sent: it finds out whether the follower can be reached, and openraft waits for its
/// response before it sends the next one.
pub(super) fn coalesce_commit_notifications<S>(
    messages: S,
) -> impl Stream<Item = Request> + Send + Unpin + 'static
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let coalescer = Coalescer {
        messages: messages.fuse(),
        waiting: None,
        is_first: true,
    };
    Box::pin(stream::unfold(coalescer, |mut coalescer| async move {
        let message = coalescer.next_to_send().await?;
        Some((message, coalescer))
    }))
}

struct Coalescer<S> {
    messages: Fuse<S>,
    /// A message that arrived while a notification was delayed, and could not replace it.
    waiting: Option<Request>,
    is_first: bool,
}

impl<S: Stream<Item = Request> + Unpin> Coalescer<S> {
    /// The next message to send, or `None` at the end of the stream. A notification is held back
    /// for up to [`COALESCE_DELAY`], in case a later message replaces it.
    async fn next_to_send(&mut self) -> Option<Request> {
        let mut message = match self.waiting.take() {
            Some(message) => message,
            None => self.messages.next().await?,
        };
        let is_first = std::mem::take(&mut self.is_first);
        if is_first || !message.entries.is_empty() {
            return Some(message);
        }

        let mut delay = pin!(tokio::time::sleep(COALESCE_DELAY));
        while message.entries.is_empty() {
            // Both branches are cancel-safe: a message that has not come yet stays in the stream.
            let next = tokio::select! {
                biased;
                next = self.messages.next() => next,
                () = delay.as_mut() => None,
            };
            match next {
                // It continues at the same entry, so it says all that the notification said.
                Some(next) if next.prev_log_id == message.prev_log_id => message = next,
                next => {
                    self.waiting = next;
                    break;
                }
            }
        }
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;
    use crate::raft::types::{Entry, LogId, Vote, log_id};

    fn blank(index: u64) -> Entry {
        Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Blank,
            stamp: None,
        }
    }

    /// Entries after `prev` up to `last`, sent when `committed` was the commit index.
    fn message(prev: u64, last: u64, committed: u64) -> Request {
        Request {
            vote: Vote::new(1, 1),
            prev_log_id: Some(log_id(1, prev)),
            leader_commit: Some(log_id(1, committed)),
            entries: (prev + 1..=last).map(blank).collect(),
        }
    }

    /// The messages that are sent, as `prev+entries committed after milliseconds`.
    async fn sent(messages: impl Stream<Item = Request> + Send + Unpin + 'static) -> Vec<String> {
        let started = Instant::now();
        let lines = coalesce_commit_notifications(messages).map(|sent| {
            let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
            let prev = index(sent.prev_log_id);
            let committed = index(sent.leader_commit);
            let after = started.elapsed().as_millis();
            format!("{prev}+{} {committed} after {after}", sent.entries.len())
        });
        lines.collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn notification_is_piggybacked_on_the_next_entries() {
        let messages = [
            message(4, 5, 4),
            message(5, 5, 5),
            message(5, 7, 5),
            message(7, 7, 7),
        ];
        let sent = sent(stream::iter(messages)).await;
        assert_eq!(sent, ["4+1 4 after 0", "5+2 5 after 0", "7+0 7 after 0"]);
    }

    #[tokio::test(start_paused = true)]
    async fn lone_notification_is_sent_after_the_delay() {
        let (to, mut from) = mpsc::unbounded_channel();
        let messages = stream::poll_fn(move |context| from.poll_recv(context));
        let feed = async move {
            to.send(message(4, 4, 4)).unwrap();
            to.send(message(4, 4, 4)).unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
            to.send(message(4, 5, 4)).unwrap();
        };
        let (sent, ()) = tokio::join!(sent(messages), feed);
        assert_eq!(sent, ["4+0 4 after 0", "4+0 4 after 1", "4+1 4 after 10"]);
    }

    #[tokio::test(start_paused = true)]
    async fn notification_is_not_dropped_for_another_position() {
        let sent = sent(stream::iter([
            message(8, 9, 5),
            message(9, 9, 5),
            message(3, 4, 5),
        ]))
        .await;
        assert_eq!(sent, ["8+1 5 after 0", "9+0 5 after 0", "3+1 5 after 0"]);
    }
}
