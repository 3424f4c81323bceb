//! `bitacora export`, and the format of an export, which `docs/internals/formats.md` describes.

mod command;
mod directory;
mod files;
mod outage;

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api_types::{ErrorCode, Item, PAGE_MAX, Page};
use bitacora_client::{Client, Error, Method, Request};
use bitacora_types::{Key, LeaseId, Value, format_duration, parse_path};
use serde::{Deserialize, Serialize};

pub(crate) use self::directory::{MANIFEST_NAME, Manifest, open_file};
use super::error::CliError;
use super::exit::{Exit, run_until_signal};
use super::kv::{AT_HELP, format_key};
use super::options::{ClientArgs, PrefixArgs};
use super::output;
use super::progress::Progress;

pub(super) const FORMAT: &str = "bitacora-export";
pub(super) const VERSION: u64 = 1;
/// The last line. Without it, an export is incomplete.
pub(super) const END_LINE: &str = r#"{"end":true}"#;

/// Lines are printed in chunks of this size, because each print flushes stdout.
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

/// `bitacora export`.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    #[arg(long, value_name = "INDEX|AGE|TIME", help = AT_HELP)]
    at: Option<String>,
    /// Write each key to a file in this directory, and delete the files of deleted keys. Files that
    /// it has not written stay as they are. The prefix must end with a slash
    #[arg(long, value_name = "DIRECTORY", value_parser = parse_path)]
    dir: Option<PathBuf>,
    /// If no key has the prefix, delete all exported files. Without this, they stay
    #[arg(long, requires = "dir")]
    allow_empty: bool,
    /// Keep the files current, until Ctrl-C
    #[arg(long, short, requires = "dir", conflicts_with = "at")]
    follow: bool,
    #[command(flatten)]
    client: ClientArgs,
    /// A command to run after files have changed, such as the reload of a server
    #[arg(last = true, value_name = "COMMAND", requires = "dir")]
    command: Vec<String>,
}

/// The first line of an export.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub format: String,
    pub version: u64,
    pub cluster_id: String,
    pub index: u64,
    pub prefix: String,
    /// Whether the export has only some of the keys with this prefix.
    #[serde(
        rename = "partial",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_partial: bool,
}

/// One key. Bytes that are not UTF-8 are in base64.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    /// The TTL of the lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether `ttl=` has created the lease for this key.
    #[serde(
        rename = "implicit",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_implicit: bool,
    /// The index of the last change. Only a key that was just read from a node has one.
    #[serde(skip)]
    pub modify_index: Option<u64>,
}

/// A valid [`KeyLine`].
pub(super) struct Entry {
    pub key: Key,
    pub value: Value,
    pub expiry: Expiry,
    /// The key and the value in the form from which they are displayed.
    pub item: Item,
}

/// When a key expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Expiry {
    Never,
    /// It was set with `ttl=`.
    Ttl {
        ttl_ms: u64,
    },
    /// It has a client's lease.
    Lease {
        id: String,
        ttl_ms: u64,
    },
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => f.write_str("never"),
            Self::Ttl { ttl_ms } => {
                write!(f, "ttl {}", format_duration(Duration::from_millis(*ttl_ms)))
            }
            Self::Lease { id, .. } => write!(f, "lease {id}"),
        }
    }
}

impl Entry {
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        self.value == other.value && self.expiry == other.expiry
    }
}

impl KeyLine {
    fn new(item: Item, page: &Page) -> Self {
        let lease = item.lease.as_ref();
        Self {
            ttl_ms: lease.and_then(|id| page.lease_ttls_ms.get(id)).copied(),
            is_implicit: lease.is_some_and(|id| page.implicit_leases.contains(id)),
            key: item.key_base64.is_none().then_some(item.key),
            key_base64: item.key_base64,
            value: item.value,
            value_base64: item.value_base64,
            content_type: item.content_type,
            lease: item.lease,
            modify_index: item.modify_index,
        }
    }

    fn key_bytes(&self) -> Result<Vec<u8>, String> {
        decode_field("key", self.key.clone(), self.key_base64.clone())
    }

    /// Validates the line. The error says which field is not valid.
    pub(super) fn decode(self) -> Result<Entry, String> {
        let key = Key::new(self.key_bytes()?)?;
        let bytes = decode_field("value", self.value.clone(), self.value_base64.clone())?;
        let value =
            Value::with_content_type(bytes, self.content_type.as_deref().unwrap_or_default())?;
        let expiry = match (&self.lease, self.ttl_ms) {
            (None, None) => Expiry::Never,
            (Some(_), Some(ttl_ms)) if self.is_implicit => Expiry::Ttl { ttl_ms },
            (Some(id), Some(ttl_ms)) => Expiry::Lease {
                id: id.parse::<LeaseId>()?.to_string(),
                ttl_ms,
            },
            _ => return Err("expected both lease and ttl_ms, or neither".to_owned()),
        };
        Ok(Entry {
            key,
            value,
            expiry,
            item: self.into_item(),
        })
    }

