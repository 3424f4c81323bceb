//! `GET /v1/node` and `GET /v1/cluster/doctor`: queries all members for reports and returns the
//! findings.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, Method, request::Parts};
use axum::response::{IntoResponse, Response};
use bitacora_peer::{HttpRequest, HttpResponse};
use bitacora_security::keyring::Keyring;
use bitacora_types::{Index, NodeName, NodeUrl, RaftId, whole_ms};
use bytes::Bytes;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tokio::time::Instant;

use super::cluster::MemberRole;
use crate::api::common::error::ApiError;
use crate::api::common::forward;
use crate::api::common::params::{self, Param, Params};
use crate::api::{App, FaultInjector};
use crate::store::doctor::{self, Finding, MemberReport, Options, Report, Security, Severity};
use crate::store::{Member, MemberStatus, SpaceLevel};

/// Maximum time for the report of one member.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// Default `timeout=` for the whole diagnosis.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(3);
/// Parameters of `GET /v1/cluster/doctor`.
pub(crate) const EXAMINATION: &[Param] = &[params::timeout("3s"), params::FORWARD];
/// The reports describe this much of the past.
const RECENT: Duration = Duration::from_secs(10);
/// How long a leader waits for acknowledgements after the diagnosis has begun. With the time for
/// the reports, a follower that forwarded the request still has some of [`DOCTOR_TIMEOUT`] left.
const HEARD_WITHIN: Duration = Duration::from_millis(1_500);
/// How often the leader checks for these acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The findings about the cluster, and the report of each member.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Diagnosis {
    status: Severity,
    asked: NodeName,
    cluster_id: String,
    leader: Option<NodeName>,
    term: u64,
    takes_writes: bool,
    may_fail: Option<usize>,
    findings: Vec<Finding>,
    nodes: Vec<DiagnosedMember>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct DiagnosedMember {
    name: NodeName,
    url: String,
    role: MemberRole,
    answers: bool,
    acknowledges: Option<bool>,
    lag_entries: Option<u64>,
    last_ack_ms: Option<f64>,
    round_trip_ms: f64,
    clock_ahead_ms: Option<i64>,
    report: Option<Report>,
    /// Why there is no report.
    why_not: Option<String>,
}

