//! Elections: `POST /v3/election/…`. An election is a lock with a value for each client. The first
//! client in line leads.

use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use bytes::Bytes;
use http_body::Frame;

use super::call::{Call, header};
use super::errors::Document;
use super::form::Form;
use super::locks::{take_turn, told, txn};
use super::proto::errors::{NO_LEADER_KEY, NOBODY_ELECTED, NOT_ELECTED};
use super::proto::messages::{
    CampaignRequest, CampaignResponse, Header, HeaderResponse, KeyValue, LeaderKey, LeaderRequest,
    LeaderResponse, ProclaimRequest, RangeRequest,
};
use super::proto::range::{self, key_value};
use super::{grpc, kv};
use crate::api::App;
use crate::api::common::auth::access::Asked;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{self, Chunks, Feed, Framing, MAX_STALENESS_DEFAULT};
use crate::api::common::forward::Served;
use crate::store::{StoreError, below};
use crate::types::{Entry, Index, Key};

pub(super) async fn campaign(call: Call) -> Result<Response, Document> {
    let (app, form, request) = (call.app.clone(), call.form, call.message::<CampaignRequest>()?);
    let name = request.name.clone();
    let KeyValue { key, create_revision: rev, lease, .. } = take_turn(call, request).await?;
    let header = Some(header(&app, app.store.revision().0));
    Ok(form.answer(&CampaignResponse { header, leader: Some(LeaderKey { name, key, rev, lease }) }))
}

pub(super) async fn proclaim(call: Call) -> Result<Response, Document> {
    let ProclaimRequest { leader, value } = call.message()?;
    let done = txn(call.another("kv/txn", &leader.ok_or(NO_LEADER_KEY)?.proclaim(value))).await?;
    if !done.succeeded {
        return Err(NOT_ELECTED.into());
    }
    Ok(call.form.answer(&HeaderResponse { header: done.header }))
}

pub(super) async fn resign(call: Call) -> Result<Response, Document> {
    let ProclaimRequest { leader, .. } = call.message()?;
    let done = txn(call.another("kv/txn", &leader.ok_or(NO_LEADER_KEY)?.resign())).await?;
    Ok(call.form.answer(&HeaderResponse { header: done.header }))
}

pub(super) async fn leader(call: Call) -> Result<Response, ApiError> {
    let name = name(&call)?;
    match call.lead(|| call.app.store.line(&name)).await? {
        Served::Elsewhere(response) => Ok(response),
        Served::Here(line) => {
            let header = call.header(call.app.store.revision().0);
            Ok(call.form.answer(&shown(header, line.first().ok_or(NOBODY_ELECTED)?)))
        }
    }
}

/// The name of the election, if the client may read its keys.
fn name(call: &Call) -> Result<Vec<u8>, ApiError> {
    let LeaderRequest { name } = call.message()?;
    Asked(below(&name).checked()?).for_reader(&call.access())?;
    Ok(name)
}

fn shown(header: Header, (key, entry): &(Key, Entry)) -> LeaderResponse {
    LeaderResponse { header: Some(header), kv: Some(key_value(key, entry, false)) }
}

/// A stream with the current leader, and with each later leader or value.
pub(super) async fn observe(call: Call) -> Result<Response, Document> {
    let (app, form, name) = (&call.app, call.form, name(&call)?);
    let place = feed::take_place(app)?;
    // The stream must not begin with a leader that has resigned before this call.
    let any = RangeRequest { key: below(&name).start, count_only: true, ..RangeRequest::default() };
    let now: HeaderResponse = told(kv::range(call.another("kv/range", &any)).await).await?;
    let now = now.header.and_then(|header| range::at(header.revision)).unwrap_or_default();
    app.store.wait_until_applied(now, call.until).await?;

    let mut observer = Observer { app: app.clone(), form, name, leader: None };
    let next = app.store.next_index();
    let first: Chunks = Box::new(observer.look()?.into_iter());
    let limits = (MAX_STALENESS_DEFAULT, call.access());
    let mut response = feed::respond(app, place, observer, (first, next), limits);
    response.headers_mut().insert(CONTENT_TYPE, form.media());
    Ok(response)
}

/// A client that observes an election.
struct Observer {
    app: App,
    form: Form,
    name: Vec<u8>,
    /// The last one that the client got.
    leader: Option<(Key, Entry)>,
}

impl Observer {
    /// The answer with the current leader, unless the client has it.
    fn look(&mut self) -> Result<Option<Bytes>, StoreError> {
        let first = self.app.store.line(&self.name)?.into_iter().next();
        Ok(first.filter(|first| self.leader.as_ref() != Some(first)).map(|first| self.tell(first)))
    }

    fn tell(&mut self, leader: (Key, Entry)) -> Bytes {
        let header = header(&self.app, self.app.store.revision().0);
        self.form.line(&shown(header, self.leader.insert(leader)))
    }
}

impl Feed for Observer {
    fn framing(&self) -> Framing {
        Framing::Ndjson
    }

    fn name(&self) -> Option<&str> {
        None
    }

    async fn read(&mut self, next: Index) -> Result<(Chunks, Index), StoreError> {
        let (changes, next) = match self.app.store.changes(next, &below(&self.name)) {
            Ok((changes, next)) if changes.is_empty() => return Ok((feed::none(), next)),
            Err(StoreError::ChangesForgotten { first }) => (Vec::new(), first),
            found => found?,
        };
        let mut answers = Vec::new();
        for change in changes {
            // The client also gets a value that the leader has replaced since.
            let is_of_leader = |(_, entry): &(Key, Entry)| change.before.as_ref() == Some(entry);
            if let Some(entry) = change.after.clone()
                && self.leader.as_ref().is_some_and(|it| it.0 == change.key && is_of_leader(it))
            {
                answers.push(self.tell((change.key, entry)));
            }
        }
        answers.extend(self.look()?);
        Ok((Box::new(answers.into_iter()), next))
    }

    fn still(&self, _: Option<Index>, _: Option<Duration>) -> Option<Bytes> {
        None
    }

    fn last_words(&self, error: StoreError) -> Frame<Bytes> {
        grpc::last_words(self.form, error.into())
    }
}
