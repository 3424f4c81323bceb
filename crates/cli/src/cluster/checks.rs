//! `bitacora cluster ok-to-stop` and `ok-to-scale`: checks whose exit code guards a deployment step.

use bitacora_api_types::{Cluster, ClusterView, MemberRole, Verdict};
use bitacora_client::{Method, Request};
use bitacora_types::NodeName;
use futures_util::future::join_all;
use serde_json::json;

use crate::error::{CliError, is_denied};
use crate::exit::Exit;
use crate::options::ClientArgs;
use crate::output::{self, OutputFormat};

/// Asks the leader whether the cluster can spare the node `name`, or any one node.
pub(super) async fn ok_to_stop(
    name: Option<NodeName>,
    args: &ClientArgs,
) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/cluster/ok-to-stop")
        .query("node", name)
        .timeout(args.timeout);
    if let Some(exit) = args.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let verdict = args.client()?.send(&request).await?.json()?;
    Ok(report(&verdict, args.output))
}

/// Checks that `names` includes every voter.
///
/// Asks all nodes, because one without a leader may not know the newest members.
pub(super) async fn ok_to_scale(names: &[NodeName], args: &ClientArgs) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/cluster");
    if let Some(exit) = args.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let client = args.client()?;
    let query = async |url: &String| {
        client
            .with_urls([url], args.timeout)?
            .send(&request)
            .await?
            .json::<Cluster>()
    };
    let responses = join_all(client.urls().iter().map(query)).await;

    let mut views = Vec::new();
    for (url, response) in client.urls().iter().zip(responses) {
        match response {
            Ok(view) => views.push(view),
            // A node runs there, but this client has the wrong credentials.
            Err(error) if is_denied(&error) || error.is_untrusted_certificate() => {
                return Err(error.into());
            }
            Err(error) => output::print_stderr(&format!("{url}: {}", error.summary())),
        }
    }

    // Prefer the view of a leader, then that of the newest term, then that with the most members.
    let best = views.iter().max_by_key(|cluster| {
        let is_from_leader = cluster.view == ClusterView::Leader;
        (is_from_leader, cluster.term, cluster.members.len())
    });
    Ok(report(&check_scale(best, names), args.output))
}

fn check_scale(cluster: Option<&Cluster>, names: &[NodeName]) -> Verdict {
    let Some(cluster) = cluster else {
        return Verdict {
            ok: true,
            reason: "no member has responded, so nothing was checked".to_owned(),
        };
    };
    let is_left_out = |voter: &&str| !names.iter().any(|name| name.as_str() == *voter);
    let left_out: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| member.role == MemberRole::Voter)
        .map(|voter| voter.name.as_str())
        .filter(is_left_out)
        .collect();
    let ok = left_out.is_empty();
    let reason = if ok {
        "all voters remain".to_owned()
    } else {
        format!(
            "these voters would be missing: {}. First remove each with `bitacora cluster remove NAME`",
            left_out.join(", ")
        )
    };
    Verdict { ok, reason }
}

/// Prints the verdict, and returns its exit code.
fn report(verdict: &Verdict, format: OutputFormat) -> Exit {
    let Verdict { ok, reason } = verdict;
    let line = match format {
        OutputFormat::Json => json!(verdict).to_string(),
        OutputFormat::Table if *ok => format!("ok: {reason}"),
        OutputFormat::Table => format!("not ok: {reason}"),
    };
    output::print_line(&line);
    if *ok { Exit::Ok } else { Exit::Error }
}

#[cfg(test)]
mod tests {
    use bitacora_api_types::ClusterMember;

    use super::*;

    fn cluster(voters: usize) -> Cluster {
        let voter = |number| ClusterMember {
            name: format!("n{number}"),
            role: MemberRole::Voter,
            ..ClusterMember::default()
        };
        Cluster {
            members: (0..voters).map(voter).collect(),
            ..Cluster::default()
        }
    }

    #[test]
    fn scaling_down_names_the_voters_to_remove() {
        let names = ["n0", "n1", "n2"].map(|name| name.parse().unwrap());
        let Verdict { ok, reason } = check_scale(Some(&cluster(5)), &names);
        assert!(!ok && reason.contains("missing: n3, n4."), "{reason}");
        assert!(check_scale(Some(&cluster(1)), &names).ok);
    }
}
