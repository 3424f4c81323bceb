//! Faults during a run, one after another. Each one must be seen to happen and to end.

use std::time::Duration;

use bitacora_client::answers::Heartbeat;
use bitacora_client::{Method, Request};
use serde_json::json;
use tokio::time::Instant;

use super::nodes::Node;
use super::options::{Kind, Kinds};
use super::run::Run;
use crate::failure::Failure;
use crate::fault::begin;

/// The limits for the duration of one fault.
const LASTS_MIN: Duration = Duration::from_secs(1);
const LASTS_MAX: Duration = Duration::from_secs(5);
/// A run needs at least this much time for each kind of fault.
const RUN_A_KIND: Duration = Duration::from_secs(5);
/// How long a node may take to come back after a fault.
const RETURN_MAX: Duration = Duration::from_secs(30);
/// How long to wait for a heartbeat while a fault is checked.
const LOOK: Duration = Duration::from_millis(300);
/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that the requested faults are possible: the run is long enough, and all nodes accept
/// faults.
pub(super) async fn allowed(run: &Run<'_>) -> Result<(), Failure> {
    let Some(Kinds(kinds)) = &run.args.faults else { return Ok(()) };
    let needed = RUN_A_KIND * u32::try_from(kinds.len()).unwrap_or(u32::MAX);
    if run.args.lasts < needed {
        let why = format!("these faults need a run of {} s or more; set --for", needed.as_secs());
        return Err(Failure::Usage(why));
    }
    for node in &run.nodes.0 {
        let reply = run.client.exchange(&node.url, &Request::new(Method::GET, "/v1/faults")).await;
        let reply = reply.map_err(|lost| Failure::Failed(format!("{}: {}", node.url, lost.why)))?;
        if reply.status != 200 {
            let why = format!("{} was not started with --enable-faults", node.name);
            return Err(Failure::Failed(why));
        }
    }
    Ok(())
}

/// Injects faults until the run is over. Returns the reasons why the run is inconclusive.
pub(super) async fn play(run: &Run<'_>) -> Vec<String> {
    let mut void = Vec::new();
    let Some(Kinds(kinds)) = &run.args.faults else { return void };
    let share = run.args.lasts / u32::try_from(kinds.len()).unwrap_or(1);
    let lasts = (share / 4).clamp(LASTS_MIN, LASTS_MAX);
    for (round, kind) in kinds.iter().cycle().enumerate() {
        tokio::time::sleep(lasts.min(run.left())).await;
        // Each kind at least once, but no fault that cannot end within the run.
        if run.is_over() || (round >= kinds.len() && run.left() < lasts * 2) {
            let left_out = kinds.iter().skip(round).map(|kind| kind.as_str());
            void.extend(left_out.map(|kind| format!("there was no time for the fault {kind}")));
            break;
        }
        if let Err(why) = one(run, *kind, lasts, round).await {
            void.push(why);
            break;
        }
    }
    void
}

/// Injects one fault. An error if it did not happen or did not end.
async fn one(run: &Run<'_>, kind: Kind, lasts: Duration, round: usize) -> Result<(), String> {
    let target = target(run, round).await;
    let (node, before) = target.ok_or("there was no leader when a fault was to begin")?;
    let (name, kind_name) = (&node.name, kind.as_str());
    let fault = json!({"kind": kind_name, "for": format!("{}ms", lasts.as_millis())});
    let reply = run.client.exchange(&node.url, &begin(fault)).await;
    let status = reply.map(|reply| reply.status);
    if status != Ok(200) {
        return Err(format!("{name} did not start the fault {kind_name}: it returned {status:?}"));
    }
    let role = if before.role == "leader" { "the leader" } else { "a follower" };
    run.event(format!("{kind_name}: {name}, {role}"));
    let shows = wait_for(lasts, async || {
        let seen = run.client.heartbeat(&node.url, LOOK).await.ok();
        happens(kind, &before, seen.as_ref()).then_some(())
    });
    shows.await.ok_or_else(|| format!("{name} shows no sign of the fault {kind_name}"))?;
    let is_back = wait_for(RETURN_MAX, async || {
        let heard = run.client.heartbeat(&node.url, LOOK).await.ok()?;
        heard.faults.is_none_or(|faults| faults.is_empty()).then_some(())
    });
    let seconds = RETURN_MAX.as_secs();
    let why = || format!("{name} did not come back within {seconds} s after the fault {kind_name}");
    is_back.await.ok_or_else(why)?;
    run.event(format!("{name} is back"));
    Ok(())
}

/// Polls until the callback returns a value or the timeout elapses.
async fn wait_for<T>(patience: Duration, mut look: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + patience;
    while Instant::now() < deadline {
        if let Some(found) = look().await {
            return Some(found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// The leader in every second round, otherwise another node.
async fn target(run: &Run<'_>, round: usize) -> Option<(Node, Heartbeat)> {
    let found = wait_for(RETURN_MAX, async || {
        let alive = run.nodes.heartbeats(run.client).await.into_iter();
        let (mut leaders, mut others): (Vec<_>, Vec<_>) =
            alive.partition(|(_, heartbeat)| heartbeat.role == "leader");
        let leader = leaders.pop()?;
        if round.is_multiple_of(2) || others.is_empty() {
            return Some(leader);
        }
        let at = run.draw(others.len());
        Some(others.swap_remove(at))
    });
    found.await
}

/// Whether a heartbeat, or its absence, shows the fault.
fn happens(kind: Kind, before: &Heartbeat, seen: Option<&Heartbeat>) -> bool {
    match kind {
        Kind::Pause => seen.is_none(),
        Kind::Crash => seen.is_none_or(|seen| seen.pid != before.pid),
        Kind::Disconnect => seen
            .and_then(|seen| seen.faults.as_ref())
            .is_some_and(|faults| faults.iter().any(|fault| fault.kind == kind.as_str())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_happened_only_if_it_shows() {
        let alive = Heartbeat { pid: Some(1), faults: Some(Vec::new()), ..Heartbeat::default() };
        assert!(happens(Kind::Pause, &alive, None));
        assert!(!happens(Kind::Pause, &alive, Some(&alive)));
        assert!(!happens(Kind::Crash, &alive, Some(&alive)));
        let again = Heartbeat { pid: Some(2), ..alive.clone() };
        assert!(happens(Kind::Crash, &alive, Some(&again)));
        assert!(!happens(Kind::Disconnect, &alive, Some(&alive)));
        assert!(!happens(Kind::Disconnect, &alive, None));
    }
}
