//! Reports the state of a node to systemd, as `sd_notify(3)` describes.
//!
//! `systemctl restart` returns when the node has caught up, so a rolling restart needs no other
//! check. A node that waits for others counts as started too: they may be started after it.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bitacora_consensus::members::bootstrap::new_cluster::StartupProgress;
use bitacora_tasks::{OnError, Tasks};
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::time::Instant;

use super::DataDirState;
use crate::store::Store;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node waits for others before it counts as started.
const WAIT_FOR_OTHERS_MAX: Duration = Duration::from_secs(10);

/// The task that notifies systemd.
pub(super) struct Notifier {
    /// What the node does until it has a store.
    pub(super) progress: watch::Receiver<StartupProgress>,
    /// Decides whether a node without a store is reading its data or waiting for its cluster.
    pub(super) data_dir_state: DataDirState,
    /// Empty until the node has created its store.
    pub(super) store: Arc<OnceLock<Store>>,
}

#[derive(PartialEq)]
enum Phase {
    /// The node can serve clients.
    Ready,
    /// The node is reading its data, or applying committed entries.
    Working,
    /// The node cannot become ready on its own.
    WaitingForOthers,
}

/// What systemd is told.
#[derive(PartialEq)]
struct Notification {
    /// Whether the unit counts as started.
    is_started: bool,
    /// The line that `systemctl status` shows.
    status: String,
}

impl Notification {
    fn send(&self) -> io::Result<()> {
        let mut states = vec![NotifyState::Status(&self.status)];
        if self.is_started {
            states.push(NotifyState::Ready);
        }
        sd_notify::notify(&states)
    }
}

impl Notifier {
    pub(super) fn spawn(self, tasks: &Tasks) {
        tasks.spawn_until_stopped("systemd", OnError::Log, self.run());
    }

    /// Cancel-safe: it only waits between two rounds.
    async fn run(self) -> io::Result<()> {
        let mut last_worked = Instant::now();
        let mut last_sent = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (phase, status) = self.state();
            if phase != Phase::WaitingForOthers {
                last_worked = Instant::now();
            }
            let is_started = phase == Phase::Ready || last_worked.elapsed() >= WAIT_FOR_OTHERS_MAX;

            let notification = Notification { is_started, status };
            if last_sent.as_ref() != Some(&notification) {
                notification.send()?;
                last_sent = Some(notification);
            }
        }
    }

    /// The phase of the node, and a line that describes it.
    fn state(&self) -> (Phase, String) {
        let Some(store) = self.store.get() else {
            let phase = match self.data_dir_state {
                DataDirState::Initialized => Phase::Working,
                DataDirState::Empty => Phase::WaitingForOthers,
            };
            return (phase, self.progress.borrow().text.replace('\n', " "));
        };
        let status = store.status();
        match store.readiness() {
            Ok(()) => (
                Phase::Ready,
                format!("ready: {} in term {}", status.role.as_str(), status.term),
            ),
            Err(reason) if status.applied < status.cluster_committed.max(status.committed) => {
                (Phase::Working, reason)
            }
            Err(reason) => (Phase::WaitingForOthers, reason),
        }
    }
}
