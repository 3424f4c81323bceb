//! The demo cluster: starts and queries the nodes, waits for expected changes, and prints.

use std::time::Duration;

use bitacora_cli::curl::curl;
use bitacora_cli::failure::Failure;
use bitacora_cli::output;
use bitacora_client::answers::{Heartbeat, Problem};
use bitacora_client::{Answer, Client, Error, Request};
use tokio::time::Instant;

use crate::cmd::up::children::Children;
use crate::cmd::up::plan::{Plan, PlannedNode};
use crate::cmd::up::watch::ProbeResult;

/// How long each expected change may take.
const DEADLINE: Duration = Duration::from_secs(20);
/// The pause between two rounds of heartbeats.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How many characters of a response are printed.
const SHOWN_MAX: usize = 400;

/// Three nodes, and what is needed to report about them.
pub(super) struct DemoCluster {
    pub(super) plan: Plan,
    pub(super) children: Children,
    /// When the nodes were started.
    pub(super) began: Instant,
    pace: Duration,
    measured: Vec<(String, Duration)>,
}

/// The name of each node with its heartbeat, if it responded.
pub(super) type Heartbeats<'a> = [(&'a str, Option<Heartbeat>)];

impl DemoCluster {
    /// Starts the nodes.
    pub(super) fn open(plan: Plan, pace: Duration) -> Result<Self, Failure> {
        let began = Instant::now();
        let children = Children::start(&plan, true)?;
        Ok(Self { plan, children, pace, began, measured: Vec::new() })
    }

    pub(super) fn node(&self, name: &str) -> Result<&PlannedNode, Failure> {
        let node = self.plan.nodes.iter().find(|node| node.name == name);
        node.ok_or_else(|| Failure::Failed(format!("the demo has no node {name}")))
    }

    /// Prints a line with the time.
    pub(super) fn say(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        output::say(&format!("{seconds:5.1} s  {text}"));
    }

    /// Records a duration for the final summary.
    pub(super) fn measured(&mut self, what: &str, took: Duration) {
        self.measured.push((what.to_owned(), took));
    }

    /// All recorded durations, one per line.
    pub(super) fn times(&self) -> String {
        let line = |(what, took): &(String, Duration)| format!("  {:>6}  {what}", ms(*took));
        self.measured.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Gives the reader some time, and prints a heading. Meanwhile, dead nodes are restarted.
    pub(super) async fn scene(&mut self, title: &str) {
        let deadline = Instant::now() + self.pace;
        while Instant::now() < deadline {
            tokio::time::sleep_until(deadline.min(Instant::now() + LOOK_EVERY * 10)).await;
            self.look_after();
        }
        heading(title);
    }

    fn look_after(&mut self) {
        for line in self.children.look_after() {
            self.say(&line);
        }
    }

    /// Polls all nodes until the condition yields a value. Returns it with the time since `since`.
    pub(super) async fn wait<T>(
        &mut self,
        expected: &str,
        since: Instant,
        seen: impl Fn(&Heartbeats<'_>) -> Option<T>,
    ) -> Result<(T, Duration), Failure> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            self.look_after();
            let beats = self.beats().await;
            if let Some(found) = seen(&beats) {
                return Ok((found, since.elapsed()));
            }
            if Instant::now() > deadline {
                let seconds = DEADLINE.as_secs();
                let found = format!("the nodes after {seconds} s: {}", standing(&beats));
                return Err(not_as_told(expected, &found));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn beats(&self) -> Vec<(&str, Option<Heartbeat>)> {
        let heard = self.children.heartbeats().await.into_iter().map(|reading| match reading {
            ProbeResult::Heard(heartbeat) => Some(*heartbeat),
            ProbeResult::Silent | ProbeResult::Refused | ProbeResult::Ended => None,
        });
        self.plan.nodes.iter().map(|node| node.name.as_str()).zip(heard).collect()
    }

    /// Sends a request to a node, and prints the curl command and the response. Returns the
    /// response and how long it took.
    pub(super) async fn ask(
        &self,
        name: &str,
        request: &Request,
    ) -> Result<(Answer, Duration), Failure> {
        let client = Client::new([&self.node(name)?.url], DEADLINE)?;
        show(&curl(request, &client));
        let asked = Instant::now();
        let answer = client.send(request).await?;
        let took = asked.elapsed();
        quote(&answer.text());
        Ok((answer, took))
    }

    /// Sends a request that the node must refuse.
    pub(super) async fn ask_in_vain(
        &self,
        name: &str,
        request: &Request,
    ) -> Result<Problem, Failure> {
        match self.ask(name, request).await {
            Err(Failure::Request(Error::Refused { problem, body, .. })) => {
                quote(&body);
                Ok(*problem)
            }
            Err(other) => Err(not_as_told("a refusal", &other.to_string())),
            Ok((answer, _)) => Err(not_as_told("a refusal", &answer.text())),
        }
    }
}

/// Prints a heading.
pub(super) fn heading(title: &str) {
    output::line(&format!("\n== {title}"));
}

/// Prints the command that has the same effect.
pub(super) fn show(command: &str) {
    output::say(&format!("         $ {command}"));
}

/// Prints a response verbatim.
fn quote(answer: &str) {
    output::line(&format!("         {}", output::shown(answer.trim_end(), SHOWN_MAX)));
}

/// The error if the cluster does not do what the demo expects.
pub(super) fn not_as_told(expected: &str, found: &str) -> Failure {
    Failure::Failed(format!("the demo failed: expected {expected}; found: {found}"))
}

fn standing(beats: &Heartbeats<'_>) -> String {
    let one = |(name, beat): &(&str, Option<Heartbeat>)| match beat {
        None => format!("{name} no response"),
        Some(beat) => {
            let applied = output::or_dash(beat.applied_index);
            format!("{name} {} in term {}, applied {applied}", beat.role, beat.term)
        }
    };
    beats.iter().map(one).collect::<Vec<_>>().join("; ")
}

/// Formats a duration.
pub(super) fn ms(took: Duration) -> String {
    let millis = took.as_millis();
    if millis < 10_000 { format!("{millis} ms") } else { format!("{:.1} s", took.as_secs_f64()) }
}
