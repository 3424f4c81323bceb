//! HTTP/1.1 over a plain socket, or over TLS. The client sends exactly what the test specifies.
//! Errors show whether a request was certainly not sent or may have been sent.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, Stream};
use serde_json::Value as Json;

use super::contract;

/// Timeout of a request for which the test sets none.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub timeout: Duration,
}

impl Request {
    pub fn new(method: &str, target: impl Into<String>) -> Self {
        Self {
            method: method.to_owned(),
            target: target.into(),
            headers: Vec::new(),
            body: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
        }
    }

    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// Adds a bearer token.
    pub fn token(self, token: &str) -> Self {
        self.header("Authorization", format!("Bearer {token}"))
    }

    pub fn has_header(&self, header: &str) -> bool {
        self.headers
            .iter()
            .any(|(name, _)| name.eq_ignore_ascii_case(header))
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub fn encode(&self) -> Vec<u8> {
        let method = &self.method;
        let target = &self.target;
        let mut head = format!("{method} {target} HTTP/1.1\r\n");
        if !self.has_header("Host") {
            head.push_str("Host: 127.0.0.1\r\n");
        }
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if !self.body.is_empty() || method != "GET" {
            head.push_str(&format!("Content-Length: {}\r\n", self.body.len()));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        bytes.extend_from_slice(&self.body);
        bytes
    }
}

pub fn get(target: impl Into<String>) -> Request {
    Request::new("GET", target)
}

pub fn put(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Request {
    Request::new("PUT", target).body(body)
}

pub fn post(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Request {
    Request::new("POST", target).body(body)
}

pub fn delete(target: impl Into<String>) -> Request {
    Request::new("DELETE", target)
}

#[derive(Debug, Clone)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut named = self
            .headers
            .iter()
            .filter(|(other, _)| other.eq_ignore_ascii_case(name));
        named.next().map(|(_, value)| value.as_str())
    }

    pub fn header_u64(&self, name: &str) -> Option<u64> {
        self.header(name).map(|value| value.parse().unwrap())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Json {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("no JSON ({error}): {self}"))
    }

    /// A field of the JSON body.
    pub fn field(&self, name: &str) -> Json {
        self.json().get(name).cloned().unwrap_or(Json::Null)
    }

    pub fn code(&self) -> String {
        self.field("code").as_str().unwrap_or_default().to_owned()
    }

    pub fn outcome(&self) -> String {
        self.field("outcome")
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    #[track_caller]
    pub fn expect_status(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{self}");
        self
    }
}

impl std::fmt::Display for Response {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text: String = self.text().chars().take(2000).collect();
        write!(f, "{} {:?} {text}", self.status, self.headers)
    }
}

/// Why there is no response.
#[derive(Debug)]
pub enum TransportError {
    /// The connection failed, so no node has seen the request.
    NotSent(io::Error),
    /// A node may have seen the request.
    Lost(io::Error),
}

/// A connection that can be used for several requests.
pub struct Connection {
    stream: TcpStream,
    tls: Option<ClientConnection>,
    unread: Vec<u8>,
    deadline: Instant,
}

/// Connects to a port in another network namespace.
pub type Connector = Arc<dyn Fn(u16) -> io::Result<TcpStream> + Send + Sync>;

/// Ports in other network namespaces, and how to connect to them.
static CONNECTORS: RwLock<BTreeMap<u16, Connector>> = RwLock::new(BTreeMap::new());

/// Sets the function that connects to this port. `None` removes the function.
pub fn set_connector(port: u16, connector: Option<Connector>) {
    let mut connectors = CONNECTORS.write().unwrap();
    match connector {
        Some(connector) => connectors.insert(port, connector),
        None => connectors.remove(&port),
    };
}

/// Connects to 127.0.0.1 in the network namespace of the calling thread.
pub fn connect(port: u16) -> io::Result<TcpStream> {
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    TcpStream::connect_timeout(&address, Duration::from_secs(5))
}

impl Connection {
    pub fn open(port: u16) -> io::Result<Self> {
        let connector = CONNECTORS.read().unwrap().get(&port).cloned();
        let stream = connector.map_or_else(|| connect(port), |connector| connector(port))?;
        stream.set_nodelay(true)?;
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        Ok(Self {
            stream,
            tls: None,
            unread: Vec::new(),
            deadline,
        })
    }

    /// Like `follow_log`, but with TLS. If the node does not trust this client, the first response
    /// fails.
    pub fn open_tls(port: u16, config: &Arc<ClientConfig>) -> io::Result<Self> {
        let mut connection = Self::open(port)?;
        let name = "localhost".try_into().unwrap();
        let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        connection.stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
        tls.complete_io(&mut connection.stream)?;
        connection.tls = Some(tls);
        Ok(connection)
    }

    /// Whether the server has already closed the connection. Every HTTP client checks this before
    /// it sends a request on a reused connection.
    pub fn is_closed(&self) -> bool {
        self.stream.set_nonblocking(true).unwrap();
        let peeked = self.stream.peek(&mut [0]);
        self.stream.set_nonblocking(false).unwrap();
        !matches!(peeked, Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// Sets the timeout of the following reads, counted from now.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.deadline = Instant::now() + timeout;
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.set_write_timeout(Some(DEFAULT_TIMEOUT))?;
        match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.stream).write_all(bytes),
            None => self.stream.write_all(bytes),
        }
    }

    pub fn exchange(&mut self, request: &Request) -> io::Result<Response> {
        self.set_timeout(request.timeout);
        self.send(&request.encode())?;
        let response = self.read_response(&request.method)?;
        contract::assert_documented(request, &response);
        Ok(response)
    }

    /// Reads more bytes. Returns false at the end of the stream.
    fn fill(&mut self) -> io::Result<bool> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(left))?;
        let mut part = [0; 64 << 10];
        let read = match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.stream).read(&mut part),
            None => self.stream.read(&mut part),
        };
        let count = match read {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(ErrorKind::TimedOut.into());
            }
            // The machine or this process was stopped for a moment.
            Err(error) if error.kind() == ErrorKind::Interrupted => return self.fill(),
            other => other?,
        };
        self.unread.extend_from_slice(&part[..count]);
        Ok(count > 0)
    }

    fn read_line(&mut self) -> io::Result<String> {
        loop {
            if let Some(end) = self.unread.windows(2).position(|pair| pair == b"\r\n") {
                let rest = self.unread.split_off(end + 2);
                let line = std::mem::replace(&mut self.unread, rest);
                return Ok(String::from_utf8_lossy(&line[..end]).into_owned());
            }
            if !self.fill()? {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub fn read_exact(&mut self, count: usize) -> io::Result<Vec<u8>> {
        while self.unread.len() < count {
            if !self.fill()? {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        let rest = self.unread.split_off(count);
        Ok(std::mem::replace(&mut self.unread, rest))
    }

    /// Reads the status and the headers. The body of the returned response is empty.
    pub fn read_head(&mut self) -> io::Result<Response> {
        let first = self.read_line()?;
        let status = first
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, first.clone()))?;
        let mut headers = Vec::new();
        loop {
            let line = self.read_line()?;
            let Some((name, value)) = line.split_once(':') else {
                break;
            };
            headers.push((name.to_owned(), value.trim().to_owned()));
        }
        Ok(Response {
            status,
            headers,
            body: Vec::new(),
        })
    }

    pub fn read_response(&mut self, method: &str) -> io::Result<Response> {
        let mut response = self.read_head()?;
        if response.status == 204 || response.status == 304 || method == "HEAD" {
            return Ok(response);
        }
        if response.header("transfer-encoding").is_some() {
            while let Some(chunk) = self.read_chunk()? {
                response.body.extend(chunk);
            }
        } else {
            let length = response.header_u64("content-length").unwrap_or(0);
            response.body = self.read_exact(usize::try_from(length).unwrap())?;
        }
        Ok(response)
    }

    /// The next chunk of a chunked body, or `None` at the end of the body.
    pub fn read_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let size = self.read_line()?;
        let size = usize::from_str_radix(size.trim(), 16)
            .map_err(|_| io::Error::new(ErrorKind::InvalidData, size))?;
        let chunk = self.read_exact(size)?;
        self.read_exact(2)?;
        Ok((size > 0).then_some(chunk))
    }

    /// Reads until the server closes the connection. Returns false if the time runs out first.
    pub fn is_closed_within(&mut self, timeout: Duration) -> bool {
        self.set_timeout(timeout);
        loop {
            match self.fill() {
                Ok(true) => {}
                Ok(false) => return true,
                Err(error) => return error.kind() != ErrorKind::TimedOut,
            }
        }
    }
}

/// Sends one request on a new connection.
pub fn send_request(port: u16, request: &Request) -> Result<Response, TransportError> {
    let mut connection = Connection::open(port).map_err(TransportError::NotSent)?;
    connection.exchange(request).map_err(TransportError::Lost)
}

/// Follows the log, or watches keys, and returns lines as they arrive.
pub struct JsonStream {
    connection: Connection,
    text: String,
    is_sse: bool,
    skips_bookmarks: bool,
}

/// An item of a [`JsonStream`].
#[derive(Debug, Clone, PartialEq)]
pub enum StreamItem {
    Entry(Json),
    /// The connection has ended.
    End,
}

impl JsonStream {
    /// Opens `GET /v1/log?follow=true&from=`, without its bookmarks.
    pub fn follow_log(port: u16, from: u64, is_sse: bool) -> io::Result<Self> {
        let stream = Self::get(port, &format!("/v1/log?follow=true&from={from}"), is_sse)?;
        Ok(Self {
            skips_bookmarks: true,
            ..stream
        })
    }

    /// Opens the streaming response of `GET target`.
    pub fn get(port: u16, target: &str, is_sse: bool) -> io::Result<Self> {
        Self::from_request(port, get(target), is_sse)
    }

    /// Sends the request and opens its streaming response.
    pub fn from_request(port: u16, request: Request, is_sse: bool) -> io::Result<Self> {
        Self::from_connection(Connection::open(port)?, request, is_sse)
    }

    pub fn from_connection(
        mut connection: Connection,
        mut request: Request,
        is_sse: bool,
    ) -> io::Result<Self> {
        if is_sse {
            request = request.header("Accept", "text/event-stream");
        }
        connection.send(&request.encode())?;
        let head = connection.read_head()?;
        let media = match is_sse {
            true => "text/event-stream",
            false if request.target.starts_with("/v3/") => "application/json",
            false => "application/x-ndjson",
        };
        assert_eq!(
            (head.status, head.header("content-type")),
            (200, Some(media))
        );
        Ok(Self {
            connection,
            text: String::new(),
            is_sse,
            skips_bookmarks: false,
        })
    }

    pub fn next(&mut self, timeout: Duration) -> io::Result<StreamItem> {
        self.connection.set_timeout(timeout);
        let delimiter = if self.is_sse { "\n\n" } else { "\n" };
        // A search of the whole text after each chunk would take quadratic time.
        let mut has_new_line = true;
        loop {
            if has_new_line && let Some((one, rest)) = self.text.split_once(delimiter) {
                let one = one.to_owned();
                let rest = rest.to_owned();
                self.text = rest;
                match self.parse_entry(&one) {
                    Some(entry) if self.skips_bookmarks && entry.get("staleness_ms").is_some() => {
                        continue;
                    }
                    Some(entry) => return Ok(StreamItem::Entry(entry)),
                    None => continue,
                }
            }
            match self.connection.read_chunk() {
                Ok(Some(chunk)) => {
                    has_new_line = chunk.contains(&b'\n');
                    self.text.push_str(std::str::from_utf8(&chunk).unwrap());
                }
                Ok(None) => return Ok(StreamItem::End),
                Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
                Err(_) => return Ok(StreamItem::End),
            }
        }
    }

    fn parse_entry(&self, text: &str) -> Option<Json> {
        if !self.is_sse {
            return Some(serde_json::from_str(text).unwrap());
        }
        let field = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name))
                .map(str::to_owned)
        };
        let entry: Json = serde_json::from_str(&field("data: ")?).unwrap();
        assert_eq!(field("id: ").unwrap(), entry["index"].to_string(), "{text}");
        Some(entry)
    }
}
