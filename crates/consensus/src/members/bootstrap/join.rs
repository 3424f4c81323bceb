//! How a node with an empty disk joins an existing cluster.
//! The node generates an id that no node has had before, and asks a member to admit it under this id.
//! It writes its identity only after the admission is committed. It then receives the log as a
//! learner, and requests promotion when it has caught up (`reconcile`). Every step is idempotent: the id
//! belongs to one disk, so a repeated request admits the node only once. If the disk is lost in the
//! middle, the node comes back under another id and replaces the member of the same name.
//!
//! # Invariants
//! - JO1 An id belongs to one disk for ever, so an empty disk never votes under an old id.

use bitacora_config::{Bootstrap, JoinAs};
use bitacora_peer::{PeerError, Refusal, RefusalReason};
use bitacora_types::{ClusterId, Index, NodeUrl};
use futures_util::future::join_all;

use super::new_cluster::{BootstrapError, Bootstrapper, Invitation, RETRY};
use crate::control::{ControlRequest, ControlResponse, ask};
use crate::identity::{Identity, InitialMember, Joined};

impl Bootstrapper {
    /// Waits for an existing cluster at one of these addresses, or for an invitation.
    pub(super) async fn wait_to_join(
        &self,
        urls: &[NodeUrl],
    ) -> Result<Option<Identity>, BootstrapError> {
        let names: Vec<_> = urls.iter().map(NodeUrl::as_str).collect();
        self.say(&match names.as_slice() {
            [] => "waiting for an invitation: run bitacora cluster add with the URL of this node"
                .to_owned(),
            _ => format!("waiting for a cluster at {}", names.join(", ")),
        });
        let mut invitations = self.invitation.subscribe();
        loop {
            let invitation = invitations.borrow_and_update().clone();
            if let Some(Invitation { cluster, urls, join_as }) = invitation {
                // Cancel-safe: a newer invitation replaces this one, and this node asks again with
                // the same id.
                tokio::select! {
                    joined = self.join_as(&cluster, &urls, join_as) => {
                        if matches!(joined, Ok(None)) {
                            self.invitation.send_replace(None);
                        }
                        return joined;
                    }
                    Ok(()) = invitations.changed() => continue,
                }
            }
            let (mut reasons, mut own) = (Vec::new(), Vec::new());
            for (url, answer) in urls.iter().zip(self.hello(urls).await) {
                match answer {
                    Ok(answer) if self.is_me(&answer) => own.push(url.clone()),
                    Ok(ControlResponse { begun: true, cluster_id: Some(cluster), .. }) => {
                        match self.back_to.filter(|mine| mine.to_string() != cluster) {
                            None => return self.join(&cluster, urls).await,
                            Some(mine) => {
                                reasons.push(format!(
                                    "{url} belongs to cluster {cluster}, not to {mine}"
                                ));
                            }
                        }
                    }
                    Ok(answer) => reasons.push(format!("{} is waiting too", answer.node)),
                    Err(error) => reasons.push(format!("{url}: {error}")),
                }
            }
            if !own.is_empty() && own.len() == urls.len() {
                return Err(self.itself(&own));
            }
            if !reasons.is_empty() {
                self.say(&format!(
                    "waiting for a cluster: {}; start one of its members, or correct join",
                    reasons.join("; ")
                ));
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Joins `cluster`, which exists already, through one of `urls`. `None` if the cluster is gone.
    pub(crate) async fn join(
        &self,
        cluster: &str,
        urls: &[NodeUrl],
    ) -> Result<Option<Identity>, BootstrapError> {
        self.join_as(cluster, urls, self.config.join_as).await
    }

    async fn join_as(
        &self,
        cluster: &str,
        urls: &[NodeUrl],
        join_as: JoinAs,
    ) -> Result<Option<Identity>, BootstrapError> {
        let node = self.drawn;
        tracing::info!(
            event = "joining",
            cluster_id = cluster,
            raft_id = node.get(),
            "this disk is empty and the cluster exists: joining it under a new id"
        );
        let question = ControlRequest::Admit {
            cluster_id: cluster.to_owned(),
            raft_id: node.get(),
            node: self.config.name.to_string(),
            url: self.config.advertise.to_string(),
        };
        let mut others = self.others_at(urls).await;
        loop {
            let (mut reasons, mut is_heard) = (Vec::new(), false);
            for url in &others {
                let answer = self.ask_leader(url, &question).await;
                let admitted = match &answer {
                    Ok(answer) => answer.joined_at.map(|at| (Index::new(at), answer)),
                    Err(_) => None,
                };
                if let Some((at, answer)) = admitted {
                    let identity = self.joined_identity(cluster, answer, at, join_as)?;
                    self.keep(&identity)?;
                    return Ok(Some(identity));
                }
                is_heard |= answer.is_ok();
                reasons.push(why(&answer));
            }
            if !is_heard {
                let answers = self.hello(urls).await;
                if is_gone(cluster, &answers) {
                    return Ok(None);
                }
                others = self.others_among(urls, &answers);
            }
            // One line for each round, because each member may have another reason.
            reasons.sort_unstable();
            reasons.dedup();
            self.say(&format!("joining cluster {cluster}: {}", reasons.join("; ")));
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Whether this node has asked itself.
    fn is_me(&self, answer: &ControlResponse) -> bool {
        answer.instance == Some(self.me.instance.get())
    }

    /// Asks all nodes at the same time who they are, so that a silent one does not delay the
    /// others.
    async fn hello(&self, urls: &[NodeUrl]) -> Vec<Result<ControlResponse, PeerError>> {
        join_all(urls.iter().map(|url| ask(&*self.transport, url, &ControlRequest::Hello))).await
    }

    /// Those of `urls` at which another node responds. If there are none: those without a response.
    pub(crate) async fn others_at(&self, urls: &[NodeUrl]) -> Vec<NodeUrl> {
        self.others_among(urls, &self.hello(urls).await)
    }

    fn others_among(
        &self,
        urls: &[NodeUrl],
        answers: &[Result<ControlResponse, PeerError>],
    ) -> Vec<NodeUrl> {
        let (mut there, mut silent) = (Vec::new(), Vec::new());
        for (url, answer) in urls.iter().zip(answers) {
            match answer {
                Ok(answer) if self.is_me(answer) => {}
                Ok(_) => there.push(url.clone()),
                Err(_) => silent.push(url.clone()),
            }
        }
        if there.is_empty() { silent } else { there }
    }

    /// Asks a member, and then the leader if the member has named it.
    pub(crate) async fn ask_leader(
        &self,
        url: &NodeUrl,
        question: &ControlRequest,
    ) -> Result<ControlResponse, PeerError> {
        let answer = ask(&*self.transport, url, question).await?;
        match answer.leader.as_ref().and_then(|leader| leader.parse::<NodeUrl>().ok()) {
            Some(leader) => ask(&*self.transport, &leader, question).await,
            None => Ok(answer),
        }
    }

    fn joined_identity(
        &self,
        cluster: &str,
        answer: &ControlResponse,
        at: Index,
        join_as: JoinAs,
    ) -> Result<Identity, BootstrapError> {
        let not_ours = |_| BootstrapError::BadAnswer { cluster: cluster.to_owned() };
        let members = answer.members.iter().cloned().map(InitialMember::try_from);
        Ok(Identity {
            cluster: cluster.parse::<ClusterId>().map_err(not_ours)?,
            name: self.config.name.clone(),
            node: self.drawn,
            founder: false,
            has_log: false,
            joined: Some(Joined { at, join_as }),
            members: members.collect::<Result<_, _>>().map_err(not_ours)?,
        })
    }

    /// Takes a leader's invitation.
    pub(crate) fn invited(
        &self,
        cluster: String,
        urls: &[String],
        is_learner: bool,
    ) -> Result<(), Refusal> {
        if !matches!(&self.config.founding, Bootstrap::Join(urls) if urls.is_empty()) {
            let why = "this node does not wait for an invitation; start it with --join wait";
            return Err(Refusal::new(RefusalReason::WrongCluster, why));
        }
        let urls: Result<Vec<NodeUrl>, _> = urls.iter().map(|url| url.parse()).collect();
        let urls = urls.map_err(|why| Refusal::new(RefusalReason::Malformed, why))?;
        let join_as = if is_learner { JoinAs::Learner } else { self.config.join_as };
        self.invitation.send_replace(Some(Invitation { cluster, urls, join_as }));
        Ok(())
    }
}

/// Whether all nodes have responded, and none of them belongs to the cluster any more.
fn is_gone(cluster: &str, answers: &[Result<ControlResponse, PeerError>]) -> bool {
    let has_left = |answer: &ControlResponse| answer.cluster_id.as_deref() != Some(cluster);
    answers.iter().all(|answer| answer.as_ref().is_ok_and(has_left))
}

pub(crate) fn why(answer: &Result<ControlResponse, PeerError>) -> String {
    match answer {
        Ok(answer) => answer.wait.clone().unwrap_or_else(|| "it has no leader now".to_owned()),
        Err(error) => error.to_string(),
    }
}
