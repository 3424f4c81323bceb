//! Follows a stream and fails over when its node is lost.
//!
//! The stream resumes at the next index on another node, without duplicates or gaps. If that index
//! is no longer retained, the stream ends with an error.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::time::Instant;

use crate::answers::{LastWords, Problem};
use crate::client::{Client, Download, are_chosen};
use crate::error::{Asked, Error};
use crate::request::Request;

/// The delay between attempts while no node responds.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// A node sends something at least every 5 s. After this time without data, the connection is lost.
const SILENCE_MAX: Duration = Duration::from_secs(12);
/// The errors after which the stream ends. Another node would hardly have older entries.
const GONE: [&str; 2] = ["log_trimmed", "changes_forgotten"];
/// The prefix of a data line in a server-sent event.
const DATA: &[u8] = b"data: ";

/// Changes of keys, or entries of the log, as they come.
pub struct Feed<T> {
    lines: Lines,
    parse: fn(&[u8]) -> serde_json::Result<Vec<T>>,
    waiting: VecDeque<T>,
}

impl<T> Feed<T> {
    pub(crate) fn new(lines: Lines, parse: fn(&[u8]) -> serde_json::Result<Vec<T>>) -> Self {
        Self { lines, parse, waiting: VecDeque::new() }
    }

    /// Waits for the next change or entry. Fails if no node sends anything within the client's
    /// timeout; the next call tries to resume. This method is cancel safe.
    pub async fn next(&mut self) -> Result<T, Error> {
        loop {
            if let Some(next) = self.waiting.pop_front() {
                return Ok(next);
            }
            let Line { url, text } = self.lines.next().await?;
            let bad = |error: serde_json::Error| Error::BadAnswer { url, why: error.to_string() };
            self.waiting.extend((self.parse)(&text).map_err(bad)?);
        }
    }
}

/// One JSON document of a stream.
pub struct Line {
    /// The node that sent it.
    pub url: String,
    /// The document.
    pub text: Bytes,
}

/// The index of a line, if it has one.
#[derive(Deserialize)]
struct Place {
    index: Option<u64>,
}

/// The server-sent events of a stream, from whichever node sends them.
pub struct Lines {
    client: Client,
    has_all: bool,
    request: Request,
    next: Option<u64>,
    /// Lines not returned yet. The initial state is buffered until it is complete: if its node
    /// fails first, the next node starts over.
    waiting: VecDeque<Line>,
    stream: Option<Download>,
    /// When the last stream was opened, and the next index at that time.
    opened: (Instant, Option<u64>),
    /// How many streams in a row have sent nothing.
    in_vain: usize,
    /// When to give up, while no node sends anything.
    until: Option<Instant>,
}

impl Lines {
    /// Creates the stream for `request`, starting at index `from`.
    pub fn new(client: Client, request: Request, from: Option<u64>) -> Self {
        Self {
            has_all: are_chosen(client.urls()),
            client,
            request: request.header("Accept", Some("text/event-stream")),
            next: from,
            waiting: VecDeque::new(),
            stream: None,
            opened: (Instant::now(), from),
            in_vain: 0,
            until: None,
        }
    }

    /// The request that continues the stream.
    pub fn request(&self) -> Request {
        let mut request = self.request.clone();
        if self.next.is_some() {
            // The initial state is requested only once.
            request.query.retain(|(name, _)| *name != "state");
        }
        request.query("from", self.next)
    }

