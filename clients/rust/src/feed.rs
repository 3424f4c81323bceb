//! Follows a stream and fails over when its node is lost.
//!
//! The stream resumes at the next index on another node, without duplicates or gaps. If that index
//! is no longer retained, or belongs to an unrelated cluster, the stream ends with an error.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::time::Instant;

use crate::client::{Client, Download, is_explicit_node_list};
use crate::error::{Error, RequestKind};
use crate::request::Request;
use bitacora_api_types::{ErrorCode, InlineError, Problem};

/// The delay between attempts while no node responds.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// A node sends something at least every 5 s. After this time without data, the connection is lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);
/// The header that names the history to which the indexes of a response belong.
pub const HISTORY_ID_HEADER: &str = "bitacora-history-id";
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

    /// Waits for the next change or record. This method is cancel safe.
    ///
    /// # Errors
    /// Fails with a [transient](Error::is_transient) error if no node sends anything within the
    /// client's timeout; the next call tries to resume. Returns [`Error::Refused`] if a node
    /// refuses the request, no longer retains the next record or belongs to an unrelated cluster, and [`Error::InvalidResponse`] if
    /// an event is malformed or out of order.
    pub async fn next(&mut self) -> Result<T, Error> {
        loop {
            if let Some(next) = self.pending.pop_front() {
                return Ok(next);
            }
            let StreamEvent { url, text } = self.lines.next().await?;
            let events = (self.parse)(&text).map_err(|error| Error::InvalidResponse {
                url,
                reason: error.to_string(),
            })?;
            self.pending.extend(events);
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
    /// The index at which the stream resumes. `None` until a line has had an index.
    next: Option<u64>,
    /// The history to which `next` belongs.
    history_id: Option<String>,
    /// Lines not returned yet. The initial state is buffered until it is complete: if its node
    /// fails first, the next node starts over.
    pending: VecDeque<StreamEvent>,
    stream: Option<Download>,
    /// When the last stream was opened.
    opened_at: Instant,
    /// The value of `next` at that time.
    next_when_opened: Option<u64>,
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
            history_id: None,
            pending: VecDeque::new(),
            stream: None,
            opened_at: Instant::now(),
            next_when_opened: from,
            empty_streak: 0,
            deadline: None,
        }
    }

    /// Makes the stream fail unless its first index belongs to this history.
    #[must_use]
    pub fn with_history_id(self, history_id: Option<String>) -> Self {
        Self { history_id, ..self }
    }

    /// Its client, which has the members that the stream has discovered, and tries a node that has
    /// failed last.
    pub fn into_client(self) -> Client {
        self.client
    }

    /// The request that continues the stream.
    pub fn request(&self) -> Request {
        let mut request = self.request.clone();
        if self.next.is_some() {
            // These say where only the first stream begins.
            request
                .query
                .retain(|(name, _)| !["state", "from", "since"].contains(name));
            request = request.query("history_id", self.history_id.as_ref());
        }
        request.query("from", self.next)
    }

    /// Waits for the next line. This method is cancel safe.
    ///
    /// # Errors
    /// Fails like [`Feed::next`].
    pub async fn next(&mut self) -> Result<StreamEvent, Error> {
        loop {
            if self.next.is_some()
                && let Some(line) = self.pending.pop_front()
            {
                return Ok(line);
            }
            match self.read_and_advance().await {
                Ok(line) => self.pending.extend(line),
                Err(error) if error.is_transient() => self.fail_over(error).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens a stream if none is open, reads one line, and advances the index at which to resume.
    /// Returns `None` if it is not a data line.
    async fn read_and_advance(&mut self) -> Result<Option<StreamEvent>, Error> {
        if self.stream.is_none() {
            if !self.knows_all_members {
                self.knows_all_members = self.client.discover_members().await;
            }
            self.opened_at = Instant::now();
            self.next_when_opened = self.next;
            let stream = self.client.download(&self.request(), IDLE_TIMEOUT).await?;
            self.history_id = stream.header(HISTORY_ID_HEADER).map(str::to_owned);
            self.stream = Some(stream);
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
        // The status was sent when the stream began, so a later error arrives as an event.
        if let Ok(stream_error) = serde_json::from_slice(&text) {
            return Err(convert_stream_error(url, stream_error));
        }
        // A node is sending again, so the next failure gets the full timeout.
        self.deadline = None;
        let event = StreamEvent { url, text };
        self.advance_past(&event)?;
        Ok(Some(event))
    }

    /// Moves the index at which the stream resumes past `event`, if that has an index.
    fn advance_past(&mut self, event: &StreamEvent) -> Result<(), Error> {
        let invalid = |reason| Error::InvalidResponse {
            url: event.url.clone(),
            reason,
        };
        let EventIndex { index } =
            serde_json::from_slice(&event.text).map_err(|error| invalid(error.to_string()))?;
        let Some(index) = index else {
            return Ok(());
        };
        let after = index.saturating_add(1);
        if self.next.is_some_and(|next| after < next) {
            return Err(invalid(format!("index {index} is out of order")));
        }
        self.next = Some(after);
        Ok(())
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
        if let Some(position) = urls.iter().position(|other| Some(other) == url) {
            urls.rotate_left(position.saturating_add(1));
        }

        // A stream that outlived the idle timeout has received data, even if no index was new.
        let made_progress =
            self.next != self.next_when_opened || self.opened_at.elapsed() > IDLE_TIMEOUT;
        self.empty_streak = if made_progress {
            0
        } else {
            self.empty_streak.saturating_add(1)
        };
        // Warns once for each node, and then stays silent until a stream makes progress.
        if self.empty_streak <= urls.len() {
            let node = url.map_or_else(String::new, |url| format!("{url}: "));
            let resume = self
                .next
                .map_or_else(String::new, |next| format!(" at index {next}"));
            (self.client.on_warning)(&format!("-- {node}{reason}; resuming{resume}"));
        }

        let now = Instant::now();
        let deadline = *self.deadline.get_or_insert(now + self.client.timeout);
        if now >= deadline {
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
fn convert_stream_error(url: String, stream_error: InlineError) -> Error {
    let InlineError { error, detail, .. } = stream_error;
    let kind = RequestKind::Read;
    // Only this error ends the stream: another node would hardly have older records.
    if error != ErrorCode::Compacted {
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
        let convert_stream_error = |code| {
            let stream_error = InlineError {
                error: code,
                detail: "Ask another node.".into(),
                ..InlineError::default()
            };
            convert_stream_error("http://a:5000".to_owned(), stream_error)
        };
        assert!(convert_stream_error(ErrorCode::NotReady).is_transient());
        let gone = convert_stream_error(ErrorCode::Compacted);
        assert!(
            !gone.is_transient() && gone.to_string().contains("compacted"),
            "{gone}"
        );
    }
}