    /// The form from which the key and the value are displayed.
    pub(super) fn into_item(self) -> Item {
        Item {
            key: self.key.unwrap_or_default(),
            key_base64: self.key_base64,
            value: self.value,
            value_base64: self.value_base64,
            content_type: self.content_type,
            modify_index: self.modify_index,
            ..Item::default()
        }
    }
}

/// A key in base64, as [`format_key`] shows it.
pub(super) fn display_key(base64: &str) -> String {
    // The planner has encoded this key itself, so it can be decoded.
    let bytes = BASE64.decode(base64).unwrap_or_default();
    let item = match String::from_utf8(bytes) {
        Ok(key) => Item {
            key,
            ..Item::default()
        },
        Err(_) => Item {
            key_base64: Some(base64.to_owned()),
            ..Item::default()
        },
    };
    format_key(&item)
}

/// The bytes of the field `name` or `name_base64`.
fn decode_field(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(text)) => BASE64
            .decode(text)
            .map_err(|error| format!("{name}_base64: {error}")),
        _ => Err(format!("expected either {name} or {name}_base64")),
    }
}

type KeyFilter = Box<dyn Fn(&[u8]) -> bool>;

/// What the filter of a [`KeyReader`] leaves of one page.
struct SelectedPage {
    lines: Vec<KeyLine>,
    /// The number of the other keys.
    unselected: usize,
    next_cursor: Option<String>,
}

/// Reads the keys of some lists, all at the index of the first page.
pub(super) struct KeyReader<'a> {
    client: &'a Client,
    /// The pages that are known and not read yet.
    requests: VecDeque<Request>,
    at: Option<String>,
    is_selected: KeyFilter,
    lines: VecDeque<KeyLine>,
    /// The id of the cluster, which is known after the first page.
    cluster_id: String,
    /// The id of its history, which is known after the first page.
    history_id: Option<String>,
    /// The index at which all keys are read, which is known after the first page.
    index: u64,
}

impl<'a> KeyReader<'a> {
    /// A reader for the keys of `lists`, as they were at `at`. Without `at`, it reads the current
    /// keys.
    pub(super) fn new(client: &'a Client, lists: Vec<Request>, at: Option<String>) -> Self {
        Self {
            client,
            requests: lists
                .into_iter()
                .map(|list| list.query("limit", Some(PAGE_MAX)))
                .collect(),
            at,
            is_selected: Box::new(|_| true),
            lines: VecDeque::new(),
            cluster_id: String::new(),
            history_id: None,
            index: 0,
        }
    }

