//! A TCP connection for protocols that consist of lines and byte strings of known length.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum size of a response. No system here sends a larger one.
const RECEIVED_MAX_BYTES: usize = 16 << 20;

pub(crate) struct Wire {
    stream: TcpStream,
    pub(crate) received: BytesMut,
    /// Collects the parts of a request, so that it is sent as one packet.
    pub(crate) to_send: Vec<u8>,
}

pub(crate) async fn open(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)
        .await
        .with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Wire {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = open(address).await?;
        Ok(Self {
            stream,
            received: BytesMut::new(),
            to_send: Vec::new(),
        })
    }

    pub(crate) async fn send(&mut self) -> Result<()> {
        self.stream
            .write_all(&self.to_send)
            .await
            .context("the server closed the connection")?;
        self.to_send.clear();
        Ok(())
    }

    /// Waits until more bytes have arrived in `received`.
    pub(crate) async fn receive(&mut self) -> Result<()> {
        ensure!(
            self.received.len() < RECEIVED_MAX_BYTES,
            "an answer has no end"
        );
        let count = self
            .stream
            .read_buf(&mut self.received)
            .await
            .context("cannot read")?;
        ensure!(count > 0, "the server closed the connection");
        Ok(())
    }

    /// The next line, without the line break.
    pub(crate) async fn line(&mut self) -> Result<Bytes> {
        loop {
            if let Some(length) = self.received.windows(2).position(|two| two == b"\r\n") {
                let line = self.received.split_to(length + 2).freeze();
                return Ok(line.slice(..length));
            }
            self.receive().await?;
        }
    }

    /// The next `length` bytes.
    pub(crate) async fn exactly(&mut self, length: usize) -> Result<Bytes> {
        while self.received.len() < length {
            self.receive().await?;
        }
        Ok(self.received.split_to(length).freeze())
    }
}
