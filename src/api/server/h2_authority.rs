//! Replaces the `:authority` of an HTTP/2 request if it is not a host name.
//!
//! Several clients of etcd send nothing there, or the list of all their endpoints. etcd ignores the
//! field, but the library h2 refuses such a request and has no option for it. So this module
//! changes the bytes before h2 reads them: `docs/adr/0026-invalid-h2-authority.md`.
//!
//! Formats: RFC 9113 for frames, RFC 7541 for fields.
//!
//! # Invariants
//! - Every frame keeps its length, and only an invalid `:authority` changes.
//! - At most one frame is held back.
//! - After [`FRAMES_PER_POLL`] frames, other tasks run. So the requests take or refuse their
//!   frames before more come: h2 needs 280 bytes for a frame with one byte, and keeps that memory.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::uri::Authority;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use super::unread_input::UnreadInput;

/// The text with which a client begins its connection.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// h2 refuses a longer frame.
const FRAME_MAX_BYTES: usize = 16 << 10;
const READ_MIN_BYTES: usize = 8 << 10;
/// How many frames a connection reads in one turn of its task.
const FRAMES_PER_POLL: usize = 1000;
/// The head of a request counts as this many frames, because it starts a task.
const FRAMES_PER_REQUEST: usize = 40;
/// Where the type of a frame is in its header.
const KIND_OFFSET: usize = 3;
/// The type of a frame with a part of a body.
const DATA: u8 = 0;
/// The type of the frame that begins a request, and two of its flags.
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The bit in the first byte of a string that says that the string is in Huffman code.
const HUFFMAN: u8 = 0x80;
/// The index of `:authority`, with an empty value, in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// A part of the Huffman table in RFC 7541, appendix B. The first row has the characters with a
/// code of 1 bit, and the last row has those with 13 bits. Each row is sorted by code. Host names
/// use only these characters.
const HUFFMAN_SYMBOLS_BY_LENGTH: [&[u8]; 13] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// What a client has sent and h2 has not read yet.
pub(super) struct AuthorityRewriter {
    bytes: BytesMut,
    /// Offset of the first frame that was not checked. It may lie behind the end of `bytes`.
    checked: usize,
    /// Frames that were read in this turn.
    frames: usize,
    input: Arc<UnreadInput>,
}

impl AuthorityRewriter {
    pub(super) fn new(input: Arc<UnreadInput>) -> Self {
        Self {
            bytes: BytesMut::new(),
            checked: PREFACE_BYTES,
            frames: 0,
            input,
        }
    }

    /// The task of the connection runs again, after other tasks.
    pub(super) const fn reset_frame_budget(&mut self) {
        self.frames = 0;
    }

    /// Rewrites the complete frames that have arrived, up to [`FRAMES_PER_POLL`], and advances
    /// `checked` past them. Counts `DATA` frames as unread input. False if it has passed no frame.
    fn rewrite_arrived_frames(&mut self) -> bool {
        let before = self.checked;
        while self.frames < FRAMES_PER_POLL
            && let Some(length) = self.bytes.get_mut(self.checked..).and_then(rewrite_frame)
        {
            let kind = self
                .bytes
                .get(self.checked.saturating_add(KIND_OFFSET))
                .copied();
            if kind == Some(DATA) {
                self.input
                    .receive(length.saturating_sub(FRAME_HEADER_BYTES));
            }
            self.checked = self.checked.saturating_add(length);
            self.frames += if kind == Some(HEADERS) {
                FRAMES_PER_REQUEST
            } else {
                1
            };
        }
        self.checked > before
    }

