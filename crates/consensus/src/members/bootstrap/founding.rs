//! Why an empty node does not found a cluster, although its initial members are present: a cluster
//! calls it (`members::claim`), or one of them has backups that nobody has asked it to restore.

use std::time::Duration;

use bitacora_api_types::StartupPhase;
use bitacora_os::lock;
use bitacora_types::NodeUrl;
use tokio::time::timeout;

use super::discovery::ReadyPeer;
use super::new_cluster::{BootstrapError, Bootstrapper};
use crate::control::Call;
pub use crate::control::Consent;
use crate::identity::Identity;

/// How long a lone node listens for a call. A member of its cluster calls once a second.
const LISTENING: Duration = Duration::from_millis(1500);
/// No cluster has more members.
const CALLERS_MAX: usize = 64;

impl Bootstrapper {
    pub(super) fn record_call(&self, call: &Call) {
        let Some(caller) = call.caller_of(&self.config.advertise) else {
            return;
        };
        self.callers
            .send_if_modified(|callers| callers.len() < CALLERS_MAX && callers.insert(caller));
    }

    pub(super) fn is_called(&self) -> bool {
        !self.callers.borrow().is_empty()
    }

    /// Waits until a cluster has called, or has had the time for it.
    pub(super) async fn listen_for_call(&self) {
        let listened = self.os.clock.monotonic().saturating_sub(self.started_at);
        let remaining = LISTENING.saturating_sub(listened);
        if remaining.is_zero() {
            return;
        }
        self.set_progress(
            StartupPhase::Loading,
            "starting: listening for a cluster that has this node as a member",
        );
        let mut callers = self.callers.subscribe();
        let called = callers.wait_for(|callers| !callers.is_empty());
        // Without a call, the timeout is the expected end.
        let _ = timeout(remaining, called).await;
    }

    /// Tries to join the cluster that has called. `None` if none of its members responds, or if a
    /// further one has called, which the next attempt asks too.
    pub(super) async fn join_callers(&self) -> Result<Option<Identity>, BootstrapError> {
        let mut callers = self.callers.subscribe();
        let urls: Vec<NodeUrl> = callers.borrow_and_update().iter().cloned().collect();
        let responses = self.probe_all(&urls).await;
        let mut members = responses.iter().flatten();
        let cluster = members.find_map(|response| response.responder.initialized_cluster());
        if cluster.is_none() {
            // A caller that responds without a cluster has lost its disk too.
            for (url, _) in urls
                .iter()
                .zip(&responses)
                .filter(|(_, response)| response.is_ok())
            {
                self.callers.send_if_modified(|callers| callers.remove(url));
            }
            if !self.is_called() {
                return Ok(None);
            }
        }

        let names: Vec<_> = urls.iter().map(NodeUrl::authority).collect();
        let text = format!(
            "this empty node has the address of a member of the cluster at {}, so it joins that \
             one. To found a new cluster instead, use another address, or stop those nodes and start \
             this one again",
            names.join(", ")
        );
        self.set_progress(StartupPhase::FindingCluster, &text);
        if self.wait_log.is_new(&text) {
            tracing::warn!(event = "called", "{text}");
        }
        let Some(cluster) = cluster else {
            return Ok(None);
        };
        // Both branches are cancel-safe: each step of a join can be repeated.
        tokio::select! {
            biased;
            joined = self.join(cluster, &urls) => joined,
            _ = callers.changed() => Ok(None),
        }
    }

    /// Sets whether this node takes part in a cluster that starts empty.
    pub fn set_consent(&self, consent: Consent) {
        *lock(&self.consent) = consent;
    }

    pub(super) fn consent(&self) -> Consent {
        lock(&self.consent).clone()
    }

    /// Whether this node and `peers` agree to start empty. Otherwise reports why not.
    pub(super) fn may_start_empty(&self, peers: &[ReadyPeer]) -> bool {
        let own = self.consent();
        let others = peers.iter().map(|peer| (&peer.name, &peer.consent));
        let mut is_given = true;
        for (name, consent) in std::iter::once((&self.config.name, &own)).chain(others) {
            match consent {
                Consent::Given => {}
                Consent::Pending => is_given = false,
                Consent::Refused(why) => {
                    let text = format!("{name} does not start as an empty cluster: {why}");
                    self.set_progress(StartupPhase::FindingCluster, &text);
                    if self.wait_log.is_new(&text) {
                        tracing::error!(event = "empty_start_refused", "{text}");
                    }
                    return false;
                }
            }
        }
        if !is_given {
            self.set_progress(StartupPhase::Loading, "starting: looking into backup_dir");
        }
        is_given
    }
}
