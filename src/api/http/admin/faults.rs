//! Fault injection endpoints: list, inject and heal faults.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bitacora_api_types::{Fault, FaultList, NewFault};
use bitacora_faults::{
    ActiveFault, Direction, Effect, FaultKind, Faults, Link, MessageDirection, PanicSite,
    Peer as FaultPeer, PeerRef,
};
use bitacora_os::clock::Clock;
use bitacora_os::process;
use bitacora_peer::PeerError;
use bitacora_peer::fault_injection::LinkFaults;
use bitacora_tasks::{OnError, StopToken};
use bitacora_telemetry::FaultMetrics;
use bitacora_telemetry::metrics::{Label as _, TimedFault};
use bitacora_types::{parse_duration, whole_ms};
use bytes::Bytes;
use tokio::time::Instant;

use crate::api::app::{App, FaultInjector};
use crate::api::common::error::ApiError;
use crate::api::common::fields::to_json;
use crate::api::common::headers::FORWARDED_BY;
use crate::api::forward::{self, Served};
use crate::api::http::extract::{Context, WithBody, parse_json_object};
use crate::api::http::params::{self, Param, ParamKind};
use crate::store::{ErrorCode, Member, WriteOutcome};

const PATH: &str = "/v1/faults";
/// Parameters of all requests.
pub(crate) const FAULT_PARAMS: &[Param] = &[
    Param::new(
        "node",
        ParamKind::Text("Name", None),
        "The member; default: this node.",
    ),
    params::TIMEOUT,
];
/// Limits and default of a fault's duration.
const DURATION_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_mins(10);
const DURATION_DEFAULT: Duration = Duration::from_secs(10);
/// Limits and default of a delay.
const DELAY_RANGE: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(10);
const DELAY_DEFAULT: Duration = Duration::from_millis(200);
/// Default percentage of messages that are lost.
const PERCENT_DEFAULT: u8 = 30;
/// A process that is going to pause or crash sends its response within this time.
const RESPONSE_GRACE: Duration = Duration::from_millis(100);
/// How often a task checks whether its fault was ended early.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the sender of a lost request gets no response. The sender gives up earlier.
const DROPPED_REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

impl FaultInjector {
    /// Creates an injector for these faults.
    pub fn new(faults: Faults, metrics: FaultMetrics, clock: Arc<dyn Clock>) -> Self {
        Self {
            link_faults: LinkFaults::new(Some(faults.clone())),
            faults,
            metrics,
            clock,
        }
    }

    /// The active faults, as JSON.
    pub(crate) fn active_faults(&self) -> Vec<Fault> {
        self.faults.active().iter().map(to_fault_json).collect()
    }

    /// The active faults, in words.
    pub(crate) fn describe_active(&self) -> Vec<String> {
        let describe = |active: &ActiveFault| {
            let kind = active.effect.kind().as_str();
            let remaining = active.remaining.as_millis();
            format!("{kind}, {remaining} ms left")
        };
        self.faults.active().iter().map(describe).collect()
    }

    /// Updates the metrics of the active faults.
    pub(crate) fn update_metrics(&self) {
        let active = self.faults.active();
        for kind in TimedFault::ALL {
            let is_on = active
                .iter()
                .any(|fault| fault.effect.kind().as_str() == kind.as_str());
            self.metrics.active.set(*kind, u64::from(is_on));
        }
    }
}

fn injector(app: &App) -> Result<&FaultInjector, ApiError> {
    app.fault_injector.as_ref().ok_or_else(|| {
        let detail = "fault injection is disabled on this node; to use it, start the node with \
                      --enable-faults or BITACORA_ENABLE_FAULTS=true, but only if its data does \
                      not matter";
        ApiError::new(ErrorCode::FaultsDisabled, detail)
    })
}

