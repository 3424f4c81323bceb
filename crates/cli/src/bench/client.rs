//! A client that sends a request and waits for its response.

use std::io;
use std::sync::Arc;

use bitacora_api_types::Problem;
use tokio::time::{Instant, timeout};

use super::BenchContext;
use super::connection::{BufferedResponse, ConnectionError};
use super::reconnect::{ConnectionState, ReconnectingConnection};
use super::workload::Access;
use crate::error::CliError;

/// Sends requests until the run is over.
///
/// # Errors
/// Fails if a request cannot be built, or if the server does not speak HTTP. All other failures are
/// only counted.
pub async fn run_client(shared: Arc<BenchContext>, number: usize) -> Result<(), CliError> {
    let mut link = ReconnectingConnection::new(&shared, number).await;
    // Connects first: in an open loop, a client that takes a request must be able to send it.
    while link.ensure_connected().await.is_some() {
        let Some(due) = shared.pacer.next_due().await else {
            break;
        };
        let Some((connection, host)) = link.ensure_connected().await else {
            if shared.pacer.is_open_loop() {
                shared.record_failure("not connected", due);
            }
            break;
        };
        let spec = shared.workload.random_spec(&shared.random);
        let request = shared.workload.build_request(host, spec)?;
        // In an open loop, latency counts from when the request was due, so it includes the time
        // that the request waited for a free client.
        let started = if shared.pacer.is_open_loop() {
            due
        } else {
            Instant::now()
        };
        let response = timeout(shared.workload.args.timeout, connection.round_trip(request)).await;
        let response =
            response.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
        let state = record_response(&shared, spec.access, started, response)?;
        link.reroute(state).await;
    }
    Ok(())
}

/// Counts a response or a failure, and returns what it says about the connection.
fn record_response(
    shared: &BenchContext,
    access: Access,
    started: Instant,
    response: Result<BufferedResponse, ConnectionError>,
) -> Result<ConnectionState, CliError> {
    let finished = Instant::now();
    let reply = match response {
        Ok(reply) => reply,
        // The server does not speak the expected protocol, so every number would be wrong.
        Err(error @ ConnectionError::Protocol(_)) => {
            return Err(CliError::Other(error.to_string()));
        }
        Err(ConnectionError::Io(error)) => {
            shared.counters().record_connection_lost(error.to_string());
            shared.record_failure("no response", finished);
            return Ok(ConnectionState::Lost);
        }
    };
    if (200..300).contains(&reply.status) {
        shared.record_success(access, started, finished);
    } else {
        // A response without a problem document is counted by its status alone.
        let problem: Problem = serde_json::from_slice(&reply.body).unwrap_or_default();
        shared.record_failure(&format!("{} {}", reply.status, problem.code), finished);
    }
    Ok(if reply.status == 503 {
        ConnectionState::Busy
    } else {
        ConnectionState::Good
    })
}
