//! Checks at the end of a run that a leader does not upgrade to a format which its followers cannot
//! read.

use std::time::Duration;

use bitacora_consensus::error::ProposeError;
use bitacora_state::command::Format;
use tokio::time::Instant;

use crate::run::Simulation;

impl Simulation {
    pub async fn check_upgrade_gate(&mut self) {
        let Some(leader) = self.leader().and_then(|at| self.consensus(at)) else {
            return;
        };
        if leader.raft.status().members.len() == 1 {
            return;
        }
        let next = Format::new(Format::NEWEST.get() + 1);
        match leader
            .ensure_cluster_format(next, Instant::now() + Duration::from_secs(1))
            .await
        {
            Err(ProposeError::NotUpgraded { .. }) => self.net.count("upgrades_refused"),
            // Leadership has changed while the leader waited for the formats of its followers.
            Err(ProposeError::NotProposed(reason)) if reason.contains("does not lead") => {}
            other => self.report_violation(format!("an upgrade that no follower reads: {other:?}")),
        }
    }
}
