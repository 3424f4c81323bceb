//! `bitacora fault`: injects faults into nodes that were started with `--enable-faults`.
//!
//! The node checks the options, and reports all problems at once.

use std::time::Duration;

use bitacora_api_types::{Fault, FaultList};
use bitacora_client::{Client, Error, Method, Request, RequestKind};
use bitacora_types::ShellCommand;
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::curl::curl_command;
use super::error::CliError;
use super::exit::Exit;
use super::members::resolve_member_urls;
use super::options::{ClientArgs, print_response};
use super::output::{self, OutputFormat};

/// The path of the API for faults.
const PATH: &str = "/v1/faults";
/// The name that stands for the current leader.
const LEADER: &str = "leader";

const EXAMPLES: &str = "\
Examples:
  bitacora up -- --enable-faults                 start nodes that accept faults
  bitacora fault disconnect leader --for 10s     the other nodes elect another leader
  bitacora fault disconnect node2 --peer node3 --direction out
  bitacora fault drop node2 --percent 30 --for 1m
  bitacora fault slow-disk node1 --delay 200ms   `bitacora put` shows the effect
  bitacora fault slow-peer node1 --delay 50ms --for 1m
  bitacora fault pause node3 --for 2s
  bitacora fault crash leader                    `bitacora up` restarts it
  bitacora fault list                            show the active faults of all nodes
  bitacora fault heal node2                      clear the faults of node2";

/// `bitacora fault`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct FaultArgs {
    /// The fault to inject, or `list` to show active faults, or `heal` to clear them
    #[arg(value_enum)]
    what: FaultCommand,
    /// Node name, or `leader`. Optional for `list`, which then queries all nodes
    node: Option<String>,
    /// Duration of the fault, from 100ms to 10m [default: 10s]
    #[arg(long = "for", value_name = "DURATION")]
    lasts: Option<String>,
    /// For slow-disk and slow-peer: the additional delay, from 1ms to 10s [default: 200ms]
    #[arg(long, value_name = "DURATION")]
    delay: Option<String>,
    /// For drop: percentage of messages to drop [default: 30]
    #[arg(long, value_name = "NUMBER")]
    percent: Option<u64>,
    /// For disconnect, drop and slow-peer: only between NODE and this node
    #[arg(long, value_name = "NAME")]
    peer: Option<String>,
    /// For disconnect, drop and slow-peer: only messages that NODE receives (in) or sends (out)
    /// [default: both]
    #[arg(long, value_name = "in|out|both")]
    direction: Option<String>,
    /// For panic: the part of the node that panics [default: request]
    #[arg(long = "in", value_name = "request|lock|log|consensus")]
    site: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum FaultCommand {
    /// Partition the node from its peers. Clients can still reach it
    Disconnect,
    /// Freeze the whole process
    Pause,
    /// Delay each sync of the log
    SlowDisk,
    /// Delay the messages between the node and other nodes
    SlowPeer,
    /// Drop a percentage of the messages between the node and its peers
    Drop,
    /// Kill the process immediately, like kill -9
    Crash,
    /// Trigger a panic in a component of the node
    Panic,
    /// Show the active faults
    List,
    /// Clear all faults on the node
    Heal,
}

/// Injects, lists or clears faults.
///
/// # Errors
/// Fails if the node is not named, is not a member or does not respond, or if it refuses the
/// request.
pub async fn fault(args: FaultArgs) -> Result<Exit, CliError> {
    let client = args.client.client()?;
    match &args.node {
        Some(node) => {
            let result = run_on_node(&args, &client, node).await;
            result.map_err(|failure| add_pause_hint(args.what, node, failure))
        }
        None if args.what == FaultCommand::List => list_all(&args.client, &client).await,
        None => Err(CliError::Usage(
            "name a node, for example node1 or leader".to_owned(),
        )),
    }
}

async fn run_on_node(args: &FaultArgs, client: &Client, node: &str) -> Result<Exit, CliError> {
    let url = resolve_node_url(client, node).await?;
    let node_client = client.with_urls([url], args.client.timeout)?;
    let request = request(args);
    if args.client.curl {
        output::print_line(&curl_command(&request, &node_client)?);
        return Ok(Exit::Ok);
    }
    let render = |faults: &FaultList| output::with_invocation_path(&format_faults(faults));
    let response = node_client.send(&request).await?;
    print_response(&response, args.client.output, render)?;
    Ok(Exit::Ok)
}

