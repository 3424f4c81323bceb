//! Logging: prints `tracing` events as JSON or text to standard error.
//!
//! `cli` starts this once per process. Code that logs never waits for the reader of standard error:
//! the lines go through a bounded queue to a separate thread, and are dropped and counted if the
//! queue is full. Never log values or tokens.
//!
//! # Invariants
//! - An event costs only its formatting and a short lock, never a write.
//! - At most [`QUEUE_BYTES`] of lines wait in the queue. Every lost line is counted.
//! - Dropping the guard waits until all lines are written, but at most for [`FLUSH_TIMEOUT`].

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bitacora_config::{LogFormat, LogLanguage, TelemetryConfig};
use bitacora_os::panic;
use bitacora_types::NodeName;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::{FilterExt, Targets, filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry};

use super::handles::Metrics;
use super::metrics::EventLevel;
use super::recorder::{Counter, Labeled};
use super::spanish::SpanishFormat;
use super::traces::{RequestLayer, current_trace};

/// Estimated size of what is added to an event.
const LINE_OVERHEAD_BYTES: usize = 80;
/// Maximum size of the waiting lines.
pub const QUEUE_BYTES: usize = 2 << 20;
/// How long the guard waits for the last lines to be written.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the log output could not start.
#[derive(Debug, thiserror::Error)]
pub enum DiagnosticsError {
    #[error("log_level must be a level or a filter, found {found:?}")]
    Filter {
        found: String,
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    #[error("cannot start the thread for the log output")]
    Thread(#[source] io::Error),
    #[error("the log output of this process has already started")]
    AlreadyStarted(#[source] tracing::subscriber::SetGlobalDefaultError),
}

/// Starts the log output of the process on standard error. Every line contains the name `node`;
/// use `None` if the process runs several nodes. `traces` receives the spans of requests. Keep the
/// guard until the process exits.
///
/// Also installs the panic hook, which logs each panic and aborts unless it may unwind.
///
/// # Errors
/// `log_level` is not a valid filter, the thread cannot be started, or this process has a log
/// output already.
pub fn start(
    config: &TelemetryConfig,
    node: Option<&NodeName>,
    metrics: &Metrics,
    traces: Option<RequestLayer>,
) -> Result<FlushGuard, DiagnosticsError> {
    let guard = FlushGuard::start(io::stderr(), metrics)?;
    let mut layers = vec![fmt_layer(config, node, &guard, metrics)?];
    layers.extend(traces);
    tracing::subscriber::set_global_default(Registry::default().with(layers))
        .map_err(DiagnosticsError::AlreadyStarted)?;
    let queue = Arc::clone(&guard.0);
    std::panic::set_hook(Box::new(move |info| on_panic(info, &queue)));
    Ok(guard)
}

/// Logs a panic, and aborts the process unless the panic may unwind. It runs before anything
/// unwinds, so a lock that the thread holds stays locked until the abort.
fn on_panic(info: &PanicHookInfo<'_>, queue: &Queue) {
    let may_unwind = panic::may_unwind();
    let backtrace = Some(Backtrace::capture())
        .filter(|backtrace| backtrace.status() == BacktraceStatus::Captured);
    tracing::error!(
        event = "panic",
        error = info.payload_as_str(),
        location = info.location().map(tracing::field::display),
        backtrace = backtrace.map(tracing::field::display),
        "a panic has aborted {}; please report this bug",
        if may_unwind {
            "one request"
        } else {
            "this node"
        }
    );
    if !may_unwind {
        queue.close();
        std::process::abort();
    }
}

/// Creates the layer that formats events as configured, queues the lines and counts the events.
fn fmt_layer(
    config: &TelemetryConfig,
    node: Option<&NodeName>,
    guard: &FlushGuard,
    metrics: &Metrics,
) -> Result<Box<dyn Layer<Registry> + Send + Sync>, DiagnosticsError> {
    // openraft logs every message and every retry, and bitacora logs what operators need to know.
    // So only errors of openraft are printed, unless the filter names openraft. Spaces in the
    // filter are allowed.
    let directives: String = config.log_level.split_whitespace().collect();
    let filter = format!("openraft=error,{directives}");
    let filter = filter
        .parse::<Targets>()
        .map_err(|source| DiagnosticsError::Filter {
            found: config.log_level.clone(),
            source,
        })?;
    // Spans go to the trace collector only. `and` takes the stricter of two level hints, and has
    // none if one side has none. TRACE restricts nothing, so the configured level stays the hint.
    // Without one, `tracing` would evaluate each `debug!` and `trace!` of all libraries.
    let filter =
        filter.and(filter_fn(|callsite| !callsite.is_span()).with_max_level_hint(Level::TRACE));
    let queue = Arc::clone(&guard.0);
    let events = metrics.output.log_events.clone();
    let is_json = match config.log_format {
        LogFormat::Auto => !io::stderr().is_terminal(),
        LogFormat::Json => true,
        LogFormat::Text => false,
    };
    let writer = LineWriter {
        queue,
        events,
        is_json,
        node: node.cloned(),
    };
    let printed = tracing_subscriber::fmt::layer().with_writer(writer);
    Ok(if is_json {
        printed
            .json()
            .flatten_event(true)
            .with_filter(filter)
            .boxed()
    } else if config.language == LogLanguage::Spanish {
        printed
            .with_ansi(false)
            .event_format(SpanishFormat)
            .with_filter(filter)
            .boxed()
    } else {
        printed
            .with_ansi(false)
            .with_target(false)
            .with_filter(filter)
            .boxed()
    })
}

/// When dropped, waits until the last lines are written.
#[must_use = "dropping the guard ends the log output"]
pub struct FlushGuard(Arc<Queue>);

impl FlushGuard {
    /// Starts the thread that writes the lines.
    fn start(
        mut sink: impl Write + Send + 'static,
        metrics: &Metrics,
    ) -> Result<Self, DiagnosticsError> {
        let dropped = metrics.output.log_lines_dropped.clone();
        let queue = Arc::new(Queue {
            state: Mutex::default(),
            changed: Condvar::new(),
            dropped,
        });
        let waiting = Arc::clone(&queue);
        let write = move || {
            while let Some(lines) = waiting.take() {
                // If standard error is closed, there is nowhere to report the error.
                let _ = sink.write_all(&lines);
                let _ = sink.flush();
            }
            waiting.lock().closed = true;
            waiting.changed.notify_all();
        };
        let thread = std::thread::Builder::new()
            .name("logging".to_owned())
            .spawn(write);
        thread.map_err(DiagnosticsError::Thread)?;
        Ok(Self(queue))
    }
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}

struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct QueueState {
    /// The waiting lines, concatenated.
    lines: Vec<u8>,
    closing: bool,
    closed: bool,
}

impl Queue {
    /// Not `os::lock`, because a `Condvar` needs the plain guard.
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the waiting lines are written. After the deadline they are lost.
    fn close(&self) {
        let mut state = self.lock();
        state.closing = true;
        self.changed.notify_all();
        drop(
            self.changed
                .wait_timeout_while(state, FLUSH_TIMEOUT, |state| !state.closed),
        );
    }

    /// Waits for lines and returns all of them; `None` when the queue is closed and empty.
    fn take(&self) -> Option<Vec<u8>> {
        let idle = |state: &mut QueueState| state.lines.is_empty() && !state.closing;
        let waited = self.changed.wait_while(self.lock(), idle);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        if state.lines.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut state.lines))
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.lines.len().saturating_add(line.len()) > QUEUE_BYTES || state.closing {
            self.dropped.increment();
            return;
        }
        state.lines.extend_from_slice(line);
        drop(state);
        self.changed.notify_all();
    }
}

/// Counts the events, and adds the node and the trace to each one. The subscriber writes one event
/// with one call.
struct LineWriter {
    queue: Arc<Queue>,
    events: Labeled<EventLevel, Counter>,
    is_json: bool,
    node: Option<NodeName>,
}

impl<'a> MakeWriter<'a> for LineWriter {
    type Writer = &'a LineWriter;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        match *event.level() {
            Level::ERROR => self.events.increment(EventLevel::Error),
            Level::WARN => self.events.increment(EventLevel::Warn),
            Level::INFO => self.events.increment(EventLevel::Info),
            _ => {}
        }
        self
    }
}

