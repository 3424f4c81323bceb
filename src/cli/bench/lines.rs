//! Decodes the response to a stream, which comes in HTTP chunks, while it still comes in.

use httparse::Status;

use super::connection::{ConnectionError, Head, parse_head};

/// Splits a response into lines. Incomplete chunks and lines are kept until the rest comes.
#[derive(Default)]
pub struct Lines {
    /// Received bytes that are not decoded yet. The caller appends to them.
    pub raw: Vec<u8>,
    /// Whether the response is complete.
    pub is_over: bool,
    head: Option<Head>,
    text: Vec<u8>,
}

impl Lines {
    /// The lines that are complete now and were not taken before, with their line ends.
    pub fn take(&mut self) -> Result<Vec<u8>, ConnectionError> {
        if self.head.is_none()
            && let Some((head, length)) = parse_head(&self.raw)?
        {
            self.raw.drain(..length);
            self.head = Some(head);
        }
        let is_stream = self.head.as_ref().is_some_and(|head| head.status == 200);
        while is_stream && !self.is_over && self.decode_chunk()? {}
        let last = self.text.iter().rposition(|byte| *byte == b'\n');
        Ok(self.text.drain(..last.map_or(0, |at| at.saturating_add(1))).collect())
    }

    /// Decodes the next chunk. Returns `false` while it is incomplete.
    fn decode_chunk(&mut self) -> Result<bool, ConnectionError> {
        let why = "the response to a stream is not in chunks";
        let size = httparse::parse_chunk_size(&self.raw);
        let size = size.map_err(|_| ConnectionError::Protocol(why))?;
        let Status::Complete((start, size)) = size else { return Ok(false) };
        let end = start.saturating_add(usize::try_from(size).unwrap_or(usize::MAX));
        // A line end follows the chunk.
        let next = end.saturating_add(2);
        if self.raw.len() < next {
            return Ok(false);
        }
        self.text.extend_from_slice(self.raw.get(start..end).unwrap_or_default());
        self.raw.drain(..next);
        self.is_over = size == 0;
        Ok(true)
    }

    /// Status and body of a response that is an error, once it is complete.
    pub fn refusal(&self) -> Option<(u16, &[u8])> {
        let head = self.head.as_ref().filter(|head| head.status != 200)?;
        Some((head.status, self.raw.get(..head.length.unwrap_or(0))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

    #[test]
    fn lines_are_the_same_however_the_bytes_are_cut() {
        let answer = format!("{HEAD}6\r\none\ntw\r\n2;x=y\r\no\n\r\n0\r\n\r\n");
        for step in 1..=answer.len() {
            let mut reader = Lines::default();
            let mut all = Vec::new();
            for part in answer.as_bytes().chunks(step) {
                assert!(!reader.is_over);
                reader.raw.extend_from_slice(part);
                let lines = reader.take().unwrap();
                assert!(lines.is_empty() || lines.ends_with(b"\n"), "in parts of {step}");
                all.extend(lines);
            }
            assert_eq!(all, b"one\ntwo\n", "in parts of {step}");
            assert!(reader.is_over);
        }
    }

    #[test]
    fn a_refusal_is_told_once_it_is_whole() {
        let mut reader = Lines::default();
        reader.raw.extend_from_slice(b"HTTP/1.1 503 No\r\nContent-Length: 2\r\n\r\n{");
        assert!(reader.take().unwrap().is_empty());
        assert_eq!(reader.refusal(), None);
        reader.raw.push(b'}');
        assert!(reader.take().unwrap().is_empty());
        assert_eq!(reader.refusal(), Some((503, &b"{}"[..])));
    }

    #[test]
    fn what_is_no_answer_to_a_stream_is_refused() {
        for wrong in [
            format!("{HEAD}zz\r\n"),
            format!("{HEAD}1\r\nab\r\n"),
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello".to_owned(),
        ] {
            let mut reader = Lines::default();
            reader.raw.extend_from_slice(wrong.as_bytes());
            assert!(reader.take().unwrap_err().to_string().contains("not in chunks"), "{wrong}");
        }
    }
}
