//! The CPU time that the nodes and the bench use during the measurement.
//!
//! Each node reports in its metrics how much it has used since its start. The bench reads the
//! metrics of all nodes at the start and at the end of the measurement.

use std::collections::BTreeMap;

use bitacora_client::{Client, Method, Request};
use bitacora_os::process::cpu_time;
use futures_util::future::join_all;
use serde::Serialize;

/// The metric with the CPU time of a node, in seconds.
const CPU_METRIC: &str = "process_cpu_seconds_total ";

/// CPU time in seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct CpuUsage {
    /// For each node that responded.
    pub nodes_s: BTreeMap<String, f64>,
    /// For each other node, why its CPU time is not known.
    pub not_known: BTreeMap<String, String>,
    /// For the bench.
    pub bench_s: f64,
}

impl CpuUsage {
    /// Reads the cumulative CPU time of all nodes concurrently.
    pub async fn read(client: &Client, nodes: &BTreeMap<String, String>) -> Self {
        let responses = join_all(nodes.values().map(|url| fetch_cpu_seconds(client, url))).await;
        let mut used = Self {
            bench_s: cpu_time().as_secs_f64(),
            ..Self::default()
        };
        for (name, response) in nodes.keys().cloned().zip(responses) {
            match response {
                Ok(seconds) => {
                    used.nodes_s.insert(name, seconds);
                }
                Err(reason) => {
                    used.not_known.insert(name, reason);
                }
            }
        }
        used
    }

    /// What was used since an earlier reading.
    #[must_use]
    pub fn since(self, before: &Self) -> Self {
        let mut used = Self {
            bench_s: self.bench_s - before.bench_s,
            not_known: self
                .not_known
                .into_iter()
                .chain(before.not_known.clone())
                .collect(),
            ..Self::default()
        };
        for (name, now) in self.nodes_s {
            match before.nodes_s.get(&name) {
                Some(before) if now >= *before => {
                    used.nodes_s.insert(name, now - before);
                }
                Some(_) => {
                    let reason = "it was restarted during the measurement".to_owned();
                    used.not_known.insert(name, reason);
                }
                // The earlier reading says why this node is not known.
                None => {}
            }
        }
        used
    }

    /// The sum for all nodes; `None` if one is not known.
    pub fn server_total_seconds(&self) -> Option<f64> {
        let is_complete = self.not_known.is_empty() && !self.nodes_s.is_empty();
        is_complete.then(|| self.nodes_s.values().sum())
    }
}

async fn fetch_cpu_seconds(client: &Client, url: &str) -> Result<f64, String> {
    let text = fetch_metrics(client, url).await?;
    let seconds = text
        .lines()
        .find_map(|line| line.strip_prefix(CPU_METRIC)?.trim().parse().ok());
    seconds.ok_or_else(|| format!("{url}/metrics has no {}", CPU_METRIC.trim_end()))
}

/// The text of a node's metrics, or why it is not known.
pub(super) async fn fetch_metrics(client: &Client, url: &str) -> Result<String, String> {
    let reply = client
        .send_once(url, &Request::new(Method::GET, "/metrics"))
        .await;
    let reply = reply.map_err(|error| format!("{url}: {}", error.reason))?;
    if reply.status != 200 {
        return Err(format!("{url}/metrics: HTTP {}", reply.status));
    }
    Ok(String::from_utf8_lossy(&reply.body).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(bench_s: f64, nodes: [Option<f64>; 2]) -> CpuUsage {
        let mut used = CpuUsage {
            bench_s,
            ..CpuUsage::default()
        };
        for (name, seconds) in ["a", "b"].into_iter().zip(nodes) {
            match seconds {
                Some(seconds) => drop(used.nodes_s.insert(name.to_owned(), seconds)),
                None => drop(used.not_known.insert(name.to_owned(), "gone".to_owned())),
            }
        }
        used
    }

    #[test]
    fn the_sum_is_known_only_if_every_node_is() {
        let from = reading(0.25, [Some(1.0), Some(2.0)]);
        let used = reading(0.75, [Some(1.5), Some(2.25)]).since(&from);
        assert_eq!(
            (used.bench_s, used.server_total_seconds()),
            (0.5, Some(0.75))
        );
        for (second, reason) in [
            (None, "gone"),
            (Some(0.1), "it was restarted during the measurement"),
        ] {
            let used = reading(0.75, [Some(1.5), second]).since(&from);
            assert_eq!(
                (used.nodes_s["a"], used.server_total_seconds()),
                (0.5, None)
            );
            assert_eq!(used.not_known["b"], reason);
        }
    }

    #[tokio::test]
    async fn unreachable_node_is_reported_with_its_url() {
        // The port was bound and released, so nothing listens on it during the test.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let url = format!("http://127.0.0.1:{port}");
        let client = Client::new([&url], std::time::Duration::from_secs(1)).unwrap();
        let read = CpuUsage::read(&client, &[("a".to_owned(), url.clone())].into()).await;
        assert!(read.not_known["a"].starts_with(&url));
    }
}