/// Explains why `heal` may have got no response: a paused process receives nothing, so it cannot be
/// told to end the pause.
fn add_pause_hint(command: FaultCommand, node: &str, failure: CliError) -> CliError {
    let is_silent = match &failure {
        CliError::Request(Error::ConnectionLost { .. }) => true,
        CliError::Request(Error::Unreachable { attempts, .. }) => {
            attempts.iter().any(|(_, error)| error.sent)
        }
        _ => false,
    };
    if command != FaultCommand::Heal || !is_silent {
        return failure;
    }
    CliError::Other(format!(
        "{failure}\nif {node} is paused by a fault, that cannot be ended early: the node continues \
         by itself"
    ))
}

fn request(args: &FaultArgs) -> Request {
    match args.what {
        FaultCommand::List => Request::new(Method::GET, PATH),
        FaultCommand::Heal => heal_request(),
        kind => inject_request(json!({
            "kind": kind, "for": args.lasts, "delay": args.delay, "peer": args.peer,
            "direction": args.direction, "percent": args.percent, "in": args.site,
        })),
    }
}

/// The request that starts a fault. Leaves out options that are null.
pub fn inject_request(mut fault: Json) -> Request {
    if let Some(options) = fault.as_object_mut() {
        options.retain(|_, value| !value.is_null());
    }
    Request::new(Method::POST, PATH)
        .with_kind(RequestKind::Read)
        .body(fault.to_string())
}

/// The request that clears all faults of a node.
pub fn heal_request() -> Request {
    Request::new(Method::DELETE, PATH).with_kind(RequestKind::Read)
}

/// The URL of a node.
async fn resolve_node_url(client: &Client, node: &str) -> Result<String, CliError> {
    let cluster = client.cluster().await?;
    let no_leader = || CliError::Other("there is no leader; use the name of a node".to_owned());
    let name = if node == LEADER {
        cluster.leader.as_deref().ok_or_else(no_leader)?
    } else {
        node
    };
    let mut urls = resolve_member_urls(client, &cluster).await;
    if let Some(url) = urls.remove(name) {
        return Ok(url);
    }
    if cluster.members.iter().any(|member| member.name == name) {
        return Err(CliError::Other(format!(
            "{name} does not respond; see `bitacora status`"
        )));
    }
    let names = urls.into_keys().collect::<Vec<_>>().join(", ");
    Err(CliError::Usage(format!(
        "no member is called {name}: use {names}, or `leader` for the current leader"
    )))
}

async fn list_all(args: &ClientArgs, client: &Client) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, PATH);
    if let Some(exit) = args.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let cluster = client.cluster().await?;
    let mut exit = Exit::Ok;
    for (name, url) in resolve_member_urls(client, &cluster).await {
        let response = client.with_urls([url], args.timeout)?.send(&request).await;
        let printed =
            response.and_then(|response| print_response(&response, args.output, format_faults));
        let Err(error) = printed else {
            continue;
        };
        if args.output == OutputFormat::Json {
            let document = json!({"node": name, "active": null, "reason": error.to_string()});
            output::print_line(&document.to_string());
        }
        output::print_stderr(&format!("{name}: {}", error.summary()));
        exit = Exit::Error;
    }
    Ok(exit)
}

fn format_faults(faults: &FaultList) -> String {
    let node = &faults.node;
    if let Some(injected) = &faults.injected {
        let then = match injected.kind.as_str() {
            "crash" => "a supervisor, if there is one, starts it again",
            "pause" => "it continues by itself and cannot be woken up earlier",
            _ => {
                let heal = ShellCommand::new("bitacora fault heal").operands(&[node]);
                &format!("`{heal}` ends it now")
            }
        };
        return format!("{node}: {}; {then}", describe_fault(injected));
    }
    let list = |faults: &[Fault], describe: fn(&Fault) -> String| {
        faults.iter().map(describe).collect::<Vec<_>>().join("; ")
    };
    match &faults.healed {
        Some(healed) if healed.is_empty() => format!("{node}: there was no active fault"),
        Some(healed) => format!("{node}: healed: {}", list(healed, describe_effect)),
        None if faults.active.is_empty() => format!("{node}: no active fault"),
        None => format!("{node}: {}", list(&faults.active, describe_fault)),
    }
}

