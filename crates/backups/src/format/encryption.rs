//! The encryption of a file: a header, and a STREAM of XChaCha20-Poly1305 (Hoang, Reyhanitabar,
//! Rogaway and Vizár, 2015: <https://eprint.iacr.org/2015/189>).
//!
//! The header has the name of the file, and is the associated data of each chunk. The last chunk is
//! shorter than the others, and may be empty.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::str::FromStr;

use aead_stream::{NewStream, StreamBE32, StreamPrimitive};
use aws_lc_rs::digest::{SHA256, digest};
use bitacora_os::disk::{Disk, FileReader, OpenMode};
use bitacora_state::command::Format;
use bitacora_types::read_text;
use bytes::Bytes;
use chacha20poly1305::XChaCha20Poly1305;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::{
    BackupError, ChunkReader, decode_header, encode_header, full, note, read_header_lines, segment,
    signature,
};

const FORMAT: &str = "bitacora-encrypted";
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const KEY_BYTES: usize = 32;
/// STREAM takes five bytes of the cipher's nonce for its counter.
const NONCE_BYTES: usize = 19;
const KEY_ID_DIGITS: usize = 16;
/// The line of a key file that also accepts files without encryption.
const UNENCRYPTED: &str = "unencrypted";

struct Key {
    /// The first digits of the SHA-256 of the key's text in lower case.
    id: String,
    bytes: [u8; KEY_BYTES],
}

impl Key {
    fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; KEY_BYTES];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        let mut id = hex::encode(digest(&SHA256, hex::encode(bytes).as_bytes()));
        id.truncate(KEY_ID_DIGITS);
        Some(Self { id, bytes })
    }
}

/// The content of a key file. The default has no key: it writes and reads plain text.
#[derive(Default)]
pub struct Keys {
    /// The first one encrypts.
    given: Vec<Key>,
    refuses_plain_text: bool,
}

impl FromStr for Keys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected 64 hexadecimal digits, as from `openssl rand -hex 32`";
        let mut keys = Self {
            given: Vec::new(),
            refuses_plain_text: true,
        };
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line == UNENCRYPTED && !keys.given.is_empty() {
                keys.refuses_plain_text = false;
            } else if !line.is_empty() {
                let key = Key::parse(line).ok_or_else(|| format!("line {number}: {EXPECTED}"))?;
                keys.given.push(key);
            }
        }
        if keys.given.is_empty() {
            return Err(format!("it is empty; {EXPECTED}"));
        }
        Ok(keys)
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    key_id: String,
    nonce: String,
    /// Its path in its folder. `None` if it was written to a pipe.
    name: Option<String>,
}

/// The name with which a file must have been written.
#[derive(Clone, Copy)]
pub(crate) enum ExpectedName<'a> {
    /// It was found in a listing.
    Listed(&'a str),
    /// The user has named it, so it may also have been written to a pipe.
    Given(&'a str),
    /// It comes from a pipe.
    Any,
}

impl ExpectedName<'_> {
    fn matches(self, written: Option<&str>) -> bool {
        match self {
            Self::Listed(name) => written == Some(name),
            Self::Given(name) => written.is_none_or(|written| written == name),
            Self::Any => true,
        }
    }
}

/// The content of a file.
pub(crate) struct PlainText {
    /// It returns only bytes that are authenticated. See [`BackupError::of_reader`] for its errors.
    pub(crate) reader: Box<dyn BufRead>,
    /// `None` if the file is not encrypted.
    pub(crate) key_id: Option<String>,
}

