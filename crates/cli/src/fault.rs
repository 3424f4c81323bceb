//! `bitacora fault`: injects faults into nodes that were started with `--enable-faults`.
//!
//! The node checks the options, and reports all problems at once.

use std::time::Duration;

use bitacora_client::answers::{Fault, FaultsOf};
use bitacora_client::{Asked, Client, Error, Method, Request};
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::curl::curl;
use super::exit::Exit;
use super::failure::Failure;
use super::members::members;
use super::options::{ClientArgs, show};
use super::output::{self, Format};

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
pub async fn fault(args: FaultArgs) -> Result<Exit, Failure> {
    let client = args.client.client()?;
    match &args.node {
        Some(node) => {
            let done = at_node(&args, &client, node).await;
            done.map_err(|failure| unhealed(args.what, node, failure))
        }
        None if args.what == FaultCommand::List => list_all(&args.client, &client).await,
        None => Err(Failure::Usage("name a node, for example node1 or leader".to_owned())),
    }
}

async fn at_node(args: &FaultArgs, client: &Client, node: &str) -> Result<Exit, Failure> {
    let at = client.at([find(client, node).await?], args.client.timeout)?;
    let request = request(args);
    if args.client.curl {
        output::line(&curl(&request, &at));
        return Ok(Exit::Ok);
    }
    let told = |faults: &FaultsOf| output::runnable(&told(faults));
    show(&at.send(&request).await?, args.client.output, told)?;
    Ok(Exit::Ok)
}

/// A paused process receives nothing, so it cannot be told to end the pause.
fn unhealed(what: FaultCommand, node: &str, failure: Failure) -> Failure {
    let is_silent = match &failure {
        Failure::Request(Error::Lost { .. }) => true,
        Failure::Request(Error::Unreachable { tries, .. }) => {
            tries.iter().any(|(_, no_reply)| no_reply.sent)
        }
        _ => false,
    };
    if what != FaultCommand::Heal || !is_silent {
        return failure;
    }
    Failure::Failed(format!(
        "{failure}\nif {node} is paused by a fault, that cannot be ended early: the node continues \
         by itself"
    ))
}

fn request(args: &FaultArgs) -> Request {
    match args.what {
        FaultCommand::List => Request::new(Method::GET, PATH),
        FaultCommand::Heal => heal(),
        kind => begin(json!({
            "kind": kind, "for": args.lasts, "delay": args.delay, "peer": args.peer,
            "direction": args.direction, "percent": args.percent, "in": args.site,
        })),
    }
}

/// The request that starts a fault. Leaves out options that are null.
pub fn begin(mut fault: Json) -> Request {
    if let Some(options) = fault.as_object_mut() {
        options.retain(|_, value| !value.is_null());
    }
    Request::new(Method::POST, PATH).asks(Asked::Read).body(fault.to_string())
}

/// The request that clears all faults of a node.
pub fn heal() -> Request {
    Request::new(Method::DELETE, PATH).asks(Asked::Read)
}

/// The URL of a node.
async fn find(client: &Client, node: &str) -> Result<String, Failure> {
    let cluster = client.cluster().await?;
    let nobody = || Failure::Failed("there is no leader; use the name of a node".to_owned());
    let name = if node == LEADER { cluster.leader.as_deref().ok_or_else(nobody)? } else { node };
    let mut urls = members(client, &cluster).await;
    urls.remove(name).ok_or_else(|| {
        let names = urls.into_keys().collect::<Vec<_>>().join(", ");
        Failure::Usage(format!(
            "no member is called {name}: use {names}, or `leader` for the current leader"
        ))
    })
}

async fn list_all(args: &ClientArgs, client: &Client) -> Result<Exit, Failure> {
    let request = Request::new(Method::GET, PATH);
    if let Some(exit) = args.printed_as_curl(&request)? {
        return Ok(exit);
    }
    let cluster = client.cluster().await?;
    let mut exit = Exit::Ok;
    for (name, url) in members(client, &cluster).await {
        let answer = client.at([url], args.timeout)?.send(&request).await;
        let Err(error) = answer.and_then(|answer| show(&answer, args.output, told)) else {
            continue;
        };
        if args.output == Format::Json {
            let why = error.to_string();
            output::line(&json!({"node": name, "active": null, "why": why}).to_string());
        }
        output::note(&format!("{name}: {}", error.brief()));
        exit = Exit::Error;
    }
    Ok(exit)
}