    /// Reads from the socket, and puts checked bytes into `buffer`.
    pub(super) fn poll_read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.checked == 0 || self.bytes.is_empty() {
            if self.frames >= FRAMES_PER_POLL {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if self.rewrite_arrived_frames() {
                continue;
            }
            self.bytes.reserve(READ_MIN_BYTES);
            if ready!(pin!(socket.read_buf(&mut self.bytes)).poll(cx))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        let length = self.checked.min(self.bytes.len()).min(buffer.remaining());
        buffer.put_slice(self.bytes.get(..length).unwrap_or_default());
        self.bytes.advance(length);
        self.checked = self.checked.saturating_sub(length);
        Poll::Ready(Ok(()))
    }
}

/// Checks the frame at the beginning of `bytes`, and returns its length. `None` if more of the
/// frame must arrive first.
pub(crate) fn rewrite_frame(bytes: &mut [u8]) -> Option<usize> {
    let ([high, middle, low, kind, flags, ..], rest) =
        bytes.split_first_chunk_mut::<FRAME_HEADER_BYTES>()?;
    let length = usize::try_from(u32::from_be_bytes([0, *high, *middle, *low])).ok()?;
    if *kind == HEADERS && length <= FRAME_MAX_BYTES && *flags & PADDED == 0 {
        replace_authority(flags, rest.get_mut(..length)?);
    }
    Some(FRAME_HEADER_BYTES.saturating_add(length))
}

/// Replaces the `:authority` in the payload of a frame, if it is invalid.
fn replace_authority(flags: &mut u8, payload: &mut [u8]) {
    let offset = if *flags & PRIORITY == 0 {
        0
    } else {
        PRIORITY_BYTES
    };
    let field = HpackReader { payload, offset }.authority();
    match field {
        // A request may lack the field.
        Some(AuthorityField::Empty { offset }) => remove_byte(flags, payload, offset),
        // The client may later name the field by an index, so the field must stay in h2's table.
        Some(AuthorityField::Value(value)) if !value.is_authority(payload) => {
            value.overwrite(payload);
        }
        Some(AuthorityField::Value(_)) | None => {}
    }
}

/// Removes the byte at `offset`. The frame keeps its length, because it gets an empty padding,
/// whose length takes one byte at the beginning of the payload.
fn remove_byte(flags: &mut u8, payload: &mut [u8], offset: usize) {
    let Some(shifted) = payload.get_mut(..=offset) else {
        return;
    };
    shifted.rotate_right(1);
    if let Some(padding_length) = shifted.first_mut() {
        *padding_length = 0;
        *flags |= PADDED;
    }
}

enum AuthorityField {
    /// The byte that stands for the empty value.
    Empty {
        offset: usize,
    },
    Value(StringLiteral),
}

/// Where a name or a value is in a payload.
struct StringLiteral {
    /// The highest bit of this byte says whether the text is in Huffman code.
    head: usize,
    bytes: Range<usize>,
}

impl StringLiteral {
    fn is_authority(&self, payload: &[u8]) -> bool {
        let bytes = payload.get(self.bytes.clone()).unwrap_or_default();
        if payload
            .get(self.head)
            .is_some_and(|head| head & HUFFMAN == 0)
        {
            return Authority::try_from(bytes).is_ok();
        }
        decode_huffman(bytes).is_some_and(|text| Authority::try_from(text).is_ok())
    }

    /// Replaces the text with `.xxx`, of the same length and not in Huffman code.
    fn overwrite(self, payload: &mut [u8]) {
        if let Some(head) = payload.get_mut(self.head) {
            *head &= !HUFFMAN;
        }
        if let Some([first, rest @ ..]) = payload.get_mut(self.bytes) {
            // A node would trust a name without a dot (`AuthPolicy::is_allowed_host`).
            *first = b'.';
            rest.fill(b'x');
        }
    }
}

/// Decodes Huffman code. `None` if a character is not in [`HUFFMAN_SYMBOLS_BY_LENGTH`].
fn decode_huffman(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    // The code is canonical: the codes of one length are consecutive numbers. `bits` is the row of
    // the table for the next bit, and `position` the number of the code so far, less the codes of
    // all earlier rows.
    let mut bits = 0_usize;
    let mut position = 0_usize;
    for bit in bytes
        .iter()
        .flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1))
    {
        let characters = HUFFMAN_SYMBOLS_BY_LENGTH.get(bits)?;
        position = position << 1 | usize::from(bit);
        if let Some(later) = position.checked_sub(characters.len()) {
            bits = bits.saturating_add(1);
            position = later;
        } else {
            text.push(*characters.get(position)?);
            bits = 0;
            position = 0;
        }
    }
    Some(text)
}