impl Keys {
    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        read_text(FileReader::new(&*file))?
            .parse()
            .map_err(io::Error::other)
    }

    /// The id of the key that encrypts.
    pub fn current_id(&self) -> Option<&str> {
        self.given.first().map(|key| key.id.as_str())
    }

    /// Begins a file with this name, or one for a pipe.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn encryptor(&self, name: Option<&str>) -> io::Result<Encryptor> {
        let Some(key) = self.given.first() else {
            return Ok(Encryptor::default());
        };
        // Not from the seeded generator of the node, which a clone of its process would repeat.
        let mut nonce = [0; NONCE_BYTES];
        aws_lc_rs::rand::fill(&mut nonce).map_err(io::Error::other)?;
        let header = Header {
            key_id: key.id.clone(),
            nonce: hex::encode(nonce),
            name: name.map(str::to_owned),
        };
        let header = Vec::from(encode_header(FORMAT, Format::TIMELINES, &header)?);
        Ok(Encryptor {
            output: header.clone(),
            stream: Some(Stream::new(key, nonce, header)),
            chunk: Vec::new(),
        })
    }

    pub(crate) fn encrypt(&self, name: &str, bytes: &[u8]) -> io::Result<Bytes> {
        let mut encryptor = self.encryptor(Some(name))?;
        let mut file = encryptor.push(bytes)?;
        file.extend(encryptor.finish()?);
        Ok(file.into())
    }

    /// Opens a file, if these keys accept it.
    pub(crate) fn decrypt(
        &self,
        mut file: impl Read + 'static,
        name: ExpectedName<'_>,
    ) -> Result<PlainText, BackupError> {
        let signature = signature(FORMAT);
        let mut start = Vec::new();
        file.by_ref()
            .take(signature.len() as u64)
            .read_to_end(&mut start)?;
        let is_encrypted = start == signature.as_bytes();
        let is_plain = is_plain_format(&start);
        let mut file = BufReader::new(Cursor::new(start).chain(file));
        if !is_encrypted {
            // Damage at the start of a file must not pass for a file from before the key.
            if self.refuses_plain_text && !is_plain && matches!(name, ExpectedName::Listed(_)) {
                return Err(BackupError::NotABackup);
            }
            if self.refuses_plain_text {
                return Err(BackupError::Key(format!(
                    "it is not encrypted, so anybody may have written it. If you trust it, add the \
                     line `{UNENCRYPTED}` to the key file"
                )));
            }
            return Ok(PlainText {
                reader: Box::new(file),
                key_id: None,
            });
        }

        let lines = read_header_lines(&mut file)?;
        let header: Header = decode_header(FORMAT, &lines).map_err(|error| match error {
            // Anybody may have written the version, so it counts no more than an unknown key.
            BackupError::Format(_) => BackupError::Key(error.to_string()),
            error => error,
        })?;
        let key = self.find(&header.key_id)?;
        if !name.matches(header.name.as_deref()) {
            let written = header.name.as_deref().unwrap_or("-");
            return Err(BackupError::Key(format!(
                "it was encrypted with the name {written:?}, and must keep that name"
            )));
        }
        let mut nonce = [0; NONCE_BYTES];
        hex::decode_to_slice(&header.nonce, &mut nonce).map_err(BackupError::corrupt)?;
        let mut stream = Stream::new(key, nonce, lines);
        let chunks =
            std::iter::from_fn(move || (!stream.has_ended).then(|| stream.decrypt_next(&mut file)));
        Ok(PlainText {
            reader: Box::new(BufReader::new(ChunkReader::new(chunks))),
            key_id: Some(header.key_id),
        })
    }

    fn find(&self, id: &str) -> Result<&Key, BackupError> {
        if let Some(key) = self.given.iter().find(|key| key.id == id) {
            return Ok(key);
        }
        if id.len() != KEY_ID_DIGITS || hex::decode(id).is_err() {
            return Err(BackupError::corrupt("the id of its key is not valid"));
        }
        let advice = if self.given.is_empty() {
            "Name a file with that key in --backup-key-file".to_owned()
        } else {
            let ids = self.given.iter().map(|key| &key.id).join(", ");
            format!("Add that key to the key file, which has only {ids}")
        };
        Err(BackupError::Key(format!(
            "it is encrypted with the key {id}. {advice}"
        )))
    }
}

fn is_plain_format(start: &[u8]) -> bool {
    let formats = [full::FORMAT, segment::FORMAT, note::FORMAT];
    formats
        .iter()
        .any(|format| start.starts_with(signature(format).as_bytes()))
}

struct Stream {
    cipher: StreamBE32<XChaCha20Poly1305>,
    header: Vec<u8>,
    position: u32,
    has_ended: bool,
}

impl Stream {
    fn new(key: &Key, nonce: [u8; NONCE_BYTES], header: Vec<u8>) -> Self {
        Self {
            cipher: StreamBE32::new(&key.bytes.into(), &nonce.into()),
            header,
            position: 0,
            has_ended: false,
        }
    }

    fn take_position(&mut self) -> io::Result<u32> {
        let position = self.position;
        self.position = position.checked_add(1).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(position)
    }

    fn encrypt_next(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        let is_last = chunk.len() < CHUNK_BYTES;
        let position = self.take_position()?;
        self.cipher
            .encrypt_in_place(position, is_last, &self.header, chunk)
            .map_err(io::Error::other)
    }

    fn decrypt_next(&mut self, file: &mut impl Read) -> io::Result<Bytes> {
        let full_len = CHUNK_BYTES + TAG_BYTES;
        let mut chunk = Vec::with_capacity(full_len);
        file.take(full_len as u64).read_to_end(&mut chunk)?;
        let is_last = chunk.len() < full_len;
        let position = self.take_position()?;
        self.cipher
            .decrypt_in_place(position, is_last, &self.header, &mut chunk)
            .map_err(|_| io::Error::other(BackupError::corrupt("its authentication fails")))?;
        self.has_ended = is_last;
        Ok(chunk.into())
    }
}

/// Turns content into the bytes of its file. Without a key, both are the same.
#[derive(Default)]
pub struct Encryptor {
    stream: Option<Stream>,
    /// The content of the next chunk.
    chunk: Vec<u8>,
    output: Vec<u8>,
}

impl Encryptor {
    /// Returns the next bytes of the file, which may be none.
    ///
    /// # Errors
    /// The file exceeds 256 TiB.
    pub fn push(&mut self, mut content: &[u8]) -> io::Result<Vec<u8>> {
        let Some(stream) = &mut self.stream else {
            return Ok(content.to_vec());
        };
        while let Some((fill, rest)) = content.split_at_checked(CHUNK_BYTES - self.chunk.len()) {
            self.chunk.extend_from_slice(fill);
            stream.encrypt_next(&mut self.chunk)?;
            self.output.append(&mut self.chunk);
            content = rest;
        }
        self.chunk.extend_from_slice(content);
        Ok(std::mem::take(&mut self.output))
    }

    /// Returns the last bytes of the file.
    ///
    /// # Errors
    /// Those of [`Self::push`].
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        if let Some(stream) = &mut self.stream {
            stream.encrypt_next(&mut self.chunk)?;
            self.output.append(&mut self.chunk);
        }
        Ok(self.output)
    }
}