/// If the request names another member, returns the response of that member. Fails if fault
/// injection is disabled on this node.
async fn forward_to_member(
    context: &mut Context,
    body: Bytes,
) -> Result<Option<Response>, ApiError> {
    let Context {
        app,
        head,
        params,
        deadline,
        ..
    } = context;
    injector(app)?;
    let name = params
        .text("node")?
        .filter(|name| name != app.node_info.name.as_str());
    let Some(name) = name else { return Ok(None) };
    let members = app.store.status().members;
    // A node that has lost its disk is listed twice: as a voter under its old id, and as the
    // learner that now runs. `min_by_key` prefers the learner.
    let named = members.iter().filter(|member| member.name.as_str() == name);
    let Some(member) = named.min_by_key(|member| member.is_voter) else {
        let detail = format!("there is no member called {name}; GET /v1/cluster lists them");
        return Err(ApiError::new(ErrorCode::MemberNotFound, detail));
    };
    let remaining = deadline.saturating_duration_since(Instant::now());
    let response =
        forward::send_to_member(app, member, head.method.clone(), PATH, body, remaining).await;
    let response = response.map_err(|error| {
        let is_unsent = matches!(error, PeerError::Unreachable(_));
        let outcome = if is_unsent {
            WriteOutcome::NotApplied
        } else {
            WriteOutcome::Unknown
        };
        let detail = format!("{name} does not respond: {error}; check that it is running");
        ApiError::new(ErrorCode::Timeout, detail).with_outcome(outcome)
    })?;
    Ok(Some(forward::relay_response(response)))
}

/// `GET /v1/faults`: the active faults.
pub(crate) async fn list(mut context: Context) -> Result<Served<Json<FaultList>>, ApiError> {
    if let Some(response) = forward_to_member(&mut context, Bytes::new()).await? {
        return Ok(Served::Forwarded(response));
    }
    let app = &context.app;
    let injector = injector(app)?;
    let name = app.node_info.name.to_string();
    let active = injector.active_faults();
    Ok(Served::Local(Json(FaultList {
        node: name,
        injected: None,
        healed: None,
        active,
    })))
}

/// `DELETE /v1/faults`: ends all faults.
pub(crate) async fn heal(mut context: Context) -> Result<Served<Json<FaultList>>, ApiError> {
    if let Some(response) = forward_to_member(&mut context, Bytes::new()).await? {
        return Ok(Served::Forwarded(response));
    }
    let app = &context.app;
    let injector = injector(app)?;
    let healed: Vec<_> = injector.faults.clear().iter().map(to_fault_json).collect();
    tracing::warn!(event = "faults_ended", healed = %to_json(&healed), "injected faults have ended");
    let name = app.node_info.name.to_string();
    Ok(Served::Local(Json(FaultList {
        node: name,
        injected: None,
        healed: Some(healed),
        active: Vec::new(),
    })))
}

