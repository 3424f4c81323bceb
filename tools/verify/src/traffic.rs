//! The traffic of `bitacora-verify`: clients that send one request after another, to all nodes.
//!
//! At most five clients share a key, and after 500 operations a new key replaces it. This keeps the
//! search for a valid order of the operations short (`verify::linearizability`).

use std::cell::RefCell;
use std::time::Duration;

use bitacora_checker::{Action, Change, Condition, Consistency, Outcome};
use bitacora_cli::error::CliError;
use bitacora_cli::output;
use bitacora_os::signal::wait_for_stop_signal;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::faults;
use super::run::VerifyRun;

/// How many clients share a key.
const CLIENTS_PER_KEY: usize = 5;
/// After this many operations, a new key replaces a key.
const OPERATIONS_PER_KEY: u64 = 500;
/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a request without success. The next request may go to another node.
const FAILURE_BACKOFF: Duration = Duration::from_millis(20);

/// A key in use. `generation` grows when a new key replaces it.
#[derive(Debug, Clone, Default)]
struct KeySlot {
    generation: u64,
    operations: u64,
    /// The index of its last change, as far as the clients know.
    version: Option<u64>,
}

struct Traffic<'a> {
    run: &'a VerifyRun<'a>,
    /// How many groups of clients there are. Each has its own keys.
    groups: usize,
    slots: RefCell<Vec<KeySlot>>,
}

/// Sends the traffic and injects the requested faults. Returns the reasons why the run is
/// inconclusive.
pub(super) async fn run_traffic(run: &VerifyRun<'_>) -> Result<Vec<String>, CliError> {
    let groups = usize::from(run.args.clients).div_ceil(CLIENTS_PER_KEY);
    let slots = vec![KeySlot::default(); usize::from(run.args.keys).max(groups)];
    let traffic = Traffic {
        run,
        groups,
        slots: RefCell::new(slots),
    };
    let clients = join_all((0..run.args.clients).map(|number| traffic.run_client(number)));
    let workload = async {
        let (results, inconclusive) = tokio::join!(clients, faults::inject_faults(run));
        for result in results {
            result?;
        }
        Ok(inconclusive)
    };
    // Ticks and signals never cancel the traffic. A signal only tells the clients to end.
    tokio::pin!(workload);
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    // The first tick is immediate, and there is no progress to print yet.
    ticks.tick().await;
    let mut stop = Box::pin(wait_for_stop_signal());
    loop {
        tokio::select! {
            done = &mut workload => return done,
            _ = ticks.tick() => print_progress(run),
            _ = &mut stop, if !run.is_stopped.get() => {
                output::print_stderr("stopping; checking the traffic so far");
                run.is_stopped.set(true);
            }
        }
    }
}

fn print_progress(run: &VerifyRun<'_>) {
    let acknowledged = run.count_outcomes(|outcome| matches!(outcome, Outcome::Changed { .. }));
    let unknown = run.count_outcomes(|outcome| *outcome == Outcome::Unknown);
    let seconds = run.start.elapsed().as_secs();
    let requests = run.history.borrow().operations.len();
    output::print_stderr(&format!(
        "{seconds} s: {requests} requests, {acknowledged} writes acknowledged, {unknown} unknown"
    ));
}

impl Traffic<'_> {
    async fn run_client(&self, number: u16) -> Result<(), CliError> {
        let run = self.run;
        let period = Duration::from_secs(1) * u32::from(run.args.clients) / run.args.rate;
        let mut next_send = run.start;
        while run.should_continue() {
            let nodes = run.nodes.all();
            let Some(node) = nodes.get(run.random_below(nodes.len())) else {
                return Ok(());
            };
            let slot = self.pick_slot(number);
            let action = self.next_action(slot);
            let outcome = run.send_and_record(number, node, action).await?;
            self.record_version(slot, &outcome);
            if matches!(outcome, Outcome::Unknown | Outcome::NotApplied) {
                tokio::time::sleep(FAILURE_BACKOFF).await;
            }
            // A late client does not send faster to catch up.
            next_send = (next_send + period).max(Instant::now());
            tokio::time::sleep_until(next_send).await;
        }
        Ok(())
    }

    /// A random key among those of this client's group. The slots are dealt out in turn, so a group
    /// has every `groups`th slot, beginning at its own number.
    fn pick_slot(&self, number: u16) -> usize {
        let group = usize::from(number) / CLIENTS_PER_KEY;
        let slots = self.slots.borrow().len();
        let own_slots = slots.saturating_sub(group).div_ceil(self.groups);
        group.saturating_add(self.run.random_below(own_slots).saturating_mul(self.groups))
    }

    /// Picks a random action on the key in `slot`, and counts it. Replaces the key with a new one
    /// when it has had [`OPERATIONS_PER_KEY`] operations.
    fn next_action(&self, slot: usize) -> Action {
        let run = self.run;
        let mut slots = self.slots.borrow_mut();
        // `pick_slot` returns only slots that exist, so the fallback is never used.
        let Some(state) = slots.get_mut(slot) else {
            return Action::Get {
                key: self.key(slot, 0),
                consistency: Consistency::Linearizable,
            };
        };
        state.operations = state.operations.saturating_add(1);
        if state.operations > OPERATIONS_PER_KEY {
            *state = KeySlot {
                generation: state.generation.saturating_add(1),
                ..KeySlot::default()
            };
        }
        let key = self.key(slot, state.generation);
        let if_unchanged = state
            .version
            .map_or(Condition::Absent, Condition::ModifiedAt);
        let put = |key, condition| {
            Action::Change(Change::Put {
                key,
                value: run.unique_value(),
                condition,
            })
        };
        // The width of each range is the share of that action, in percent.
        match run.random_below(100) {
            0..=34 => put(key, Condition::None),
            35..=49 => put(key, if_unchanged),
            50..=54 => Action::Change(Change::Delete {
                key,
                condition: Condition::None,
            }),
            55..=57 => Action::Change(Change::Delete {
                key,
                condition: if_unchanged,
            }),
            58..=85 => Action::Get {
                key,
                consistency: Consistency::Linearizable,
            },
            _ => Action::Get {
                key,
                consistency: Consistency::Stale,
            },
        }
    }

    fn key(&self, slot: usize, generation: u64) -> String {
        format!("{}{slot}-{generation}", self.run.prefix)
    }

    fn record_version(&self, slot: usize, outcome: &Outcome) {
        let version = match outcome {
            Outcome::Changed { index, .. } => Some(*index),
            Outcome::Read { found, .. } => found.as_ref().map(|found| found.modify_index),
            Outcome::PreconditionFailed { actual } => *actual,
            Outcome::NotApplied | Outcome::Unknown => return,
        };
        if let Some(state) = self.slots.borrow_mut().get_mut(slot) {
            state.version = version;
        }
    }
}
