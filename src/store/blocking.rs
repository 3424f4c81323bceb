//! Reads that take long or wait for the disk. They run on other threads, a few for each tenant.

use std::sync::Arc;
use std::time::Duration;

use bitacora_admission::{Budget, WorkPermit};
use bitacora_state::{Load, ReadError, StateView};
use bitacora_types::{IndexEntry, Key};
use futures_util::{Stream, StreamExt, stream};
use itertools::Itertools;
use tokio::time::{Instant, timeout_at};

use super::{ErrorCode, Store, StoreError};

/// The deadline of each read for a stream.
pub const STREAM_READ_TIMEOUT: Duration = Duration::from_mins(1);
/// A batch ends after this many bytes.
const BATCH_BYTES: usize = 64 << 10;
/// What an item counts in a batch, besides its key and its value.
const ITEM_BYTES: usize = 64;

impl Store {
    /// The same store, for a thread that may wait for the disk.
    #[must_use]
    pub fn blocking(&self) -> Self {
        Self {
            may_block: true,
            ..self.clone()
        }
    }

    /// The current state. It reads from disk only if this store may block.
    pub(super) fn view(&self) -> StateView {
        let view = self.inner.consensus.raft.view();
        if self.may_block {
            view.blocking()
        } else {
            view
        }
    }

    /// Runs a read outside of the runtime's thread. `read` should take its view itself: while it
    /// waits, a view would keep old versions of keys in memory.
    ///
    /// # Errors
    /// [`StoreError::Exhausted`] if the tenant's earlier reads have not ended by the deadline, and
    /// those of [`Self::run_with_permit`].
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        budget: &Budget,
        deadline: Instant,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = Arc::new(budget.acquire_scan(deadline).await?);
        self.run_with_permit(&permit, deadline, read).await
    }

    /// Like [`Self::run_blocking`], with a permit from [`Budget::acquire_scan`].
    ///
    /// # Errors
    /// [`StoreError::ReadTimeout`] at the deadline, although `read` continues.
    /// [`StoreError::Internal`] if its task fails, for example by a panic.
    pub async fn run_with_permit<T: Send + 'static>(
        &self,
        permit: &Arc<WorkPermit>,
        deadline: Instant,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = permit.clone();
        let store = self.blocking();
        let task = move || {
            // Kept to the end of the read, also if the client has gone.
            let _permit = permit;
            read(&store)
        };
        let running = self
            .inner
            .tasks
            .with_panics_isolated()
            .spawn_blocking("long-read", task);
        match timeout_at(deadline, running).await {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(failure)) => Err(StoreError::Internal {
                reason: failure.to_string(),
            }),
            Err(_elapsed) => Err(StoreError::ReadTimeout {
                reason: "there is much to scan, or the disk is slow".to_owned(),
            }),
        }
    }

    /// Runs a short read here, and again on another thread if it needs the disk.
    ///
    /// # Errors
    /// Those of `read`, and those of [`Self::run_blocking`].
    pub async fn run_cached_first<T: Send + 'static>(
        &self,
        budget: &Budget,
        deadline: Instant,
        read: impl Fn(&Self) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, StoreError> {
        match read(self) {
            // Boxed: keeps the future of a request small.
            Err(ReadError::NotCached) => {
                Ok(Box::pin(self.run_blocking(budget, deadline, read)).await??)
            }
            found => Ok(found?),
        }
    }

    /// Loads the values of entries from the index or the history.
    ///
    /// # Errors
    /// [`ReadError::NotCached`] if a value is on disk and this store may not block.
    /// [`ReadError::Damaged`] or [`ReadError::Removed`] if its table is damaged or gone.
    pub fn try_load<T: Load>(&self, item: &T) -> Result<T::Loaded, ReadError> {
        if !self.may_block {
            return self.with_state(|state| item.load(state.values()));
        }
        // The state must not stay locked while the disk is read.
        let values = self.with_state(|state| state.values().clone());
        item.load(&values.with_blocking(true))
    }

    /// Loads values, and charges them while they come from disk.
    ///
    /// # Errors
    /// [`StoreError::Exhausted`] if the tenant has no memory for the values,
    /// [`StoreError::Damaged`] if one is damaged, [`StoreError::Overloaded`] if one was pruned
    /// meanwhile, and those of [`Self::run_blocking`].
    pub async fn load<T>(
        &self,
        budget: &Budget,
        deadline: Instant,
        item: T,
    ) -> Result<T::Loaded, StoreError>
    where
        T: Load<Loaded: Send> + Send + 'static,
    {
        match self.try_load(&item) {
            Err(ReadError::NotCached) => {}
            loaded => return Ok(loaded?),
        }
        let _permit = budget.acquire(item.content_bytes())?;
        let read = move |store: &Self| store.try_load(&item);
        Ok(Box::pin(self.run_blocking(budget, deadline, read)).await??)
    }

    /// Whether a value is in a table that is known to be damaged, and cannot be read.
    pub async fn is_damaged(&self, budget: &Budget, key: &Key, entry: &IndexEntry) -> bool {
        if entry.reference().is_none() || !self.with_state(|state| state.values().is_suspect(entry))
        {
            return false;
        }
        let item = (key.clone(), entry.clone());
        let deadline = Instant::now() + STREAM_READ_TIMEOUT;
        self.load(budget, deadline, item)
            .await
            .is_err_and(|error| error.code() == ErrorCode::DataDamaged)
    }

    /// Loads each batch when the stream is polled for it. A slow client keeps no view: the history
    /// has the values that are replaced meanwhile. The caller charges the memory of one batch.
    pub fn load_batches<T, I>(
        &self,
        budget: &Budget,
        batches: I,
    ) -> impl Stream<Item = Result<T::Loaded, StoreError>> + use<T, I>
    where
        T: Load<Loaded: Send> + Send + 'static,
        I: IntoIterator<Item = T>,
    {
        let store = self.clone();
        let budget = budget.clone();
        stream::iter(batches).then(move |batch| {
            let store = store.clone();
            let budget = budget.clone();
            let deadline = Instant::now() + STREAM_READ_TIMEOUT;
            async move {
                store
                    .run_cached_first(&budget, deadline, move |store| store.try_load(&batch))
                    .await
            }
        })
    }
}

/// Splits a list for [`Store::load_batches`].
pub fn into_batches<T: Load>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    items.into_iter().batching(|rest| {
        let mut bytes = 0;
        let batch = rest.take_while_inclusive(|item| {
            bytes += ITEM_BYTES + item.content_bytes();
            bytes < BATCH_BYTES
        });
        let batch = batch.collect_vec();
        (!batch.is_empty()).then_some(batch)
    })
}
