//! `GET /v1/node/activity` and `GET /v1/cluster/activity`: what the nodes have just done. The web
//! UI draws it.

use std::time::Duration;

use axum::extract::State;
use axum::http::Method;
use axum::response::Response;
use bitacora_api_types::{
    self as api, Activities, Activity, MemberActivity, RecentSync, RecentVote, RecentWrite,
};
use bitacora_tasks::OnError;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::Instant;

use super::cluster::{self, member_role};
use super::doctor::{self, MEMBER_TIMEOUT};
use crate::api::app::App;
use crate::api::app::CachedActivity;
use crate::api::common::error::ApiError;
use crate::api::common::receipt::rounded_ms;
use crate::api::forward;
use crate::api::http::response;
use crate::api::http::web_ui;
use crate::store::{LogSync, Member, StoreError, TimelineAck, VoteRecord, VoterAck, WriteTimeline};

/// The path at which each member reports its activity.
pub(crate) const NODE_ACTIVITY_PATH: &str = "/v1/node/activity";
/// How long the response is cached, so that the members are not queried for each open web UI.
const CACHE_TTL: Duration = Duration::from_millis(250);
/// How long a client waits for the cached response.
const CACHE_LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// `GET /v1/node/activity`.
pub(crate) async fn node_activity(State(app): State<App>) -> axum::Json<Activity> {
    axum::Json(local_activity(&app))
}

fn local_activity(app: &App) -> Activity {
    let activity = app.store.activity();
    Activity {
        now_ms: rounded_ms(app.store.monotonic_now()),
        report: doctor::local_report(app),
        view: cluster::local_view(app),
        heartbeats: activity.heartbeats,
        writes: activity.writes.iter().map(recent_write).collect(),
        syncs: activity.syncs.iter().map(recent_sync).collect(),
        votes: activity.votes.iter().map(recent_vote).collect(),
    }
}

fn recent_write(timeline: &WriteTimeline) -> RecentWrite {
    let WriteTimeline {
        position,
        phases,
        acks,
        quorum,
    } = timeline;
    let commit_time = phases.replicated_at.saturating_sub(phases.proposed_at);
    let ack = |voter: &TimelineAck| api::Ack {
        sent_ms: voter.sent_after.map(rounded_ms),
        ..api::Ack::from(&VoterAck::from(voter.ack.clone()))
    };
    RecentWrite {
        index: position.index.get(),
        term: position.term.get(),
        at_ms: rounded_ms(phases.proposed_at),
        acks: acks.iter().map(ack).collect(),
        quorum: *quorum,
        committed_ms: rounded_ms(commit_time),
    }
}

fn recent_sync(sync: &LogSync) -> RecentSync {
    RecentSync {
        first_index: sync.first.get(),
        last_index: sync.last.get(),
        ms: rounded_ms(sync.elapsed),
    }
}

fn recent_vote(record: &VoteRecord) -> RecentVote {
    RecentVote {
        term: record.term.get(),
        pre_vote: record.is_pre_vote,
        voter: record.voter.to_string(),
        at_ms: rounded_ms(record.requested_at),
        granted: record.response.map(|response| response.is_granted),
        ms: record.response.map(|response| rounded_ms(response.elapsed)),
    }
}

/// `GET /v1/cluster/activity`: this node queries all members. It needs no leader.
pub(crate) async fn cluster_activity(State(app): State<App>) -> Result<Response, ApiError> {
    let cache =
        tokio::time::timeout(CACHE_LOCK_TIMEOUT, app.caches.activity.clone().lock_owned()).await;
    let what = "too many clients wait for the activity of the members";
    let cache = cache.map_err(|_| StoreError::Overloaded { what })?;
    if let Some(cached) = cache.as_ref()
        && cached.completed_at.elapsed() < CACHE_TTL
    {
        return Ok(response::json_response(cached.json.clone()));
    }

    // In a task: if the client disconnects, the next one must not query all members again.
    let tasks = app.tasks.clone();
    let (sender, receiver) = oneshot::channel();
    tasks.spawn("activity", OnError::Log, refresh_cache(app, cache, sender));
    let text = receiver.await.map_err(|_| StoreError::ShuttingDown)?;
    Ok(response::json_response(text))
}

/// Collects the activities, caches them as JSON, and sends that to the client.
async fn refresh_cache(
    app: App,
    mut cache: OwnedMutexGuard<Option<CachedActivity>>,
    sender: oneshot::Sender<Bytes>,
) -> serde_json::Result<()> {
    let text = Bytes::from(serde_json::to_vec(&collect_activities(&app).await)?);
    *cache = Some(CachedActivity {
        completed_at: Instant::now(),
        json: text.clone(),
    });
    // The client may have disconnected.
    let _ = sender.send(text);
    Ok(())
}

/// Queries all members at the same time.
async fn collect_activities(app: &App) -> Activities {
    let members = app.store.status().members;
    let nodes = join_all(members.iter().map(|member| member_activity(app, member))).await;
    let origins = web_ui::member_origins(app);
    Activities {
        served_by: app.node_info.name.to_string(),
        origins: origins.iter().map(ToString::to_string).collect(),
        nodes,
    }
}

async fn member_activity(app: &App, member: &Member) -> MemberActivity {
    let (activity, error) = match fetch_activity(app, member).await {
        Ok(activity) => (Some(activity), None),
        Err(error) => (None, Some(error)),
    };
    MemberActivity {
        name: member.name.to_string(),
        raft_id: member.node.get(),
        url: app.auth.client_url(&member.client_url),
        role: member_role(member),
        activity,
        error,
    }
}

async fn fetch_activity(app: &App, member: &Member) -> Result<Activity, String> {
    if member.node == app.store.identity().node {
        return Ok(local_activity(app));
    }
    let response = forward::send_to_member(
        app,
        member,
        Method::GET,
        NODE_ACTIVITY_PATH,
        Bytes::new(),
        MEMBER_TIMEOUT,
    )
    .await;
    doctor::parse_member_response(&response.map_err(|error| error.to_string())?)
}
