//! One run of `bitacora-verify`: what its traffic, its faults and its checks share.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bitacora_checker::{Action, Event, History, Operation, Outcome};
use bitacora_cli::error::CliError;
use bitacora_cli::output;
use bitacora_client::{Client, Error};
use bitacora_os::random::Random;
use tokio::time::Instant;

use super::nodes::{Node, Nodes};
use super::options::VerifyArgs;
use super::{OPERATIONS_MIN, requests};

/// A run with too few operations is extended up to this many times its duration.
const EXTENSION_FACTOR: u32 = 4;

/// A run in progress.
pub(super) struct VerifyRun<'a> {
    pub client: &'a Client,
    pub nodes: &'a Nodes,
    pub args: &'a VerifyArgs,
    /// The prefix of all keys of this run.
    pub prefix: String,
    pub history: RefCell<History>,
    pub start: Instant,
    pub is_stopped: Cell<bool>,
    random: Random,
    next_value: Cell<u64>,
}

impl<'a> VerifyRun<'a> {
    pub(super) fn new(
        client: &'a Client,
        nodes: &'a Nodes,
        args: &'a VerifyArgs,
        prefix: String,
    ) -> Self {
        Self {
            client,
            nodes,
            args,
            prefix,
            history: RefCell::default(),
            start: Instant::now(),
            is_stopped: Cell::new(false),
            random: Random::from_system(),
            next_value: Cell::new(0),
        }
    }

    /// Nanoseconds since the start of the run.
    fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// The time until the end of the run.
    pub(super) fn remaining_time(&self) -> Duration {
        if self.is_stopped.get() {
            return Duration::ZERO;
        }
        self.args.duration.saturating_sub(self.start.elapsed())
    }

    pub(super) fn is_over(&self) -> bool {
        self.remaining_time().is_zero()
    }

    /// Whether the traffic continues. A slow cluster gets up to four times as long, because a run
    /// with few operations is inconclusive.
    pub(super) fn should_continue(&self) -> bool {
        let is_late = self.start.elapsed() >= self.args.duration.saturating_mul(EXTENSION_FACTOR);
        if !self.is_over() {
            return true;
        }
        if self.is_stopped.get() || is_late {
            return false;
        }
        !self.has_enough_operations()
    }

    fn has_enough_operations(&self) -> bool {
        let writes = self.count_outcomes(|outcome| matches!(outcome, Outcome::Changed { .. }));
        let reads = self.count_outcomes(|outcome| matches!(outcome, Outcome::Read { .. }));
        writes >= OPERATIONS_MIN && reads >= OPERATIONS_MIN
    }

    /// The number of operations so far whose outcome satisfies `predicate`.
    pub(super) fn count_outcomes(&self, predicate: fn(&Outcome) -> bool) -> usize {
        let history = self.history.borrow();
        let operations = history.operations.iter();
        operations
            .filter(|operation| predicate(&operation.outcome))
            .count()
    }

    /// Prints an event and adds it to the report.
    pub(super) fn record_event(&self, what: String) {
        output::print_stderr(&what);
        self.history.borrow_mut().events.push(Event {
            at_ns: self.now_ns(),
            what,
        });
    }

    /// A random number below `below`; 0 if `below` is 0.
    pub(super) fn random_below(&self, below: usize) -> usize {
        let below = u64::try_from(below).unwrap_or(1).max(1);
        usize::try_from(self.random.next_u64() % below).unwrap_or(0)
    }

    /// A value that no other write of this run uses.
    pub(super) fn unique_value(&self) -> String {
        let number = self.next_value.get();
        self.next_value.set(number.saturating_add(1));
        format!("value-{number}")
    }

    /// Sends a request to a node and records the outcome.
    pub(super) async fn send_and_record(
        &self,
        client: u16,
        node: &Node,
        action: Action,
    ) -> Result<Outcome, CliError> {
        let request = requests::build_request(&action)
            .ok_or_else(|| CliError::Usage("--prefix is not valid in a key".to_owned()))?
            .timeout(self.args.timeout);
        let call_ns = self.now_ns();
        let reply = self.client.send_once(&node.url, &request).await;
        let return_ns = self.now_ns();
        let outcome = requests::classify_response(&action, &reply);
        let outcome = outcome.map_err(|reason| Error::InvalidResponse {
            url: node.url.clone(),
            reason,
        })?;
        self.history.borrow_mut().operations.push(Operation {
            client: client.into(),
            node: Some(node.name.clone()),
            call_ns,
            return_ns,
            action,
            outcome: outcome.clone(),
        });
        Ok(outcome)
    }
}
