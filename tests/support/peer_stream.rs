//! A stream between nodes, frame by frame, as `docs/internals/formats.md` describes it.

use std::io;

use bitacora_peer::{HttpRequest, Rpc, TrafficClass};
use prost::Message;

use super::http::{Connection, DEFAULT_TIMEOUT, Response, post};
use super::peer_messages::{bytes, number};

const DATA_MAX_BYTES: usize = 32 << 10;

/// The fields of a frame that tests read.
#[derive(Message)]
pub struct Frame {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bytes = "vec", optional, tag = "2")]
    pub request: Option<Vec<u8>>,
    #[prost(message, optional, tag = "3")]
    response: Option<ResponseStart>,
    #[prost(bytes = "vec", tag = "6")]
    data: Vec<u8>,
}

#[derive(Message)]
struct ResponseStart {
    #[prost(uint32, tag = "2")]
    status: u32,
}

fn frame(id: u64, kind: &[u8], data: &[u8]) -> Vec<u8> {
    let fields = [&number(1, id), kind, &bytes(6, data)].concat();
    let length = u32::try_from(fields.len()).unwrap();
    [&length.to_be_bytes(), &fields[..]].concat()
}

/// A short response, encoded.
pub fn response_frame(id: u64, status: u16, body: &[u8]) -> Vec<u8> {
    let start = [number(1, body.len() as u64), number(2, status.into())];
    frame(id, &bytes(3, &start.concat()), body)
}

/// The client of a stream.
pub struct PeerStream {
    connection: Connection,
    next_id: u64,
}

impl PeerStream {
    #[track_caller]
    pub fn open(connection: Connection, route: &str) -> Self {
        let opened = Self::try_open(connection, route).unwrap();
        opened.unwrap_or_else(|refusal| panic!("{route}: {refusal}"))
    }

    /// The inner error is the response with which the node refuses the stream.
    fn try_open(mut connection: Connection, route: &str) -> io::Result<Result<Self, Response>> {
        let upgrade = HttpRequest::upgrade(route);
        let mut request = post(route, upgrade.body);
        for (name, value) in &upgrade.headers {
            request = request.header(name.as_str(), value.to_str().unwrap());
        }
        let response = connection.exchange(&request)?;
        if response.status != 101 {
            return Ok(Err(response));
        }
        Ok(Ok(Self {
            connection,
            next_id: 0,
        }))
    }

    /// Sends the first frame of a request, and returns its id.
    pub fn begin(&mut self, head: &[u8], body_bytes: u64, data: &[u8]) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let start = bytes(2, &[number(1, body_bytes), bytes(2, head)].concat());
        // If the node has closed the stream, reading the response fails too.
        let _ = self.connection.send(&frame(id, &start, data));
        id
    }

    /// The next response, which must be short. An error if the node ends the stream instead.
    pub fn response(&mut self) -> io::Result<Response> {
        let frame = self.read_frame()?;
        let start = frame.response.ok_or(io::ErrorKind::ConnectionAborted)?;
        Ok(Response {
            status: start.status.try_into().unwrap(),
            headers: Vec::new(),
            body: frame.data,
        })
    }

    /// Reads until the stream ends, and returns how many bytes of bodies have arrived.
    pub fn read_until_closed(&mut self) -> usize {
        let mut received_bytes = 0;
        while let Ok(frame) = self.read_frame() {
            received_bytes += frame.data.len();
        }
        received_bytes
    }

    fn read_frame(&mut self) -> io::Result<Frame> {
        self.connection.set_timeout(DEFAULT_TIMEOUT);
        let length = self.connection.read_exact(4)?.try_into().unwrap();
        let encoded = self
            .connection
            .read_exact(u32::from_be_bytes(length) as usize)?;
        Ok(Frame::decode(&encoded[..])?)
    }

    pub fn call(&mut self, head: &[u8], body: &[u8]) -> io::Result<Response> {
        let mut parts = body.chunks(DATA_MAX_BYTES);
        let id = self.begin(head, body.len() as u64, parts.next().unwrap_or_default());
        for part in parts {
            self.connection.send(&frame(id, &[], part))?;
        }
        self.response()
    }
}

/// Sends a message to a node without a secret as another node would: on a new stream, or as a
/// request.
pub fn send_message(port: u16, route: &str, body: &[u8]) -> io::Result<Response> {
    let mut connection = Connection::open(port)?;
    let is_streamed =
        |rpc: &Rpc| rpc.path() == route && rpc.traffic_class() == TrafficClass::Stream;
    if !Rpc::ALL.iter().any(is_streamed) {
        return connection.exchange(&post(route, body));
    }
    match PeerStream::try_open(connection, route)? {
        Ok(mut stream) => stream.call(&[], body),
        Err(refusal) => Ok(refusal),
    }
}
