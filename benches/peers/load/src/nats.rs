//! The NATS client. A put into a key-value bucket is a message to the subject of the key. The
//! server sends the acknowledgement to the inbox that the message names.

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use crate::Request;
use crate::closed_loop::Client;
use crate::wire::Wire;

/// Created by `benches/peers/systems.py`.
const BUCKET: &str = "peers";

pub(crate) struct Nats {
    wire: Wire,
    inbox: String,
    value: Bytes,
}

pub(crate) async fn connect(
    address: SocketAddr,
    clients: u32,
    request: &Request,
) -> Result<Vec<Nats>> {
    let mut connected = Vec::new();
    for number in 0..clients {
        let wire = Wire::connect(address).await?;
        let inbox = format!("_INBOX.{}.{number}", std::process::id());
        let mut client = Nats {
            wire,
            inbox,
            value: request.value.clone(),
        };
        client.greet().await?;
        connected.push(client);
    }
    Ok(connected)
}

impl Client for Nats {
    async fn ask(&mut self, key: &str) -> Result<()> {
        let inbox = &self.inbox;
        let to_send = &mut self.wire.to_send;
        write!(
            to_send,
            "PUB $KV.{BUCKET}.{key} {inbox} {}\r\n",
            self.value.len()
        )?;
        to_send.extend_from_slice(&self.value);
        to_send.extend_from_slice(b"\r\n");
        self.wire.send().await?;
        let message = self.message().await?;
        let is_stored = contains(&message, b"\"seq\":") && !contains(&message, b"\"error\":");
        ensure!(
            is_stored,
            "JetStream answered {}",
            String::from_utf8_lossy(&message)
        );
        Ok(())
    }
}

impl Nats {
    async fn greet(&mut self) -> Result<()> {
        let to_send = &mut self.wire.to_send;
        // With `no_responders`, a message to a subject without a server is answered at once instead
        // of never.
        write!(
            to_send,
            "CONNECT {{\"verbose\":false,\"pedantic\":false,\"headers\":true,\
             \"no_responders\":true,\"protocol\":1,\"lang\":\"rust\",\"version\":\"0\"}}\r\n\
             SUB {} 1\r\nPING\r\n",
            self.inbox
        )?;
        self.wire.send().await?;
        while self.control_line().await? != b"PONG".as_slice() {}
        Ok(())
    }

    /// The payload of the next message in the inbox.
    async fn message(&mut self) -> Result<Bytes> {
        loop {
            let line = self.control_line().await?;
            if !line.starts_with(b"MSG ") {
                continue;
            }
            let length = std::str::from_utf8(&line)?
                .rsplit(' ')
                .next()
                .unwrap_or_default();
            let length: usize = length.parse().context("a message without a length")?;
            let payload = self.wire.exactly(length + 2).await?;
            return Ok(payload.slice(..length));
        }
    }

    /// The next line that is not a `PING`. The server disconnects clients that do not answer a
    /// `PING`.
    async fn control_line(&mut self) -> Result<Bytes> {
        loop {
            let line = self.wire.line().await?;
            if line.starts_with(b"-ERR") {
                bail!("NATS answered {}", String::from_utf8_lossy(&line));
            }
            ensure!(
                !line.starts_with(b"HMSG"),
                "nobody serves the bucket {BUCKET}"
            );
            if line != b"PING".as_slice() {
                return Ok(line);
            }
            self.wire.to_send.extend_from_slice(b"PONG\r\n");
            self.wire.send().await?;
        }
    }
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
