//! Sends a leader's heartbeats.
//!
//! openraft has one option for the interval of heartbeats and for the timeout of their responses.
//! Here that option is only the timeout, and this task triggers a heartbeat every
//! `heartbeat_interval_ms`. The next heartbeat to a follower is sent only after the previous one
//! was acknowledged or timed out. So on a slow network there are fewer heartbeats, and they do not
//! pile up.

use bitacora_tasks::OnError;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::time::{MissedTickBehavior, interval};

use crate::raft::error::StartError;
use crate::raft::node::Raft;
use crate::raft::types::TypeConfig;

impl Raft {
    /// Starts to send heartbeats whenever this node leads.
    pub(crate) fn spawn_heartbeat_task(&self) {
        let this = self.clone();
        let stop = self.inner.context.tasks.stop_token();
        let beat = async move {
            let mut due = interval(this.inner.context.timing.heartbeat_interval);
            due.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut role = this.inner.openraft.server_metrics();
            let leads = |now: &RaftServerMetrics<TypeConfig>| now.state == ServerState::Leader;
            let beats = async {
                // An error means that consensus has stopped, which `wait_for_failure` reports.
                while role.wait_until(leads).await.is_ok() {
                    due.tick().await;
                    let _ = this.inner.openraft.trigger().heartbeat().await;
                }
            };
            tokio::select! {
                () = beats => {}
                () = stop.wait_until_requested() => {}
            }
            Ok::<(), StartError>(())
        };
        self.inner.context.tasks.spawn("heartbeat", OnError::StopNode, beat);
    }
}
