//! One run of `bitacora verify`: what its traffic, its faults and its checks share.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bitacora_client::{Client, Error};
use bitacora_os::random::Random;
use bitacora_verify::{Action, Event, History, Operation, Outcome};
use tokio::time::Instant;

use super::nodes::{Node, Nodes};
use super::options::VerifyArgs;
use super::{ENOUGH, asking};
use crate::failure::Failure;
use crate::output;

/// A run in progress.
pub(super) struct Run<'a> {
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

impl<'a> Run<'a> {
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
    pub(super) fn left(&self) -> Duration {
        if self.is_stopped.get() {
            return Duration::ZERO;
        }
        self.args.lasts.saturating_sub(self.start.elapsed())
    }

    pub(super) fn is_over(&self) -> bool {
        self.left().is_zero()
    }

    /// Whether the traffic continues. A slow cluster gets up to four times as long, because a run
    /// with few operations is inconclusive.
    pub(super) fn goes_on(&self) -> bool {
        let is_late = self.start.elapsed() >= self.args.lasts.saturating_mul(4);
        !self.is_over() || !(self.is_stopped.get() || is_late || self.has_enough())
    }

    fn has_enough(&self) -> bool {
        let history = self.history.borrow();
        let count = |is_it: fn(&Outcome) -> bool| {
            history.operations.iter().filter(|one| is_it(&one.outcome)).count()
        };
        count(|outcome| matches!(outcome, Outcome::Changed { .. })) >= ENOUGH
            && count(|outcome| matches!(outcome, Outcome::Read { .. })) >= ENOUGH
    }

    /// Prints an event and adds it to the report.
    pub(super) fn event(&self, what: String) {
        output::note(&what);
        self.history.borrow_mut().events.push(Event { at_ns: self.now_ns(), what });
    }

    /// A random number below `below`; 0 if `below` is 0.
    pub(super) fn draw(&self, below: usize) -> usize {
        let below = u64::try_from(below).unwrap_or(1).max(1);
        usize::try_from(self.random.next_u64() % below).unwrap_or(0)
    }

    /// A value that no other write of this run uses.
    pub(super) fn fresh_value(&self) -> String {
        let number = self.next_value.get();
        self.next_value.set(number.saturating_add(1));
        format!("value-{number}")
    }

    /// Sends a request to a node and records the outcome.
    pub(super) async fn ask(
        &self,
        client: u16,
        node: &Node,
        action: Action,
    ) -> Result<Outcome, Failure> {
        let request = asking::request(&action)
            .ok_or_else(|| Failure::Usage("--prefix is not valid in a key".to_owned()))?
            .timeout(self.args.timeout);
        let call_ns = self.now_ns();
        let reply = self.client.exchange(&node.url, &request).await;
        let return_ns = self.now_ns();
        let outcome = asking::outcome(&action, &reply);
        let outcome = outcome.map_err(|why| Error::BadAnswer { url: node.url.clone(), why })?;
        let (client, name, told) = (client.into(), Some(node.name.clone()), outcome.clone());
        let operation = Operation { client, node: name, call_ns, return_ns, action, outcome };
        self.history.borrow_mut().operations.push(operation);
        Ok(told)
    }
}
