//! A minimal HTTP/1.1 client connection with keep-alive.
//!
//! A general HTTP client needs as much CPU time as the server that is measured. This one reads only
//! what bitacora sends, and reuses its memory. Any other response is an error.

use std::io;
use std::mem::MaybeUninit;

use bytes::Buf;
use futures_util::FutureExt;
use httparse::{ParserConfig, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::security::connect::Wire;

/// The largest number of headers.
const HEADERS_MAX: usize = 64;
/// The largest head of a response.
const HEAD_MAX_BYTES: usize = 64 << 10;
/// The smallest buffer for a read.
const READ_MIN_BYTES: usize = 2 * 1024;

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The connection failed or was closed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The response is not one that this client can read.
    #[error("the response cannot be read: {0}")]
    Protocol(&'static str),
}

/// A response. Its body is borrowed from the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply<'a> {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: &'a [u8],
}

/// A connection to one node.
pub struct Connection {
    /// Another protocol may use it before the first `exchange`.
    pub stream: Box<dyn Wire>,
    body_max_bytes: usize,
    buffer: Vec<u8>,
    /// The length of the last response, which is still in the buffer.
    answered: usize,
    /// Whether the last response was the last one on this connection.
    closes: bool,
}

impl Connection {
    /// Uses a new connection. A response with a larger body than `body_max_bytes` is an error.
    pub fn new(stream: Box<dyn Wire>, body_max_bytes: usize) -> Self {
        Self { stream, body_max_bytes, buffer: Vec::new(), answered: 0, closes: false }
    }

    /// Sends a complete request and reads the response. After an error, or if the future was
    /// dropped, the connection cannot be used any more.
    pub async fn exchange(&mut self, mut request: impl Buf) -> Result<Reply<'_>, ConnectionError> {
        self.buffer.drain(..self.answered);
        self.answered = 0;
        let send = async {
            self.stream.write_all_buf(&mut request).await?;
            self.stream.flush().await
        };
        // The server may have said why it has closed the connection. If not, the read fails too.
        let is_sent = send.await.is_ok();
        let (head, head_bytes) = loop {
            if let Some(parsed) = parse_head(&self.buffer)? {
                break parsed;
            }
            self.read_more().await?;
        };
        let length = match head.length {
            Some(length) if length <= self.body_max_bytes => length,
            Some(_) => return Err(ConnectionError::Protocol("its body is too large")),
            // Perhaps the error page of another server. Its status says enough.
            None if head.status >= 300 => 0,
            None => return Err(ConnectionError::Protocol("its body has no length")),
        };
        let whole = head_bytes.saturating_add(length);
        while self.buffer.len() < whole {
            self.read_more().await?;
        }
        self.answered = whole;
        // Bytes that are left would look like the response to the next request.
        let has_rest = head.length.is_none() || self.buffer.len() > whole;
        self.closes = head.closes || has_rest || !is_sent;
        let body = self.buffer.get(head_bytes..whole).unwrap_or_default();
        Ok(Reply { status: head.status, body })
    }

    /// Whether the server closes the connection, or has closed it, as it does with idle ones. Asks
    /// the kernel only if something has happened on the connection.
    pub fn has_ended(&mut self) -> bool {
        // A result is the end of the connection, an error, or data that was not requested.
        self.closes || self.stream.read(&mut [0]).now_or_never().is_some()
    }

    async fn read_more(&mut self) -> io::Result<()> {
        self.buffer.reserve(READ_MIN_BYTES);
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// The parts of a response's head that a client needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The HTTP status.
    pub status: u16,
    /// The length of the body; `None` if it comes in chunks.
    pub length: Option<usize>,
    /// Whether the server closes the connection after this response.
    pub closes: bool,
}

/// The head at the beginning of `bytes`, and its length. `None` while it is incomplete.
pub fn parse_head(bytes: &[u8]) -> Result<Option<(Head, usize)>, ConnectionError> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let (parser, mut answer) = (ParserConfig::default(), httparse::Response::new(&mut []));
    let parsed = parser.parse_response_with_uninit_headers(&mut answer, bytes, &mut headers);
    let parsed = parsed.map_err(|_| ConnectionError::Protocol("its head is not HTTP"))?;
    let Status::Complete(head_bytes) = parsed else {
        let is_long = bytes.len() > HEAD_MAX_BYTES;
        return if is_long {
            Err(ConnectionError::Protocol("its head is too long"))
        } else {
            Ok(None)
        };
    };
    let closes = answer.version == Some(0);
    let mut head = Head { status: answer.code.unwrap_or_default(), length: None, closes };
    for header in answer.headers.iter() {
        let value = std::str::from_utf8(header.value).unwrap_or_default();
        if header.name.eq_ignore_ascii_case("content-length") {
            head.length = value.parse().ok();
        } else if header.name.eq_ignore_ascii_case("connection") {
            head.closes |= value.eq_ignore_ascii_case("close");
        }
    }
    Ok(Some((head, head_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(text: &str) -> Head {
        parse_head(text.as_bytes()).unwrap().unwrap().0
    }

    #[test]
    fn a_head_is_read_once_it_is_whole_and_not_beyond() {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 ...";
        let expected = Head { status: 200, length: Some(2), closes: false };
        for cut in 0..=37 {
            assert!(parse_head(&text[..cut]).unwrap().is_none(), "{cut}");
        }
        let (parsed, length) = parse_head(text).unwrap().unwrap();
        assert_eq!(parsed, expected);
        assert_eq!(&text[length..length + 2], b"ok");
    }

    #[test]
    fn the_servers_wish_to_close_is_seen() {
        assert!(head("HTTP/1.1 200 OK\r\ncontent-length: 0\r\nConnection: close\r\n\r\n").closes);
    }

    #[test]
    fn what_is_not_understood_is_never_guessed() {
        assert_eq!(head("HTTP/1.1 200 OK\r\n\r\n").length, None);
        assert_eq!(head("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n").length, None);
        let refusal = parse_head(b"SSH-2.0\r\n\r\n").unwrap_err().to_string();
        assert!(refusal.contains("not HTTP"), "{refusal}");
    }

    #[tokio::test]
    async fn requests_follow_each_other_on_one_connection_and_its_end_is_an_error() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4];
            for piece in ["HTTP/1.1 200 OK\r\nContent-Len", "HTTP/1.1 404 No\r\nContent-Length: 0"]
            {
                stream.read_exact(&mut request).await.unwrap();
                stream.write_all(piece.as_bytes()).await.unwrap();
                let rest = if piece.ends_with("Len") { "gth: 2\r\n\r\nok" } else { "\r\n\r\n" };
                stream.write_all(rest.as_bytes()).await.unwrap();
            }
        };
        let client = async {
            let stream = tokio::net::TcpStream::connect(address).await.unwrap();
            let mut connection = Connection::new(Box::new(stream), 2);
            let first = connection.exchange(&b"one."[..]).await.unwrap();
            assert_eq!((first.status, first.body), (200, &b"ok"[..]));
            assert!(!connection.has_ended());
            assert_eq!(connection.exchange(&b"two."[..]).await.unwrap().status, 404);
            while !connection.has_ended() {
                tokio::task::yield_now().await;
            }
            assert!(matches!(connection.exchange(&b"end."[..]).await, Err(ConnectionError::Io(_))));
        };
        tokio::join!(server, client);
    }
}
