//! The connection of one bench client. It reconnects when lost and follows the current leader.

use std::io;
use std::time::Duration;

use bitacora_client::tools::authority;
use tokio::time::timeout;

use super::BenchContext;
use super::connection::Connection;
use super::router::TargetNode;

/// The pause after a response with status 503. Without it, a closed loop would send without a
/// break.
const BUSY_BACKOFF: Duration = Duration::from_millis(10);

/// The connection of a client, and the node that it leads to.
pub struct ReconnectingConnection<'a> {
    shared: &'a BenchContext,
    client: usize,
    target: TargetNode,
    connection: Option<Connection>,
}

/// The state of a connection after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionState {
    /// The connection works.
    Good,
    /// The connection is lost.
    Lost,
    /// The node responded with status 503. Perhaps another node leads.
    Busy,
}

impl<'a> ReconnectingConnection<'a> {
    /// Chooses the node, but does not connect yet.
    pub async fn new(shared: &'a BenchContext, client: usize) -> Self {
        Self {
            shared,
            client,
            target: shared.router.initial_target(client).await,
            connection: None,
        }
    }

    /// The connection and its host. Connects if necessary. `None` if the run ended before that.
    pub async fn ensure_connected(&mut self) -> Option<(&mut Connection, &str)> {
        if let Some(connection) = &mut self.connection {
            let ready = timeout(
                self.shared.workload.args.timeout,
                connection.wait_until_ready(),
            )
            .await;
            if ready != Ok(true) {
                self.connection = None;
            }
        }
        while self.connection.is_none() {
            if self.shared.pacer.is_finished() {
                return None;
            }
            self.connect().await;
        }
        Some((self.connection.as_mut()?, authority(&self.target.url)))
    }

    /// Tries to connect once. After a failure, the next attempt goes to another node.
    async fn connect(&mut self) {
        let url = &self.target.url;
        let opening =
            async { Connection::new(self.shared.router.connector.connect(url).await?).await };
        let opened = timeout(self.shared.workload.args.timeout, opening).await;
        match opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(connection) => self.connection = Some(connection),
            Err(error) => {
                self.shared
                    .counters()
                    .record_connect_failure(format!("{url}: {error}"));
                self.reroute(ConnectionState::Lost).await;
            }
        }
    }

    /// Decides where the next request goes.
    pub async fn reroute(&mut self, state: ConnectionState) {
        let BenchContext { router, pacer, .. } = self.shared;
        match state {
            ConnectionState::Good => return,
            ConnectionState::Lost => self.connection = None,
            ConnectionState::Busy => {
                if !pacer.is_open_loop() {
                    tokio::time::sleep(BUSY_BACKOFF).await;
                }
                // When the clients are distributed, each stays at its node: busy nodes are part of
                // the result.
                if router.uses_multiple_nodes() {
                    return;
                }
            }
        }
        let failover = router.failover_target(self.client, &self.target, pacer.end);
        let Some(target) = failover.await else {
            return;
        };
        if target.url != self.target.url {
            self.connection = None;
        }
        self.target = target;
    }
}
