//! Stops a running node.

use std::time::Duration;

use bitacora_consensus::leadership::transfer::TransferError;
use tokio::time::Instant;

use super::{LEADER_TRANSFER_TIMEOUT, Node, RESTART_DRAIN_MAX, Role, RunningNode};

/// What a node that stops does with its leadership.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Handover {
    /// It transfers leadership, and saves its last entries to the backup.
    Transfer,
    /// It refuses new writes, and the others elect a leader.
    None,
}

impl RunningNode {
    /// Like [`Self::stop`], but ends consensus early if there is no memory for more entries.
    pub(super) async fn stop_within_memory(self, node: &Node) {
        let raft = self.consensus.raft.clone();
        let mut stopped = std::pin::pin!(self.stop(node, Handover::Transfer, RESTART_DRAIN_MAX));
        // Cancel-safe: `stopped` is polled again.
        tokio::select! {
            () = &mut stopped => {}
            () = node.admission.process_memory().wait_until_critical() => {
                tokio::join!(raft.shutdown(), stopped);
            }
        }
    }

    /// Stops in order: transfers leadership, drains the connections, backs up the last entries,
    /// stops consensus, closes the log. Draining takes at most `drain_max`, or `drain_timeout` if
    /// that is shorter.
    pub(super) async fn stop(self, node: &Node, handover: Handover, drain_max: Duration) {
        self.consensus.leadership.announce_stop();
        tracing::info!(event = "shutdown", "the node is stopping");
        let has_led = self.consensus.raft.status().role == Role::Leader;

        let transfer_error = match handover {
            Handover::Transfer => {
                // Meanwhile, requests wait for the new leader and are forwarded to it.
                let deadline = Instant::now() + LEADER_TRANSFER_TIMEOUT;
                self.consensus
                    .leadership
                    .transfer(None, deadline)
                    .await
                    .err()
            }
            Handover::None => {
                self.store.refuse_new_writes();
                None
            }
        };

        let drain_timeout = node.config.limits.drain_timeout.min(drain_max);
        self.consensus.leadership.pause_campaigns(drain_timeout);
        let late = node.tasks.shutdown(drain_timeout).await;
        if !late.is_empty() {
            tracing::warn!(
                event = "tasks_late",
                late = late.join(", "),
                "some tasks did not finish in time"
            );
        }

        // A successor that was late may have taken over while this node served its last requests.
        let status = self.consensus.raft.status();
        let still_leads_others = status.role == Role::Leader && status.voter_count() > 1;
        if let Some(error) = transfer_error
            && still_leads_others
            && !matches!(error, TransferError::NotLeader)
        {
            tracing::warn!(event = "transfer_failed", %error, "the node stops while it leads");
        }
        // Upload the entries that the backups lack. The next leader may be stopping too.
        if handover == Handover::Transfer && (has_led || status.role == Role::Leader) {
            self.store.save_last_entries().await;
        }

        // A write that waits for disk space would keep consensus from stopping.
        self.log.stop_waiting_for_space();
        self.consensus.raft.shutdown().await;
        if let Err(error) = self.log.close() {
            tracing::error!(event = "log_close_failed", %error, "the log did not close cleanly");
        }
        tracing::info!(event = "stopped", "the node has stopped");
    }
}
