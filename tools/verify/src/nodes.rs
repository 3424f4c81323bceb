//! The nodes that take part in a run, with their names and URLs.

use std::time::Duration;

use bitacora_api_types::Heartbeat;
use bitacora_cli::error::CliError;
use bitacora_cli::members::resolve_member_urls;
use bitacora_cli::output;
use bitacora_client::Client;
use bitacora_client::tools::is_explicit_node_list;
use futures_util::future::join_all;

/// How long a node may take to send its heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// A node.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub name: String,
    pub url: String,
}

/// All nodes that responded.
#[derive(Debug)]
pub(super) struct Nodes(Vec<Node>);

impl Nodes {
    /// Finds the nodes that the user has chosen, or all members.
    pub(super) async fn discover(client: &Client) -> Result<Self, CliError> {
        let urls = if is_explicit_node_list(client.urls()) {
            client.urls().to_vec()
        } else {
            let cluster = client.cluster().await?;
            let members = resolve_member_urls(client, &cluster).await;
            members.into_values().collect()
        };
        let nodes = responding_nodes(client, &urls).await?;
        if nodes.is_empty() {
            return Err(CliError::Other("no node reported its name".to_owned()));
        }
        Ok(Self(nodes))
    }

    pub(super) fn all(&self) -> &[Node] {
        &self.0
    }

    pub(super) fn names(&self) -> String {
        let names: Vec<&str> = self.0.iter().map(|node| node.name.as_str()).collect();
        names.join(", ")
    }

    /// The nodes that respond, with their heartbeats.
    pub(super) async fn fetch_heartbeats(&self, client: &Client) -> Vec<(Node, Heartbeat)> {
        let requests = self.0.iter().map(|node| async move {
            let heartbeat = client.heartbeat(&node.url, HEARTBEAT_TIMEOUT).await.ok()?;
            Some((node.clone(), heartbeat))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }
}

async fn responding_nodes(client: &Client, urls: &[String]) -> Result<Vec<Node>, CliError> {
    let requests = urls
        .iter()
        .map(|url| client.heartbeat(url, HEARTBEAT_TIMEOUT));
    let results = join_all(requests).await;
    let mut nodes: Vec<Node> = Vec::new();
    let mut cluster: Option<String> = None;
    for (url, result) in urls.iter().zip(results) {
        let heartbeat = match result {
            Ok(heartbeat) => heartbeat,
            Err(error) => {
                output::print_stderr(&format!("{url} is skipped: {}", error.reason));
                continue;
            }
        };
        let Some(id) = heartbeat.cluster_id else {
            output::print_stderr(&format!("{url} is skipped: it belongs to no cluster yet"));
            continue;
        };
        if *cluster.get_or_insert_with(|| id.clone()) != id {
            let reason = format!("{url} belongs to another cluster than the URLs before it");
            return Err(CliError::Usage(reason));
        }
        let name = heartbeat.node;
        if nodes.iter().all(|node| node.name != name) {
            nodes.push(Node {
                name,
                url: url.clone(),
            });
        }
    }
    Ok(nodes)
}
