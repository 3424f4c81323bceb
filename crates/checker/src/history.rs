//! The history of a run: timed requests and responses, and the final logs and keys of the nodes.
//!
//! As text, a history has one JSON document per line. If a run was cut short, everything before
//! that can still be read, and `grep` finds an operation.

use serde::{Deserialize, Serialize};

/// The version of the text form.
pub const VERSION: u64 = 1;

/// Everything that was observed of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// Describes the run.
    pub head: RunInfo,
    /// All requests, in any order. A verdict uses their positions in this list as numbers.
    pub operations: Vec<Operation>,
    /// The logs that the nodes showed.
    pub logs: Vec<NodeLog>,
    /// The keys that the nodes showed.
    pub scans: Vec<Scan>,
    /// Other events, such as faults and elections. They are shown, but not checked.
    pub events: Vec<Event>,
}

/// Describes a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunInfo {
    /// The version of the text form.
    pub version: u64,
    /// The name of the run.
    #[serde(default)]
    pub run: String,
    /// The first index that can have an entry of this run. A log that begins there or earlier is
    /// complete. `None` if that is not known; then the log is not replayed.
    #[serde(default)]
    pub log_from: Option<u64>,
}

impl Default for RunInfo {
    fn default() -> Self {
        Self {
            version: VERSION,
            run: String::new(),
            log_from: None,
        }
    }
}

/// One request and its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client. It sends one request after the other.
    pub client: u64,
    /// The target node, if a reader needs to know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The time just before the request was sent, in nanoseconds of the observer's monotonic clock.
    pub call_ns: u64,
    /// The time just after the response arrived, or when the client gave up.
    pub return_ns: u64,
    /// The request.
    pub action: Action,
    /// The response.
    pub outcome: Outcome,
}

/// A request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Changes keys.
    Change(Change),
    /// Reads a key.
    Get {
        key: String,
        consistency: Consistency,
    },
}

/// The consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// The read sees everything that was acknowledged before it was sent.
    Linearizable,
    /// The read returns the data of the serving node. This data may be old.
    Stale,
}

/// A change, as a client requests it or as an entry of the log has it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Sets a key.
    Put {
        key: String,
        /// The value. No other write of the history has the same value.
        value: String,
        /// What must hold for the change to happen.
        #[serde(default, skip_serializing_if = "Condition::is_none")]
        condition: Condition,
    },
    /// Removes a key. The key need not exist.
    Delete {
        key: String,
        /// What must hold for the change to happen.
        #[serde(default, skip_serializing_if = "Condition::is_none")]
        condition: Condition,
    },
    /// Sets several keys in one entry, each key once.
    Write {
        /// Keys and values.
        pairs: Vec<(String, String)>,
    },
}

impl Change {
    /// Each key with its new value; `None` if the key is removed.
    pub fn effects(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let single = match self {
            Self::Put { key, value, .. } => Some((key.as_str(), Some(value.as_str()))),
            Self::Delete { key, .. } => Some((key.as_str(), None)),
            Self::Write { .. } => None,
        };
        let pairs = match self {
            Self::Write { pairs } => pairs.as_slice(),
            Self::Put { .. } | Self::Delete { .. } => &[],
        };
        let several = pairs
            .iter()
            .map(|(key, value)| (key.as_str(), Some(value.as_str())));
        single.into_iter().chain(several)
    }

    /// What must hold for the change to happen.
    pub const fn condition(&self) -> Condition {
        match self {
            Self::Put { condition, .. } | Self::Delete { condition, .. } => *condition,
            Self::Write { .. } => Condition::None,
        }
    }
}

/// What must hold for a key, so that a change happens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Nothing.
    #[default]
    None,
    /// The key does not exist (`If-None-Match: *`).
    Absent,
    /// The key exists (`If-Match: *`).
    Present,
    /// The key was last changed at this index (`If-Match: "42"`).
    ModifiedAt(u64),
}

