//! A small gRPC client for unary calls and bidirectional streams.

use std::io::Write;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::TlsConnector;

use super::http::DEFAULT_TIMEOUT;

/// A gRPC status code and its message.
pub type Status = (u32, String);

/// A connection.
pub struct Client {
    runtime: Arc<Runtime>,
    requests: SendRequest<Bytes>,
    token: Option<String>,
}

/// The messages of a call in both directions.
pub struct Stream {
    runtime: Arc<Runtime>,
    send_stream: SendStream<Bytes>,
    response: Option<ResponseFuture>,
    responses: Option<RecvStream>,
    unread: BytesMut,
}

impl Client {
    pub fn connect(port: u16) -> Self {
        Self::open(port, None, None)
    }

    /// Over TLS, with a token.
    pub fn connect_tls(port: u16, tls_config: &ClientConfig, token: &str) -> Self {
        Self::connect_as(port, tls_config, Some(token))
    }

    /// Over TLS, with a token or the certificate in `tls_config`, or with neither.
    pub fn connect_as(port: u16, tls_config: &ClientConfig, token: Option<&str>) -> Self {
        let mut tls_config = tls_config.clone();
        tls_config.alpn_protocols = vec![b"h2".to_vec()];
        Self::open(port, Some(tls_config.into()), token.map(str::to_owned))
    }

    fn open(port: u16, tls_config: Option<Arc<ClientConfig>>, token: Option<String>) -> Self {
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build().unwrap());
        let requests = runtime.block_on(async {
            let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            match tls_config {
                None => handshake(&runtime, stream).await,
                Some(tls_config) => {
                    let name = "localhost".try_into().unwrap();
                    let stream = TlsConnector::from(tls_config)
                        .connect(name, stream)
                        .await
                        .unwrap();
                    handshake(&runtime, stream).await
                }
            }
        });
        Self {
            runtime,
            requests,
            token,
        }
    }

    /// Starts a call like `KV/Range`.
    pub fn start_call(&mut self, method: &str) -> Stream {
        let package = match method.split_once('/') {
            Some(("Lock", _)) => "v3lockpb",
            Some(("Election", _)) => "v3electionpb",
            Some(("Health", _)) => "grpc.health.v1",
            Some((_, "KeepAliveBatch")) => "bitacora",
            _ => "etcdserverpb",
        };
        let mut request = axum::http::Request::post(format!("http://localhost/{package}.{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            // The name that etcd's clients use.
            request = request.header("token", token);
        }
        let requests = self.requests.clone();
        let mut requests = self.runtime.block_on(requests.ready()).unwrap();
        let (response, send_stream) = requests
            .send_request(request.body(()).unwrap(), false)
            .unwrap();
        let runtime = self.runtime.clone();
        let response = Some(response);
        Stream {
            runtime,
            send_stream,
            response,
            responses: None,
            unread: BytesMut::new(),
        }
    }

    /// A unary call.
    pub fn call<A: Message + Default + std::fmt::Debug>(
        &mut self,
        method: &str,
        message: &impl Message,
    ) -> Result<A, Status> {
        let mut stream = self.start_call(method);
        stream.send(message, true);
        let response = stream.next()?;
        assert_eq!(stream.next::<A>().unwrap_err(), (0, String::new()));
        Ok(response)
    }
}

async fn handshake(
    runtime: &Runtime,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> SendRequest<Bytes> {
    // Like etcd's clients, this one takes any number of short messages at a time.
    let connecting = h2::client::Builder::new()
        .data_frame_budget(usize::MAX)
        .handshake(stream);
    let (requests, connection) = connecting.await.unwrap();
    runtime.spawn(connection);
    requests
}

impl Stream {
    pub fn send(&mut self, message: &impl Message, is_last: bool) {
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(message.encoded_len().try_into().unwrap());
        message.encode(&mut frame).unwrap();
        self.send_stream.send_data(frame.freeze(), is_last).unwrap();
    }

    /// Ends the request with these bytes. The node may have refused the call already.
    pub fn send_bytes(&mut self, bytes: &'static [u8]) {
        let _ = self.send_stream.send_data(bytes.into(), true);
    }

    /// Sends the last message, compressed with gzip.
    pub fn send_compressed(&mut self, message: &impl Message) {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&message.encode_to_vec()).unwrap();
        let bytes = gzip.finish().unwrap();
        let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        self.send_stream
            .send_data([&[1][..], &length, &bytes].concat().into(), true)
            .unwrap();
    }

    /// The next response, or the status at the end.
    pub fn next<A: Message + Default + std::fmt::Debug>(&mut self) -> Result<A, Status> {
        let runtime = self.runtime.clone();
        let next = async { tokio::time::timeout(DEFAULT_TIMEOUT, self.read()).await };
        let frame = runtime
            .block_on(next)
            .expect("a response arrives in time")?;
        Ok(A::decode(frame).unwrap())
    }

    async fn read(&mut self) -> Result<Bytes, Status> {
        if let Some(response) = self.response.take() {
            let (head, body) = response.await.unwrap().into_parts();
            assert!(!head.headers.contains_key("content-length") || body.is_end_stream());
            if let Some(status) = status(&head.headers) {
                return Err(status);
            }
            self.responses = Some(body);
        }
        let responses = self.responses.as_mut().unwrap();
        loop {
            if let Some([0, length @ ..]) = self.unread.first_chunk::<5>() {
                let end = 5 + u32::from_be_bytes(*length) as usize;
                if self.unread.len() >= end {
                    return Ok(self.unread.split_to(end).freeze().slice(5..));
                }
            }
            match responses.data().await {
                Some(data) => {
                    let data = data.unwrap();
                    responses
                        .flow_control()
                        .release_capacity(data.len())
                        .unwrap();
                    self.unread.extend_from_slice(&data);
                }
                None => {
                    let trailers = responses.trailers().await.unwrap().unwrap_or_default();
                    return Err(status(&trailers).expect("a call ends with a status"));
                }
            }
        }
    }
}

fn status(headers: &axum::http::HeaderMap) -> Option<Status> {
    let text = |name: &str| Some(headers.get(name)?.to_str().unwrap().to_owned());
    let code = text("grpc-status")?.parse().unwrap();
    Some((code, text("grpc-message").unwrap_or_default()))
}
