//! Follows a stream and fails over when its node is lost.
//!
//! The stream resumes at the next index on another node, without duplicates or gaps. If that index
//! is no longer retained, the stream ends with an error.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::time::Instant;

use crate::client::{Client, Download, is_explicit_node_list};
use crate::error::{Error, RequestKind};
use crate::request::Request;
use bitacora_api::{InlineError, Problem};

/// The delay between attempts while no node responds.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// A node sends something at least every 5 s. After this time without data, the connection is lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);
/// The error after which the stream ends. Another node would hardly have older records.
const FATAL_ERROR_CODE: &str = "compacted";
/// The prefix of a data line in a server-sent event.
const SSE_DATA_PREFIX: &[u8] = b"data: ";

/// Changes of keys, or records of the log, as they come.
pub struct Feed<T> {
    lines: ResumableStream,
    parse: fn(&[u8]) -> serde_json::Result<Vec<T>>,
    pending: VecDeque<T>,
}

impl<T> Feed<T> {
    pub(crate) fn new(
        lines: ResumableStream,
        parse: fn(&[u8]) -> serde_json::Result<Vec<T>>,
    ) -> Self {
        Self {
            lines,
            parse,
            pending: VecDeque::new(),
        }
    }

    /// Waits for the next change or record. Fails if no node sends anything within the client's
    /// timeout; the next call tries to resume. This method is cancel safe.
    pub async fn next(&mut self) -> Result<T, Error> {
        loop {
            if let Some(next) = self.pending.pop_front() {
                return Ok(next);
            }
            let StreamEvent { url, text } = self.lines.next().await?;
            let bad = |error: serde_json::Error| Error::InvalidResponse {
                url,
                reason: error.to_string(),
            };
            self.pending.extend((self.parse)(&text).map_err(bad)?);
        }
    }
}

/// One JSON document of a stream.
pub struct StreamEvent {
    /// The node that sent it.
    pub url: String,
    /// The document.
    pub text: Bytes,
}

/// The index of a line, if it has one.
#[derive(Deserialize)]
struct EventIndex {
    index: Option<u64>,
}

/// The server-sent events of a stream, from whichever node sends them.
pub struct ResumableStream {
    client: Client,
    knows_all_members: bool,
    request: Request,
    next: Option<u64>,
    /// Lines not returned yet. The initial state is buffered until it is complete: if its node
    /// fails first, the next node starts over.
    pending: VecDeque<StreamEvent>,
    stream: Option<Download>,
    /// When the last stream was opened, and the next index at that time.
    opened: (Instant, Option<u64>),
    /// How many streams in a row have sent nothing.
    empty_streak: usize,
    /// When to give up, while no node sends anything.
    deadline: Option<Instant>,
}

impl ResumableStream {
    /// Creates the stream for `request`, starting at index `from`.
    pub fn new(client: Client, request: Request, from: Option<u64>) -> Self {
        Self {
            knows_all_members: is_explicit_node_list(client.urls()),
            client,
            request: request.header("Accept", Some("text/event-stream")),
            next: from,
            pending: VecDeque::new(),
            stream: None,
            opened: (Instant::now(), from),
            empty_streak: 0,
            deadline: None,
        }
    }

    /// The request that continues the stream.
    pub fn request(&self) -> Request {
        let mut request = self.request.clone();
        if self.next.is_some() {
            // These say where only the first stream begins.
            request
                .query
                .retain(|(name, _)| !["state", "from", "since"].contains(name));
        }
        request.query("from", self.next)
    }