/// `POST /v1/faults`: starts a fault.
pub(crate) async fn inject(
    WithBody { mut context, body }: WithBody,
) -> Result<Served<Json<FaultList>>, ApiError> {
    if let Some(response) = forward_to_member(&mut context, body.clone()).await? {
        return Ok(Served::Forwarded(response));
    }
    let app = &context.app;
    let injector = injector(app)?;
    let body = parse_json_object(&body, r#"{"kind":"disconnect","for":"10s"}"#)?;
    let mut peers = app.store.status().members.to_vec();
    peers.retain(|member| member.name != app.node_info.name);
    let (effect, fault_duration) = parse_fault(&body, &peers)?;
    let injected = to_fault_json(&ActiveFault {
        effect: effect.clone(),
        remaining: fault_duration,
    });
    tracing::warn!(event = "fault_begins", fault = %to_json(&injected), "injecting a fault");
    injector
        .metrics
        .start
        .set_unix_ms(injector.clock.wall_unix_ms());
    start_fault(app, injector, effect, fault_duration);
    let name = app.node_info.name.to_string();
    let active = injector.active_faults();
    Ok(Served::Local(Json(FaultList {
        node: name,
        injected: Some(injected),
        healed: None,
        active,
    })))
}

/// Starts a fault. A task pauses or crashes the process if the fault is one of these.
fn start_fault(app: &App, injector: &FaultInjector, effect: Effect, fault_duration: Duration) {
    let faults = injector.faults.clone();
    let kind = effect.kind();
    let stop = app.tasks.stop_token();
    // A pause begins only after the response has been sent, so the fault is extended by that time.
    let until_pause = if kind == FaultKind::Pause {
        RESPONSE_GRACE
    } else {
        Duration::ZERO
    };
    let number = faults.inject(effect, fault_duration.saturating_add(until_pause));
    app.tasks.spawn("fault", OnError::Log, async move {
        match kind {
            FaultKind::Crash => {
                tokio::time::sleep(RESPONSE_GRACE).await;
                process::crash();
            }
            FaultKind::Pause => {
                tokio::time::sleep(RESPONSE_GRACE).await;
                // Blocks the runtime's thread on purpose.
                process::sleep_blocking(faults.pause_remaining());
            }
            FaultKind::Disconnect
            | FaultKind::SlowDisk
            | FaultKind::SlowPeer
            | FaultKind::Drop
            | FaultKind::Panic => {
                wait_for_end(&faults, number, &stop).await;
            }
        }
        if !stop.is_requested()
            && faults
                .active()
                .iter()
                .all(|fault| fault.effect.kind() != kind)
        {
            let kind = kind.as_str();
            tracing::info!(event = "fault_over", kind, "an injected fault has ended");
        }
    });
}

/// Waits until a fault ends by itself, is replaced, or is ended early.
async fn wait_for_end(faults: &Faults, number: u64, stop: &StopToken) {
    while let Some(remaining) = faults.time_remaining(number)
        && stop.sleep(remaining.min(POLL_INTERVAL)).await
    {}
}

/// Serves a request. An injected fault may delay or drop one that another node has forwarded. If
/// `may_panic`, an injected panic happens here.
pub(crate) async fn serve_with_faults<F: Future<Output = Response>>(
    injector: &FaultInjector,
    may_panic: bool,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Response {
    if may_panic {
        injector.faults.panic_if_injected(PanicSite::Request);
        injector.faults.panic_if_injected(PanicSite::Lock);
    }
    let Some(from) = request.headers().get(FORWARDED_BY) else {
        return handler(request).await;
    };
    // A name that is not text is the name of no member.
    let from = from.to_str().unwrap_or_default().to_owned();
    let served = receive_with_faults(injector, &from, async { handler(request).await });
    served.await.into_response()
}

/// Handles what the node `from` has forwarded. An injected fault may delay or drop it, or its
/// response.
pub(crate) async fn receive_with_faults<T>(
    injector: &FaultInjector,
    from: &str,
    handling: impl Future<Output = T>,
) -> Result<T, ApiError> {
    let exchange = injector.link_faults.exchange_with_faults(
        MessageDirection::In,
        PeerRef::Name(from),
        handling,
    );
    let arrived = tokio::time::timeout(DROPPED_REQUEST_TIMEOUT, exchange).await;
    arrived.map_err(|_| {
        ApiError::new(
            ErrorCode::NotReady,
            "an injected fault dropped this request",
        )
    })
}

/// Blocks this thread for as long as an injected fault pauses the main thread.
pub(crate) fn pause_if_injected(app: &App) {
    if let Some(injector) = &app.fault_injector {
        process::sleep_blocking(injector.faults.pause_remaining());
    }
}

fn to_fault_json(ActiveFault { effect, remaining }: &ActiveFault) -> Fault {
    Fault {
        kind: effect.kind().as_str().to_owned(),
        peer: effect
            .link()
            .and_then(|link| Some(link.peer.as_ref()?.name.to_string())),
        direction: effect.link().map(|link| link.direction.as_str().to_owned()),
        delay_ms: effect.delay().map(whole_ms),
        percent: effect.drop_percent(),
        r#in: effect.panic_site().map(|site| site.as_str().to_owned()),
        remaining_ms: (effect.kind() != FaultKind::Crash).then(|| whole_ms(*remaining)),
    }
}

/// Parses the fault of a request, and its duration. `peers` are the other members.
pub(crate) fn parse_fault(
    request: &NewFault,
    peers: &[Arc<Member>],
) -> Result<(Effect, Duration), ApiError> {
    let kind = *one_of("kind", &request.kind, FaultKind::ALL, |kind| kind.as_str())?;
    let link = parse_link(request, peers)?;
    let site = request.r#in.as_deref().unwrap_or("request");
    let delay = duration("delay", request.delay.as_deref(), &DELAY_RANGE)?.unwrap_or(DELAY_DEFAULT);
    let percent @ 1..=100 = request.percent.unwrap_or(PERCENT_DEFAULT) else {
        return Err(bad_fault(
            "percent",
            "expected a whole number from 1 to 100",
        ));
    };
    let effect = match kind {
        FaultKind::Disconnect => Effect::Disconnect(link),
        FaultKind::Pause => Effect::Pause,
        FaultKind::SlowDisk => Effect::SlowDisk(delay),
        FaultKind::SlowPeer => Effect::SlowPeer(link, delay),
        FaultKind::Drop => Effect::Drop(link, percent),
        FaultKind::Crash => Effect::Crash,
        FaultKind::Panic => {
            Effect::Panic(*one_of("in", site, PanicSite::ALL, |site| site.as_str())?)
        }
    };
    refuse_unused_fields(request, &effect)?;
    let fault_duration = duration("for", request.r#for.as_deref(), &DURATION_RANGE)?;
    Ok((effect, fault_duration.unwrap_or(DURATION_DEFAULT)))
}

/// Parses `peer` and `direction`. The default is all peers, in both directions.
fn parse_link(request: &NewFault, peers: &[Arc<Member>]) -> Result<Link, ApiError> {
    let peer = match &request.peer {
        Some(name) => {
            let member = one_of("peer", name, peers, |member| member.name.as_str())?;
            Some(FaultPeer {
                name: member.name.clone(),
                node: member.node,
                url: member.url.clone(),
            })
        }
        None => None,
    };
    let direction = request.direction.as_deref().unwrap_or("both");
    let direction = *one_of("direction", direction, Direction::ALL, |direction| {
        direction.as_str()
    })?;
    Ok(Link { peer, direction })
}

/// Refuses a field that the kind of the fault does not have.
fn refuse_unused_fields(request: &NewFault, effect: &Effect) -> Result<(), ApiError> {
    let unused = if request.delay.is_some() && effect.delay().is_none() {
        "delay"
    } else if request.percent.is_some() && effect.drop_percent().is_none() {
        "percent"
    } else if request.peer.is_some() && effect.link().is_none() {
        "peer"
    } else if request.direction.is_some() && effect.link().is_none() {
        "direction"
    } else if request.r#in.is_some() && effect.panic_site().is_none() {
        "in"
    } else {
        return Ok(());
    };
    let reason = format!("not possible for {}", request.kind);
    Err(bad_fault(unused, &reason))
}

fn bad_fault(field: &str, reason: &str) -> ApiError {
    ApiError::new(ErrorCode::BadFault, format!("{field}: {reason}"))
}

/// The element of `all` whose name is `found`.
fn one_of<'a, T>(
    field: &str,
    found: &str,
    all: &'a [T],
    name: fn(&T) -> &str,
) -> Result<&'a T, ApiError> {
    // The names of two members may differ only in their case.
    let exact = all.iter().find(|value| name(value) == found);
    let similar = || {
        all.iter()
            .find(|value| name(value).eq_ignore_ascii_case(found))
    };
    if let Some(value) = exact.or_else(similar) {
        return Ok(value);
    }
    let names: Vec<_> = all.iter().map(name).collect();
    let reason = format!("expected one of {names:?}, found {found:?}");
    Err(bad_fault(field, &reason))
}

