//! Faults during a run, one after another. Each one must be seen to happen and to end.

use std::time::Duration;

use bitacora_api_types::{Heartbeat, NodeRole};
use bitacora_cli::error::CliError;
use bitacora_cli::fault::inject_request;
use bitacora_client::{Method, Request};
use serde_json::json;
use tokio::time::Instant;

use super::nodes::Node;
use super::options::{FaultKind, FaultKinds};
use super::run::VerifyRun;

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
    for node in run.nodes.all() {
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
            for kind in kinds.iter().skip(round) {
                inconclusive.push(format!("there was no time for the fault {}", kind.as_str()));
            }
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
    let role = if before.role == NodeRole::Leader {
        "the leader"
    } else {
        "a follower"
    };
    run.record_event(format!("{kind_name}: {name}, {role}"));

    // A missing heartbeat is expected here: it is how a pause or a crash shows.
    let heartbeat = async || {
        run.client
            .heartbeat(&node.url, HEARTBEAT_TIMEOUT)
            .await
            .ok()
    };
    let shows_fault = async || is_fault_visible(kind, &before, heartbeat().await.as_ref());
    if !wait_until(duration, shows_fault).await {
        return Err(format!("{name} shows no sign of the fault {kind_name}"));
    }

    let has_recovered = async || heartbeat().await.as_ref().is_some_and(has_no_faults);
    if !wait_until(RECOVERY_TIMEOUT, has_recovered).await {
        let seconds = RECOVERY_TIMEOUT.as_secs();
        return Err(format!(
            "{name} did not come back within {seconds} s after the fault {kind_name}"
        ));
    }
    run.record_event(format!("{name} is back"));
    Ok(())
}

/// Polls until `condition` holds. Returns `false` if the timeout elapses first.
async fn wait_until(timeout: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if condition().await {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// The node for a fault: the leader in every second round, otherwise another node. `None` if there
/// is no leader in time.
async fn target(run: &VerifyRun<'_>, round: usize) -> Option<(Node, Heartbeat)> {
    let mut alive = Vec::new();
    let is_leader = |(_, heartbeat): &(Node, Heartbeat)| heartbeat.role == NodeRole::Leader;
    let has_leader = async || {
        alive = run.nodes.fetch_heartbeats(run.client).await;
        alive.iter().any(is_leader)
    };
    if !wait_until(RECOVERY_TIMEOUT, has_leader).await {
        return None;
    }

    let (mut leaders, mut others): (Vec<_>, Vec<_>) = alive.into_iter().partition(is_leader);
    if round.is_multiple_of(2) || others.is_empty() {
        return leaders.pop();
    }
    let position = run.random_below(others.len());
    Some(others.swap_remove(position))
}

fn has_no_faults(heartbeat: &Heartbeat) -> bool {
    heartbeat.faults.as_ref().is_none_or(Vec::is_empty)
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
