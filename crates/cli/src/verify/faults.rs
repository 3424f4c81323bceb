//! Faults during a run, one after another. Each one must be seen to happen and to end.

use std::time::Duration;

use bitacora_api::Heartbeat;
use bitacora_client::{Method, Request};
use serde_json::json;
use tokio::time::Instant;

use super::nodes::Node;
use super::options::{FaultKind, FaultKinds};
use super::run::VerifyRun;
use crate::error::CliError;
use crate::fault::inject_request;

/// The limits for the duration of one fault.
const FAULT_DURATION_MIN: Duration = Duration::from_secs(1);
const FAULT_DURATION_MAX: Duration = Duration::from_secs(5);
/// A run needs at least this much time for each kind of fault.
const RUN_TIME_PER_KIND_MIN: Duration = Duration::from_secs(5);
/// How long a node may take to come back after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a heartbeat while a fault is checked.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(300);
/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that the requested faults are possible: the run is long enough, and all nodes accept
/// faults.
pub(super) async fn check_faults_possible(run: &VerifyRun<'_>) -> Result<(), CliError> {
    let Some(FaultKinds(kinds)) = &run.args.faults else {
        return Ok(());
    };
    let needed = RUN_TIME_PER_KIND_MIN * u32::try_from(kinds.len()).unwrap_or(u32::MAX);
    if run.args.duration < needed {
        let reason = format!(
            "these faults need a run of {} s or more; set --for",
            needed.as_secs()
        );
        return Err(CliError::Usage(reason));
    }
    for node in &run.nodes.0 {
        let reply = run
            .client
            .send_once(&node.url, &Request::new(Method::GET, "/v1/faults"))
            .await;
        let reply =
            reply.map_err(|lost| CliError::Other(format!("{}: {}", node.url, lost.reason)))?;
        if reply.status != 200 {
            let reason = format!("{} was not started with --enable-faults", node.name);
            return Err(CliError::Other(reason));
        }
    }
    Ok(())
}

/// Injects faults until the run is over. Returns the reasons why the run is inconclusive.
pub(super) async fn inject_faults(run: &VerifyRun<'_>) -> Vec<String> {
    let mut inconclusive = Vec::new();
    let Some(FaultKinds(kinds)) = &run.args.faults else {
        return inconclusive;
    };
    let share = run.args.duration / u32::try_from(kinds.len()).unwrap_or(1);
    let duration = (share / 4).clamp(FAULT_DURATION_MIN, FAULT_DURATION_MAX);
    for (round, kind) in kinds.iter().cycle().enumerate() {
        tokio::time::sleep(duration.min(run.remaining_time())).await;
        // Each kind at least once, but no fault that cannot end within the run.
        if run.is_over() || (round >= kinds.len() && run.remaining_time() < duration * 2) {
            let left_out = kinds.iter().skip(round).map(|kind| kind.as_str());
            inconclusive
                .extend(left_out.map(|kind| format!("there was no time for the fault {kind}")));
            break;
        }
        if let Err(reason) = inject_one(run, *kind, duration, round).await {
            inconclusive.push(reason);
            break;
        }
    }
    inconclusive
}

/// Injects one fault. An error if it did not happen or did not end.
async fn inject_one(
    run: &VerifyRun<'_>,
    kind: FaultKind,
    duration: Duration,
    round: usize,
) -> Result<(), String> {
    let target = target(run, round).await;
    let (node, before) = target.ok_or("there was no leader when a fault was to begin")?;
    let name = &node.name;
    let kind_name = kind.as_str();
    let fault = json!({"kind": kind_name, "for": format!("{}ms", duration.as_millis())});
    let reply = run
        .client
        .send_once(&node.url, &inject_request(fault))
        .await;
    let status = reply.map(|reply| reply.status);
    if status != Ok(200) {
        return Err(format!(
            "{name} did not start the fault {kind_name}: it returned {status:?}"
        ));
    }
    let role = if before.role == "leader" {
        "the leader"
    } else {
        "a follower"
    };
    run.record_event(format!("{kind_name}: {name}, {role}"));
    let observed = wait_for(duration, async || {
        let seen = run
            .client
            .heartbeat(&node.url, HEARTBEAT_TIMEOUT)
            .await
            .ok();
        is_fault_visible(kind, &before, seen.as_ref()).then_some(())
    });
    observed
        .await
        .ok_or_else(|| format!("{name} shows no sign of the fault {kind_name}"))?;
    let recovered = wait_for(RECOVERY_TIMEOUT, async || {
        let heartbeat = run
            .client
            .heartbeat(&node.url, HEARTBEAT_TIMEOUT)
            .await
            .ok()?;
        heartbeat
            .faults
            .is_none_or(|faults| faults.is_empty())
            .then_some(())
    });
    let seconds = RECOVERY_TIMEOUT.as_secs();
    let reason =
        || format!("{name} did not come back within {seconds} s after the fault {kind_name}");
    recovered.await.ok_or_else(reason)?;
    run.record_event(format!("{name} is back"));
    Ok(())
}

/// Polls until the callback returns a value or the timeout elapses.
async fn wait_for<T>(timeout: Duration, mut check: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(found) = check().await {
            return Some(found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// The leader in every second round, otherwise another node.
async fn target(run: &VerifyRun<'_>, round: usize) -> Option<(Node, Heartbeat)> {
    let found = wait_for(RECOVERY_TIMEOUT, async || {
        let alive = run.nodes.fetch_heartbeats(run.client).await.into_iter();
        let (mut leaders, mut others): (Vec<_>, Vec<_>) =
            alive.partition(|(_, heartbeat)| heartbeat.role == "leader");
        let leader = leaders.pop()?;
        if round.is_multiple_of(2) || others.is_empty() {
            return Some(leader);
        }
        let at = run.random_below(others.len());
        Some(others.swap_remove(at))
    });
    found.await
}

/// Whether a heartbeat, or its absence, shows the fault.
fn is_fault_visible(kind: FaultKind, before: &Heartbeat, seen: Option<&Heartbeat>) -> bool {
    match kind {
        FaultKind::Pause => seen.is_none(),
        FaultKind::Crash => seen.is_none_or(|seen| seen.pid != before.pid),
        FaultKind::Disconnect => seen
            .and_then(|seen| seen.faults.as_ref())
            .is_some_and(|faults| faults.iter().any(|fault| fault.kind == kind.as_str())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_counts_only_if_observed() {
        let alive = Heartbeat {
            pid: 1,
            faults: Some(Vec::new()),
            ..Heartbeat::default()
        };
        assert!(is_fault_visible(FaultKind::Pause, &alive, None));
        assert!(!is_fault_visible(FaultKind::Pause, &alive, Some(&alive)));
        assert!(!is_fault_visible(FaultKind::Crash, &alive, Some(&alive)));
        let again = Heartbeat {
            pid: 2,
            ..alive.clone()
        };
        assert!(is_fault_visible(FaultKind::Crash, &alive, Some(&again)));
        assert!(!is_fault_visible(
            FaultKind::Disconnect,
            &alive,
            Some(&alive)
        ));
        assert!(!is_fault_visible(FaultKind::Disconnect, &alive, None));
    }
}
