//! The nodes that take part in a run, with their names and URLs.

use std::time::Duration;

use bitacora_client::Client;
use bitacora_client::answers::Heartbeat;
use bitacora_client::tools::are_chosen;
use futures_util::future::join_all;

use crate::failure::Failure;
use crate::members::members;
use crate::output;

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
pub(super) struct Nodes(pub Vec<Node>);

impl Nodes {
    /// Finds the nodes that the user has chosen, or all members.
    pub(super) async fn find(client: &Client) -> Result<Self, Failure> {
        let urls = if are_chosen(client.urls()) {
            client.urls().to_vec()
        } else {
            members(client, &client.cluster().await?).await.into_values().collect()
        };
        let nodes = answering(client, &urls).await?;
        if nodes.is_empty() {
            return Err(Failure::Failed("no node reported its name".to_owned()));
        }
        Ok(Self(nodes))
    }

    pub(super) fn names(&self) -> String {
        let names: Vec<&str> = self.0.iter().map(|node| node.name.as_str()).collect();
        names.join(", ")
    }

    /// The nodes that respond, with their heartbeats.
    pub(super) async fn heartbeats(&self, client: &Client) -> Vec<(Node, Heartbeat)> {
        let asked = self.0.iter().map(|node| async move {
            let heartbeat = client.heartbeat(&node.url, HEARTBEAT_TIMEOUT).await.ok()?;
            Some((node.clone(), heartbeat))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

async fn answering(client: &Client, urls: &[String]) -> Result<Vec<Node>, Failure> {
    let heard = join_all(urls.iter().map(|url| client.heartbeat(url, HEARTBEAT_TIMEOUT))).await;
    let mut nodes: Vec<Node> = Vec::new();
    let mut cluster: Option<String> = None;
    for (url, heard) in urls.iter().zip(heard) {
        let heartbeat = match heard {
            Ok(heartbeat) => heartbeat,
            Err(silence) => {
                output::note(&format!("{url} is skipped: {}", silence.why));
                continue;
            }
        };
        let Some(id) = heartbeat.cluster_id else {
            output::note(&format!("{url} is skipped: it belongs to no cluster yet"));
            continue;
        };
        if *cluster.get_or_insert_with(|| id.clone()) != id {
            let why = format!("{url} belongs to another cluster than the URLs before it");
            return Err(Failure::Usage(why));
        }
        let name = heartbeat.node;
        if nodes.iter().all(|node| node.name != name) {
            nodes.push(Node { name, url: url.clone() });
        }
    }
    Ok(nodes)
}
