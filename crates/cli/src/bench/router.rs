//! Decides which node each client sends to, also after the loss of a leader.
//!
//! If many clients lose the leader together, only one of them looks for the new one.

use std::collections::BTreeMap;
use std::time::Duration;

use bitacora_client::Client;
use bitacora_client::tools::is_explicit_node_list;
use bitacora_security::connect::Connector;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::options::BenchArgs;
use crate::error::CliError;
use crate::members::resolve_member_urls;
use crate::options::build_client;

/// Timeout for a leader lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the next lookup if there is no leader.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The node that a client sends to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetNode {
    /// The node.
    pub url: String,
    /// Grows with each change of the node.
    generation: usize,
}

/// Chooses the nodes.
pub struct NodeRouter {
    /// For cluster queries.
    pub client: Client,
    /// The URL of each member by its name, at the start of the run.
    pub members: BTreeMap<String, String>,
    /// Connects the clients.
    pub connector: Connector,
    /// With `--any-node`: the nodes over which the clients are distributed. Otherwise empty.
    spread: Vec<String>,
    leader: Mutex<TargetNode>,
}

impl NodeRouter {
    /// Discovers the members and the leader.
    ///
    /// # Errors
    /// Fails if the URLs or the credentials are invalid, if no node describes the cluster, or if it
    /// has no leader and `--any-node` is not set.
    pub async fn discover(args: &BenchArgs) -> Result<Self, CliError> {
        let client = build_client(&args.urls, LOOKUP_TIMEOUT)?;
        let cluster = client.cluster().await?;
        let members = resolve_member_urls(&client, &cluster).await;
        let uses_given_urls = is_explicit_node_list(client.urls()) || members.is_empty();
        let known = if uses_given_urls {
            client.urls().to_vec()
        } else {
            members.values().cloned().collect()
        };
        let client = client.with_urls(&known, LOOKUP_TIMEOUT)?;
        let uses_tls = known.iter().any(|url| url.starts_with("https://"));
        let connector = Connector::new(client.credentials().tls_config(uses_tls)?);
        let spread = if args.any_node { known } else { Vec::new() };
        let leader = cluster.leader.and_then(|name| members.get(&name).cloned());
        let Some(url) = leader.or(spread.first().cloned()) else {
            let reason = "this cluster has no leader; `bitacora status` shows why";
            return Err(CliError::Other(reason.to_owned()));
        };
        let leader = Mutex::new(TargetNode { url, generation: 0 });
        Ok(Self {
            client,
            members,
            connector,
            spread,
            leader,
        })
    }

    /// Whether the clients are distributed over several nodes.
    pub fn uses_multiple_nodes(&self) -> bool {
        !self.spread.is_empty()
    }

    /// The first node for client number `client`.
    pub async fn initial_target(&self, client: usize) -> TargetNode {
        match self.round_robin_target(client, 0) {
            Some(target) => target,
            None => self.leader.lock().await.clone(),
        }
    }

    /// The node to use after `failed`: the new leader or, if the clients are distributed, the next
    /// node. `None` if there is no leader before `deadline`.
    pub async fn failover_target(
        &self,
        client: usize,
        failed: &TargetNode,
        deadline: Instant,
    ) -> Option<TargetNode> {
        let generation = failed.generation.saturating_add(1);
        if self.uses_multiple_nodes() {
            tokio::time::sleep(LOOKUP_RETRY_DELAY).await;
            return self.round_robin_target(client, generation);
        }
        let mut leader = self.leader.lock().await;
        // If the shared target is newer than `failed`, another client has found the leader already.
        while leader.generation < generation {
            if Instant::now() >= deadline {
                return None;
            }
            let found = self.find_leader().await;
            // Perhaps the nodes have not noticed the loss yet, so pause before asking again.
            if found.as_ref().is_none_or(|url| *url == failed.url) {
                tokio::time::sleep(LOOKUP_RETRY_DELAY).await;
            }
            if let Some(url) = found {
                *leader = TargetNode { url, generation };
            }
        }
        Some(leader.clone())
    }

    fn round_robin_target(&self, client: usize, generation: usize) -> Option<TargetNode> {
        let position = client
            .wrapping_add(generation)
            .checked_rem(self.spread.len())?;
        Some(TargetNode {
            url: self.spread.get(position)?.clone(),
            generation,
        })
    }

    /// The URL of the current leader. `None` if it is not known yet: the caller then asks again.
    async fn find_leader(&self) -> Option<String> {
        let cluster = self.client.cluster().await.ok()?;
        let name = cluster.leader?;
        if let Some(url) = self.members.get(&name) {
            return Some(url.clone());
        }
        let member = cluster.members.iter().find(|member| member.name == name)?;
        self.client.member_url(member).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn clients_are_distributed_and_fail_over() {
        let spread = ["http://a:1", "http://b:1"].map(str::to_owned).to_vec();
        let leader = Mutex::new(TargetNode {
            url: spread[0].clone(),
            generation: 0,
        });
        let client = Client::new(&spread, LOOKUP_TIMEOUT).unwrap();
        let connector = Connector::new(client.credentials().tls_config(false).unwrap());
        let router = NodeRouter {
            client,
            members: BTreeMap::new(),
            connector,
            spread,
            leader,
        };
        let first: Vec<TargetNode> = vec![
            router.initial_target(0).await,
            router.initial_target(1).await,
        ];
        assert_ne!(first[0].url, first[1].url);
        tokio::time::pause();
        let next = router
            .failover_target(0, &first[0], Instant::now())
            .await
            .unwrap();
        assert_eq!(next.url, first[1].url);
    }
}
