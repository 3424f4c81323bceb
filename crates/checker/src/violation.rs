//! Violations of the consistency rules, and their descriptions.

use serde::Serialize;

use super::history::{Action, Change, Condition, Operation, Outcome, VersionedValue};

/// The rule that is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    Flaw,
    Phantom,
    NotApplied,
    Lost,
    Duplicate,
    RealTime,
    Future,
    ReadAtIndex,
    Precondition,
    Term,
    Linearizability,
    LogShape,
    LogsDiffer,
    Replay,
}

impl Rule {
    /// A short description.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Flaw => "the history is malformed",
            Self::Phantom => "a value that no client wrote",
            Self::NotApplied => "a write happened, but was reported as not applied",
            Self::Lost => "an acknowledged write is lost",
            Self::Duplicate => "a write has two indexes, or two writes have the same index",
            Self::RealTime => "the order of the log contradicts the order in time",
            Self::Future => "a value was read before it was written",
            Self::ReadAtIndex => "a read contradicts its index",
            Self::Precondition => "a response contradicts the prior state of the key",
            Self::Term => "a later entry has a lower term",
            Self::Linearizability => "no order of the operations explains their responses",
            Self::LogShape => "a log has a gap or an entry twice",
            Self::LogsDiffer => "two nodes have different entries at one index",
            Self::Replay => "the log does not lead to what a read or a scan shows",
        }
    }
}

/// One contradiction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The rule that is broken.
    pub rule: Rule,
    /// The key, if the violation is about one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Explains the contradiction.
    pub says: String,
    /// The operations involved, by their number in the history.
    pub operations: Vec<usize>,
}

impl Violation {
    /// Creates a violation.
    pub fn new(
        rule: Rule,
        operations: impl IntoIterator<Item = usize>,
        says: impl Into<String>,
    ) -> Self {
        Self {
            rule,
            key: None,
            says: says.into(),
            operations: operations.into_iter().collect(),
        }
    }

    /// Adds the key that it is about, if there is one.
    #[must_use]
    pub fn with_key<'a>(mut self, key: impl Into<Option<&'a str>>) -> Self {
        self.key = key.into().map(str::to_owned);
        self
    }
}

/// Longer keys and values are truncated.
const DISPLAY_CHARS_MAX: usize = 60;

/// A key or value, escaped for a terminal and not too long.
pub(super) fn printable(text: &str) -> String {
    let mut out: String = text
        .chars()
        .take(DISPLAY_CHARS_MAX)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().nth(DISPLAY_CHARS_MAX).is_some() {
        out.push('…');
    }
    out
}

/// Describes an operation in one line: the client, the time, the request and the response.
pub fn describe_operation(number: usize, operation: &Operation) -> String {
    let Operation {
        client,
        node,
        call_ns,
        return_ns,
        action,
        outcome,
    } = operation;
    let via = node
        .as_ref()
        .map_or_else(String::new, |node| format!(" on {}", printable(node)));
    let request = match action {
        Action::Change(change) => describe_change(change),
        Action::Get { key, consistency } => {
            let kind = match consistency {
                super::Consistency::Linearizable => "get",
                super::Consistency::Stale => "stale get",
            };
            format!("{kind} {}", printable(key))
        }
    };
    format!(
        "#{number} client {client}{via}, {} to {} s: {request} -> {}",
        format_seconds(*call_ns),
        format_seconds(*return_ns),
        describe_outcome(outcome)
    )
}

/// A time in seconds, with six decimals.
pub(super) fn format_seconds(ns: u64) -> String {
    format!("{}.{:06}", ns / 1_000_000_000, ns / 1_000 % 1_000_000)
}

/// Describes a change.
pub(super) fn describe_change(change: &Change) -> String {
    match change {
        Change::Put {
            key,
            value,
            condition,
        } => {
            format!(
                "put {} = {}{}",
                printable(key),
                printable(value),
                describe_condition(*condition)
            )
        }
        Change::Delete { key, condition } => {
            format!(
                "delete {}{}",
                printable(key),
                describe_condition(*condition)
            )
        }
        Change::Write { pairs } => {
            let pair = |(key, value): &(String, String)| {
                format!("{} = {}", printable(key), printable(value))
            };
            let pairs: Vec<String> = pairs.iter().map(pair).collect();
            format!("write {}", pairs.join(", "))
        }
    }
}

fn describe_condition(condition: Condition) -> String {
    match condition {
        Condition::None => String::new(),
        Condition::Absent => " if absent".to_owned(),
        Condition::Present => " if it exists".to_owned(),
        Condition::ModifiedAt(index) => format!(" if last changed at {index}"),
    }
}

fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Changed {
            index,
            term,
            existed,
        } => {
            let before = match existed {
                Some(true) => ", the key existed",
                Some(false) => ", the key did not exist",
                None => "",
            };
            format!("done at index {index}, term {term}{before}")
        }
        Outcome::Read {
            index,
            found: Some(found),
        } => {
            let VersionedValue {
                value,
                modify_index,
            } = found;
            format!(
                "{}, changed at {modify_index}, read at index {index}",
                printable(value)
            )
        }
        Outcome::Read { index, found: None } => format!("no such key, read at index {index}"),
        Outcome::PreconditionFailed {
            actual: Some(actual),
        } => {
            format!("precondition failed: last changed at {actual}")
        }
        Outcome::PreconditionFailed { actual: None } => {
            "precondition failed: no such key".to_owned()
        }
        Outcome::NotApplied => "not applied".to_owned(),
        Outcome::Unknown => "unknown".to_owned(),
    }
}
