//! `bitacora export`, and the format of an export, which `docs/internals/formats.md` describes.

use std::io::{self, IsTerminal};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api::{PAGE_MAX, Page};
use bitacora_client::{Client, Error, Method, Request};
use serde::{Deserialize, Serialize};

use super::error::CliError;
use super::exit::Exit;
use super::kv::AT_HELP;
use super::options::ClientArgs;
use super::output;
use super::progress::Progress;

pub(super) const FORMAT: &str = "bitacora-export";
pub(super) const VERSION: u64 = 1;
/// The last line. Without it, an export is incomplete.
pub(super) const END_LINE: &str = r#"{"end":true}"#;

/// `bitacora export`.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    /// Export only keys with this prefix [default: all keys]
    prefix: Option<String>,
    #[arg(long, value_name = "INDEX|AGE|TIME", help = AT_HELP)]
    at: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The first line of an export.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub format: String,
    pub version: u64,
    pub cluster_id: String,
    pub index: u64,
    pub prefix: String,
}

/// One key. Bytes that are not UTF-8 are in base64.
#[derive(Debug, Default, Serialize, Deserialize)]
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
}

impl KeyLine {
    /// The lines for a page of a list.
    pub(super) fn from_page(page: Page) -> impl Iterator<Item = Self> {
        page.items.into_iter().map(move |item| Self {
            ttl_ms: item.lease.as_ref().and_then(|lease| page.lease_ttls_ms.get(lease)).copied(),
            key: item.key_base64.is_none().then_some(item.key),
            key_base64: item.key_base64,
            value: item.value,
            value_base64: item.value_base64,
            content_type: item.content_type,
            lease: item.lease,
        })
    }
}

/// The bytes of the field `name` or `name_base64`.
pub(super) fn decode_field(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(text)) => BASE64.decode(text).map_err(|why| format!("{name}_base64: {why}")),
        _ => Err(format!("expected either {name} or {name}_base64")),
    }
}

/// The pages of a list, all at the index of the first one.
pub(super) struct Pages<'a> {
    client: &'a Client,
    /// `None` after the last page.
    next: Option<Request>,
}

impl<'a> Pages<'a> {
    pub(super) fn new(client: &'a Client, first: Request) -> Self {
        Self { client, next: Some(first.query("limit", Some(PAGE_MAX))) }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Page>, Error> {
        let Some(mut request) = self.next.take() else { return Ok(None) };
        let page: Page = self.client.send(&request).await?.json()?;
        request.query.retain(|(name, _)| !["at", "cursor"].contains(name));
        let next = |cursor| request.query("at", page.index).query("cursor", Some(cursor));
        self.next = page.next_cursor.as_ref().map(next);
        Ok(Some(page))
    }
}

/// Prints an export to stdout.
pub async fn export(args: ExportArgs) -> Result<Exit, CliError> {
    let prefix = args.prefix.unwrap_or_default();
    let first = Request::new(Method::GET, "/v1/kv").query("prefix", Some(&prefix));
    let first = first.query("at", args.at).timeout(args.client.timeout);
    if let Some(exit) = args.client.print_curl_if_requested(&first)? {
        return Ok(exit);
    }
    let client = args.client.client()?;
    let mut pages = Pages::new(&client, first);
    // On a terminal, the lines themselves show the progress.
    let mut progress = (!io::stdout().is_terminal()).then(|| Progress::keys("exporting", None));
    let (mut first_index, mut keys) = (None, 0);
    while let Some(page) = pages.next().await? {
        let (mut text, count) = (String::new(), page.items.len());
        if first_index.is_none() {
            let (format, cluster_id) = (FORMAT.to_owned(), page.cluster_id.clone());
            let (index, prefix) = (page.index.unwrap_or_default(), prefix.clone());
            text = to_line(&Header { format, version: VERSION, cluster_id, index, prefix });
            first_index = Some(index);
        }
        text.extend(KeyLine::from_page(page).map(|line| to_line(&line)));
        if !output::print_bytes(text.as_bytes()) {
            return Ok(Exit::Ok);
        }
        keys += count;
        if let Some(progress) = &mut progress {
            progress.advance(count);
        }
    }
    drop(progress);
    output::print_stderr(&format!("exported {keys} keys at index {}", first_index.unwrap_or(0)));
    output::print_line(END_LINE);
    Ok(Exit::Ok)
}

fn to_line(document: &impl Serialize) -> String {
    serde_json::to_string(document).unwrap_or_default() + "\n"
}
