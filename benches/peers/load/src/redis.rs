//! The Redis client: sends a `SET` and, in the same packet, the `WAITAOF` that waits until it is
//! durable.
//!
//! A replica reports once a second how far it has synced, and also when a client starts to wait. In
//! the second case it responds before it has synced what arrived together with the question. So a
//! `WAITAOF` alone can take a second. The `WAIT` before it costs one round trip between the nodes,
//! and makes `WAITAOF` ask after that sync.

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use bytes::Bytes;

use crate::Request;
use crate::closed_loop::Client;
use crate::wire::Wire;

/// Waits until a replica has received the writes of this connection, then until the primary and a
/// replica have synced them. Both commands return how many nodes have done so, also after their
/// timeout in milliseconds.
const WAIT: &[u8] = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n\
    *4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$4\r\n5000\r\n";

pub(crate) struct Redis {
    wire: Wire,
    value: Bytes,
}

pub(crate) async fn connect(
    address: SocketAddr,
    clients: u32,
    request: &Request,
) -> Result<Vec<Redis>> {
    let mut connected = Vec::new();
    for _ in 0..clients {
        let wire = Wire::connect(address).await?;
        connected.push(Redis {
            wire,
            value: request.value.clone(),
        });
    }
    Ok(connected)
}

impl Client for Redis {
    async fn ask(&mut self, key: &str) -> Result<()> {
        let to_send = &mut self.wire.to_send;
        write!(to_send, "*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n", key.len())?;
        write!(to_send, "${}\r\n", self.value.len())?;
        to_send.extend_from_slice(&self.value);
        to_send.extend_from_slice(b"\r\n");
        to_send.extend_from_slice(WAIT);
        self.wire.send().await?;
        self.expect("SET", |line| line == b"+OK").await?;
        self.expect("WAIT", is_some_node).await?;
        self.expect("WAITAOF", |line| line == b"*2").await?;
        self.expect("the primary's sync", |line| line == b":1")
            .await?;
        self.expect("a replica's sync", is_some_node).await
    }
}

impl Redis {
    async fn expect(&mut self, what: &str, is_right: fn(&[u8]) -> bool) -> Result<()> {
        let line = self.wire.line().await?;
        ensure!(
            is_right(&line),
            "{what}: Redis answered {}",
            String::from_utf8_lossy(&line)
        );
        Ok(())
    }
}

fn is_some_node(line: &[u8]) -> bool {
    line.starts_with(b":") && line != b":0"
}