    pub(super) fn with_filter(self, is_selected: impl Fn(&[u8]) -> bool + 'static) -> Self {
        Self {
            is_selected: Box::new(is_selected),
            ..self
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<KeyLine>, Error> {
        while self.lines.is_empty()
            && let Some(request) = self.requests.pop_front()
        {
            self.read_page(request).await?;
        }
        Ok(self.lines.pop_front())
    }

    pub(super) const fn client(&self) -> &'a Client {
        self.client
    }

    /// The id of the cluster. It is empty until [`Self::next`] has been called.
    pub(super) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The index of its keys. Call [`Self::next`] first.
    pub(super) const fn index(&self) -> u64 {
        self.index
    }

    /// The header for an export of these keys. Call [`Self::next`] first.
    pub(super) fn header(&self, prefix: String) -> Header {
        Header {
            format: FORMAT.to_owned(),
            version: VERSION,
            cluster_id: self.cluster_id.clone(),
            index: self.index,
            prefix,
            is_partial: false,
        }
    }

    /// Appends the selected keys of one page to `lines`, and queues the request for the next page.
    async fn read_page(&mut self, mut request: Request) -> Result<(), Error> {
        let page = match self.fetch(&request).await {
            Err(refusal) if is_compacted(&refusal) => {
                self.fetch_key_by_key(&request, refusal).await?
            }
            result => result?,
        };
        self.lines.extend(page.lines);
        if page.next_cursor.is_some() {
            request.query.retain(|(name, _)| *name != "cursor");
            self.requests
                .push_front(request.query("cursor", page.next_cursor));
        }
        Ok(())
    }

    /// Like [`Self::fetch`], but reads only the values of the selected keys. A node refuses a whole
    /// page that has an erased value, although its key may not be selected.
    async fn fetch_key_by_key(
        &mut self,
        list: &Request,
        refusal: Error,
    ) -> Result<SelectedPage, Error> {
        let names = list.clone().query("keys_only", Some(true));
        let mut page = self.fetch(&names).await?;
        if page.unselected == 0 {
            return Err(refusal);
        }

        let mut single = list.clone();
        single
            .query
            .retain(|(name, _)| !matches!(*name, "key" | "prefix" | "cursor"));
        for line in &mut page.lines {
            // `fetch` has decoded this key before.
            let key = line.key_bytes().unwrap_or_default();
            let found = self.fetch(&single.clone().query_bytes("key", key)).await?;
            // A rollback with `--prune` would delete a key that is left out.
            let Some(whole) = found.lines.into_iter().next() else {
                return Err(refusal);
            };
            *line = whole;
        }
        Ok(page)
    }

    async fn fetch(&mut self, request: &Request) -> Result<SelectedPage, Error> {
        let response = self
            .client
            .send(&request.clone().query("at", self.at.as_ref()))
            .await?;
        let mut page: Page = response.json()?;
        if !self.cluster_id.is_empty() && self.cluster_id != page.cluster_id {
            return Err(Error::InvalidResponse {
                url: response.url,
                reason: "it belongs to another cluster than the node before".to_owned(),
            });
        }
        let mut selected = SelectedPage {
            lines: Vec::new(),
            unselected: 0,
            next_cursor: page.next_cursor.take(),
        };
        for item in std::mem::take(&mut page.items) {
            let line = KeyLine::new(item, &page);
            let invalid = |reason| Error::InvalidResponse {
                url: response.url.clone(),
                reason,
            };
            if (self.is_selected)(&line.key_bytes().map_err(invalid)?) {
                selected.lines.push(line);
            } else {
                selected.unselected += 1;
            }
        }
        // All further pages are read at the index of this one, so that they form one snapshot.
        self.index = page.index.unwrap_or_default();
        self.at = Some(self.index.to_string());
        self.cluster_id = page.cluster_id;
        self.history_id = page.history_id;
        Ok(selected)
    }
}

fn is_compacted(error: &Error) -> bool {
    matches!(error, Error::Refused { problem, .. } if problem.code == ErrorCode::Compacted)
}

/// Prints an export to stdout, or writes files.
///
/// # Errors
/// Fails if a page of keys cannot be read. The output then lacks its last line, so that `import`
/// refuses it. With `--dir`, also fails if a file cannot be written.
pub async fn export(args: ExportArgs) -> Result<Exit, CliError> {
    let prefix = args.prefix.get().unwrap_or_default().to_owned();
    if let Some(path) = &args.dir {
        return files::export(&args, &prefix, path).await;
    }
    run_until_signal(print_export(args, prefix)).await
}

async fn print_export(args: ExportArgs, prefix: String) -> Result<Exit, CliError> {
    let list = Request::new(Method::GET, "/v1/kv").query("prefix", Some(&prefix));
    let list = list.timeout(args.client.timeout);
    let first_page = list.clone().query("at", args.at.as_ref());
    if let Some(exit) = args.client.print_curl_if_requested(&first_page)? {
        return Ok(exit);
    }

    let client = args.client.client()?;
    let mut reader = KeyReader::new(&client, vec![list], args.at);
    // On a terminal, the lines themselves show the progress.
    let mut progress = (!io::stdout().is_terminal()).then(|| Progress::keys("exporting", None));
    let mut next = reader.next().await?;
    let header = reader.header(prefix);
    let mut text = to_line(&header);
    let mut keys = 0_u64;
    while let Some(line) = next {
        text.push_str(&to_line(&line));
        if text.len() >= OUTPUT_BUFFER_BYTES {
            let is_stdout_open = output::print_bytes(text.as_bytes());
            if !is_stdout_open {
                return Ok(Exit::Ok);
            }
            text.clear();
        }
        keys += 1;
        if let Some(progress) = &mut progress {
            progress.advance(1);
        }
        next = reader.next().await?;
    }
    drop(progress);

    let is_stdout_open = output::print_bytes(text.as_bytes());
    if !is_stdout_open {
        return Ok(Exit::Ok);
    }
    let keys = output::count(keys, "key");
    output::print_stderr(&format!("exported {keys} at index {}", header.index));
    output::print_line(END_LINE);
    Ok(Exit::Ok)
}

/// A header or a key as one line of an export.
pub(super) fn to_line(document: &impl Serialize) -> String {
    // These documents have only strings, numbers and flags, so serializing them cannot fail.
    serde_json::to_string(document).unwrap_or_default() + "\n"
}