impl Condition {
    /// Whether there is no condition.
    pub const fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    /// Whether it holds for a key that was last changed at this index; `None` if the key does not
    /// exist.
    pub const fn holds(self, modified: Option<u64>) -> bool {
        match (self, modified) {
            (Self::None, _) | (Self::Absent, None) | (Self::Present, Some(_)) => true,
            (Self::ModifiedAt(expected), Some(at)) => expected == at,
            (Self::Absent, Some(_)) | (Self::Present | Self::ModifiedAt(_), None) => false,
        }
    }
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The change happened.
    Changed {
        /// The index of its entry in the log.
        index: u64,
        /// The term of its entry.
        term: u64,
        /// Whether the key existed before, if the response says so. Never set for a `Write`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        existed: Option<bool>,
    },
    /// The key was read.
    Read {
        /// The applied index of the state that was read.
        index: u64,
        /// The value and its index, if the key exists.
        found: Option<VersionedValue>,
    },
    /// The change did not happen, because its condition did not hold.
    PreconditionFailed {
        /// The index of the key's last change; `None` if the key does not exist.
        actual: Option<u64>,
    },
    /// Nothing happened and nothing will.
    NotApplied,
    /// For a change: it may happen once, at any time after the call, or never. For a read: no
    /// response.
    Unknown,
}

/// A key that exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedValue {
    pub value: String,
    /// The index of its last change.
    pub modify_index: u64,
}

/// The log that a node shows, in the order in which its entries arrived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeLog {
    pub node: String,
    pub entries: Vec<Entry>,
}

/// One entry of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub index: u64,
    /// The term of the leader that added it.
    pub term: u64,
    /// The change; `None` if the entry has changed no key of this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
}

/// All keys of the run on one node, at one index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    pub node: String,
    /// The applied index of the state that was read.
    pub index: u64,
    /// The keys, in any order.
    pub items: Vec<ScannedKey>,
}

/// A key in a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedKey {
    pub key: String,
    pub value: String,
    /// The index of its last change.
    pub modify_index: u64,
    /// The index at which it was created, if it is to be checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_index: Option<u64>,
    /// How many times it was set since then, if that is to be checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// An event that helps to understand the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time, by the clock of the operations.
    pub at_ns: u64,
    /// What happened.
    pub what: String,
}

/// A line of the text form.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Head(RunInfo),
    Operation(Operation),
    Log { node: String, entry: Entry },
    Scan(Scan),
    Event(Event),
}

/// Why a text is not a valid history.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("line {line}: {source}")]
    Line {
        line: usize,
        source: serde_json::Error,
    },
    #[error("it does not begin with the head of a history")]
    MissingHead,
    #[error("it has version {0}, but this bitacora reads only version {VERSION}")]
    Version(u64),
}

impl History {
    /// The lines of the text form, without line ends.
    ///
    /// # Errors
    /// An item is an error if `serde_json` cannot serialize that line.
    pub fn to_lines(&self) -> impl Iterator<Item = serde_json::Result<String>> {
        let head = std::iter::once(Line::Head(self.head.clone()));
        let operations = self.operations.iter().cloned().map(Line::Operation);
        let logs = self.logs.iter().flat_map(|NodeLog { node, entries }| {
            entries.iter().map(move |entry| Line::Log {
                node: node.clone(),
                entry: entry.clone(),
            })
        });
        let scans = self.scans.iter().cloned().map(Line::Scan);
        let events = self.events.iter().cloned().map(Line::Event);
        let lines = head
            .chain(operations)
            .chain(logs)
            .chain(scans)
            .chain(events);
        lines.map(|line| serde_json::to_string(&line))
    }

    /// Reads the text form. A last line without a line end was cut off, so it is ignored.
    ///
    /// # Errors
    /// A line is not valid, the text does not begin with a head, or it has another version than
    /// [`VERSION`].
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let mut history = Self::default();
        let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
        let lines = complete
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.trim().is_empty());
        let mut has_head = false;
        for (number, line) in lines {
            let unreadable = |source| ParseError::Line {
                line: number.saturating_add(1),
                source,
            };
            match serde_json::from_str::<Line>(line).map_err(unreadable)? {
                Line::Head(head) if head.version != VERSION => {
                    return Err(ParseError::Version(head.version));
                }
                Line::Head(head) => {
                    history.head = head;
                    has_head = true;
                }
                _ if !has_head => return Err(ParseError::MissingHead),
                Line::Operation(operation) => history.operations.push(operation),
                Line::Log { node, entry } => history.push_entry(node, entry),
                Line::Scan(scan) => history.scans.push(scan),
                Line::Event(event) => history.events.push(event),
            }
        }
        if has_head {
            Ok(history)
        } else {
            Err(ParseError::MissingHead)
        }
    }

    fn push_entry(&mut self, node: String, entry: Entry) {
        match self.logs.iter_mut().find(|log| log.node == node) {
            Some(log) => log.entries.push(entry),
            None => self.logs.push(NodeLog {
                node,
                entries: vec![entry],
            }),
        }
    }
}
