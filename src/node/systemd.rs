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

use crate::store::Store;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node waits for others before it counts as started.
const WAIT_FOR_OTHERS_MAX: Duration = Duration::from_secs(10);

/// What the state of a node is derived from.
pub(super) struct Notifier {
    /// What the node does until it has a store.
    pub(super) progress: watch::Receiver<StartupProgress>,
    /// Whether it has data, which it reads until then. Otherwise it waits for its cluster.
    pub(super) has_data: bool,
    pub(super) store: Arc<OnceLock<Store>>,
}

#[derive(PartialEq)]
enum Phase {
    Ready,
    Working,
    WaitingForOthers,
}

impl Notifier {
    pub(super) fn spawn(self, tasks: &Tasks) {
        tasks.spawn_until_stopped("systemd", OnError::Log, self.run());
    }

    /// Cancel-safe: it only waits between two rounds.
    async fn run(self) -> io::Result<()> {
        let mut last_worked = Instant::now();
        let mut reported = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (phase, status) = self.state();
            if phase != Phase::WaitingForOthers {
                last_worked = Instant::now();
            }
            let is_started = phase == Phase::Ready || last_worked.elapsed() >= WAIT_FOR_OTHERS_MAX;
            let state = (is_started, status);
            if reported.as_ref() != Some(&state) {
                let mut states = vec![NotifyState::Status(&state.1)];
                states.extend(is_started.then_some(NotifyState::Ready));
                sd_notify::notify(&states)?;
                reported = Some(state);
            }
        }
    }

    fn state(&self) -> (Phase, String) {
        let Some(store) = self.store.get() else {
            let phase = if self.has_data {
                Phase::Working
            } else {
                Phase::WaitingForOthers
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