    /// The next line: see [`Feed::next`].
    pub async fn next(&mut self) -> Result<Line, Error> {
        loop {
            if self.next.is_some()
                && let Some(line) = self.waiting.pop_front()
            {
                return Ok(line);
            }
            match self.read().await {
                Ok(line) => self.waiting.extend(line),
                Err(error) if error.may_pass() => self.change_node(error).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// The next line of one node; `None` if it has no data.
    async fn read(&mut self) -> Result<Option<Line>, Error> {
        if self.stream.is_none() {
            self.has_all = self.has_all || self.client.add_members().await;
            self.opened = (Instant::now(), self.next);
            self.stream = Some(self.client.download(&self.request(), SILENCE_MAX).await?);
        }
        let Some(stream) = &mut self.stream else { return Ok(None) };
        let url = stream.url.clone();
        let Some(line) = stream.next_line().await? else {
            let why = "closed the connection".to_owned();
            return Err(Error::Lost { url, why, asked: Asked::Read });
        };
        if !line.starts_with(DATA) {
            // A node that is up to date sends a comment now and then.
            self.until = self.until.filter(|_| !line.starts_with(b":"));
            return Ok(None);
        }
        let text = line.slice(DATA.len()..);
        if let Ok(words) = serde_json::from_slice(&text) {
            return Err(ended(url, words));
        }
        self.until = None;
        let bad = |why| Error::BadAnswer { url: url.clone(), why };
        let place = serde_json::from_slice::<Place>(&text);
        if let Some(index) = place.map_err(|error| bad(error.to_string()))?.index {
            let after = index.saturating_add(1);
            if self.next.is_some_and(|next| after < next) {
                return Err(bad(format!("index {index} is out of order")));
            }
            self.next = Some(after);
        }
        Ok(Some(Line { url, text }))
    }

    /// Prepares to resume on another node. Returns the error once the deadline has passed.
    async fn change_node(&mut self, error: Error) -> Result<(), Error> {
        self.stream = None;
        self.waiting.clear();
        let (url, why) = match &error {
            Error::Refused { problem, .. } => (None, problem.title.clone()),
            Error::Lost { url, why, .. } => (Some(url), why.clone()),
            other => (None, other.brief()),
        };
        let urls = &mut self.client.urls;
        // The node that failed is tried after all others.
        if let Some(at) = urls.iter().position(|other| Some(other) == url) {
            urls.rotate_left(at.saturating_add(1));
        }
        let (opened, before) = self.opened;
        let was_of_use = self.next != before || opened.elapsed() > SILENCE_MAX;
        self.in_vain = if was_of_use { 0 } else { self.in_vain.saturating_add(1) };
        // One line for each node, and no more until something works again.
        if self.in_vain <= urls.len() {
            let node = url.map_or_else(String::new, |url| format!("{url}: "));
            let resume = self.next.map_or_else(String::new, |next| format!(" at index {next}"));
            (self.client.notes)(&format!("-- {node}{why}; resuming{resume}"));
        }
        let now = Instant::now();
        if now >= *self.until.get_or_insert(now + self.client.timeout) {
            self.until = None;
            return Err(error);
        }
        if self.in_vain > 0 {
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
        Ok(())
    }
}

/// Converts the error line with which a node closed its stream.
fn ended(url: String, LastWords { error, detail }: LastWords) -> Error {
    let asked = Asked::Read;
    if !GONE.contains(&error.as_str()) {
        return Error::Lost { url, why: detail, asked };
    }
    let title = format!("{url} has ended the stream");
    let problem = Problem { title, status: 410, detail, code: error, ..Problem::default() };
    Error::Refused { url, problem: Box::new(problem), body: String::new(), asked }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::Method;

    #[test]
    fn a_stream_begins_with_the_keys_as_they_are_and_goes_on_at_an_index() {
        let request = Request::new(Method::GET, "/v1/watch").query("state", Some(true));
        let target = |from| {
            let client = Client::connect().unwrap();
            Lines::new(client, request.clone(), from).request().target()
        };
        assert_eq!(target(None), "/v1/watch?state=true");
        assert_eq!(target(Some(9)), "/v1/watch?from=9");
    }

    #[tokio::test]
    async fn the_keys_of_a_node_that_fails_before_it_has_sent_all_of_them_do_not_count() {
        let failing = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let whole = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [&failing, &whole].map(|node| format!("http://{}", node.local_addr().unwrap()));
        let mut changes = Client::new(urls, Duration::from_secs(5)).unwrap().watch("");
        let serve = |node: TcpListener, text: &'static str| {
            let answer = move || async move { ([("bitacora-node", "node1")], text) };
            axum::serve(node, Router::new().fallback(answer))
        };
        let failing = serve(failing, "data: {\"state\":[{\"key\":\"deleted\"}]}\n\n");
        let all = "data: {\"state\":[{\"key\":\"kept\"}]}\n\ndata: {\"index\":9}\n\n";
        let whole = serve(whole, all);
        tokio::select! {
            first = changes.next() => assert_eq!(first.unwrap().item.key, "kept"),
            _ = async { failing.await } => panic!("the first node ended"),
            _ = async { whole.await } => panic!("the second node ended"),
        }
    }

    #[test]
    fn another_node_helps_unless_no_node_keeps_the_next_entry() {
        let ended = |code: &str| {
            let words = LastWords { error: code.to_owned(), detail: "Ask another node.".into() };
            ended("http://a:5000".to_owned(), words)
        };
        assert!(ended("not_ready").may_pass());
        let gone = ended("log_trimmed");
        assert!(!gone.may_pass() && gone.to_string().contains("log_trimmed"), "{gone}");
    }
}
