//! `GET /v1/node` and `GET /v1/cluster/doctor`: queries all members for reports and returns the
//! findings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, Method, request::Parts};
use bitacora_api_types::{DiagnosedMember, Diagnosis, ExpiringToken, Options, Report, Security};
use bitacora_peer::{HttpRequest, HttpResponse};
use bitacora_security::keyring::{Expiries, Keyring};
use bitacora_types::{Index, NodeUrl, RaftId, whole_ms};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tokio::time::Instant;

use super::cluster::member_role;
use crate::api::app::{App, FaultInjector};
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::forward::{self, Served};
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param};
use crate::doctor::{self, MemberReport, NoReport};
use crate::store::{Member, MemberStatus, SpaceLevel, StateView, Token, configured_peer_urls};

/// Maximum time for the report of one member.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// Default `timeout=` for the whole diagnosis.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(3);
/// Parameters of `GET /v1/cluster/doctor`.
pub(crate) const DOCTOR_PARAMS: &[Param] = &[params::timeout("3s"), params::FORWARD];
/// The reports describe this much of the past.
const REPORT_WINDOW: Duration = Duration::from_secs(10);
/// A report names at most this many tokens.
const TOKENS_REPORTED_MAX: usize = 10;
/// The files of a new log: the one in use, and the preallocated next one.
const NEW_LOG_SEGMENTS: u64 = 2;
/// How long a shortage is reported.
const SHORTAGE_WINDOW: Duration = Duration::from_mins(1);
/// How long a leader waits for acknowledgements after the diagnosis has begun. With the time for
/// the reports, a follower that forwarded the request still has some of [`DOCTOR_TIMEOUT`] left.
const ACK_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How often the leader checks for these acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A duration in milliseconds, with three decimals.
fn ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// `GET /v1/node`: the report of this node.
pub(crate) async fn node_report(State(app): State<App>) -> axum::Json<Report> {
    axum::Json(local_report(&app))
}

