//! The traffic of `bitacora verify`: clients that send one request after another, to all nodes.
//!
//! At most five clients share a key, and after 500 operations a new key replaces it. This keeps the
//! search for a valid order of the operations short (`verify::linear`).

use std::cell::RefCell;
use std::time::Duration;

use bitacora_os::signal::stop_requested;
use bitacora_verify::{Action, Change, Condition, Consistency, Outcome};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::faults;
use super::run::Run;
use crate::failure::Failure;
use crate::output;

/// How many clients share a key.
const CLIENTS_A_KEY: usize = 5;
/// After this many operations, a new key replaces a key.
const OPERATIONS_A_KEY: u64 = 500;
/// The interval between progress lines.
const PROGRESS: Duration = Duration::from_secs(5);
/// The pause after a request without success. The next request may go to another node.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);

/// A key in use. `generation` grows when a new key replaces it.
#[derive(Debug, Clone, Default)]
struct Slot {
    generation: u64,
    operations: u64,
    /// The index of its last change, as far as the clients know.
    version: Option<u64>,
}

struct Traffic<'a> {
    run: &'a Run<'a>,
    /// How many groups of clients there are. Each has its own keys.
    groups: usize,
    slots: RefCell<Vec<Slot>>,
}

/// Sends the traffic and injects the requested faults. Returns the reasons why the run is inconclusive.
pub(super) async fn play(run: &Run<'_>) -> Result<Vec<String>, Failure> {
    let groups = usize::from(run.args.clients).div_ceil(CLIENTS_A_KEY);
    let slots = vec![Slot::default(); usize::from(run.args.keys).max(groups)];
    let traffic = Traffic { run, groups, slots: RefCell::new(slots) };
    let clients = join_all((0..run.args.clients).map(|number| traffic.client(number)));
    let played = async {
        let (asked, void) = tokio::join!(clients, faults::play(run));
        asked.into_iter().collect::<Result<(), Failure>>().map(|()| void)
    };
    // Ticks and signals never cancel the traffic. A signal only tells the clients to end.
    tokio::pin!(played);
    let mut ticks = tokio::time::interval(PROGRESS);
    ticks.tick().await;
    let mut stop = Box::pin(stop_requested());
    loop {
        tokio::select! {
            done = &mut played => return done,
            _ = ticks.tick() => tell(run),
            _ = &mut stop, if !run.is_stopped.get() => {
                output::note("stopping; checking the traffic so far");
                run.is_stopped.set(true);
            }
        }
    }
}

fn tell(run: &Run<'_>) {
    let history = run.history.borrow();
    let count = |wanted: fn(&Outcome) -> bool| {
        history.operations.iter().filter(|one| wanted(&one.outcome)).count()
    };
    let acknowledged = count(|outcome| matches!(outcome, Outcome::Changed { .. }));
    let unknown = count(|outcome| *outcome == Outcome::Unknown);
    let (seconds, asked) = (run.start.elapsed().as_secs(), history.operations.len());
    output::note(&format!(
        "{seconds} s: {asked} requests, {acknowledged} writes acknowledged, {unknown} unknown"
    ));
}

impl Traffic<'_> {
    async fn client(&self, number: u16) -> Result<(), Failure> {
        let run = self.run;
        let period = Duration::from_secs(1) * u32::from(run.args.clients) / run.args.rate;
        let mut turn = run.start;
        while run.goes_on() {
            let Some(node) = run.nodes.0.get(run.draw(run.nodes.0.len())) else { return Ok(()) };
            let slot = self.slot_of(number);
            let action = self.choose(slot);
            let outcome = run.ask(number, node, action).await?;
            self.note_version(slot, &outcome);
            if matches!(outcome, Outcome::Unknown | Outcome::NotApplied) {
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
            // A late client does not send faster to catch up.
            turn = (turn + period).max(Instant::now());
            tokio::time::sleep_until(turn).await;
        }
        Ok(())
    }

    /// A random key among those of this client's group.
    fn slot_of(&self, number: u16) -> usize {
        let group = usize::from(number) / CLIENTS_A_KEY;
        let slots = self.slots.borrow().len();
        let own = slots.saturating_sub(group).div_ceil(self.groups);
        group.saturating_add(self.run.draw(own).saturating_mul(self.groups))
    }

    fn choose(&self, slot: usize) -> Action {
        let run = self.run;
        let mut slots = self.slots.borrow_mut();
        let Some(state) = slots.get_mut(slot) else {
            return Action::Get { key: self.key(slot, 0), consistency: Consistency::Linearizable };
        };
        state.operations = state.operations.saturating_add(1);
        if state.operations > OPERATIONS_A_KEY {
            *state = Slot { generation: state.generation.saturating_add(1), ..Slot::default() };
        }
        let key = self.key(slot, state.generation);
        let guarded = state.version.map_or(Condition::Absent, Condition::ModifiedAt);
        let put = |key, condition| {
            Action::Change(Change::Put { key, value: run.fresh_value(), condition })
        };
        match run.draw(100) {
            0..=34 => put(key, Condition::None),
            35..=49 => put(key, guarded),
            50..=54 => Action::Change(Change::Delete { key, condition: Condition::None }),
            55..=57 => Action::Change(Change::Delete { key, condition: guarded }),
            58..=85 => Action::Get { key, consistency: Consistency::Linearizable },
            _ => Action::Get { key, consistency: Consistency::Stale },
        }
    }

    fn key(&self, slot: usize, generation: u64) -> String {
        format!("{}{slot}-{generation}", self.run.prefix)
    }

    fn note_version(&self, slot: usize, outcome: &Outcome) {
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
