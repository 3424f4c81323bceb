//! A note: a small file that records a fact about the folder, and never changes. It consists of a
//! header.

use std::io::{self, BufRead};

use bitacora_state::command::Format;
use bitacora_types::{Index, Timeline, TimelineEnd, TimelineId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{BackupError, decode_header, encode_header, expect_end, read_header_lines};

pub(super) const FORMAT: &str = "bitacora-note";
/// A note with twice as many timelines is still short enough to be read.
pub(crate) const NOTE_TIMELINES_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Note {
    Lineage(LineageNote),
    /// These timelines and their ancestors are no successors of the writer, which still led.
    Contest(Vec<TimelineId>),
    Choice(Choice),
    Closed(Closed),
}

/// What a leader has added to the lineage of a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LineageNote {
    pub(crate) cluster_id: String,
    /// Its timeline and its ancestors, as far as the folder lacked them.
    pub(crate) timelines: Vec<Timeline>,
    /// Where their parents ended in the folder.
    pub(crate) ends: Vec<TimelineEnd>,
}

/// An operator has said which head counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Choice {
    pub(crate) head: TimelineId,
    pub(crate) rejected: Vec<TimelineId>,
    /// The file names of the earlier choices.
    pub(crate) replaces: Vec<String>,
}

/// The end of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Closed {
    pub(crate) end: Index,
    /// Whether the folder already had the next run of its leader.
    pub(crate) is_continued: bool,
}

impl Note {
    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        // An older release would ignore the removals.
        let format = match self {
            Self::Lineage(note) if note.timelines.iter().any(Timeline::has_removals) => {
                Format::PASTS
            }
            _ => Format::TIMELINES,
        };
        encode_header(FORMAT, format, self)
    }

    pub(crate) fn decode(mut reader: impl BufRead) -> Result<Self, BackupError> {
        let note = decode_header(FORMAT, &read_header_lines(&mut reader)?)?;
        expect_end(reader)?;
        Ok(note)
    }
}
