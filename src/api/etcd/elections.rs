//! The Election service. An election is a lock with a value for each client. The first client in
//! the queue leads.

use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_types::{Index, IndexEntry, Key, KeyEntry};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http_body::Frame;

use super::call::{Call, current_header};
use super::encoding::Encoding;
use super::errors::{ELECTION_NO_LEADER, ELECTION_NOT_LEADER, NO_LEADER_KEY};
use super::kv;
use super::locks::acquire;
use super::method::Method;
use super::proto::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse,
    ProclaimRequest, ResponseHeader,
};
use super::reply::Reply;
use super::status::Status;
use super::translate::range::to_key_value;
use crate::api::app::App;
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::service::feed::{self, Chunks, Feed, MAX_STALENESS_DEFAULT};
use crate::store::{KeyChange, Load, StoreError, Subscriber, SubscriptionId, lock_key_range};

pub(super) async fn campaign(
    call: Call,
    request: CampaignRequest,
) -> Result<Reply<CampaignResponse>, Status> {
    let app = call.app.clone();
    let name = request.name.clone();
    let own_key = acquire(call, request).await?;
    let leader = LeaderKey {
        name,
        key: own_key.key,
        rev: own_key.create_revision,
        lease: own_key.lease,
    };
    Ok(Reply::new(CampaignResponse {
        header: Some(current_header(&app)),
        leader: Some(leader),
    }))
}

pub(super) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let leader = request.leader.ok_or(NO_LEADER_KEY)?;
    let txn = leader.proclaim_txn(request.value);
    let result = call.invoke_handler(Method::Txn, kv::txn, txn).await?;
    if !result.succeeded {
        return Err(ELECTION_NOT_LEADER.into());
    }
    Ok(Reply::new(HeaderResponse {
        header: result.header,
    }))
}

pub(super) async fn resign(
    call: Call,
    request: ProclaimRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let txn = request.leader.ok_or(NO_LEADER_KEY)?.resign_txn();
    let result = call.invoke_handler(Method::Txn, kv::txn, txn).await?;
    Ok(Reply::new(HeaderResponse {
        header: result.header,
    }))
}

pub(super) async fn leader(
    call: Call,
    request: LeaderRequest,
) -> Result<Reply<LeaderResponse>, Status> {
    let name = readable_name(&call, request)?;
    call.read_barrier().await?;
    let store = &call.app.store;
    let first = store.lock_queue(&name)?.into_iter().next();
    let first = first.ok_or(ELECTION_NO_LEADER)?;
    let (key, entry) = store.load(&call.budget, call.deadline, first).await?;
    Ok(Reply::new(leader_response(call.header(), &key, &entry)))
}

/// The name of the election, if the client may read its keys.
fn readable_name(call: &Call, request: LeaderRequest) -> Result<Vec<u8>, Status> {
    let LeaderRequest { name } = request;
    let keys = lock_key_range(&name).validated().map_err(ApiError::from)?;
    RequestedKeys(keys).authorize_read(&call.access)?;
    Ok(name)
}

fn leader_response(header: ResponseHeader, key: &Key, entry: &KeyEntry) -> LeaderResponse {
    LeaderResponse {
        header: Some(header),
        kv: Some(to_key_value(key, entry)),
    }
}

/// A stream with the current leader, and with each later leader or value.
pub(super) async fn observe(mut call: Call, body: Body) -> Result<Response, Status> {
    let request = call.read_message(body).await?;
    let app = &call.app;
    let encoding = call.encoding;
    let name = readable_name(&call, request)?;
    // The stream must not begin with a leader that has resigned before this call.
    call.read_barrier().await?;
    // Other streams may have taken the memory meanwhile.
    call.budget.admit()?;

    let mut observer = Observer {
        app: app.clone(),
        budget: call.budget.clone(),
        encoding,
        name,
        leader: None,
    };
    let subscriber = app
        .store
        .subscribe(lock_key_range(&observer.name), app.store.next_index());
    let leader = observer.take_unannounced_leader()?;
    let first = observer.announce(Vec::from_iter(leader)).try_next().await?;
    Ok(feed::stream_response(
        app,
        call.budget,
        observer,
        first,
        subscriber,
        MAX_STALENESS_DEFAULT,
        call.access,
    ))
}

/// A client that observes an election.
struct Observer {
    app: App,
    budget: Budget,
    encoding: Encoding,
    name: Vec<u8>,
    /// The last leader that was announced to the client.
    leader: Option<(Key, IndexEntry)>,
}

impl Observer {
    /// The current leader, unless it has already been announced. Records it as announced.
    fn take_unannounced_leader(&mut self) -> Result<Option<(Key, IndexEntry)>, StoreError> {
        let Some(current) = self.app.store.lock_queue(&self.name)?.into_iter().next() else {
            return Ok(None);
        };
        let previous = self.leader.replace(current.clone());
        let is_new = previous.as_ref() != Some(&current);
        Ok(is_new.then_some(current))
    }

    /// The announced leader with its new value, if `change` is a proclamation of that leader.
    /// Records it as announced.
    fn proclamation(&mut self, change: KeyChange) -> Option<(Key, IndexEntry)> {
        let (key, entry) = self.leader.as_ref()?;
        if *key != change.key || change.before.as_ref() != Some(entry) {
            return None;
        }
        self.leader = Some((change.key, change.after?));
        self.leader.clone()
    }

    /// One response for each of these leaders.
    fn announce(&self, leaders: Vec<(Key, IndexEntry)>) -> Chunks {
        let header = current_header(&self.app);
        let encoding = self.encoding;
        let permit = self.budget.overdraw(leaders.content_bytes());
        let encode = move |(key, entry)| {
            // The leaders stay charged until the stream is dropped.
            let _permit = &permit;
            encoding.encode_stream_item(&leader_response(header, &key, &entry))
        };
        self.app
            .store
            .load_batches(&self.budget, leaders)
            .map_ok(encode)
            .boxed()
    }
}

impl Feed for Observer {
    fn content_type(&self) -> HeaderValue {
        self.encoding.content_type()
    }

    fn cache_key(&self, _: SubscriptionId) -> Option<&str> {
        None
    }

    async fn read(
        &mut self,
        _: SubscriptionId,
        from: Index,
    ) -> Result<(Chunks, Option<Index>), StoreError> {
        let keys = lock_key_range(&self.name);
        let read = self.app.store.read_changes(&self.budget, from, &keys).await;
        let (page, _permit) = match read {
            Ok(found) => found,
            // The changes are gone, but the client still gets the current leader.
            Err(StoreError::Compacted { first, .. }) => {
                let leaders = Vec::from_iter(self.take_unannounced_leader()?);
                return Ok((self.announce(leaders), Some(first)));
            }
            Err(error) => return Err(error),
        };
        if page.changes.is_empty() && page.large.is_none() {
            return Ok((feed::no_chunks(), Some(page.next)));
        }

        // The client also gets a value that the leader has replaced since.
        let mut leaders = Vec::new();
        for change in page.changes {
            leaders.extend(self.proclamation(change));
        }
        leaders.extend(self.take_unannounced_leader()?);
        Ok((self.announce(leaders), Some(page.next)))
    }

    fn bookmark(&self, _: &Subscriber, _: Option<Duration>) -> Option<Bytes> {
        None
    }

    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        Status::from(error).into_frame(self.encoding)
    }
}
