//! A [`Moment`] as a parameter, and its index in the history.

use bitacora_state::Coverage;
use bitacora_types::Index;

use crate::api::common::error::ApiError;
use crate::api::http::extract::Context;
use crate::api::http::params;
use crate::store::moment::Bounds;
pub(super) use crate::store::moment::Moment;
use crate::store::{ReadError, Store, StoreError};

/// One end of a range of records.
pub(super) enum Limit {
    Index(Index),
    /// A time before the complete history. It has no index, but each spared record has its time.
    BeforeComplete {
        unix_ms: u64,
    },
}

impl Limit {
    fn of_time(
        unix_ms: u64,
        found: Result<Index, StoreError>,
        coverage: Coverage,
    ) -> Result<Self, StoreError> {
        match found {
            Err(StoreError::Compacted { .. }) if coverage == Coverage::Partial => {
                Ok(Self::BeforeComplete { unix_ms })
            }
            found => found.map(Self::Index),
        }
    }
}

impl Moment {
    /// Takes a parameter.
    pub(super) fn take(context: &mut Context, name: &str) -> Result<Option<Self>, ApiError> {
        let parsed = context.params.text(name)?.map(|text| text.parse::<Self>());
        parsed
            .transpose()
            .map_err(|reason| params::bad_parameter(name, reason))
    }

    /// Like [`Self::take`], but refuses a time in the future.
    pub(super) fn take_past(context: &mut Context, name: &str) -> Result<Option<Self>, ApiError> {
        let now = context.app.store.wall_unix_ms();
        let checked = Self::take(context, name)?.map(|moment| moment.check_past(now));
        checked
            .transpose()
            .map_err(|reason| params::bad_parameter(name, reason))
    }

    /// An index at which the keys were as at the beginning of this moment.
    pub(super) async fn index_at(self, context: &Context) -> Result<Index, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(index),
            Bounds::Times { first_ms, .. } => search(context, first_ms, Store::index_at).await,
        }
    }

    /// The first entry that is not before this moment.
    pub(super) async fn first_index(self, context: &Context) -> Result<Index, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(index),
            Bounds::Times { first_ms, .. } => search(context, first_ms, Store::index_from).await,
        }
    }

    /// Like [`Self::first_index`], but `coverage` may allow a time before the complete history.
    pub(super) async fn lower_limit(
        self,
        context: &Context,
        coverage: Coverage,
    ) -> Result<Limit, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(Limit::Index(index)),
            Bounds::Times { first_ms, .. } => {
                let found = search(context, first_ms, Store::index_from).await;
                Limit::of_time(first_ms, found, coverage)
            }
        }
    }

    /// The first entry after this moment, unless `coverage` allows a time before the complete history.
    pub(super) async fn upper_limit(
        self,
        context: &Context,
        coverage: Coverage,
    ) -> Result<Limit, StoreError> {
        match self.resolve(context).await? {
            Bounds::Index(index) => Ok(Limit::Index(index.next())),
            Bounds::Times { last_ms, .. } => {
                let found = search(context, last_ms, Store::index_after).await;
                Limit::of_time(last_ms, found, coverage)
            }
        }
    }

    async fn resolve(self, context: &Context) -> Result<Bounds, StoreError> {
        let ago_unix_ms = match self.age() {
            Some(age) => context.app.store.unix_ms_ago(age, context.deadline).await?,
            None => 0,
        };
        Ok(self.bounds(ago_unix_ms))
    }
}

/// Finds the index for a time in the history, on a blocking thread.
async fn search(
    context: &Context,
    unix_ms: u64,
    find: fn(&Store, u64) -> Result<Index, ReadError>,
) -> Result<Index, StoreError> {
    let store = &context.app.store;
    let find = move |store: &Store| find(store, unix_ms);
    Ok(store
        .run_blocking(&context.budget, context.deadline, find)
        .await??)
}