/// Parses an optional duration that must be within `limits`.
fn duration(
    field: &str,
    found: Option<&str>,
    limits: &RangeInclusive<Duration>,
) -> Result<Option<Duration>, ApiError> {
    let Some(found) = found else { return Ok(None) };
    match parse_duration(found) {
        Ok(duration) if limits.contains(&duration) => Ok(Some(duration)),
        _ => {
            let min = limits.start();
            let max = limits.end();
            let reason = format!("expected {min:?} to {max:?}, found {found:?}");
            Err(bad_fault(field, &reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{NodeUrl, RaftId};
    use serde_json::{Value, json};

    use super::*;

    fn member(number: u64) -> Arc<Member> {
        let url: NodeUrl = format!("http://node{number}:5000").parse().unwrap();
        Arc::new(Member {
            node: RaftId::new(number),
            name: format!("node{number}").parse().unwrap(),
            client_url: url.clone(),
            url,
            is_voter: true,
        })
    }

    fn read(body: Value) -> Result<(Effect, Duration), ApiError> {
        parse_fault(
            &serde_json::from_value(body).unwrap(),
            &[member(2), member(3)],
        )
    }

    fn problems(body: Value) -> String {
        let error = read(body).unwrap_err();
        assert_eq!(error.code(), ErrorCode::BadFault);
        error.detail().to_owned()
    }

    #[test]
    fn only_kind_is_required() {
        let both = Link {
            peer: None,
            direction: Direction::Both,
        };
        let ten = Duration::from_secs(10);
        let expected = [
            ("disconnect", Effect::Disconnect(both.clone())),
            ("pause", Effect::Pause),
            ("slow-disk", Effect::SlowDisk(DELAY_DEFAULT)),
            ("slow-peer", Effect::SlowPeer(both.clone(), DELAY_DEFAULT)),
            ("drop", Effect::Drop(both, 30)),
            ("crash", Effect::Crash),
            ("panic", Effect::Panic(PanicSite::Request)),
        ];
        for (kind, effect) in expected {
            assert_eq!(
                read(json!({ "kind": kind })).unwrap(),
                (effect, ten),
                "{kind}"
            );
        }
    }

    #[test]
    fn parses_peer_direction_and_duration() {
        let spec = json!({ "kind": "drop", "for": "2s", "percent": 5, "peer": "node3",
            "direction": "in" });
        let (effect, fault_duration) = read(spec).unwrap();
        assert_eq!(
            (effect.drop_percent(), fault_duration),
            (Some(5), Duration::from_secs(2))
        );
        let link = effect.link().unwrap();
        assert_eq!(link.peer.as_ref().unwrap().node, RaftId::new(3));
        assert_eq!(link.direction, Direction::In);
    }

    #[test]
    fn an_error_names_the_field() {
        for (field, wrong) in [
            ("kind", json!("dorp")),
            ("for", json!("11m")),
            ("for", json!("99ms")),
            ("delay", json!("5")),
            ("percent", json!(101)),
            ("peer", json!("node1")),
            ("direction", json!("up")),
        ] {
            let mut body = json!({"kind": "drop"});
            body[field] = wrong;
            assert!(
                problems(body).starts_with(&format!("{field}: expected")),
                "{field}"
            );
        }
    }

    #[test]
    fn fields_unused_by_the_kind_are_refused() {
        let detail = problems(json!({ "kind": "pause", "delay": "1s", "peer": "node2" }));
        assert_eq!(detail, "delay: not possible for pause");
        assert!(
            problems(json!({ "kind": "slow-disk", "percent": 5 }))
                .contains("percent: not possible")
        );
    }
}
