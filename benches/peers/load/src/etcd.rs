//! The etcd client: gRPC, which is HTTP/2 with a prefix of five bytes before each message.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::{Builder, SendRequest};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_local;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::closed_loop::Client;
use crate::wire::open;
use crate::{Operation, Request};

/// One byte that says "not compressed", and the length of the message in four bytes.
const PREFIX_SIZE_BYTES: usize = 5;

/// Limit for small responses that wait for their clients. With the default, h2 considers the
/// responses to some hundred clients an attack.
const ANSWERS_MAX_BYTES: usize = 16 << 20;

/// The key of all watchers. It is one of the keys that the other clients set.
const WATCHED: &str = "key-000000000";

/// `etcdserverpb.PutRequest`, with only the fields that are used. The same applies to the other
/// messages.
#[derive(Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "1")]
    result: i32,
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

/// Values of `Compare.CompareResult` and `Compare.CompareTarget`.
const RESULT_GREATER: i32 = 1;
const TARGET_MOD: i32 = 2;

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

/// A linearizable read, because `serializable` is not set.
#[derive(Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Message)]
pub(crate) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(crate) kvs: Vec<KeyValue>,
}

#[derive(Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
}

#[derive(Message)]
struct WatchRequest {
    /// Has the key at the same place as a range.
    #[prost(message, optional, tag = "1")]
    create_request: Option<RangeRequest>,
}

#[derive(Message)]
struct WatchResponse {
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}

pub(crate) struct Etcd {
    connection: SendRequest<Bytes>,
    uri: Uri,
    request: Request,
}

/// Connects clients, which share this number of connections to the addresses.
pub(crate) async fn connect(
    addresses: &[SocketAddr],
    clients: u32,
    connections: u32,
    request: &Request,
) -> Result<Vec<Etcd>> {
    let method = match request.operation {
        Operation::Get => "Range",
        Operation::Txn => "Txn",
        Operation::Put | Operation::Watch => "Put",
    };
    let mut opened = Vec::new();
    for address in addresses
        .iter()
        .cycle()
        .take(connections.min(clients) as usize)
    {
        let stream = open(*address).await?;
        let (scheme, connection) = match &request.tls {
            Some(tls) => {
                let stream = tls.connect(address.ip().into(), stream).await?;
                ("https", handshake(stream).await?)
            }
            None => ("http", handshake(stream).await?),
        };
        let uri: Uri = format!("{scheme}://{address}/etcdserverpb.KV/{method}").parse()?;
        opened.push((connection, uri));
    }
    let shared = opened.into_iter().cycle().take(clients as usize);
    Ok(shared
        .map(|(connection, uri)| Etcd {
            connection,
            uri,
            request: request.clone(),
        })
        .collect())
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
) -> Result<SendRequest<Bytes>> {
    let (connection, driver) = Builder::new()
        // The watchers of a connection read one after the other.
        .initial_connection_window_size(u32::try_from(ANSWERS_MAX_BYTES)?)
        .data_frame_budget(ANSWERS_MAX_BYTES)
        .handshake(stream)
        .await?;
    // Ends with its connection. Requests report its errors.
    spawn_local(driver);
    Ok(connection)
}

/// A client of TLS for HTTP/2, which trusts only the certificate in this PEM file.
pub(crate) fn tls(ca_file: &Path) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca_file).context("cannot read --ca-file")?)?;
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

impl Client for Etcd {
    async fn ask(&mut self, key: &str) -> Result<()> {
        let name = Bytes::copy_from_slice(key.as_bytes());
        let value = self.request.value_of(key);
        match self.request.operation {
            Operation::Get => self.get(name, &value).await,
            Operation::Txn => self.update(PutRequest { key: name, value }).await,
            Operation::Put | Operation::Watch => {
                self.call(&PutRequest { key: name, value }).await.map(drop)
            }
        }
    }
}

/// A client that sets a key, and waits until all watchers have the change.
pub(crate) struct Audience {
    writer: Etcd,
    watchers: Vec<Watcher>,
}

/// A watch in a stream of its own.
struct Watcher {
    answers: RecvStream,
    unread: BytesMut,
}