impl Write for &LineWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let mut line = Vec::with_capacity(event.len() + LINE_OVERHEAD_BYTES);
        let node = &self.node;
        let trace = current_trace();
        if self.is_json {
            line.push(b'{');
            // Node names and trace ids need no escaping.
            if let Some(node) = node {
                write!(line, "\"node\":\"{node}\",")?;
            }
            if let Some(trace) = trace {
                write!(line, "\"trace_id\":\"{trace}\",")?;
            }
            line.extend_from_slice(event.strip_prefix(b"{").unwrap_or(event));
        } else {
            if let Some(node) = node {
                write!(line, "{node} ")?;
            }
            line.extend_from_slice(event.strip_suffix(b"\n").unwrap_or(event));
            if let Some(trace) = trace {
                write!(line, " trace_id={trace}")?;
            }
            line.push(b'\n');
        }
        self.queue.push(&line);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metrics;
    use crate::traces::requests;

    #[derive(Clone, Default)]
    struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for SharedBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn printed(format: LogFormat, level: &str, log: impl FnOnce()) -> String {
        let out = SharedBuffer::default();
        let config = TelemetryConfig {
            log_level: level.to_owned(),
            log_format: format,
            ..TelemetryConfig::default()
        };
        let metrics = Metrics::new();
        let guard = FlushGuard::start(out.clone(), &metrics).unwrap();
        let node = "node1".parse().unwrap();
        let layers = vec![
            fmt_layer(&config, Some(&node), &guard, &metrics).unwrap(),
            requests::tests::collecting_layer().0,
        ];
        tracing::subscriber::with_default(Registry::default().with(layers), log);
        drop(guard);
        String::from_utf8(out.0.lock().unwrap().clone()).unwrap()
    }

    #[test]
    fn a_json_line_has_the_node_the_time_and_the_events_fields() {
        let text = printed(LogFormat::Json, "info", || {
            tracing::info!(term = 3, "this node leads");
            tracing::debug!("not asked for");
        });
        let line: serde_json::Value = serde_json::from_str(text.trim_end()).unwrap();
        assert_eq!(line["node"], "node1");
        assert_eq!(line["level"], "INFO");
        assert_eq!(line["message"], "this node leads");
        assert_eq!(line["term"], 3);
        assert!(line["timestamp"].as_str().unwrap().ends_with('Z'), "{text}");
        assert!(
            line["target"]
                .as_str()
                .unwrap()
                .starts_with("bitacora_telemetry::"),
            "{text}"
        );
    }

    #[test]
    fn a_line_about_a_recorded_request_has_its_trace() {
        let log = || {
            let request = requests::request_span("GET /v1/kv", None);
            let trace = request.in_scope(|| {
                tracing::warn!("one");
                current_trace().unwrap()
            });
            tracing::warn!(%trace, "two");
        };
        let text = printed(LogFormat::Json, "warn", log);
        let lines: Vec<serde_json::Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(lines[0]["trace_id"], lines[1]["trace"], "{text}");
        assert_eq!(lines[1]["trace_id"], serde_json::Value::Null, "{text}");
        let text = printed(LogFormat::Text, "warn", log);
        let ends = text
            .lines()
            .map(|line| line.contains(" trace_id="))
            .collect::<Vec<_>>();
        assert_eq!(ends, [true, false], "{text}");
    }

    #[test]
    fn max_level_hint_is_the_configured_level() {
        for (log_level, expected) in [("info", Level::INFO), ("warn,h2=debug", Level::DEBUG)] {
            let metrics = Metrics::new();
            let log_level = log_level.to_owned();
            let guard = FlushGuard::start(io::sink(), &metrics).unwrap();
            let config = TelemetryConfig {
                log_level,
                log_format: LogFormat::Json,
                ..TelemetryConfig::default()
            };
            let fmt_layer = fmt_layer(&config, None, &guard, &metrics).unwrap();
            let subscriber =
                Registry::default().with(vec![fmt_layer, requests::tests::collecting_layer().0]);
            assert_eq!(
                tracing::Subscriber::max_level_hint(&subscriber),
                Some(expected.into())
            );
        }
    }

    #[test]
    fn a_text_line_begins_with_the_node() {
        let text = printed(LogFormat::Text, "info,bitacora=warn", || {
            tracing::info!("filtered by module");
            tracing::warn!(peer = "node2", "no heartbeat");
        });
        assert!(text.starts_with("node1 20"), "{text}");
        assert!(
            text.contains("WARN") && text.contains("no heartbeat peer=\"node2\""),
            "{text}"
        );
        assert_eq!(text.lines().count(), 1, "{text}");
    }

    /// A writer that blocks until the test releases it.
    struct BlockedWriter(std::sync::mpsc::Receiver<()>);

    impl Write for BlockedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_for_a_stuck_reader_are_dropped_and_counted_and_nobody_waits() {
        let metrics = Metrics::new();
        let (release, stuck) = std::sync::mpsc::channel();
        let guard = FlushGuard::start(BlockedWriter(stuck), &metrics).unwrap();
        let line = [b'x'; 1 << 10];
        let fit = QUEUE_BYTES / line.len();
        for _ in 0..3 * fit {
            guard.0.push(&line);
        }
        let text = metrics.render();
        let dropped = text
            .lines()
            .find(|line| line.starts_with("bitacora_log_lines_dropped_total"));
        let dropped: usize = dropped
            .unwrap()
            .rsplit(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap();
        assert!((fit..=2 * fit).contains(&dropped), "{dropped}");
        drop(release);
        drop(guard);
    }

    #[test]
    fn events_are_counted_by_level_if_they_pass_the_filter() {
        let metrics = Metrics::new();
        let config = TelemetryConfig {
            log_level: "warn".to_owned(),
            log_format: LogFormat::Json,
            ..TelemetryConfig::default()
        };
        let guard = FlushGuard::start(io::sink(), &metrics).unwrap();
        let fmt_layer = fmt_layer(&config, None, &guard, &metrics).unwrap();
        tracing::subscriber::with_default(Registry::default().with(fmt_layer), || {
            tracing::info!("not asked for");
            tracing::warn!("one");
            tracing::error!("two");
            tracing::warn!("three");
        });
        drop(guard);
        let text = metrics.render();
        for (level, count) in [("info", 0), ("warn", 2), ("error", 1)] {
            let line = format!("bitacora_log_events_total{{level=\"{level}\"}} {count}\n");
            assert!(text.contains(&line), "{text}");
        }
    }

    #[test]
    fn an_invalid_filter_is_refused() {
        let config = TelemetryConfig {
            log_level: "a=b=c".to_owned(),
            log_format: LogFormat::Json,
            ..TelemetryConfig::default()
        };
        let metrics = Metrics::new();
        let guard = FlushGuard::start(io::sink(), &metrics).unwrap();
        let refused = fmt_layer(&config, None, &guard, &metrics).err().unwrap();
        assert!(matches!(refused, DiagnosticsError::Filter { .. }));
    }
}
