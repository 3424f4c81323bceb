//! What a node does first: a bootstrap node initializes its cluster, a former leader campaigns at
//! once.

use std::collections::BTreeMap;
use std::time::Duration;

use bitacora_peer::{Message, Rpc, Transport, envelope};
use bitacora_tasks::OnError;
use bitacora_types::Term;
use tokio::time::Instant;

use super::new_cluster::RETRY;
use crate::control::{ControlRequest, ask};
use crate::identity::{Identity, MemberRecord};
use crate::members::Cluster;
use crate::raft::error::StartError;
use crate::raft::{MemberNode, POLL_INTERVAL, would_elect};
use crate::status::Status;

/// How long a bootstrap node waits until the other members can vote.
const VOTERS_WAIT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Completes a bootstrap: gives every member its identity, then initializes the cluster. Does neither
    /// if the cluster is initialized, or if another node bootstraps it.
    pub(crate) async fn begin(&self) -> Result<(), StartError> {
        let (raft, identity) = (&self.inner.raft, &self.inner.identity);
        let has_begun = raft.has_begun().await.map_err(StartError::Raft)?;
        if has_begun {
            self.lead_again();
        }
        if has_begun || !identity.founder {
            return Ok(());
        }
        let say = |what: &str| self.wait_for_others(what);
        hand_out(identity, &*raft.context().transport, say).await;
        self.wait_for_voters().await;
        let members = identity.members.iter().map(|member| {
            let (name, url) = (member.name.clone(), member.url.clone());
            (member.node.get(), MemberNode::new(name, url))
        });
        raft.begin(members.collect::<BTreeMap<_, _>>()).await.map_err(StartError::Raft)
    }

    /// A node that led when it stopped campaigns at once. So if all nodes were stopped,
    /// there is a leader before the first election timeout. If the other members hear another
    /// leader, they refuse this node, and nothing changes.
    fn lead_again(&self) {
        let (raft, me) = (&self.inner.raft, self.inner.identity.node);
        let status = raft.status();
        let mut voters = status.members.iter().filter(|member| member.is_voter);
        let is_alone =
            voters.next().is_some_and(|first| first.node == me) && voters.next().is_none();
        let term = raft.led_at_the_end();
        if !is_alone && term.is_none() {
            return;
        }
        let this = self.clone();
        raft.context().tasks.spawn("lead-again", OnError::Log, async move {
            let deadline = Instant::now() + this.inner.raft.lease().saturating_mul(2);
            if !this.turns_out_whole(deadline).await {
                return Ok(());
            }
            if is_alone {
                // An error means that consensus has stopped, which `wait_for_failure` reports.
                let _ = this.inner.raft.elect(false).await;
            } else if let Some(term) = term {
                this.stand_until_led(term, deadline).await;
            }
            Ok::<(), StartError>(())
        });
    }

    /// Requests votes repeatedly, because the other members may still be starting.
    async fn stand_until_led(&self, term: Term, deadline: Instant) {
        let raft = &self.inner.raft;
        let timing = &raft.context().timing;
        // Long enough for the responses.
        let pause = timing.election_timeout_min / 8;
        let stop = raft.context().tasks.stop();
        let is_led = |status: &Status| status.leader.is_some() || status.term != term;
        while Instant::now() < deadline && !stop.is_requested() {
            // A newer term means that an election is in progress, which must not start again.
            if raft.term_now().await.is_some_and(|now| now != term)
                || raft.elect(true).await.is_err()
                || is_led(&raft.wait_for(Instant::now() + pause, is_led).await)
            {
                return;
            }
        }
    }

    /// Waits until every member responds to a pre-vote. The first election starts immediately, and
    /// would miss the vote of a member that is still opening its log.
    async fn wait_for_voters(&self) {
        let (context, identity) = (self.inner.raft.context(), &self.inner.identity);
        let question = would_elect(identity.node);
        let deadline = Instant::now() + VOTERS_WAIT;
        for member in identity.members.iter().filter(|member| member.node != identity.node) {
            loop {
                let sealed = envelope::seal(context.me, member.node, &question);
                let message = Message::new(Rpc::PreVote, sealed);
                let answer = context.transport.call(&member.url, message, VOTERS_WAIT).await;
                if answer.is_ok() || Instant::now() >= deadline {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Gives every other initial member its identity. Returns when all of them have it on disk. That
/// needs one round without any error, because a member may lose its disk while this node waits for
/// another one.
pub(super) async fn hand_out(identity: &Identity, transport: &dyn Transport, say: impl Fn(&str)) {
    let me = identity.members.iter().find(|member| member.node == identity.node);
    let founder = me.map(|me| me.url.to_string()).unwrap_or_default();
    loop {
        let mut failed = None;
        for member in identity.members.iter().filter(|member| member.node != identity.node) {
            let question = ControlRequest::Join {
                cluster_id: identity.cluster.to_string(),
                founder: founder.clone(),
                members: identity.members.iter().map(MemberRecord::from).collect(),
                you: member.node.get(),
            };
            if let Err(error) = ask(transport, &member.url, &question).await {
                failed = Some((member, error));
            }
        }
        let Some((member, error)) = failed else { return };
        let (name, url) = (&member.name, &member.url);
        say(&format!("the cluster is not initialized: {name} at {url} has no identity yet ({error})"));
        tokio::time::sleep(RETRY).await;
    }
}