fn told(faults: &FaultsOf) -> String {
    let node = &faults.node;
    if let Some(began) = &faults.began {
        let then = match began.kind.as_str() {
            "crash" => "a supervisor, if there is one, starts it again",
            "pause" => "it continues by itself and cannot be woken up earlier",
            _ => &format!("`bitacora fault heal {node}` ends it now"),
        };
        return format!("{node}: {}; {then}", sentence(began));
    }
    let list = |faults: &[Fault]| faults.iter().map(sentence).collect::<Vec<_>>().join("; ");
    match &faults.ended {
        Some(ended) if ended.is_empty() => format!("{node}: there was no active fault"),
        Some(ended) => format!("{node}: ended: {}", list(ended)),
        None if faults.active.is_empty() => format!("{node}: no active fault"),
        None => format!("{node}: {}", list(&faults.active)),
    }
}

/// Describes a fault for humans.
pub fn sentence(fault: &Fault) -> String {
    let peer = fault.peer.as_deref().unwrap_or("all other nodes");
    let way = match fault.direction.as_deref() {
        Some("in") => " (incoming messages only)",
        Some("out") => " (outgoing messages only)",
        _ => "",
    };
    let delay = fault.delay_ms.unwrap_or(0);
    let percent = fault.percent.unwrap_or(0);
    let what = match fault.kind.as_str() {
        "disconnect" => format!("cut off from {peer}{way}"),
        "pause" => "paused".to_owned(),
        "slow-disk" => format!("each sync of the log takes {delay} ms longer"),
        "slow-peer" => format!("each message to or from {peer} takes {delay} ms longer{way}"),
        "drop" => format!("{percent} % of the messages to and from {peer} are lost{way}"),
        "crash" => "the process exits immediately, like kill -9".to_owned(),
        "panic" => format!("panic in: {}", fault.site.as_deref().unwrap_or("request")),
        other => other.to_owned(),
    };
    match fault.left_ms {
        None => what,
        Some(left) => {
            let left = Duration::from_millis(left).as_secs_f64();
            format!("{what}, {left:.1} s left")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(text: &str) -> FaultsOf {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn a_fault_is_told_with_its_end() {
        let begun = r#"{"node":"node1","began":{"kind":"disconnect","peer":null,"direction":"both",
            "left_ms":10000},"active":[]}"#;
        let expected = "node1: cut off from all other nodes, 10.0 s left; \
                        `bitacora fault heal node1` ends it now";
        assert_eq!(told(&faults(begun)), expected);
        let one_way = r#"{"node":"a","active":[{"kind":"drop","peer":"b","direction":"in",
            "percent":30,"left_ms":1500}]}"#;
        let expected = "a: 30 % of the messages to and from b are lost (incoming messages only), \
                        1.5 s left";
        assert_eq!(told(&faults(one_way)), expected);
    }

    #[test]
    fn a_crash_has_no_end_of_its_own() {
        let crash = r#"{"node":"a","began":{"kind":"crash"},"active":[]}"#;
        let expected = "a: the process exits immediately, like kill -9; a supervisor, if there is one, \
                        starts it again";
        assert_eq!(told(&faults(crash)), expected);
    }

    #[test]
    fn nobody_is_told_to_heal_a_node_that_stands_still() {
        let pause = r#"{"node":"a","began":{"kind":"pause","left_ms":2000},"active":[]}"#;
        let told = told(&faults(pause));
        assert!(!told.contains("heal") && told.contains("cannot be woken up earlier"), "{told}");
        let lost = || {
            let (url, why) = ("http://a:5000".into(), "no response in time".into());
            Failure::from(Error::Lost { url, why, asked: Asked::Read })
        };
        let healed = unhealed(FaultCommand::Heal, "a", lost()).to_string();
        assert!(healed.ends_with("the node continues by itself"), "{healed}");
        assert!(!unhealed(FaultCommand::Drop, "a", lost()).to_string().contains("paused"));
    }

    #[test]
    fn what_is_on_and_what_was_ended_are_told() {
        assert_eq!(told(&faults(r#"{"node":"a","active":[]}"#)), "a: no active fault");
        let ended = r#"{"node":"a","ended":[],"active":[]}"#;
        assert_eq!(told(&faults(ended)), "a: there was no active fault");
        let ended = r#"{"node":"a","ended":[{"kind":"slow-disk","delay_ms":5}],"active":[]}"#;
        assert_eq!(told(&faults(ended)), "a: ended: each sync of the log takes 5 ms longer");
    }
}
