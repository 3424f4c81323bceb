//! Streams a view of the state to a client: a backup, or a snapshot for etcd.
//!
//! A separate thread encodes the view, one or two chunks ahead of the client. If the client reads
//! nothing, `serve` closes the connection, which ends the thread too. If the client reads too
//! slowly, the transfer is aborted (`send_timeout`), so that the client does not block others. It
//! is also aborted if the values that only it keeps in memory exceed the budget of its request.

use std::io;
use std::time::Duration;

use bitacora_admission::{Budget, Class, Permit, WorkPermit};
use bitacora_state::command::txn::KeyRange;
use bitacora_types::Index;
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::store::{CORRUPT_BACKUP_ADVICE, ErrorCode, RetainedValues, verify_chunks};

/// How often the memory of a transfer is charged while its client reads nothing.
const CHARGE_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a transfer, in addition to the time for its length.
const SEND_TIMEOUT_BASE: Duration = Duration::from_mins(1);
/// The lowest average speed at which a client may read.
const RATE_MIN_BYTES_PER_S: u64 = 64 << 10;
/// Chunks that are buffered for the client.
const BUFFERED_CHUNKS: usize = 2;

/// Marks a response whose client may stop reading for long, because it uploads what it has read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SlowReader;

/// A transfer has ended before its last chunk. Its cause is logged where it occurs, if an operator
/// needs to know it.
#[derive(Debug)]
pub(crate) struct Aborted;

/// The right to keep an old version of the state in memory.
pub(crate) struct Transfer {
    app: App,
    access: Access,
    permit: WorkPermit,
    memory: Permit,
}

impl Transfer {
    /// Call this before taking the view.
    ///
    /// # Errors
    /// `overloaded` if this node already sends as many backups as it may, or the tenant has no
    /// memory left.
    pub(crate) async fn admit(
        app: &App,
        access: &Access,
        budget: &Budget,
    ) -> Result<Self, ApiError> {
        let permit = app
            .admission
            .acquire_bulk_transfer(Class::LongLived, Instant::now())
            .await;
        let permit = permit.map_err(|_| {
            let detail =
                "this node is already sending two backups; ask another node, or try again later";
            ApiError::new(ErrorCode::Overloaded, detail).with_retry_after(Duration::from_secs(5))
        })?;
        Ok(Self {
            app: app.clone(),
            access: access.clone(),
            permit,
            memory: budget.acquire(0)?,
        })
    }

    /// Runs `encode` on another thread, for a view of about `length` bytes that was just taken
    /// after the entry `at`. The stream ends with an error if the transfer is aborted, or the
    /// token is revoked. It counts as a backup if it is complete and `is_current`.
    pub(crate) fn start<T: Send + 'static>(
        self,
        at: Index,
        length: u64,
        is_current: bool,
        encode: impl FnOnce(&mut ChunkSender<T>) -> Result<(), Aborted> + Send + 'static,
    ) -> impl Stream<Item = io::Result<T>> + Send + 'static {
        let Self {
            app,
            access,
            permit,
            memory,
        } = self;
        app.caches
            .audit
            .log_read("backup", &access, &KeyRange::all());
        let (sender, mut receiver) = mpsc::channel(BUFFERED_CHUNKS);
        let retained = RetainedValues::new(&app.store, at);
        let deadline = Instant::now() + send_timeout(length);
        let mut sender = ChunkSender {
            retained,
            memory,
            sender,
            deadline,
        };
        let metrics = app.metrics.clone();
        let taken_unix_ms = app.store.wall_unix_ms();
        let encoding = app.tasks.spawn_blocking("backup", move || {
            let _permit = permit;
            encode(&mut sender)?;
            if is_current {
                metrics.state.backup_timestamp.set_unix_ms(taken_unix_ms);
            }
            Ok(())
        });
        let revoked = async move { access.wait_until_revoked(&app).await };
        let final_error = encoding.map(|encoded| match encoded {
            Ok(Ok(())) => None,
            Ok(Err(Aborted)) | Err(_) => Some(Err(io::Error::other("the backup was aborted"))),
        });
        let chunks = stream::poll_fn(move |cx| receiver.poll_recv(cx)).take_until(revoked);
        chunks
            .map(Ok)
            .chain(stream::once(final_error).filter_map(std::future::ready))
    }
}

/// Verifies the chunks of a backup while it passes them to `send`. The last one is passed only if
/// the backup is valid, so that a client never gets a corrupt one in full. Blocks.
///
/// # Errors
/// `send` has failed, or the backup cannot be read or is corrupt.
pub(crate) fn send_verified(
    chunks: impl Iterator<Item = io::Result<Bytes>>,
    mut send: impl FnMut(Bytes) -> Result<(), Aborted>,
) -> Result<(), Aborted> {
    // Each chunk is sent only when the next one arrives, so the last one stays here until the
    // verifier has finished.
    let mut held_back = None;
    let mut is_aborted = false;
    let verified = verify_chunks(chunks.take_while(|chunk| {
        // The verifier reports an error of the source.
        let Ok(chunk) = chunk else { return true };
        if let Some(previous) = held_back.replace(chunk.clone()) {
            is_aborted = send(previous).is_err();
        }
        !is_aborted
    }));
    match verified {
        Ok(summary) => {
            if summary.history.is_some_and(|history| history.is_damaged) {
                tracing::warn!(
                    event = "backup_history_damaged",
                    "a backup lacks older records"
                );
            }
            send(held_back.ok_or(Aborted)?)
        }
        // The verifier has seen only a part of the backup.
        Err(_) if is_aborted => Err(Aborted),
        Err(error) => {
            tracing::error!(event = "backup_failed", %error, "{CORRUPT_BACKUP_ADVICE}");
            Err(Aborted)
        }
    }
}

/// Maximum time to send `length` bytes.
fn send_timeout(length: u64) -> Duration {
    SEND_TIMEOUT_BASE.saturating_add(Duration::from_secs(length / RATE_MIN_BYTES_PER_S))
}

/// Passes the chunks of a transfer to its response.
pub(crate) struct ChunkSender<T> {
    retained: RetainedValues,
    memory: Permit,
    sender: mpsc::Sender<T>,
    deadline: Instant,
}

impl<T> ChunkSender<T> {
    /// Blocks until the response has room for the chunk.
    ///
    /// # Errors
    /// The client has disconnected or reads too slowly, or the values that only this transfer keeps
    /// in memory exceed its budget.
    pub(crate) fn send(&mut self, chunk: T) -> Result<(), Aborted> {
        Handle::current().block_on(self.charge_and_send(chunk))
    }

    async fn charge_and_send(&mut self, chunk: T) -> Result<(), Aborted> {
        while Instant::now() < self.deadline {
            let bytes = usize::try_from(self.retained.bytes()).unwrap_or(usize::MAX);
            if self.memory.resize(bytes).is_err() {
                tracing::warn!(
                    event = "backup_aborted",
                    retained_bytes = bytes,
                    "writes have replaced too many keys while a backup was sent; read it faster, \
                     or give the node more memory"
                );
                return Err(Aborted);
            }
            if let Ok(slot) = timeout(CHARGE_INTERVAL, self.sender.reserve()).await {
                // The channel closes when the response is dropped.
                slot.map_err(|_| Aborted)?.send(chunk);
                return Ok(());
            }
        }
        Err(Aborted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_may_take_a_minute_and_a_second_more_for_each_64_kib() {
        assert_eq!(send_timeout(100), Duration::from_mins(1));
        assert_eq!(send_timeout(64 << 20), Duration::from_secs(1084));
    }
}