    /// The next line: see [`Feed::next`].
    pub async fn next(&mut self) -> Result<StreamEvent, Error> {
        loop {
            if self.next.is_some()
                && let Some(line) = self.pending.pop_front()
            {
                return Ok(line);
            }
            match self.read().await {
                Ok(line) => self.pending.extend(line),
                Err(error) if error.is_transient() => self.fail_over(error).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// The next line of one node; `None` if it has no data.
    async fn read(&mut self) -> Result<Option<StreamEvent>, Error> {
        if self.stream.is_none() {
            self.knows_all_members = self.knows_all_members || self.client.discover_members().await;
            self.opened = (Instant::now(), self.next);
            self.stream = Some(self.client.download(&self.request(), IDLE_TIMEOUT).await?);
        }
        let Some(stream) = &mut self.stream else {
            return Ok(None);
        };
        let url = stream.url.clone();
        let Some(line) = stream.next_line().await? else {
            let reason = "closed the connection".to_owned();
            return Err(Error::ConnectionLost {
                url,
                reason,
                kind: RequestKind::Read,
            });
        };
        if !line.starts_with(SSE_DATA_PREFIX) {
            return Ok(None);
        }
        let text = line.slice(SSE_DATA_PREFIX.len()..);
        if let Ok(stream_error) = serde_json::from_slice(&text) {
            return Err(convert_stream_error(url, stream_error));
        }
        self.deadline = None;
        let bad = |reason| Error::InvalidResponse {
            url: url.clone(),
            reason,
        };
        let position = serde_json::from_slice::<EventIndex>(&text);
        if let Some(index) = position.map_err(|error| bad(error.to_string()))?.index {
            let after = index.saturating_add(1);
            if self.next.is_some_and(|next| after < next) {
                return Err(bad(format!("index {index} is out of order")));
            }
            self.next = Some(after);
        }
        Ok(Some(StreamEvent { url, text }))
    }

    /// Prepares to resume on another node. Returns the error once the deadline has passed.
    async fn fail_over(&mut self, error: Error) -> Result<(), Error> {
        self.stream = None;
        self.pending.clear();
        let (url, reason) = match &error {
            Error::Refused { problem, .. } => (None, problem.title.clone()),
            Error::ConnectionLost { url, reason, .. } => (Some(url), reason.clone()),
            other => (None, other.summary()),
        };
        let urls = &mut self.client.urls;
        // The node that failed is tried after all others.
        if let Some(at) = urls.iter().position(|other| Some(other) == url) {
            urls.rotate_left(at.saturating_add(1));
        }
        let (opened, before) = self.opened;
        let made_progress = self.next != before || opened.elapsed() > IDLE_TIMEOUT;
        self.empty_streak = if made_progress {
            0
        } else {
            self.empty_streak.saturating_add(1)
        };
        // One line for each node, and no more until something works again.
        if self.empty_streak <= urls.len() {
            let node = url.map_or_else(String::new, |url| format!("{url}: "));
            let resume = self
                .next
                .map_or_else(String::new, |next| format!(" at index {next}"));
            (self.client.on_warning)(&format!("-- {node}{reason}; resuming{resume}"));
        }
        let now = Instant::now();
        if now >= *self.deadline.get_or_insert(now + self.client.timeout) {
            self.deadline = None;
            return Err(error);
        }
        if self.empty_streak > 0 {
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
        Ok(())
    }
}

/// Converts the error line with which a node closed its stream.
fn convert_stream_error(url: String, InlineError { error, detail, .. }: InlineError) -> Error {
    let kind = RequestKind::Read;
    if error != FATAL_ERROR_CODE {
        return Error::ConnectionLost {
            url,
            reason: detail,
            kind,
        };
    }
    let title = format!("{url} has ended the stream");
    let problem = Problem {
        title,
        status: 410,
        detail,
        code: error,
        ..Problem::default()
    };
    Error::Refused {
        url,
        problem: Box::new(problem),
        body: String::new(),
        kind,
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::Method;

    #[test]
    fn stream_starts_with_state_and_resumes_at_index() {
        let request = Request::new(Method::GET, "/v1/watch").query("state", Some(true));
        let target = |from| {
            let client = Client::connect().unwrap();
            ResumableStream::new(client, request.clone(), from)
                .request()
                .target()
        };
        assert_eq!(target(None), "/v1/watch?state=true");
        assert_eq!(target(Some(9)), "/v1/watch?from=9");
    }

    #[tokio::test]
    async fn partial_initial_state_is_discarded_on_failover() {
        let failing = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls =
            [&failing, &healthy].map(|node| format!("http://{}", node.local_addr().unwrap()));
        let mut changes = Client::new(urls, Duration::from_secs(5)).unwrap().watch("");
        let serve = |node: TcpListener, text: &'static str| {
            let response = move || async move { ([("bitacora-node", "node1")], text) };
            axum::serve(node, Router::new().fallback(response))
        };
        let failing = serve(failing, "data: {\"state\":[{\"key\":\"deleted\"}]}\n\n");
        let all = "data: {\"state\":[{\"key\":\"kept\"}]}\n\ndata: {\"index\":9}\n\n";
        let healthy = serve(healthy, all);
        tokio::select! {
            first = changes.next() => assert_eq!(first.unwrap().item.key, "kept"),
            _ = async { failing.await } => panic!("the first node ended"),
            _ = async { healthy.await } => panic!("the second node ended"),
        }
    }

    #[test]
    fn stream_errors_are_transient_unless_history_is_pruned() {
        let convert_stream_error = |code: &str| {
            let stream_error = InlineError {
                error: code.to_owned(),
                detail: "Ask another node.".into(),
                ..InlineError::default()
            };
            convert_stream_error("http://a:5000".to_owned(), stream_error)
        };
        assert!(convert_stream_error("not_ready").is_transient());
        let gone = convert_stream_error("compacted");
        assert!(
            !gone.is_transient() && gone.to_string().contains("compacted"),
            "{gone}"
        );
    }
}