pub(super) fn local_report(app: &App) -> Report {
    let status = app.store.status();
    let vitals = &app.metrics.vitals;
    let since = app.store.monotonic_now().saturating_sub(REPORT_WINDOW);
    let syncs = vitals.syncs.stats_since(since);
    let lateness = vitals.loop_lag.stats_since(since);
    let space = vitals.disk_space();
    let timing = app.store.timing();
    let backups = app.store.backup_status();
    let usage = app.store.storage_usage();
    Report {
        node: app.node_info.name.to_string(),
        cluster_id: Some(app.store.identity().cluster.to_string()),
        problems: app.store.health(),
        lost_entries: app.store.describe_lost_entries(),
        quarantined_bytes: vitals.quarantined_bytes.load(Ordering::Relaxed),
        divergence: app.store.divergence().describe(),
        fenced: app.store.divergence().is_fenced(),
        leader_call_error: app.store.leader_call_error(),
        waiting_for: None,
        startup_phase: None,
        raft_id: Some(app.store.identity().node.get()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: status.role.into(),
        term: status.term.get(),
        commit_index: status.committed.map(Index::get),
        applied_index: status.applied.map(Index::get),
        pid: Some(app.node_info.pid),
        uptime_ms: Some(app.node_info.uptime_ms()),
        clock_unix_ms: Some(app.store.wall_unix_ms()),
        disk_size_bytes: space.map(|space| space.size),
        disk_free_bytes: space.map(|space| space.free),
        disk_resume_bytes: app.store.disk_space().enough,
        data_bytes: usage.total_bytes(),
        data_capacity_bytes: data_capacity_bytes(app, usage.total_bytes()),
        has_configured_peers: !configured_peer_urls(&app.config.node).is_empty(),
        snapshot_needed_bytes: app.store.snapshot_needed_bytes(),
        disk_full: app.store.disk_space().level != SpaceLevel::Enough,
        state_full: app.store.is_state_full(),
        backup_interval_ms: backups
            .as_ref()
            .map(|_| whole_ms(app.config.backups.interval)),
        backup_index: backups
            .as_ref()
            .and_then(|status| status.saved)
            .map(Index::get),
        backup_lag_ms: backups.as_ref().and_then(|status| status.lag).map(whole_ms),
        backup_conflict: backups.as_ref().and_then(|status| status.conflict.clone()),
        backup_head: backups
            .as_ref()
            .and_then(|status| status.timeline)
            .map(String::from),
        backup_warning: backups.as_ref().and_then(|status| status.warning.clone()),
        backup_error: backups.and_then(|status| status.error),
        memory_used_bytes: app.admission.process_memory().used_bytes(),
        memory_max_bytes: app.config.limits.memory_max_bytes,
        history_age_ms: app
            .store
            .with_state(StateView::history_start_unix_ms)
            .map(|start| app.store.wall_unix_ms().saturating_sub(start)),
        history_bytes: Some(usage.history_bytes),
        history_full: app.store.with_state(StateView::is_history_full),
        largest_writer: app.store.largest_writer(),
        damaged_tables: usage.damaged_tables,
        apply_blocked: app.store.blocked_apply().map(|why| why.to_string()),
        shortage: recent_shortage(app),
        snapshot: app.store.incoming_snapshot(),
        fsync_p50_ms: syncs.map(|stats| ms(stats.median)),
        fsync_max_ms: syncs.map(|stats| ms(stats.max)),
        fsync_pending_ms: app.store.sync_pending().map(ms),
        runtime_lag_p95_ms: lateness.map(|stats| ms(stats.p95)),
        runtime_lag_max_ms: lateness.map(|stats| ms(stats.max)),
        options: Some(Options {
            body_max_bytes: app.config.limits.body_max_bytes,
            heartbeat_interval_ms: whole_ms(timing.heartbeat_interval),
            election_timeout_min_ms: whole_ms(timing.election_timeout_min),
            leader_options: leader_options(app),
        }),
        faults: app
            .fault_injector
            .as_ref()
            .map(FaultInjector::describe_active),
        security: Some(security(app)),
    }
}

/// See [`Report::data_capacity_bytes`].
fn data_capacity_bytes(app: &App, data_bytes: u64) -> u64 {
    let vitals = &app.metrics.vitals;
    let available_bytes = vitals.disk_space().map_or(0, |space| space.free)
        + data_bytes
        + vitals.log_bytes.load(Ordering::Relaxed)
        + vitals.quarantined_bytes.load(Ordering::Relaxed);
    let new_log_bytes = NEW_LOG_SEGMENTS * app.config.log.segment_size_bytes;
    available_bytes.saturating_sub(new_log_bytes + app.store.disk_space().enough)
}

fn leader_options(app: &App) -> BTreeMap<String, String> {
    let mut options = app.config.leader_decided_options();
    if let Some(backups) = app.store.backup_status() {
        let key = backups
            .key_id
            .map_or_else(|| "without a key".to_owned(), |id| format!("the key {id}"));
        options.insert("backup_key_file".to_owned(), key);
    }
    options
}

/// The last shortage of a resource in words, unless it was long ago.
fn recent_shortage(app: &App) -> Option<String> {
    let shortage = app.admission.last_shortage()?;
    if shortage.at.elapsed() >= SHORTAGE_WINDOW {
        return None;
    }
    Some(format!(
        "{} exceeds its share of the {}",
        shortage.tenant, shortage.resource
    ))
}

fn security(app: &App) -> Security {
    let keyring = app.auth.keyring();
    let tls = keyring.map(Keyring::current_tls);
    let keys = tls.as_ref().map_or(&[][..], |tls| tls.secret().keys());
    let expiring = app.store.expiring_tokens();
    let now_ms = app.store.wall_unix_ms();
    let describe = |token: &Arc<Token>| ExpiringToken {
        name: token.name.to_string(),
        remaining_ms: token.expiry.unix_ms.saturating_sub(now_ms),
    };
    let Expiries {
        tls_cert,
        client_ca,
    } = keyring.map(Keyring::expiries).unwrap_or_default();
    Security {
        tls_cert_expires_unix_ms: tls_cert.map(whole_ms),
        client_ca_expires_unix_ms: client_ca.map(whole_ms),
        reload_errors: keyring.map(Keyring::reload_errors).unwrap_or_default(),
        credential_errors: app
            .store
            .credential_errors()
            .into_iter()
            .take(TOKENS_REPORTED_MAX)
            .collect(),
        insecure: app.config.security.insecure.as_str().to_owned(),
        keys: keys.iter().map(|key| key.id().to_string()).collect(),
        retired_key: keyring
            .and_then(Keyring::retired_key)
            .map(|id| id.to_string()),
        // An older token of a name has been rotated, and expires by itself.
        anonymous_tokens: app
            .store
            .tokens()
            .chunk_by(|older, newer| older.name == newer.name)
            .filter_map(<[_]>::last)
            .filter(|newest| newest.is_anonymous())
            .map(|newest| newest.name.to_string())
            .take(TOKENS_REPORTED_MAX)
            .collect(),
        expiring_tokens: expiring
            .iter()
            .take(TOKENS_REPORTED_MAX)
            .map(describe)
            .collect(),
    }
}

/// `GET /v1/cluster/doctor`: findings about all members. The leader responds, because it knows
/// more. Without a leader, this node responds with what it can find out.
pub(crate) async fn doctor(
    State(caller): State<Caller>,
    head: Parts,
) -> Result<Served<axum::Json<Diagnosis>>, ApiError> {
    let context = Context::new(&caller, head, DOCTOR_TIMEOUT)?;
    let app = caller.app;
    let deadline = context.deadline;
    // The time that is left must be enough to query the members from this node.
    let remaining = deadline.saturating_duration_since(Instant::now());
    let forward_deadline = deadline
        .checked_sub(MEMBER_TIMEOUT.min(remaining / 2))
        .unwrap_or(deadline);
    let request = forward::Request {
        deadline: forward_deadline,
        ..context.to_forward(Bytes::new())
    };
    if let Some(view) = forward::get_from_leader(&app, request).await {
        return Ok(Served::Forwarded(view));
    }
    let _permits = forward::charge_member_connections(&app, &context.budget)?;
    let remaining = deadline.saturating_duration_since(Instant::now());
    let diagnosis = diagnose_cluster(&app, remaining).await;
    Ok(Served::Local(axum::Json(diagnosis)))
}

/// Queries all members. An unresponsive one takes at most three quarters of the time, so that the
/// response still arrives.
async fn diagnose_cluster(app: &App, remaining: Duration) -> Diagnosis {
    let started = Instant::now();
    let max_wait = remaining / 4 * 3;
    let timeout = MEMBER_TIMEOUT.min(max_wait);
    let members = app.store.status().members;
    let requests = members
        .iter()
        .map(|member| collect_report(app, member, timeout));
    let mut reports = join_all(requests).await;

    let cluster = app.store.identity().cluster.to_string();
    let responding: Vec<_> = reports
        .iter()
        .filter(|report| report.verified_report(&cluster).is_some())
        .map(|report| report.member.node)
        .collect();
    let statuses = wait_for_acks(app, &responding, started, ACK_TIMEOUT.min(max_wait)).await;
    for report in &mut reports {
        let is_same_node = |status: &&MemberStatus| status.node == report.member.node;
        let status = statuses.iter().flatten().find(is_same_node);
        // The members may have changed meanwhile. All findings are about those that were queried.
        report.leader_view = status.map(|status| MemberStatus {
            is_voter: report.member.is_voter,
            ..status.clone()
        });
    }
    if statuses.is_some() {
        // The leader knows nothing about a member that was removed meanwhile.
        reports.retain(|report| report.leader_view.is_some());
    }

    // The reports took time, so the current status is judged.
    let status = app.store.status();
    let leader = match status.leader() {
        Some(leader) if app.store.check_in_sync().is_ok() => Some(leader),
        _ => None,
    };
    let found = match reports.as_slice() {
        [] => doctor::not_bootstrapped(&app.store.no_leader_reason()),
        reports => doctor::diagnose(&cluster, leader.map(|leader| &leader.name), reports),
    };
    Diagnosis {
        status: found.status,
        served_by: app.node_info.name.to_string(),
        cluster_id: cluster.clone(),
        leader: leader.map(|leader| leader.name.to_string()),
        term: status.term.get(),
        writable: found.accepts_writes,
        fault_tolerance: found.fault_tolerance,
        findings: found.findings,
        nodes: reports
            .iter()
            .map(|report| diagnosed_member(app, report, &cluster))
            .collect(),
    }
}

/// The members as this node sees them; `None` if it does not lead a majority. Waits until each of
/// the members in `responding` has acknowledged something that was sent after `started`. A member
/// that did so only earlier may be cut off by now.
async fn wait_for_acks(
    app: &App,
    responding: &[RaftId],
    started: Instant,
    timeout: Duration,
) -> Option<Vec<MemberStatus>> {
    let deadline = started + timeout;
    let has_acked = |status: &MemberStatus| status.is_alive() && status.matched.is_some();
    loop {
        let statuses = app
            .store
            .member_statuses(&app.store.status(), started.elapsed())?;
        let mut expected = statuses
            .iter()
            .filter(|status| responding.contains(&status.node));
        if expected.all(has_acked) || Instant::now() >= deadline {
            return app.store.check_in_sync().is_ok().then_some(statuses);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fetches a member's report. This node gets its own report without the network.
async fn collect_report(app: &App, member: &Arc<Member>, timeout: Duration) -> MemberReport {
    let sent_at = Instant::now();
    let report = if member.node == app.store.identity().node {
        Ok(local_report(app))
    } else {
        fetch_report(app, &member.url, timeout).await
    };
    let round_trip = sent_at.elapsed();
    let own_unix_ms = app.store.wall_unix_ms();
    let clock_ahead_ms = match &report {
        Ok(report) => clock_ahead_ms(report, own_unix_ms, round_trip),
        Err(_) => None,
    };
    MemberReport {
        member: member.clone(),
        leader_view: None,
        report,
        round_trip,
        clock_ahead_ms,
    }
}

/// How far the clock of a member is ahead of this node's. Assumes that the member has read its
/// clock in the middle of the round trip.
fn clock_ahead_ms(report: &Report, own_unix_ms: u64, round_trip: Duration) -> Option<i64> {
    let one_way_ms = u64::try_from(round_trip.as_millis() / 2).unwrap_or_default();
    let member_unix_ms = report.clock_unix_ms?.saturating_add(one_way_ms);
    member_unix_ms.checked_signed_diff(own_unix_ms)
}

/// Requests the report of another member. Falls back to its heartbeat if it has no report.
async fn fetch_report(app: &App, url: &NodeUrl, timeout: Duration) -> Result<Report, NoReport> {
    let response = http_get(app, url, "/v1/node", timeout).await?;
    // 404: its version does not have this route. 503: it belongs to no cluster.
    if response.status == 404 || response.status == 503 {
        let heartbeat = http_get(app, url, "/heartbeat", timeout).await?;
        let received: Report = parse_member_response(&heartbeat).map_err(NoReport::Failed)?;
        if response.status == 404 || received.waiting_for.is_some() {
            return Ok(received);
        }
    }
    parse_member_response(&response).map_err(NoReport::Failed)
}

async fn http_get(
    app: &App,
    url: &NodeUrl,
    path: &str,
    timeout: Duration,
) -> Result<HttpResponse, NoReport> {
    let request = HttpRequest {
        method: Method::GET,
        path_and_query: path.to_owned(),
        headers: HeaderMap::new(),
        body: Bytes::new(),
    };
    app.proxy
        .send(url, request, timeout)
        .await
        .map_err(|error| {
            if error.is_secret_mismatch() {
                NoReport::SecretMismatch(error.to_string())
            } else {
                NoReport::Failed(error.to_string())
            }
        })
}

/// The document in the response of a member, or why there is none.
pub(crate) fn parse_member_response<T: DeserializeOwned>(
    response: &HttpResponse,
) -> Result<T, String> {
    if response.status == 200 {
        return serde_json::from_slice(&response.body).map_err(|error| error.to_string());
    }
    let text = String::from_utf8_lossy(&response.body);
    // A body that is not a problem document has no detail.
    let problem: Json = serde_json::from_str(&text).unwrap_or_default();
    let detail = problem
        .get("detail")
        .and_then(Json::as_str)
        .unwrap_or("no reason given");
    Err(format!("status {}: {detail}", response.status))
}

fn diagnosed_member(app: &App, member_report: &MemberReport, cluster: &str) -> DiagnosedMember {
    let member = &member_report.member;
    let leader_view = member_report.leader_view.as_ref();
    let is_present = member_report.verified_report(cluster).is_some();
    // If another node, or a node that lost its disk, responds at this address, the leader's data is
    // not about that node.
    let lag_entries = if is_present || member_report.report.is_err() {
        leader_view.and_then(MemberStatus::known_lag_entries)
    } else {
        None
    };
    let url = &member.client_url;
    DiagnosedMember {
        name: member.name.to_string(),
        url: if app.auth.requires_auth() {
            url.with_tls()
        } else {
            url.to_string()
        },
        role: member_role(member),
        reachable: is_present,
        replicating: leader_view.map(MemberStatus::is_alive),
        lag_entries,
        catch_up: leader_view.and_then(|status| status.catch_up),
        last_ack_ms: leader_view
            .and_then(|status| status.since_last_contact)
            .map(ms),
        round_trip_ms: ms(member_report.round_trip),
        clock_ahead_ms: member_report.clock_ahead_ms,
        report: member_report.report.as_ref().ok().cloned(),
        error: member_report.report.as_ref().err().map(NoReport::to_string),
    }
}