fn ms(duration: Duration) -> f64 {
    // Three decimals of a millisecond.
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// `GET /v1/node`: the report of this node.
pub(crate) async fn node(State(app): State<App>) -> axum::Json<Report> {
    axum::Json(own_report(&app))
}

pub(super) fn own_report(app: &App) -> Report {
    let (status, vitals) = (app.store.status(), &app.metrics.vitals);
    let since = app.store.monotonic().saturating_sub(RECENT);
    let (syncs, lateness) = (vitals.syncs.pace(since), vitals.lateness.pace(since));
    let (space, timing) = (vitals.space(), app.store.timing());
    Report {
        node: app.me.name.to_string(),
        cluster_id: Some(app.store.identity().cluster.to_string()),
        lost_entries: app.store.lost_entries(),
        set_aside_bytes: vitals.set_aside_bytes.load(Ordering::Relaxed),
        waiting_for: None,
        raft_id: Some(app.store.identity().node.get()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: status.role.as_str().to_owned(),
        term: status.term.get(),
        commit_index: status.committed.map(Index::get),
        applied_index: status.applied.map(Index::get),
        pid: Some(app.me.pid),
        uptime_ms: Some(app.me.uptime_ms()),
        clock_unix_ms: Some(app.store.wall_unix_ms()),
        disk_size_bytes: space.map(|space| space.size),
        disk_free_bytes: space.map(|space| space.free),
        disk_full: app.store.disk_space().room != SpaceLevel::Enough,
        state_full: app.store.is_state_full(),
        snapshot: app.store.incoming_snapshot(),
        sync_usual_ms: syncs.map(|pace| ms(pace.usual)),
        sync_worst_ms: syncs.map(|pace| ms(pace.worst)),
        runtime_late_p95_ms: lateness.map(|pace| ms(pace.p95)),
        runtime_late_worst_ms: lateness.map(|pace| ms(pace.worst)),
        options: Some(Options {
            body_max_bytes: app.config.limits.body_max_bytes,
            heartbeat_interval_ms: whole_ms(timing.heartbeat_interval),
            election_timeout_min_ms: whole_ms(timing.election_timeout_min),
            of_leader: app.config.of_leader(),
        }),
        faults: app.lab.as_ref().map(FaultInjector::told),
        security: Some(security(app)),
    }
}

fn security(app: &App) -> Security {
    let tls = app.guard.keyring().map(Keyring::current);
    let keys = tls.as_ref().map_or(&[][..], |tls| tls.secret().keys());
    Security {
        insecure: app.config.security.insecure.as_str().to_owned(),
        keys: keys.iter().map(|key| key.id().to_string()).collect(),
    }
}

/// `GET /v1/cluster/doctor`: findings about all members. The leader responds, because it knows more.
/// Without a leader, this node responds with what it can find out.
pub(crate) async fn doctor(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let mut params = Params::parse(&head.uri)?;
    let deadline = Instant::now() + params.timeout(DOCTOR_TIMEOUT)?;
    let may_forward = params.flag("forward", true)?;
    params.finish(EXAMINATION)?;
    // The time that is left must be enough to query the members from this node.
    let left = deadline.saturating_duration_since(Instant::now());
    let ask_until = deadline.checked_sub(MEMBER_TIMEOUT.min(left / 2)).unwrap_or(deadline);
    if let Some(view) = forward::leaders_view(&app, &head, ask_until, may_forward).await {
        return Ok(view);
    }
    let left = deadline.saturating_duration_since(Instant::now());
    Ok(axum::Json(examine(&app, left).await).into_response())
}

/// Queries all members. An unresponsive one takes at most three quarters of the time, so that the response
/// still arrives.
async fn examine(app: &App, left: Duration) -> Diagnosis {
    let (began, patience) = (Instant::now(), left / 4 * 3);
    let within = MEMBER_TIMEOUT.min(patience);
    let members = app.store.status().members;
    let mut patients = join_all(members.iter().map(|member| ask_member(app, member, within))).await;
    let cluster = app.store.identity().cluster.to_string();
    let answering = patients.iter().filter(|one| one.said(&cluster).is_some());
    let answering: Vec<_> = answering.map(|one| one.member.node).collect();
    let seen = hear(app, &answering, began, HEARD_WITHIN.min(patience)).await;
    for patient in &mut patients {
        let of = |seen: &&MemberStatus| seen.node == patient.member.node;
        patient.seen = seen.iter().flatten().find(of).cloned();
    }
    // The reports took time, so the current status is judged.
    let status = app.store.status();
    let leader = status.leader().filter(|_| app.store.readiness().is_ok());
    let found = match patients.as_slice() {
        [] => doctor::not_founded(&app.store.waits_for()),
        patients => doctor::diagnose(&cluster, leader.map(|leader| &leader.name), patients),
    };
    Diagnosis {
        status: found.status,
        asked: app.me.name.clone(),
        cluster_id: cluster.clone(),
        leader: leader.map(|leader| leader.name.clone()),
        term: status.term.get(),
        takes_writes: found.takes_writes,
        may_fail: found.may_fail,
        findings: found.findings,
        nodes: patients.iter().map(|one| patient_document(one, &cluster)).collect(),
    }
}

/// The members as this node sees them; `None` if it does not lead a majority. Waits until each of
/// the members in `answering` has acknowledged something that was sent after `began`. A member that
/// did so only earlier may be cut off by now.
async fn hear(
    app: &App,
    answering: &[RaftId],
    began: Instant,
    within: Duration,
) -> Option<Vec<MemberStatus>> {
    let deadline = began + within;
    let is_heard = |seen: &MemberStatus| seen.answers() && seen.matched.is_some();
    loop {
        let seen = app.store.seen(&app.store.status(), began.elapsed())?;
        let mut expected = seen.iter().filter(|seen| answering.contains(&seen.node));
        if expected.all(is_heard) || Instant::now() >= deadline {
            return app.store.readiness().is_ok().then_some(seen);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fetches a member's report. This node gets its own report without the network.
async fn ask_member(app: &App, member: &Arc<Member>, within: Duration) -> MemberReport {
    let asked = Instant::now();
    let report = if member.node == app.store.identity().node {
        Ok(own_report(app))
    } else {
        report(app, &member.url, within).await
    };
    let (round_trip, ours) = (asked.elapsed(), app.store.wall_unix_ms());
    let half = u64::try_from(round_trip.as_millis() / 2).unwrap_or_default();
    let theirs = report.as_ref().ok().and_then(|said| said.clock_unix_ms);
    let ahead = |theirs: u64| theirs.saturating_add(half).checked_signed_diff(ours);
    let (member, clock_ahead_ms) = (member.clone(), theirs.and_then(ahead));
    let is_foreign = |why: &String| {
        [bitacora_peer::OTHER_SECRET, bitacora_peer::NO_SECRET].iter().any(|it| why.contains(it))
    };
    let has_other_secret = report.as_ref().is_err_and(is_foreign);
    MemberReport { member, seen: None, report, round_trip, clock_ahead_ms, has_other_secret }
}

async fn report(app: &App, url: &NodeUrl, within: Duration) -> Result<Report, String> {
    let answer = ask(app, url, "/v1/node", within).await?;
    // 404: its version does not have this route. 503: it belongs to no cluster.
    if answer.status == 404 || answer.status == 503 {
        let said: Report = read(&ask(app, url, "/heartbeat", within).await?)?;
        if answer.status == 404 || said.waiting_for.is_some() {
            return Ok(said);
        }
    }
    read(&answer)
}

async fn ask(
    app: &App,
    url: &NodeUrl,
    path: &str,
    within: Duration,
) -> Result<HttpResponse, String> {
    let request = HttpRequest {
        method: Method::GET,
        path_and_query: path.to_owned(),
        headers: HeaderMap::new(),
        body: Bytes::new(),
    };
    app.proxy.send(url, request, within).await.map_err(|error| error.to_string())
}

/// The document in the response of a member, or why there is none.
pub(crate) fn read<T: DeserializeOwned>(answer: &HttpResponse) -> Result<T, String> {
    if answer.status == 200 {
        return serde_json::from_slice(&answer.body).map_err(|why| why.to_string());
    }
    let text = String::from_utf8_lossy(&answer.body);
    let problem: Json = serde_json::from_str(&text).unwrap_or_default();
    let detail = problem.get("detail").and_then(Json::as_str).unwrap_or("no reason given");
    Err(format!("status {}: {detail}", answer.status))
}

fn patient_document(patient: &MemberReport, cluster: &str) -> DiagnosedMember {
    let (member, seen) = (&patient.member, patient.seen.as_ref());
    let is_present = patient.said(cluster).is_some();
    // If another node, or a node that lost its disk, responds at this address, the leader's data is
    // not about that node.
    let lag = seen.filter(|_| is_present || patient.report.is_err()).and_then(MemberStatus::lacks);
    DiagnosedMember {
        name: member.name.clone(),
        url: member.url.to_string(),
        role: MemberRole::of(member),
        answers: is_present,
        acknowledges: seen.map(MemberStatus::answers),
        lag_entries: lag,
        last_ack_ms: seen.and_then(|seen| seen.silence).map(ms),
        round_trip_ms: ms(patient.round_trip),
        clock_ahead_ms: patient.clock_ahead_ms,
        report: patient.report.as_ref().ok().cloned(),
        why_not: patient.report.as_ref().err().cloned(),
    }
}
