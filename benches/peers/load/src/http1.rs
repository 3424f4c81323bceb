//! The client for bitacora and the baseline: HTTP/1.1 with one persistent connection per client.

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, Bytes};

use crate::closed_loop::Client;
use crate::wire::Wire;
use crate::{Operation, Request};

const HEADERS_MAX: usize = 64;

pub(crate) struct Http1 {
    wire: Wire,
    request: Request,
}

pub(crate) async fn connect(
    address: SocketAddr,
    clients: u32,
    request: &Request,
) -> Result<Vec<Http1>> {
    let mut connected = Vec::new();
    for _ in 0..clients {
        connected.push(Http1 {
            wire: Wire::connect(address).await?,
            request: request.clone(),
        });
    }
    Ok(connected)
}

impl Client for Http1 {
    async fn ask(&mut self, key: &str) -> Result<()> {
        let value = &self.request.value;
        let to_send = &mut self.wire.to_send;
        if self.request.operation == Operation::Get {
            write!(to_send, "GET /v1/kv/{key} HTTP/1.1\r\nHost: server\r\n\r\n")?;
        } else {
            let length = value.len();
            write!(
                to_send,
                "PUT /v1/kv/{key} HTTP/1.1\r\nHost: server\r\nContent-Length: {length}\r\n\r\n"
            )?;
            to_send.extend_from_slice(value);
        }
        self.wire.send().await?;
        let (status, body) = self.answer().await?;
        ensure!(
            status == 200,
            "HTTP status {status}: {}",
            String::from_utf8_lossy(&body)
        );
        let is_right = self.request.operation == Operation::Put || body == self.request.value;
        ensure!(
            is_right,
            "{key} has another value than the one that was put"
        );
        Ok(())
    }
}

impl Http1 {
    async fn answer(&mut self) -> Result<(u16, Bytes)> {
        loop {
            if let Some(head) = Head::parse(&self.wire.received)? {
                self.wire.received.advance(head.size_bytes);
                return Ok((head.status, self.wire.exactly(head.body_size_bytes).await?));
            }
            self.wire.receive().await?;
        }
    }
}

struct Head {
    status: u16,
    size_bytes: usize,
    body_size_bytes: usize,
}

impl Head {
    /// `None` if the head is incomplete.
    fn parse(received: &[u8]) -> Result<Option<Self>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(size_bytes) = response.parse(received)? else {
            return Ok(None);
        };
        let length = response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"))
            .context("an answer without Content-Length")?;
        Ok(Some(Self {
            status: response.code.context("an answer without a status")?,
            size_bytes,
            body_size_bytes: std::str::from_utf8(length.value)?.parse()?,
        }))
    }
}
