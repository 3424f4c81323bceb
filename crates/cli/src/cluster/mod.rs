//! `bitacora cluster`: shows and changes the members, and transfers leadership.

mod checks;

use std::time::Duration;

use bitacora_api_types::{
    Cluster, ClusterHealth, ClusterMember, ClusterView, ErrorCode, Heartbeat, NodeRole, Plan,
};
use bitacora_client::{Error, Method, Request, RequestKind};
use bitacora_types::{NodeName, parse_duration};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::error::CliError;
use super::exit::Exit;
use super::options::{ClientArgs, print_response};
use super::output::{self, OutputFormat, or_dash};

/// `bitacora cluster`.
#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ClusterCommand {
    /// List the members as seen by the leader
    Members(ClientArgs),
    /// Remove a member
    ///
    /// The removed member exits with code 76.
    ///
    /// Example: bitacora cluster remove node4 --dry-run
    Remove {
        /// The name of the member
        name: NodeName,
        #[command(flatten)]
        change: MembershipChangeArgs,
    },
    /// Promote a learner to voter
    ///
    /// Only needed for nodes that joined as learners. Other nodes are promoted automatically.
    Promote {
        /// The name of the learner
        name: NodeName,
        #[command(flatten)]
        change: MembershipChangeArgs,
    },
    /// Replace a voter with a learner, in one step
    ///
    /// Example: bitacora cluster replace node2 node5
    Replace {
        /// The voter to remove
        old: NodeName,
        /// The learner to promote in its place
        new: NodeName,
        #[command(flatten)]
        change: MembershipChangeArgs,
    },
    /// Transfer leadership to another voter
    Transfer(TransferArgs),
    /// Exit with 0 if a majority remains when one node stops
    ///
    /// Unlike doctor, it ignores all other problems, which the restart may be meant to correct. A
    /// voter counts if it responds to the leader during the check, is up to date, and could lead.
    /// The leader may stop only if the others also reach each other. The check needs the right
    /// metrics.
    ///
    /// Example: bitacora cluster ok-to-stop node2
    OkToStop {
        /// The name of the node [default: any node]
        name: Option<NodeName>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Exit with 1 if the cluster has other voters than these
    ///
    /// For deployment tools, before they delete the other nodes. It needs no leader. If no node
    /// responds, it exits with 0, so that a cluster which is down can be corrected.
    ///
    /// Example: bitacora cluster ok-to-scale node1 node2 node3
    OkToScale {
        /// The nodes that will remain
        #[arg(required = true)]
        names: Vec<NodeName>,
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Options common to all membership changes.
#[derive(Debug, clap::Args)]
struct MembershipChangeArgs {
    /// Show what would happen and whether the cluster would still accept writes; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Apply the change even if the cluster may stop accepting writes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, clap::Args)]
struct TransferArgs {
    /// The name of the new leader [default: the most up-to-date follower]
    to: Option<NodeName>,
    /// Do nothing unless the contacted node is the leader
    #[arg(long)]
    if_leader: bool,
    /// Show what would happen; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Wait this long before exiting, even after a failure. For pre-stop hooks, while clients still
    /// send requests to the node
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    linger: Option<Duration>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the chosen subcommand.
///
/// # Errors
/// Fails if a request fails, or if the cluster refuses the change.
pub async fn cluster(args: ClusterArgs) -> Result<Exit, CliError> {
    match args.command {
        ClusterCommand::Members(client) => members(client).await,
        ClusterCommand::OkToStop { name, client } => checks::ok_to_stop(name, &client).await,
        ClusterCommand::OkToScale { names, client } => checks::ok_to_scale(&names, &client).await,
        ClusterCommand::Remove { name, change } => remove(&name, change).await,
        ClusterCommand::Promote { name, change } => {
            let request = Request::new(Method::POST, member_path(&name, "/promote"));
            submit_change(request, change).await
        }
        ClusterCommand::Replace { old, new, change } => {
            let request = Request::new(Method::POST, member_path(&old, "/replace"));
            let body = json!({"with": new.as_str()}).to_string();
            submit_change(request.body(body), change).await
        }
        ClusterCommand::Transfer(args) => {
            let linger = args.linger.unwrap_or_default();
            let result = transfer(args).await;
            tokio::time::sleep(linger).await;
            result
        }
    }
}

async fn remove(name: &NodeName, change: MembershipChangeArgs) -> Result<Exit, CliError> {
    let is_sent = !change.client.curl;
    let has_secret = is_sent && change.client.client()?.credentials().token.is_some();
    let request = Request::new(Method::DELETE, member_path(name, ""));
    let exit = submit_change(request, change).await?;
    if has_secret {
        output::print_stderr(&format!(
            "while {name} has the cluster secret, it can rejoin. To lock it out, rotate the \
             secret: `bitacora secret add`"
        ));
    }
    Ok(exit)
}

fn member_path(name: &NodeName, rest: &str) -> String {
    format!(
        "/v1/cluster/members/{}{rest}",
        utf8_percent_encode(name.as_str(), NON_ALPHANUMERIC)
    )
}

async fn members(client: ClientArgs) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/cluster");
    let Some(cluster) = client.send_and_print(&request, format_members).await? else {
        return Ok(Exit::Ok);
    };
    if cluster.view == ClusterView::Leader {
        return Ok(Exit::Ok);
    }
    output::print_stderr(&local_view_warning(&cluster));
    Ok(Exit::Error)
}

fn local_view_warning(cluster: &Cluster) -> String {
    let node = if cluster.served_by.is_empty() {
        "one node"
    } else {
        &cluster.served_by
    };
    let leader = cluster.leader.as_ref().map_or_else(
        || "it knows no leader".to_owned(),
        |leader| format!("its leader is {leader}, which has not confirmed it"),
    );
    format!("bitacora: this is the view of {node} alone and may be stale: {leader}")
}

fn format_members(cluster: &Cluster) -> String {
    let leads = |name: &str| cluster.leader.as_deref() == Some(name);
    let row = |member: &ClusterMember| {
        vec![
            member.name.clone(),
            member.url.clone(),
            member.role.to_string(),
            if leads(&member.name) { "yes" } else { "" }.to_owned(),
            crate::status::format_lag(member.lag_entries, member.catch_up),
            or_dash(member.last_ack_ms.map(|ms| format!("{ms} ms ago"))),
        ]
    };
    let rows: Vec<_> = cluster.members.iter().map(row).collect();
    let head = ["NODE", "URL", "ROLE", "LEADS", "LAG", "LAST ACK"];
    output::format_table(&head, &rows)
}

async fn submit_change(request: Request, args: MembershipChangeArgs) -> Result<Exit, CliError> {
    let request = request
        .with_kind(RequestKind::ClusterChange)
        .timeout(args.client.timeout)
        .query("dry_run", args.dry_run.then_some(true))
        .query("force", args.force.then_some(true));
    let plan = args.client.send_and_print(&request, describe_plan).await?;
    Ok(plan.map_or(Exit::Ok, |plan| exit_code(&plan)))
}

async fn transfer(args: TransferArgs) -> Result<Exit, CliError> {
    let mut request = Request::new(Method::POST, "/v1/cluster/transfer")
        .with_kind(RequestKind::ClusterChange)
        .timeout(args.client.timeout)
        .query("dry_run", args.dry_run.then_some(true))
        .query("forward", args.if_leader.then_some(false));
    if let Some(to) = &args.to {
        request = request.body(json!({"to": to.as_str()}).to_string());
    }
    if let Some(exit) = args.client.print_curl_if_requested(&request)? {
        return Ok(exit);
    }

    let client = if args.if_leader {
        let client = args.client.single_node_client()?;
        let response = client
            .send(&Request::new(Method::GET, "/heartbeat"))
            .await?;
        let heartbeat: Heartbeat = response.json()?;
        let client = client.with_urls([response.url], args.client.timeout)?;
        if heartbeat.role != NodeRole::Leader {
            let reason = format!("{} is not the leader: nothing to transfer", heartbeat.node);
            return Ok(report_no_op(&reason, args.client.output));
        }
        client
    } else {
        args.client.client()?
    };

    let response = match client.send(&request).await {
        // The node has lost leadership since its heartbeat.
        Err(Error::Refused { problem, .. })
            if args.if_leader && problem.code == ErrorCode::NotLeader =>
        {
            let reason = "the node is no longer the leader: nothing to transfer";
            return Ok(report_no_op(reason, args.client.output));
        }
        response => response?,
    };
    let render = |plan: &Plan| {
        if args.dry_run {
            describe_plan(plan)
        } else {
            format!("done: {}", plan.change)
        }
    };
    let plan = print_response(&response, args.client.output, render)?;
    Ok(exit_code(&plan))
}

fn report_no_op(reason: &str, format: OutputFormat) -> Exit {
    let document = json!({"change": null, "dry_run": false, "done": false, "notes": [reason]});
    match format {
        OutputFormat::Json => output::print_line(&document.to_string()),
        OutputFormat::Table => output::print_line(reason),
    };
    Exit::Ok
}

fn describe_health(health: &ClusterHealth) -> String {
    let learners = match health.learners.as_slice() {
        [] => String::new(),
        names => format!("; learners {}", names.join(", ")),
    };
    format!(
        "voters {} ({} responding, quorum {}, failure tolerance {}){learners}",
        health.voters.join(", "),
        health.active_voters,
        health.quorum,
        health.fault_tolerance
    )
}

fn exit_code(plan: &Plan) -> Exit {
    if plan.done || plan.allowed {
        Exit::Ok
    } else {
        Exit::Error
    }
}

fn describe_plan(plan: &Plan) -> String {
    let verdict = match (plan.done, plan.allowed) {
        (true, _) => "done",
        (false, true) => "would happen",
        (false, false) => "would be refused",
    };
    let mut lines = vec![format!("{verdict}: {}", plan.change)];
    lines.push(format!("  before: {}", describe_health(&plan.before)));
    lines.push(format!("  after:  {}", describe_health(&plan.after)));
    for objection in &plan.objections {
        let hint = if objection.may_be_forced {
            " (--force overrides this)"
        } else {
            ""
        };
        lines.push(format!("  objection: {}{hint}", objection.reason));
    }
    lines.extend(plan.notes.iter().map(|note| format!("  note: {note}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_output_lists_objections() {
        let plan: Plan = serde_json::from_value(json!({
            "change": "node3 is removed", "done": false, "allowed": false,
            "objections": [{"reason": "writes would stop", "may_be_forced": true}],
            "notes": ["node3 leads"],
            "before": {"voters": ["a", "b"], "quorum": 2, "active_voters": 2, "fault_tolerance": 0},
            "after": {"voters": ["a"], "learners": ["c"], "quorum": 1, "active_voters": 1},
        }))
        .unwrap();
        let text = describe_plan(&plan);
        assert!(
            text.starts_with("would be refused: node3 is removed\n"),
            "{text}"
        );
        assert!(text.contains("before: voters a, b (2 responding, quorum 2, failure tolerance 0)"));
        assert!(text.contains("objection: writes would stop (--force overrides this)"));
        let seen = |text: &str| serde_json::from_str::<Cluster>(text).unwrap();
        let own = local_view_warning(&seen(
            r#"{"served_by":"n2","leader":"n1","term":3,"view":"own"}"#,
        ));
        assert!(
            own.contains("the view of n2 alone and may be stale: its leader is n1"),
            "{own}"
        );
        assert!(
            text.contains("; learners c") && text.ends_with("note: node3 leads"),
            "{text}"
        );
    }
}
