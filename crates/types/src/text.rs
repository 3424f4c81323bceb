//! Turns the bytes that people save into text: UTF-8, or what a byte order mark says.

use std::borrow::Cow;
use std::io::{self, BufRead, Read};
use std::ops::Range;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// Maximum size of a file with options, credentials, certificates or keys.
pub const TEXT_FILE_MAX_BYTES: u64 = 4 << 20;
const STREAM_BUFFER_BYTES: usize = 8 << 10;

/// Why bytes are not text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    #[error("line {line} is not valid UTF-8; save it as UTF-8")]
    InvalidUtf8 { line: usize },
    #[error("it has the byte order mark of UTF-16, but is not valid UTF-16; save it as UTF-8")]
    InvalidUtf16,
    #[error(
        "it has a zero byte, as in UTF-32, or in UTF-16 without a byte order mark; save it as UTF-8"
    )]
    ZeroByte,
}

/// The text without its byte order mark.
///
/// # Errors
/// The bytes are not valid in their encoding, or have a zero, which no format of text allows.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    // `decode` would first replace each invalid byte, which is slow for binary input.
    let (encoding, mark_len) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let content = bytes.get(mark_len..).unwrap_or_default();
    let Some(text) = encoding.decode_without_bom_handling_and_without_replacement(content) else {
        if encoding != UTF_8 {
            return Err(TextError::InvalidUtf16);
        }
        let valid = content
            .utf8_chunks()
            .next()
            .map_or("", |chunk| chunk.valid());
        let line = valid.split('\n').count();
        return Err(TextError::InvalidUtf8 { line });
    };
    if text.contains('\0') {
        return Err(TextError::ZeroByte);
    }
    Ok(text)
}

/// Reads all bytes.
///
/// # Errors
/// Those of `input`, or it has more than `max_bytes`.
pub fn read_bytes(input: impl Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let reason = format!("it is too large: the limit is {max_bytes} bytes");
        return Err(io::Error::other(reason));
    }
    Ok(bytes)
}

/// Reads a file of at most [`TEXT_FILE_MAX_BYTES`].
///
/// # Errors
/// Those of [`read_bytes`] and [`decode_text`].
pub fn read_text(input: impl Read) -> io::Result<String> {
    let bytes = read_bytes(input, TEXT_FILE_MAX_BYTES)?;
    Ok(decode_text(&bytes).map_err(io::Error::other)?.into_owned())
}

/// Like [`read_text`], for certificates and keys.
///
/// # Errors
/// Also fails if a block does not begin its line, as after `cat` of two files. Parsers would skip it.
pub fn read_pem(input: impl Read) -> io::Result<String> {
    let bytes = read_bytes(input, TEXT_FILE_MAX_BYTES)?;
    let text = decode_text(&bytes).map_err(|error| {
        io::Error::other(format!(
            "{error}. If it is DER or PKCS #12, convert it to PEM"
        ))
    })?;
    let hides_block = |line: &str| {
        let is_comment = line.trim_start().starts_with('#');
        !is_comment && line.rfind("-----BEGIN ").is_some_and(|at| at > 0)
    };
    match text
        .lines()
        .position(|line| line.split('\r').any(hides_block))
    {
        None => Ok(text.into_owned()),
        Some(position) => Err(io::Error::other(format!(
            "line {} has a byte order mark, a space or other text before -----BEGIN; remove it",
            position + 1
        ))),
    }
}

/// Like [`decode_text`], for input of any length. The result is UTF-8.
pub fn decode_stream(input: impl BufRead) -> impl BufRead {
    TextStream {
        input,
        decoder: UTF_8.new_decoder(),
        buffer: vec![0; STREAM_BUFFER_BYTES],
        unread: 0..0,
        last_result: None,
    }
}

struct TextStream<R> {
    input: R,
    decoder: Decoder,
    /// The decoder needs room for a whole character, which the buffer of a caller may lack.
    buffer: Vec<u8>,
    unread: Range<usize>,
    /// Set at the end of the input, and at an invalid byte. The text before it is read first.
    last_result: Option<DecoderResult>,
}

impl<R: BufRead> BufRead for TextStream<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.unread.is_empty() && self.last_result.is_none() {
            let bytes = self.input.fill_buf()?;
            let is_end = bytes.is_empty();
            let decoder = &mut self.decoder;
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut self.buffer, is_end);
            self.input.consume(read);
            self.unread = 0..written;
            match result {
                DecoderResult::InputEmpty if !is_end => {}
                DecoderResult::OutputFull => {}
                result => self.last_result = Some(result),
            }
        }
        if self.unread.is_empty() && self.last_result != Some(DecoderResult::InputEmpty) {
            let encoding = self.decoder.encoding().name();
            return Err(io::Error::other(format!(
                "it is not valid {encoding}; save it as UTF-8"
            )));
        }
        Ok(self.buffer.get(self.unread.clone()).unwrap_or_default())
    }

    fn consume(&mut self, amount: usize) {
        self.unread.start += amount;
    }
}

impl<R: BufRead> Read for TextStream<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(out)?;
        self.consume(length);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use proptest::prelude::*;

    use super::*;

    fn saved_forms(text: &str) -> [Vec<u8>; 4] {
        let marked = format!("\u{feff}{text}");
        let units = marked.encode_utf16();
        [
            text.into(),
            marked.clone().into(),
            units.clone().flat_map(u16::to_le_bytes).collect(),
            units.flat_map(u16::to_be_bytes).collect(),
        ]
    }

    fn stream(bytes: &[u8], chunk_bytes: usize) -> io::Result<String> {
        io::read_to_string(decode_stream(BufReader::with_capacity(chunk_bytes, bytes)))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn each_saved_form_gives_the_same_text(part in "[a\nñ€😀]{0,9}", chunk in 1..20_000_usize) {
            // Some texts are longer than the buffers.
            let text = part.repeat(chunk % 700);
            for bytes in saved_forms(&text) {
                assert_eq!(read_text(&bytes[..]).unwrap(), text);
                assert_eq!(stream(&bytes, chunk).unwrap(), text);
            }
        }
    }

    #[test]
    fn invalid_bytes_are_refused_and_not_replaced() {
        for (bytes, expected) in [
            (&b"a\n\xf1u\n"[..], "line 2 is not valid UTF-8"),
            (b"a\xc3", "line 1 is not valid UTF-8"),
            (b"\xff\xfea\0\n", "not valid UTF-16"),
        ] {
            let error = decode_text(bytes).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(stream(bytes, 1).is_err());
        }
    }

    #[test]
    fn utf32_is_not_taken_for_utf16() {
        assert_eq!(
            decode_text(b"\xff\xfe\0\0a\0\0\0"),
            Err(TextError::ZeroByte)
        );
    }

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_text(io::repeat(b'a')).unwrap_err();
        assert!(error.to_string().contains("too large"));
    }

    #[test]
    fn no_block_of_a_pem_file_is_hidden() {
        let block = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----";
        for (between, is_valid) in [
            ("\r\n", true),
            ("\n# ", true),
            ("\n\u{feff}", false),
            ("\n ", false),
            ("", false),
        ] {
            let file = format!("\u{feff}{block}{between}{block}");
            assert_eq!(read_pem(file.as_bytes()).is_ok(), is_valid, "{between:?}");
        }
    }
}
