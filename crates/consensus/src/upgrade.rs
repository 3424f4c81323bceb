//! Upgrades the format of the entries when all members know a newer one.
//!
//! A node stops at an entry that it cannot decode. So during a rolling upgrade, new commands are
//! refused until the last member runs the new release. Until then, each member can go back to the
//! old release.
//!
//! The leader polls each member for the newest format that it supports.
//!
//! # Invariants
//! - UP1 A command of a newer format is proposed only after an `Upgrade` to this format was
//!   applied.
//! - UP2 An `Upgrade` is proposed only after each member, learners too, has reported that it supports the
//!   format.

use std::time::Duration;

use bitacora_state::StateView;
use bitacora_state::command::{Command, Format, Proposal};
use bitacora_types::{NodeName, RaftId};
use tokio::time::Instant;

use super::Consensus;
use super::error::ProposeError;
use super::raft::POLL_INTERVAL;
use super::status::Role;

/// How long to wait for each member to report its format. A leader polls once a second.
const TOLD_WITHIN: Duration = Duration::from_secs(3);

impl Consensus {
    /// Makes sure that commands of `format` can be proposed.
    ///
    /// # Errors
    /// [`ProposeError::NotUpgraded`] names the members that may not know the format. After
    /// [`ProposeError::NotProposed`] the caller must route again.
    pub async fn upgrade(&self, format: Format, deadline: Instant) -> Result<(), ProposeError> {
        let deadline = deadline.min(Instant::now() + TOLD_WITHIN);
        while !self.is_upgraded(format) {
            if self.raft.status().role != Role::Leader {
                return Err(ProposeError::NotProposed("this node does not lead".to_owned()));
            }
            let (old, silent) = self.cannot_read(format);
            if !old.is_empty() || (!silent.is_empty() && Instant::now() + POLL_INTERVAL >= deadline)
            {
                return Err(ProposeError::NotUpgraded { old, silent });
            }
            if !silent.is_empty() {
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

    /// Whether commands of `format` can be proposed now (UP1).
    fn is_upgraded(&self, format: Format) -> bool {
        self.raft.with_state(StateView::format) >= format
    }

    /// Whether all members have reported that they support `format`.
    fn all_know(&self, format: Format) -> bool {
        let (old, silent) = self.cannot_read(format);
        old.is_empty() && silent.is_empty()
    }

    async fn propose_upgrade(&self, format: Format, deadline: Instant) -> Result<(), ProposeError> {
        // No node is admitted meanwhile (UP2).
        let alone = self.cluster.alone(deadline).await;
        let _alone = alone.map_err(|why| ProposeError::NotProposed(why.to_string()))?;
        if self.is_upgraded(format) || !self.all_know(format) {
            return Ok(());
        }
        let context = self.raft.context();
        let proposal = Proposal {
            wall_unix_ms: context.os.clock.wall_unix_ms(),
            origin: context.name.clone(),
            by: None,
            command: Command::Upgrade { format },
        };
        self.propose(&proposal, None).await?;
        tracing::info!(event = "upgraded", format = format.get(), "all members know a new format");
        Ok(())
    }

    /// The members that do not support the format, and those that have not reported theirs.
    fn cannot_read(&self, format: Format) -> (Vec<NodeName>, Vec<NodeName>) {
        let members = self.raft.newest_membership();
        let me = self.raft.context().me.node.get();
        let (mut old, mut silent) = (Vec::new(), Vec::new());
        for (id, member) in members.membership().nodes().filter(|(id, _)| **id != me) {
            match self.raft.followers().format_of(RaftId::new(*id)) {
                Some(known) if known >= format => {}
                Some(_) => old.push(member.name.clone()),
                None => silent.push(member.name.clone()),
            }
        }
        (old, silent)
    }
}
