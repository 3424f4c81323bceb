//! A client that sends a request and waits for its response.

use std::io;
use std::sync::Arc;

use bitacora_client::answers::Problem;
use tokio::time::{Instant, timeout};

use super::Shared;
use super::connection::{ConnectionError, Reply};
use super::link::{ConnectionState, Link};
use crate::failure::Failure;

/// Sends requests until the run is over.
pub async fn client(shared: Arc<Shared>, number: usize) -> Result<(), Failure> {
    let mut link = Link::new(&shared, number).await;
    // Connects first: in an open loop, a client that takes a request must be able to send it.
    while link.ready().await.is_some() {
        let Some(due) = shared.pace.next().await else {
            break;
        };
        let Some((connection, host)) = link.ready().await else {
            if shared.pace.is_open() {
                shared.failed("not connected", due);
            }
            break;
        };
        let ask = shared.load.ask(&shared.random);
        let request = shared.load.request(host, ask)?;
        let from = if shared.pace.is_open() { due } else { Instant::now() };
        let answer = timeout(shared.load.args.timeout, connection.exchange(request)).await;
        let answer =
            answer.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
        let fate = count(&shared, ask.is_write, from, answer)?;
        link.go_on(fate).await;
    }
    Ok(())
}

fn count(
    shared: &Shared,
    is_write: bool,
    from: Instant,
    answer: Result<Reply, ConnectionError>,
) -> Result<ConnectionState, Failure> {
    let answered = Instant::now();
    let reply = match answer {
        Ok(reply) => reply,
        // The server does not speak the expected protocol, so every number would be wrong.
        Err(error @ ConnectionError::Protocol(_)) => {
            return Err(Failure::Failed(error.to_string()));
        }
        Err(ConnectionError::Io(error)) => {
            shared.tally().connection_lost(error.to_string());
            shared.failed("no answer", answered);
            return Ok(ConnectionState::Lost);
        }
    };
    if (200..300).contains(&reply.status) {
        shared.succeeded(is_write, from, answered);
    } else {
        let problem: Problem = serde_json::from_slice(&reply.body).unwrap_or_default();
        shared.failed(&format!("{} {}", reply.status, problem.code), answered);
    }
    Ok(if reply.status == 503 { ConnectionState::Busy } else { ConnectionState::Good })
}
