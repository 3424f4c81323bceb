//! The demo cluster: starts and queries the nodes, waits for expected changes, and prints.

use std::time::Duration;

use bitacora_api_types::{Heartbeat, Problem};
use bitacora_cli::curl::curl_command;
use bitacora_cli::error::CliError;
use bitacora_cli::output;
use bitacora_client::{Client, Error, Request, Response};
use tokio::time::Instant;

use crate::cmd::up::monitor::ProbeResult;
use crate::cmd::up::plan::{ClusterPlan, PlannedNode};
use crate::cmd::up::supervisor::Supervisor;

/// How long each expected change may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two rounds of heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many characters of a response are printed.
const RESPONSE_CHARS_MAX: usize = 400;

/// Three nodes, and what is needed to report about them.
pub(super) struct DemoCluster {
    pub(super) plan: ClusterPlan,
    pub(super) supervisor: Supervisor,
    /// When the nodes were started.
    pub(super) started: Instant,
    /// The pause before each step.
    pace: Duration,
    timings: Vec<Timing>,
}

/// A measurement for the final summary.
struct Timing {
    label: String,
    elapsed: Duration,
}

/// The name of each node with its heartbeat, if it responded.
pub(super) type Heartbeats<'a> = [(&'a str, Option<Heartbeat>)];

impl DemoCluster {
    /// Starts the nodes.
    pub(super) fn start(plan: ClusterPlan, pace: Duration) -> Result<Self, CliError> {
        let started = Instant::now();
        let supervisor = Supervisor::start(&plan)?;
        Ok(Self {
            plan,
            supervisor,
            pace,
            started,
            timings: Vec::new(),
        })
    }

    pub(super) fn node(&self, name: &str) -> Result<&PlannedNode, CliError> {
        let node = self.plan.nodes.iter().find(|node| node.name == name);
        node.ok_or_else(|| CliError::Other(format!("the demo has no node {name}")))
    }

    /// Prints a line with the time.
    pub(super) fn print_timestamped(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        output::print_message(&format!("{seconds:5.1} s  {text}"));
    }

    /// Records a duration for the final summary.
    pub(super) fn record_timing(&mut self, label: &str, elapsed: Duration) {
        self.timings.push(Timing {
            label: label.to_owned(),
            elapsed,
        });
    }

    /// All recorded durations, one per line.
    pub(super) fn format_timings(&self) -> String {
        let line = |Timing { label, elapsed }: &Timing| {
            format!("  {:>6}  {label}", format_duration(*elapsed))
        };
        self.timings.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Gives the reader some time, and prints a heading. Meanwhile, dead nodes are restarted.
    pub(super) async fn start_step(&mut self, title: &str) {
        let deadline = Instant::now() + self.pace;
        while Instant::now() < deadline {
            tokio::time::sleep_until(deadline.min(Instant::now() + POLL_INTERVAL * 10)).await;
            self.supervise();
        }
        print_heading(title);
    }

    fn supervise(&mut self) {
        for line in self.supervisor.supervise() {
            self.print_timestamped(&line);
        }
    }

    /// Polls all nodes until the condition yields a value. Returns it with the time since `since`.
    pub(super) async fn wait_until<T>(
        &mut self,
        expected: &str,
        since: Instant,
        condition: impl Fn(&Heartbeats<'_>) -> Option<T>,
    ) -> Result<(T, Duration), CliError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            self.supervise();
            let heartbeats = self.heartbeats().await;
            if let Some(found) = condition(&heartbeats) {
                return Ok((found, since.elapsed()));
            }
            if Instant::now() > deadline {
                let seconds = STEP_TIMEOUT.as_secs();
                let found = format!(
                    "the nodes after {seconds} s: {}",
                    describe_nodes(&heartbeats)
                );
                return Err(expectation_failed(expected, &found));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn heartbeats(&self) -> Vec<(&str, Option<Heartbeat>)> {
        let results = self
            .supervisor
            .fetch_heartbeats()
            .await
            .into_iter()
            .map(|reading| match reading {
                ProbeResult::Responded(heartbeat) => Some(*heartbeat),
                ProbeResult::TimedOut | ProbeResult::ConnectionRefused | ProbeResult::Exited => {
                    None
                }
            });
        self.plan
            .nodes
            .iter()
            .map(|node| node.name.as_str())
            .zip(results)
            .collect()
    }

    /// Sends a request to a node, and prints the curl command and the response. Returns the
    /// response and how long it took.
    pub(super) async fn send_and_print(
        &self,
        name: &str,
        request: &Request,
    ) -> Result<(Response, Duration), CliError> {
        let client = Client::new([&self.node(name)?.url], STEP_TIMEOUT)?;
        print_command(&curl_command(request, &client)?);
        let sent_at = Instant::now();
        let response = client.send(request).await?;
        let elapsed = sent_at.elapsed();
        print_response(&response.text());
        Ok((response, elapsed))
    }

    /// Sends a request that the node must refuse.
    pub(super) async fn expect_refusal(
        &self,
        name: &str,
        request: &Request,
    ) -> Result<Problem, CliError> {
        match self.send_and_print(name, request).await {
            Err(CliError::Request(Error::Refused { problem, body, .. })) => {
                print_response(&body);
                Ok(*problem)
            }
            Err(other) => Err(expectation_failed("a refusal", &other.to_string())),
            Ok((response, _)) => Err(expectation_failed("a refusal", &response.text())),
        }
    }
}

/// Prints a heading.
pub(super) fn print_heading(title: &str) {
    output::print_line(&format!("\n== {title}"));
}

/// Prints the command that has the same effect.
pub(super) fn print_command(command: &str) {
    output::print_message(&format!("         $ {command}"));
}

/// Prints a response verbatim.
fn print_response(response: &str) {
    output::print_line(&format!(
        "         {}",
        output::escape_and_truncate(response.trim_end(), RESPONSE_CHARS_MAX)
    ));
}

/// The error if the cluster does not do what the demo expects.
pub(super) fn expectation_failed(expected: &str, found: &str) -> CliError {
    CliError::Other(format!(
        "the demo failed: expected {expected}; found: {found}"
    ))
}

fn describe_nodes(heartbeats: &Heartbeats<'_>) -> String {
    let describe = |(name, heartbeat): &(&str, Option<Heartbeat>)| match heartbeat {
        None => format!("{name} no response"),
        Some(heartbeat) => {
            let applied = output::or_dash(heartbeat.applied_index);
            format!(
                "{name} {} in term {}, applied {applied}",
                heartbeat.role, heartbeat.term
            )
        }
    };
    heartbeats
        .iter()
        .map(describe)
        .collect::<Vec<_>>()
        .join("; ")
}

/// Formats a duration in milliseconds, or in seconds from 10 s on.
pub(super) fn format_duration(elapsed: Duration) -> String {
    let millis = elapsed.as_millis();
    if millis < 10_000 {
        format!("{millis} ms")
    } else {
        format!("{:.1} s", elapsed.as_secs_f64())
    }
}
