//! Upgrades the format of the entries when the members know a newer one.
//!
//! A node stops at an entry that it cannot decode. So during a rolling upgrade, new commands are
//! refused until the last member runs the new release. Until then, each member can go back to the
//! old release.
//!
//! The leader polls each member for the newest format that it supports.
//!
//! # Invariants
//! - A command of a newer format is proposed only after an `Upgrade` to this format was
//!   applied. Retention is the exception: a member that is down must not let the history grow
//!   without limit, so it waits long only for members that have reported an older format.
//! - An `Upgrade` is proposed only if a majority of the voters has reported that it supports the
//!   format, and each other member, learners too, has done so or has never responded to this leader.
//!   Otherwise a member that is down would keep a new cluster from using the format.

use std::collections::BTreeSet;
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
                return Err(ProposeError::NotProposed("this node does not lead".to_owned()));
            }
            let (outdated, unresponsive) = self.members_blocking_upgrade(format);
            if !outdated.is_empty()
                || (!unresponsive.is_empty() && Instant::now() + POLL_INTERVAL >= deadline)
            {
                return Err(ProposeError::NotUpgraded { outdated, unresponsive });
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

    /// Whether no member blocks an upgrade to `format`.
    fn all_members_support(&self, format: Format) -> bool {
        let (outdated, unresponsive) = self.members_blocking_upgrade(format);
        outdated.is_empty() && unresponsive.is_empty()
    }

    async fn propose_upgrade(&self, format: Format, deadline: Instant) -> Result<(), ProposeError> {
        // No node is admitted meanwhile.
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
        tracing::info!(event = "upgraded", format = format.get(), "the cluster uses a new format");
        Ok(())
    }

    /// The members that do not support the format, and those whose report is needed and missing.
    fn members_blocking_upgrade(&self, format: Format) -> (Vec<NodeName>, Vec<NodeName>) {
        let membership = self.raft.effective_membership();
        let members = membership.membership();
        let me = self.raft.context().me.node.get();
        let followers = self.raft.followers();
        let mut supporting = BTreeSet::from([me]);
        let mut outdated = Vec::new();
        let mut unresponsive = Vec::new();
        let mut down = Vec::new();
        for (id, member) in members.nodes().filter(|(id, _)| **id != me) {
            match followers.last_format(RaftId::new(*id)) {
                Some(known) if known >= format => {
                    supporting.insert(*id);
                }
                Some(_) => outdated.push(member.name.clone()),
                None if followers.was_polled(RaftId::new(*id)) => down.push(member.name.clone()),
                None => unresponsive.push(member.name.clone()),
            }
        }
        let has_majority =
            |voters: &BTreeSet<u64>| 2 * voters.intersection(&supporting).count() > voters.len();
        if !members.get_joint_config().iter().all(has_majority) {
            unresponsive.append(&mut down);
        }
        (outdated, unresponsive)
    }
}
