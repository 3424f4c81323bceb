//! The leader's metrics about its followers.
//!
//! # Invariants
//! - The series of a peer are visible only while this node is the leader and the peer is a
//!   member. Otherwise a former leader would keep reporting old values. Hidden counters keep their
//!   values, because a counter must never decrease.

use std::sync::Arc;

use bitacora_os::lock;
use bitacora_types::NodeName;

use super::handles::{Metrics, Peer};
use super::metrics::PeerMetrics;

impl Metrics {
    /// Returns the metrics of a peer. Keep the handle. Its series are visible after
    /// [`Metrics::set_visible_peers`].
    pub fn peer(&self, name: &NodeName) -> Arc<PeerMetrics> {
        let new = || {
            let metrics = PeerMetrics::new(&self.recorder, &[("peer", name.as_str())]);
            Peer {
                metrics: Arc::new(metrics),
                is_visible: false,
            }
        };
        lock(&self.peers)
            .entry(name.clone())
            .or_insert_with(new)
            .metrics
            .clone()
    }

    /// Makes the series of these peers visible, and hides those of all others. The leader passes
    /// its followers, other nodes pass none.
    pub fn set_visible_peers(&self, names: &[&NodeName]) {
        for (name, peer) in lock(&self.peers).iter_mut() {
            let is_visible = names.contains(&name);
            if peer.is_visible && !is_visible {
                peer.metrics.reset_gauges();
            }
            peer.is_visible = is_visible;
        }
    }

    /// The label prefixes of all hidden series.
    pub(super) fn hidden_label_prefixes(&self) -> Vec<String> {
        let peers = lock(&self.peers);
        let hidden = peers.iter().filter(|(_, peer)| !peer.is_visible);
        hidden
            .map(|(name, _)| format!("{{peer=\"{name}\""))
            .collect()
    }
}

impl PeerMetrics {
    /// Resets the values that are only valid while this node leads.
    fn reset_gauges(&self) {
        let lag = [&self.match_index, &self.lag_entries, &self.lag_seconds];
        let snapshot = [
            &self.snapshot_size,
            &self.snapshot_received,
            &self.snapshot_decoded,
        ];
        for gauge in lag.into_iter().chain(snapshot) {
            gauge.set(0);
        }
    }
}
