//! The connection of one bench client. It reconnects when lost and follows the current leader.

use std::io;
use std::time::Duration;

use bitacora_client::tools::authority;
use tokio::time::timeout;

use super::Shared;
use super::connection::Connection;
use super::route::Target;

/// The pause after a response with status 503. Without it, a closed loop would send without a
/// break.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// The connection of a client, and the node that it leads to.
pub struct Link<'a> {
    shared: &'a Shared,
    client: usize,
    target: Target,
    connection: Option<Connection>,
}

/// The state of a connection after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionState {
    /// The connection works.
    Good,
    /// The connection is lost.
    Lost,
    /// The node responded with status 503, or ended a stream. Perhaps another node leads.
    Busy,
}

impl<'a> Link<'a> {
    /// Chooses the node, but does not connect yet.
    pub async fn new(shared: &'a Shared, client: usize) -> Self {
        Self { shared, client, target: shared.route.first(client).await, connection: None }
    }

    /// The connection and its host. Connects if necessary. `None` if the run ended before that.
    pub async fn ready(&mut self) -> Option<(&mut Connection, &str)> {
        if let Some(connection) = &mut self.connection
            && timeout(self.shared.load.args.timeout, connection.ready()).await != Ok(true)
        {
            self.connection = None;
        }
        while self.connection.is_none() {
            if self.shared.pace.is_over() {
                return None;
            }
            self.connect().await;
        }
        Some((self.connection.as_mut()?, authority(&self.target.url)))
    }

    /// Takes ownership of the connection, for a stream.
    pub async fn take(&mut self) -> Option<(Connection, &str)> {
        self.ready().await?;
        Some((self.connection.take()?, authority(&self.target.url)))
    }

    /// Tries to connect once. After a failure, the next attempt goes to another node.
    async fn connect(&mut self) {
        let url = &self.target.url;
        let opening = async { Connection::new(self.shared.route.connector.open(url).await?).await };
        let opened = timeout(self.shared.load.args.timeout, opening).await;
        match opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(connection) => self.connection = Some(connection),
            Err(error) => {
                self.shared.tally().connect_failed(format!("{url}: {error}"));
                self.go_on(ConnectionState::Lost).await;
            }
        }
    }

    /// Decides where the next request goes.
    pub async fn go_on(&mut self, fate: ConnectionState) {
        let Shared { route, pace, .. } = self.shared;
        match fate {
            ConnectionState::Good => return,
            ConnectionState::Lost => self.connection = None,
            ConnectionState::Busy => {
                if !pace.is_open() {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                // When the clients are distributed, each stays at its node: busy nodes are part of
                // the result.
                if route.is_spread() {
                    return;
                }
            }
        }
        if let Some(target) = route.next(self.client, &self.target, pace.end).await {
            if target.url != self.target.url {
                self.connection = None;
            }
            self.target = target;
        }
    }
}
