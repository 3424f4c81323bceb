//! Upgrades the format of the entries when all members know a newer one.
//!
//! A node stops at an entry that it cannot decode. So during a rolling upgrade, new commands are
//! refused until the last member runs the new release. Until then, each member can go back to the
//! old release.
//!
//! A new cluster needs no upgrade: its first entry has the newest format.
//!
//! The leader polls each member for the newest format that it supports.
//!
//! # Invariants
//! - A command of a newer format is proposed only after an `Upgrade` to this format was
//!   applied.
//! - An `Upgrade` is proposed only after each member, learners too, has reported that it
//!   supports the format.

use std::time::Duration;

use bitacora_state::StateView;
use bitacora_state::command::{Annotation, Command, Format, Proposal};
use bitacora_types::{NodeName, RaftId};
use tokio::time::Instant;

use super::Consensus;
use super::error::ProposeError;
use super::raft::POLL_INTERVAL;
use super::status::Role;

/// How long to wait for each member to report its format. A leader polls once a second.
const FORMAT_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The members that are not known to support a format.
#[derive(Default)]
struct BlockingMembers {
    /// Those that have reported an older format.
    outdated: Vec<NodeName>,
    /// Those that have not responded to the newest poll.
    unresponsive: Vec<NodeName>,
}

impl Consensus {
    /// Makes sure that commands of `format` can be proposed.
    ///
    /// # Errors
    /// [`ProposeError::NotUpgraded`] names the members that may not know the format. After
    /// [`ProposeError::NotProposed`] the caller must route again.
    pub async fn ensure_cluster_format(
        &self,
        format: Format,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        let deadline = deadline.min(Instant::now() + FORMAT_REPORT_TIMEOUT);
        while !self.is_upgraded(format) {
            if self.raft.status().role != Role::Leader {
                return Err(ProposeError::NotProposed(
                    "this node does not lead".to_owned(),
                ));
            }

            let BlockingMembers {
                outdated,
                unresponsive,
            } = self.members_blocking_upgrade(format);
            // An outdated member fails the request at once. One that has not reported its format
            // gets time until the deadline.
            let is_last_check = || Instant::now() + POLL_INTERVAL >= deadline;
            if !outdated.is_empty() || (!unresponsive.is_empty() && is_last_check()) {
                return Err(ProposeError::NotUpgraded {
                    outdated,
                    unresponsive,
                });
            }
            if !unresponsive.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }

            match tokio::time::timeout_at(deadline, self.propose_upgrade(format, deadline)).await {
                Ok(Ok(())) => {}
                Ok(Err(full @ ProposeError::DiskFull(..))) => return Err(full),
                // The upgrade may still happen, but the caller's command was not proposed.
                Ok(Err(_)) | Err(_) => {
                    let why = "no majority has upgraded the format".to_owned();
                    return Err(ProposeError::NotProposed(why));
                }
            }
        }
        Ok(())
    }

    /// Whether commands of `format` can be proposed now.
    fn is_upgraded(&self, format: Format) -> bool {
        self.raft.with_state(StateView::format) >= format
    }

    /// Whether all members have reported that they support `format`.
    fn all_members_support(&self, format: Format) -> bool {
        let blocking = self.members_blocking_upgrade(format);
        blocking.outdated.is_empty() && blocking.unresponsive.is_empty()
    }

    /// Proposes the upgrade, unless it has become needless or a member no longer supports it.
    async fn propose_upgrade(&self, format: Format, deadline: Instant) -> Result<(), ProposeError> {
        // A new leader may not have applied the entry that has set the format.
        let confirmed = self.raft.confirm_leadership().await;
        confirmed.map_err(|why| ProposeError::NotProposed(why.to_string()))?;
        // The lock keeps a node with an older format from joining between the check and the entry.
        let guard = self.cluster.lock_membership(deadline).await;
        let _guard = guard.map_err(|why| ProposeError::NotProposed(why.to_string()))?;
        if self.is_upgraded(format) || !self.all_members_support(format) {
            return Ok(());
        }
        let context = self.raft.context();
        let proposal = Proposal {
            wall_unix_ms: context.os.clock.wall_unix_ms(),
            origin: context.name.clone(),
            principal: None,
            annotation: Annotation::default(),
            command: Command::Upgrade { format },
        };
        self.propose(&proposal, None).await?;
        tracing::info!(
            event = "upgraded",
            format = format.get(),
            "all members know a new format"
        );
        Ok(())
    }

    fn members_blocking_upgrade(&self, format: Format) -> BlockingMembers {
        let members = self.raft.effective_membership();
        let me = self.raft.context().me.node.get();
        let mut blocking = BlockingMembers::default();
        for (id, member) in members.membership().nodes().filter(|(id, _)| **id != me) {
            match self.raft.followers().supported_format(RaftId::new(*id)) {
                Some(known) if known >= format => {}
                Some(_) => blocking.outdated.push(member.name.clone()),
                None => blocking.unresponsive.push(member.name.clone()),
            }
        }
        blocking
    }
}