/// Turns clients into watchers of one key.
pub(crate) async fn watch(writer: Etcd, clients: Vec<Etcd>) -> Result<Audience> {
    let create = WatchRequest {
        create_request: Some(RangeRequest {
            key: WATCHED.into(),
        }),
    };
    let mut watchers = Vec::new();
    for mut client in clients {
        let mut uri = client.uri.into_parts();
        uri.path_and_query = Some("/etcdserverpb.Watch/Watch".parse()?);
        client.uri = Uri::from_parts(uri)?;
        let answers = client.begin(&create).await?.into_body();
        let mut watcher = Watcher {
            answers,
            unread: BytesMut::new(),
        };
        watcher.next().await?;
        watchers.push(watcher);
    }
    Ok(Audience { writer, watchers })
}

impl Client for Audience {
    async fn ask(&mut self, _: &str) -> Result<()> {
        self.writer.ask(WATCHED).await?;
        for watcher in &mut self.watchers {
            ensure!(
                watcher.next().await?.events.len() == 1,
                "a watcher has not got its change"
            );
        }
        Ok(())
    }
}

impl Watcher {
    async fn next(&mut self) -> Result<WatchResponse> {
        loop {
            if let Some([_, length @ ..]) = self.unread.first_chunk::<PREFIX_SIZE_BYTES>() {
                let end = PREFIX_SIZE_BYTES + u32::from_be_bytes(*length) as usize;
                if self.unread.len() >= end {
                    let frame = self.unread.split_to(end).freeze();
                    return Ok(WatchResponse::decode(frame.slice(PREFIX_SIZE_BYTES..))?);
                }
            }
            let part = self.answers.data().await.context("a watch has ended")??;
            self.answers.flow_control().release_capacity(part.len())?;
            self.unread.extend_from_slice(&part);
        }
    }
}

impl Etcd {
    async fn get(&mut self, key: Bytes, expected: &Bytes) -> Result<()> {
        let request = RangeRequest { key };
        let answer = RangeResponse::decode(self.call(&request).await?)?;
        let value = answer.kvs.first().map(|found| &found.value);
        ensure!(
            value == Some(expected),
            "{:?} has another value than the one that was put",
            request.key
        );
        Ok(())
    }

    /// A put with a comparison of its key's revision, as Kubernetes writes. It only requires that
    /// the key exists, so that a client need not read it first.
    async fn update(&mut self, put: PutRequest) -> Result<()> {
        let exists = Compare {
            result: RESULT_GREATER,
            target: TARGET_MOD,
            key: put.key.clone(),
            mod_revision: Some(0),
        };
        let request = TxnRequest {
            compare: vec![exists],
            success: vec![RequestOp {
                request_put: Some(put),
            }],
        };
        let answer = TxnResponse::decode(self.call(&request).await?)?;
        ensure!(answer.succeeded, "the key of a transaction does not exist");
        Ok(())
    }

    /// Sends one call and returns the response message.
    async fn call(&mut self, message: &impl Message) -> Result<Bytes> {
        answer(self.begin(message).await?).await
    }

    async fn begin(&mut self, message: &impl Message) -> Result<Response<RecvStream>> {
        let mut request = http::Request::builder()
            .method(Method::POST)
            .uri(self.uri.clone())
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        if let Some(token) = &self.request.token {
            request.headers_mut().insert("token", token.clone());
        }
        let mut connection = self.connection.clone().ready().await?;
        let (response, mut body) = connection.send_request(request, false)?;
        body.send_data(framed(message)?, true)?;
        Ok(response.await?)
    }
}

pub(crate) fn framed(message: &impl Message) -> Result<Bytes> {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_SIZE_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length)?);
    message.encode(&mut frame)?;
    Ok(frame.freeze())
}

async fn answer(response: Response<RecvStream>) -> Result<Bytes> {
    ensure!(
        response.status() == StatusCode::OK,
        "HTTP status {}",
        response.status()
    );
    let (head, mut body) = response.into_parts();
    let mut received = BytesMut::new();
    while let Some(part) = body.data().await {
        let part = part?;
        body.flow_control().release_capacity(part.len())?;
        received.extend_from_slice(&part);
    }
    // If a call fails at once, its status is in the head of the response.
    let trailers = body.trailers().await?.unwrap_or(head.headers);
    check(&trailers)?;
    ensure!(
        received.len() >= PREFIX_SIZE_BYTES,
        "etcd answered without a message"
    );
    Ok(received.freeze().slice(PREFIX_SIZE_BYTES..))
}

fn check(trailers: &HeaderMap) -> Result<()> {
    let status = trailers
        .get("grpc-status")
        .context("etcd answered without a gRPC status")?;
    ensure!(
        status == "0",
        "etcd answered {status:?}: {:?}",
        trailers.get("grpc-message")
    );
    Ok(())
}
