//! The connections of streams between nodes. Real frames pass through them, as through TCP: in
//! order, in pieces of any length, and late after a loss. A connection may break at any byte.

use std::sync::Arc;
use std::time::Duration;

use bitacora::api::AcceptedStream;
use bitacora_peer::stream::{Connection, Connector};
use bitacora_peer::{BoxFuture, HttpRequest, PeerError};
use bitacora_types::NodeUrl;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::time::{sleep, sleep_until};

use crate::net::{LinkFault, Net, PACKET_BYTES, to_request};

/// The buffer of a socket.
const BUFFER_BYTES: usize = 256 << 10;
/// The first pause before lost bytes are sent again. Each further one is twice as long.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// After such a pause, the sender's kernel gives up.
const RETRANSMIT_DELAY_MAX: Duration = Duration::from_secs(20);

/// Opens the streams of one node.
pub struct SimConnector {
    pub net: Net,
    pub me: usize,
}

impl Connector for SimConnector {
    fn open(
        self: Arc<Self>,
        to: NodeUrl,
        path: &'static str,
    ) -> BoxFuture<Result<Connection, PeerError>> {
        Box::pin(async move {
            let net = &self.net;
            let to = net.find_host(&to);
            let to = to.ok_or_else(|| PeerError::unreachable("no such host"))?;
            // The run of the node that gets the request is this one, or a later one.
            let listener = net.listener(to);
            let request = to_request(HttpRequest::upgrade(path));
            let mut response = net.exchange((self.me, to), request).await?;
            let Some(stream) = response.extensions.remove::<AcceptedStream>() else {
                return Err(response.into_http().into_body().unwrap_err());
            };
            let mut listener = listener
                .filter(|listener| listener.closed.has_changed().is_ok())
                .ok_or_else(|| PeerError::Broken("reset".to_owned()))?;

            let (client, client_side) = duplex(BUFFER_BYTES);
            let (server, server_side) = duplex(BUFFER_BYTES);
            let _serving = listener.process.spawn(async move {
                let closing = async { drop(listener.closed.changed().await) };
                let _ = stream.serve(server, closing, || {}).await;
            });
            let wire = Wire {
                net: net.clone(),
                client: self.me,
                server: to,
                path,
            };
            #[expect(
                clippy::disallowed_methods,
                reason = "the network belongs to no process"
            )]
            let _carrying = tokio::spawn(wire.run(client_side, server_side));
            net.count("streams_opened");
            Ok(Connection {
                io: Box::new(client),
                on_accepted: Box::new(|| {}),
            })
        })
    }
}

/// The network between the two ends of a connection.
struct Wire {
    net: Net,
    client: usize,
    server: usize,
    path: &'static str,
}

/// The connection has broken, and both ends notice it.
struct Reset;

impl Wire {
    async fn run(self, client: DuplexStream, server: DuplexStream) {
        let (from_client, to_client) = split(client);
        let (from_server, to_server) = split(server);
        let requests = self.carry((self.client, self.server), from_client, to_server);
        let responses = self.carry((self.server, self.client), from_server, to_client);
        let _ = futures_util::future::try_join(requests, responses).await;
    }

    /// Carries the bytes of one direction, and then their end.
    async fn carry(
        &self,
        link: (usize, usize),
        mut sender: ReadHalf<DuplexStream>,
        mut receiver: WriteHalf<DuplexStream>,
    ) -> Result<(), Reset> {
        let (from, to) = link;
        loop {
            let mut bytes = Vec::with_capacity(BUFFER_BYTES);
            sender.read_buf(&mut bytes).await.map_err(|_| Reset)?;
            self.transmit(link, bytes.len()).await?;
            if bytes.is_empty() {
                return receiver.shutdown().await.map_err(|_| Reset);
            }
            let event = format!("{from}>{to} {} {}", self.path, bytes.len());
            self.net.record_event(&event);

            let pieces = self.net.split_or_break(bytes.len());
            let (first, rest) = bytes.split_at(pieces.first_bytes);
            self.deliver(link, first, &mut receiver).await?;
            if pieces.breaks {
                self.net.count("streams_broken");
                return Err(Reset);
            }
            if !rest.is_empty() {
                tokio::task::yield_now().await;
                self.deliver(link, rest, &mut receiver).await?;
            }
        }
    }

    /// Waits until so many bytes get through.
    async fn transmit(&self, link: (usize, usize), bytes: usize) -> Result<(), Reset> {
        let (from, to) = link;
        let mut delay = RETRANSMIT_DELAY;
        while delay < RETRANSMIT_DELAY_MAX {
            let is_dropped = match self.net.link_fault(link) {
                Some(LinkFault::NoRequests) => from == self.client,
                Some(LinkFault::MaxSize(max)) => bytes > max,
                _ => false,
            };
            let has_power = self.net.has_power(from) && self.net.has_power(to);
            if has_power && !is_dropped && self.net.transmit(from, to).await {
                return Ok(());
            }
            sleep(delay).await;
            delay *= 2;
        }
        Err(Reset)
    }

    /// On a thin link, requests arrive packet by packet.
    async fn deliver(
        &self,
        link: (usize, usize),
        bytes: &[u8],
        receiver: &mut WriteHalf<DuplexStream>,
    ) -> Result<(), Reset> {
        let is_thin = matches!(self.net.link_fault(link), Some(LinkFault::Thin(_)));
        if !is_thin || link.0 != self.client {
            return receiver.write_all(bytes).await.map_err(|_| Reset);
        }
        for packet in bytes.chunks(PACKET_BYTES) {
            let arrival = self.net.queue_packet(link, packet.len());
            sleep_until(arrival).await;
            receiver.write_all(packet).await.map_err(|_| Reset)?;
        }
        Ok(())
    }
}
