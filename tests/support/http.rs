//! HTTP/1.1 over a plain socket, or over TLS. The client sends exactly what the test specifies. Errors
//! show whether a request was certainly not sent or may have been sent.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, Stream};
use serde_json::Value as Json;

use super::contract;

/// Timeout of a request for which the test sets none.
pub const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub within: Duration,
}

impl Request {
    pub fn new(method: &str, target: impl Into<String>) -> Self {
        Self {
            method: method.to_owned(),
            target: target.into(),
            headers: Vec::new(),
            body: Vec::new(),
            within: PATIENCE,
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

    pub fn has(&self, header: &str) -> bool {
        self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(header))
    }

    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }

    pub fn bytes(&self) -> Vec<u8> {
        let (method, target) = (&self.method, &self.target);
        let mut head = format!("{method} {target} HTTP/1.1\r\n");
        if !self.has("Host") {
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
        let mut named = self.headers.iter().filter(|(other, _)| other.eq_ignore_ascii_case(name));
        named.next().map(|(_, value)| value.as_str())
    }

    pub fn number(&self, name: &str) -> Option<u64> {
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
    pub fn member(&self, name: &str) -> Json {
        self.json().get(name).cloned().unwrap_or(Json::Null)
    }

    pub fn code(&self) -> String {
        self.member("code").as_str().unwrap_or_default().to_owned()
    }

    pub fn outcome(&self) -> String {
        self.member("outcome").as_str().unwrap_or_default().to_owned()
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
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
pub enum NoAnswer {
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
pub type Door = Arc<dyn Fn(u16) -> io::Result<TcpStream> + Send + Sync>;

/// Ports in other network namespaces, and how to connect to them.
static DOORS: RwLock<BTreeMap<u16, Door>> = RwLock::new(BTreeMap::new());

/// Sets the function that connects to this port. `None` removes the function.
pub fn set_door(port: u16, door: Option<Door>) {
    let mut doors = DOORS.write().unwrap();
    match door {
        Some(door) => doors.insert(port, door),
        None => doors.remove(&port),
    };
}

/// Connects to 127.0.0.1 in the network namespace of the calling thread.
pub fn connect(port: u16) -> io::Result<TcpStream> {
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    TcpStream::connect_timeout(&address, Duration::from_secs(5))
}

impl Connection {
    pub fn open(port: u16) -> io::Result<Self> {
        let door = DOORS.read().unwrap().get(&port).cloned();
        let stream = door.map_or_else(|| connect(port), |door| door(port))?;
        stream.set_nodelay(true)?;
        let deadline = Instant::now() + PATIENCE;
        Ok(Self { stream, tls: None, unread: Vec::new(), deadline })
    }

    /// Like `open`, but with TLS. If the node does not trust this client, the first response fails.
    pub fn encrypted(port: u16, config: &Arc<ClientConfig>) -> io::Result<Self> {
        let mut connection = Self::open(port)?;
        let name = "localhost".try_into().unwrap();
        let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        connection.stream.set_read_timeout(Some(PATIENCE))?;
        tls.complete_io(&mut connection.stream)?;
        connection.tls = Some(tls);
        Ok(connection)
    }

    /// Whether the server has already closed the connection. Every HTTP client checks this before
    /// it sends a request on a reused connection.
    pub fn is_gone(&self) -> bool {
        self.stream.set_nonblocking(true).unwrap();
        let peeked = self.stream.peek(&mut [0]);
        self.stream.set_nonblocking(false).unwrap();
        !matches!(peeked, Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// Sets the timeout of the following reads, counted from now.
    pub fn patience(&mut self, within: Duration) {
        self.deadline = Instant::now() + within;
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.set_write_timeout(Some(PATIENCE))?;
        match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.stream).write_all(bytes),
            None => self.stream.write_all(bytes),
        }
    }

    pub fn exchange(&mut self, request: &Request) -> io::Result<Response> {
        self.patience(request.within);
        self.send(&request.bytes())?;
        let response = self.read_response(&request.method)?;
        contract::check(request, &response);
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

    fn line(&mut self) -> io::Result<String> {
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

    fn exactly(&mut self, count: usize) -> io::Result<Vec<u8>> {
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
        let first = self.line()?;
        let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, first.clone()))?;
        let mut headers = Vec::new();
        loop {
            let line = self.line()?;
            let Some((name, value)) = line.split_once(':') else { break };
            headers.push((name.to_owned(), value.trim().to_owned()));
        }
        Ok(Response { status, headers, body: Vec::new() })
    }

    pub fn read_response(&mut self, method: &str) -> io::Result<Response> {
        let mut response = self.read_head()?;
        if response.status == 204 || response.status == 304 || method == "HEAD" {
            return Ok(response);
        }
        if response.header("transfer-encoding").is_some() {
            while let Some(chunk) = self.chunk()? {
                response.body.extend(chunk);
            }
        } else {
            let length = response.number("content-length").unwrap_or(0);
            response.body = self.exactly(usize::try_from(length).unwrap())?;
        }
        Ok(response)
    }

    /// The next chunk of a chunked body, or `None` at the end of the body.
    pub fn chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let size = self.line()?;
        let size = usize::from_str_radix(size.trim(), 16)
            .map_err(|_| io::Error::new(ErrorKind::InvalidData, size))?;
        let chunk = self.exactly(size)?;
        self.exactly(2)?;
        Ok((size > 0).then_some(chunk))
    }

    /// Reads until the server closes the connection. Returns false if the time runs out first.
    pub fn is_closed_within(&mut self, within: Duration) -> bool {
        self.patience(within);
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
pub fn ask(port: u16, request: &Request) -> Result<Response, NoAnswer> {
    let mut connection = Connection::open(port).map_err(NoAnswer::NotSent)?;
    connection.exchange(request).map_err(NoAnswer::Lost)
}

/// Follows the log, or watches keys, and returns lines as they arrive.
pub struct Tail {
    connection: Connection,
    text: String,
    events: bool,
}

/// An item of a [`Tail`].
#[derive(Debug, Clone, PartialEq)]
pub enum Next {
    Entry(Json),
    /// The connection has ended.
    End,
}

impl Tail {
    /// Opens `GET /v1/log?follow=true&from=`.
    pub fn open(port: u16, from: u64, events: bool) -> io::Result<Self> {
        Self::of(port, &format!("/v1/log?follow=true&from={from}"), events)
    }

    /// Opens the streaming response of `GET target`.
    pub fn of(port: u16, target: &str, events: bool) -> io::Result<Self> {
        Self::answering(port, get(target), events)
    }

    /// Sends the request and opens its streaming response.
    pub fn answering(port: u16, mut request: Request, events: bool) -> io::Result<Self> {
        let mut connection = Connection::open(port)?;
        if events {
            request = request.header("Accept", "text/event-stream");
        }
        connection.send(&request.bytes())?;
        let head = connection.read_head()?;
        let media = match events {
            true => "text/event-stream",
            false if request.target.starts_with("/v3/") => "application/json",
            false => "application/x-ndjson",
        };
        assert_eq!((head.status, head.header("content-type")), (200, Some(media)));
        Ok(Self { connection, text: String::new(), events })
    }

    pub fn next(&mut self, within: Duration) -> io::Result<Next> {
        self.connection.patience(within);
        let mark = if self.events { "\n\n" } else { "\n" };
        loop {
            if let Some((one, rest)) = self.text.split_once(mark) {
                let (one, rest) = (one.to_owned(), rest.to_owned());
                self.text = rest;
                match self.entry(&one) {
                    Some(entry) => return Ok(Next::Entry(entry)),
                    None => continue,
                }
            }
            match self.connection.chunk() {
                Ok(Some(chunk)) => self.text.push_str(std::str::from_utf8(&chunk).unwrap()),
                Ok(None) => return Ok(Next::End),
                Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
                Err(_) => return Ok(Next::End),
            }
        }
    }

    fn entry(&self, text: &str) -> Option<Json> {
        if !self.events {
            return Some(serde_json::from_str(text).unwrap());
        }
        let field =
            |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
        let entry: Json = serde_json::from_str(&field("data: ")?).unwrap();
        assert_eq!(field("id: ").unwrap(), entry["index"].to_string(), "{text}");
        Some(entry)
    }
}