/// Reads the fields of a request. Each method returns `None` at the end of the payload.
struct HpackReader<'a> {
    payload: &'a [u8],
    offset: usize,
}

impl HpackReader<'_> {
    /// Finds `:authority`, unless the client refers to the field of an earlier request.
    fn authority(&mut self) -> Option<AuthorityField> {
        loop {
            let offset = self.offset;
            // The high bits of the first byte select the representation of the field, and a number
            // begins in the other bits (RFC 7541, section 6).
            let index = match *self.payload.get(offset)? {
                // The index of a whole field.
                0x80.. if self.number(0x7f)? == AUTHORITY_INDEX => {
                    return Some(AuthorityField::Empty { offset });
                }
                0x80.. => continue,
                // The index of a name. The value follows.
                0x40.. => self.number(0x3f)?,
                ..0x20 => self.number(0x0f)?,
                // A new size of the table.
                _ => {
                    self.number(0x1f)?;
                    continue;
                }
            };
            // The index 0 means that the name follows as a literal.
            let is_authority = match index {
                0 => self.payload.get(self.text()?.bytes)? == b":authority",
                index => index == AUTHORITY_INDEX,
            };
            let value = self.text()?;
            if is_authority {
                return Some(AuthorityField::Value(value));
            }
        }
    }

    fn text(&mut self) -> Option<StringLiteral> {
        let head = self.offset;
        let length = self.number(0x7f)?;
        let end = self.offset.checked_add(length)?;
        if end > self.payload.len() {
            return None;
        }
        let bytes = self.offset..end;
        self.offset = end;
        Some(StringLiteral { head, bytes })
    }

    /// A number that begins in the bits `mask` of the next byte.
    fn number(&mut self, mask: u8) -> Option<usize> {
        let mut number = usize::from(self.byte()? & mask);
        if number < usize::from(mask) {
            return Some(number);
        }
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            number = number.saturating_add(usize::from(byte & 0x7f) << shift);
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.payload.get(self.offset)?;
        self.offset = self.offset.saturating_add(1);
        Some(byte)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use super::*;

    /// `:method: GET`, `:scheme: http` and `:path: /`.
    const GET: &[u8] = b"\x82\x86\x84";
    /// `www.example.com`, from RFC 7541, C.4.1.
    const EXAMPLE: &[u8] = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";

    fn frame(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
        let payload = parts.concat();
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], &payload].concat()
    }

    fn checked(mut frame: Vec<u8>) -> Vec<u8> {
        assert_eq!(rewrite_frame(&mut frame), Some(frame.len()));
        frame
    }

    #[test]
    fn huffman_code_is_decoded() {
        assert_eq!(decode_huffman(EXAMPLE).unwrap(), b"www.example.com");
        assert_eq!(
            decode_huffman(b"\xff\xdd\xcb\x81\xff\xe5\xc0\xff").unwrap(),
            b"[::1]:1"
        );
        assert_eq!(decode_huffman(b"\xff\xff"), None);
    }

    #[test]
    fn a_valid_authority_and_other_frames_stay_as_they_are() {
        let frames = [
            frame(HEADERS, 0, &[GET, b"\x41\x8c", EXAMPLE]),
            frame(HEADERS, 0, &[GET, b"\x40\x0a:authority\x06host:1"]),
            frame(HEADERS, 0, &[GET, b"\x40\x01a\x03\x81\x01#"]),
            frame(HEADERS, 0, &[GET, b"\x41\x09#cut"]),
            frame(HEADERS, PRIORITY, &[b"\x81\x81\x81\x81\x81", GET]),
            frame(0, 0, &[GET, b"\x81"]),
        ];
        for frame in frames {
            assert_eq!(checked(frame.clone()), frame);
        }
    }

    #[test]
    fn an_invalid_authority_is_replaced_in_a_frame_of_the_same_length() {
        let long = |fill| [&b"\x01\x7f\x49."[..], &[fill; 199]].concat();
        let changes: [(&[u8], &[u8]); 4] = [
            (b"\x41\x82\xff\xaf", b"\x41\x02.x"),
            (
                b"\x40\x0a:authority\x07a:1,b:2",
                b"\x40\x0a:authority\x07.xxxxxx",
            ),
            (b"\x3f\xe1\x1f\x11\x01/", b"\x3f\xe1\x1f\x11\x01."),
            (&long(b'/'), &long(b'x')),
        ];
        for (sent, read) in changes {
            assert_eq!(
                checked(frame(HEADERS, 0, &[sent, GET])),
                frame(HEADERS, 0, &[read, GET])
            );
        }
        let empty = checked(frame(HEADERS, PRIORITY, &[b"12345\x81", GET]));
        assert_eq!(
            empty,
            frame(HEADERS, PRIORITY | PADDED, &[b"\x0012345", GET])
        );
    }

    #[test]
    fn many_short_frames_are_read_in_several_turns() {
        let short = frame(0, 0, &[b"x"]);
        let sent = [vec![1; PREFACE_BYTES], short.repeat(20 * FRAMES_PER_POLL)].concat();
        let mut rewriter = AuthorityRewriter::new(Arc::default());
        let mut rest = sent.as_slice();
        let mut cx = Context::from_waker(Waker::noop());
        let mut space = vec![0; sent.len()];
        let mut buffer = ReadBuf::new(&mut space);
        while buffer.remaining() > 0 {
            let before = buffer.remaining();
            while buffer.remaining() > 0
                && rewriter
                    .poll_read(&mut rest, &mut cx, &mut buffer)
                    .is_ready()
            {}
            let frames = (before - buffer.remaining()) / short.len();
            assert!(
                (1..3 * FRAMES_PER_POLL).contains(&frames),
                "{frames} frames in one turn"
            );
            rewriter.reset_frame_budget();
        }
        assert_eq!(buffer.filled(), sent);
    }

    #[test]
    fn frames_may_arrive_and_be_read_in_chunks_of_any_length() {
        let data = frame(0, 0, &[&frame(HEADERS, 0, &[b"\x81"])]);
        let connection = |request: &[u8]| [&[1; PREFACE_BYTES], request, &data, request].concat();
        let sent = connection(&frame(HEADERS, 0, &[GET, b"\x81"]));
        let expected = connection(&frame(HEADERS, PADDED, &[b"\0", GET]));
        let mut cx = Context::from_waker(Waker::noop());
        for (arrive, capacity) in
            (1..=sent.len()).flat_map(|arrive| [1, 7, 99].map(|capacity| (arrive, capacity)))
        {
            let mut rewriter = AuthorityRewriter::new(Arc::default());
            let mut read = Vec::new();
            let mut space = vec![0; capacity];
            for mut chunk in sent.chunks(arrive) {
                loop {
                    let mut buffer = ReadBuf::new(&mut space);
                    assert!(
                        rewriter
                            .poll_read(&mut chunk, &mut cx, &mut buffer)
                            .is_ready()
                    );
                    if buffer.filled().is_empty() {
                        break;
                    }
                    read.extend_from_slice(buffer.filled());
                }
            }
            assert_eq!(
                read, expected,
                "{arrive} bytes arrive at a time, {capacity} are read"
            );
        }
    }
}
