//! How a node with an empty disk joins an existing cluster.
//!
//! The node generates an id that no node has had before, and asks a member to admit it under this
//! id. It writes its identity only after the admission is committed. It then receives the log as a
//! learner, and requests promotion when it has caught up (`reconcile`). Every step is idempotent:
//! the id belongs to one disk, so a repeated request admits the node only once. If the disk is lost
//! in the middle, the node comes back under another id and replaces the member of the same name.
//!
//! # Invariants
//! - An id belongs to one disk for ever, so an empty disk never votes under an old id.

use bitacora_peer::PeerError;
use bitacora_state::command::Format;
use bitacora_types::{ClusterId, Index, NodeUrl};
use futures_util::future::join_all;

use super::new_cluster::{BootstrapError, Bootstrapper, RETRY_DELAY};
use crate::control::{
    Admission, Admit, Decision, Hello, Introduction, Request, Responder, Response, granted,
    send_control_request,
};
use crate::identity::{Identity, InitialMember, JoinInfo};

impl Bootstrapper {
    /// Waits for an existing cluster at one of these addresses, and joins it. `None` if that
    /// cluster is gone before it has admitted this node.
    ///
    /// # Errors
    /// [`BootstrapError::SelfReference`] if all addresses lead to this node, and those of
    /// [`Self::join`].
    pub(super) async fn wait_to_join(
        &self,
        urls: &[NodeUrl],
    ) -> Result<Option<Identity>, BootstrapError> {
        let names: Vec<_> = urls.iter().map(NodeUrl::authority).collect();
        self.report_progress(&format!("waiting for a cluster at {}", names.join(", ")));
        loop {
            let mut reasons = Vec::new();
            let mut own_urls = Vec::new();
            for (url, response) in urls.iter().zip(self.probe_all(urls).await) {
                let peer = match response {
                    Ok(response) => response.responder,
                    Err(error) => {
                        reasons.push(format!("{}: {error}", url.authority()));
                        continue;
                    }
                };
                if self.is_me(&peer) {
                    own_urls.push(url.clone());
                    continue;
                }
                let Some(cluster) = peer.initialized_cluster() else {
                    reasons.push(format!("{} is waiting too", peer.name));
                    continue;
                };
                match self.previous_cluster {
                    Some(previous) if previous.to_string() != cluster => {
                        reasons.push(format!(
                            "{url} belongs to cluster {cluster}, not to {previous}"
                        ));
                    }
                    _ => return self.join(cluster, urls).await,
                }
            }

            if !own_urls.is_empty() && own_urls.len() == urls.len() {
                return Err(self.self_reference_error(&own_urls));
            }
            if !reasons.is_empty() {
                self.report_progress(&format!(
                    "waiting for a cluster: {}; start one of its members, or correct join",
                    reasons.join("; ")
                ));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Joins `cluster`, which exists already, through one of `urls`. `None` if the cluster is gone.
    ///
    /// # Errors
    /// [`BootstrapError::InvalidResponse`] if the admission is not valid,
    /// [`BootstrapError::Identity`] if the identity cannot be written.
    pub(crate) async fn join(
        &self,
        cluster: &str,
        urls: &[NodeUrl],
    ) -> Result<Option<Identity>, BootstrapError> {
        let node = self.join_id;
        tracing::info!(
            event = "joining",
            cluster_id = cluster,
            raft_id = node.get(),
            "this disk is empty and the cluster exists: joining it under a new id"
        );
        let request = Admit {
            cluster_id: cluster.to_owned(),
            raft_id: node.get(),
            node: self.config.name.to_string(),
            url: self.config.advertise.to_string(),
        };

        let mut others = self.probe_peer_urls(urls).await;
        loop {
            let mut reasons = Vec::new();
            let mut any_responded = false;
            for url in &others {
                let response = self.send_to_leader(url, &request).await;
                any_responded |= response.is_ok();
                match granted(response) {
                    Ok(admission) => {
                        let identity = self.joined_identity(cluster, admission)?;
                        self.persist_identity(&identity)?;
                        return Ok(Some(identity));
                    }
                    Err(reason) => reasons.push(reason),
                }
            }

            if !any_responded {
                let responses = self.probe_all(urls).await;
                if is_cluster_gone(cluster, &responses) {
                    return Ok(None);
                }
                others = self.select_peer_urls(urls, &responses);
            }

            // The members may give different reasons. Reported one by one, they would alternate and
            // be logged again in every round.
            reasons.sort_unstable();
            reasons.dedup();
            self.report_progress(&format!(
                "joining cluster {cluster}: {}",
                reasons.join("; ")
            ));
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Whether this node has asked itself.
    fn is_me(&self, peer: &Responder) -> bool {
        peer.instance == Some(self.me.instance.get())
    }

    /// Asks all nodes at the same time who they are, so that a silent one does not delay the
    /// others.
    pub(super) async fn probe_all(
        &self,
        urls: &[NodeUrl],
    ) -> Vec<Result<Response<Introduction>, PeerError>> {
        join_all(
            urls.iter()
                .map(|url| send_control_request(&*self.transport, url, &Hello {})),
        )
        .await
    }

    /// Those of `urls` at which another node responds. If there are none: those without a response.
    pub(crate) async fn probe_peer_urls(&self, urls: &[NodeUrl]) -> Vec<NodeUrl> {
        self.select_peer_urls(urls, &self.probe_all(urls).await)
    }

    /// Like [`Self::probe_peer_urls`], with the `responses` that `urls` have given already.
    fn select_peer_urls(
        &self,
        urls: &[NodeUrl],
        responses: &[Result<Response<Introduction>, PeerError>],
    ) -> Vec<NodeUrl> {
        let mut responding = Vec::new();
        let mut silent = Vec::new();
        for (url, response) in urls.iter().zip(responses) {
            match response {
                Ok(response) if self.is_me(&response.responder) => {}
                Ok(_) => responding.push(url.clone()),
                Err(_) => silent.push(url.clone()),
            }
        }
        if responding.is_empty() {
            silent
        } else {
            responding
        }
    }

    /// Asks a member, and then the leader if the member has named it.
    ///
    /// # Errors
    /// Those of [`send_control_request`], for either of the two requests.
    pub(crate) async fn send_to_leader<T>(
        &self,
        url: &NodeUrl,
        request: &impl Request<Response = Decision<T>>,
    ) -> Result<Response<Decision<T>>, PeerError> {
        let response = send_control_request(&*self.transport, url, request).await?;
        if let Decision::Declined(retry) = &response.body
            && let Some(Ok(leader)) = retry.leader.as_deref().map(str::parse::<NodeUrl>)
        {
            return send_control_request(&*self.transport, &leader, request).await;
        }
        Ok(response)
    }

    /// The identity of this node after `cluster` has admitted it.
    fn joined_identity(
        &self,
        cluster: &str,
        admission: Admission,
    ) -> Result<Identity, BootstrapError> {
        let invalid = |_| BootstrapError::InvalidResponse {
            cluster: cluster.to_owned(),
        };
        let members = admission.members.into_iter().map(InitialMember::try_from);
        Ok(Identity {
            cluster: cluster.parse::<ClusterId>().map_err(invalid)?,
            name: self.config.name.clone(),
            node: self.join_id,
            is_bootstrap_node: false,
            has_log: false,
            joined: Some(JoinInfo {
                at: Index::new(admission.joined_at),
                join_as: self.config.join_as,
            }),
            members: members.collect::<Result<_, _>>().map_err(invalid)?,
            format: Format::NEWEST,
        })
    }
}

/// Whether all nodes have responded, and none of them belongs to the cluster any more.
fn is_cluster_gone(cluster: &str, responses: &[Result<Response<Introduction>, PeerError>]) -> bool {
    let has_left = |response: &Response<Introduction>| {
        response.responder.cluster_id.as_deref() != Some(cluster)
    };
    responses
        .iter()
        .all(|response| response.as_ref().is_ok_and(has_left))
}