/// Describes an active fault for humans, with the time that it has left.
pub fn describe_fault(fault: &Fault) -> String {
    let effect = describe_effect(fault);
    let Some(remaining_ms) = fault.remaining_ms else {
        return effect;
    };
    let left = Duration::from_millis(remaining_ms).as_secs_f64();
    format!("{effect}, {left:.1} s left")
}

fn describe_effect(fault: &Fault) -> String {
    let peer = fault.peer.as_deref().unwrap_or("all other nodes");
    let direction = match fault.direction.as_deref() {
        Some("in") => " (incoming messages only)",
        Some("out") => " (outgoing messages only)",
        _ => "",
    };
    let delay = fault.delay_ms.unwrap_or(0);
    let percent = fault.percent.unwrap_or(0);
    match fault.kind.as_str() {
        "disconnect" => format!("cut off from {peer}{direction}"),
        "pause" => "paused".to_owned(),
        "slow-disk" => format!("each sync of the log takes {delay} ms longer"),
        "slow-peer" => format!("each message to or from {peer} takes {delay} ms longer{direction}"),
        "drop" => format!("{percent} % of the messages to and from {peer} are lost{direction}"),
        "crash" => "the process exits immediately, like kill -9".to_owned(),
        "panic" => format!("panic in: {}", fault.r#in.as_deref().unwrap_or("request")),
        other => other.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(text: &str) -> FaultList {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn fault_output_has_remaining_time() {
        let begun = r#"{"node":"node1","injected":{"kind":"disconnect","peer":null,"direction":"both",
            "remaining_ms":10000},"active":[]}"#;
        let expected = "node1: cut off from all other nodes, 10.0 s left; \
                        `bitacora fault heal node1` ends it now";
        assert_eq!(format_faults(&faults(begun)), expected);
        let one_way = r#"{"node":"a","active":[{"kind":"drop","peer":"b","direction":"in",
            "percent":30,"remaining_ms":1500}]}"#;
        let expected = "a: 30 % of the messages to and from b are lost (incoming messages only), \
                        1.5 s left";
        assert_eq!(format_faults(&faults(one_way)), expected);
    }

    #[test]
    fn crash_has_no_duration() {
        let crash = r#"{"node":"a","injected":{"kind":"crash"},"active":[]}"#;
        let expected = "a: the process exits immediately, like kill -9; a supervisor, if there is \
                        one, starts it again";
        assert_eq!(format_faults(&faults(crash)), expected);
    }

    #[test]
    fn paused_node_gets_no_heal_hint() {
        let pause = r#"{"node":"a","injected":{"kind":"pause","remaining_ms":2000},"active":[]}"#;
        let text = format_faults(&faults(pause));
        assert!(
            !text.contains("heal") && text.contains("cannot be woken up earlier"),
            "{text}"
        );
        let lost = || {
            let url = "http://a:5000".into();
            let why = "no response in time".into();
            CliError::from(Error::ConnectionLost {
                url,
                reason: why,
                kind: RequestKind::Read,
            })
        };
        let healed = add_pause_hint(FaultCommand::Heal, "a", lost()).to_string();
        assert!(healed.ends_with("the node continues by itself"), "{healed}");
        assert!(
            !add_pause_hint(FaultCommand::Drop, "a", lost())
                .to_string()
                .contains("paused")
        );
    }

    #[test]
    fn active_and_cleared_faults_are_listed() {
        assert_eq!(
            format_faults(&faults(r#"{"node":"a","active":[]}"#)),
            "a: no active fault"
        );
        let healed = r#"{"node":"a","healed":[],"active":[]}"#;
        assert_eq!(
            format_faults(&faults(healed)),
            "a: there was no active fault"
        );
        let healed = r#"{"node":"a","healed":[{"kind":"slow-disk","delay_ms":5,
            "remaining_ms":900}],"active":[]}"#;
        assert_eq!(
            format_faults(&faults(healed)),
            "a: healed: each sync of the log takes 5 ms longer"
        );
    }
}
