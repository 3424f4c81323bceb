//! The names of the files that the schedule writes. A file whose name differs from these forms in
//! any way is foreign.

use std::fmt;

use bitacora_os::clock::{parse_rfc3339, rfc3339};
use bitacora_types::{ClusterId, Index, TimelineId};
use itertools::Itertools;
use xxhash_rust::xxh3::xxh3_128;

/// All indexes are below this, so that they are exact in JavaScript, and their lease ids fit into
/// 63 bits.
pub(crate) const INDEX_LIMIT: u64 = 1 << 51;

const FULL_SUFFIX: &str = ".bitacora";
const FOLDER_SUFFIX: &str = ".segments";
const CLOSED_SUFFIX: &str = ".closed";
const SEGMENT_SUFFIX: &str = ".segment";

/// Names a run: the segments that one leader has written after an index, and perhaps a full backup
/// at that index. The runs of a timeline are ordered by their names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunName {
    pub timeline: TimelineId,
    /// Its position in its timeline.
    pub number: u32,
    /// The entry before its first segment.
    pub index: Index,
    /// The leader's clock when it began, rounded up to a second. 0 for [`NameForm::Hourly`].
    pub created_unix_ms: u64,
    pub form: NameForm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameForm {
    /// `INDEX-TIME-TIMELINE-NUMBER`.
    Current,
    /// `NUMBER-TIME-CLUSTER-TIMELINE-INDEX`, a generation of 0.3.0. Its number counts in the whole
    /// folder, and its timeline is a number too.
    Numbered { cluster: ClusterId, timeline: u32 },
    /// `CLUSTER-INDEX`, a full backup of 0.2.0.
    Hourly { cluster: ClusterId },
}

impl RunName {
    /// The number of the run with the entries that a leader has inherited. It is written before the
    /// lineage of its timeline, and closed after it.
    pub(crate) const INHERITED: u32 = 0;

    /// The name of its full backup.
    pub fn full(&self) -> String {
        format!("{self}{FULL_SUFFIX}")
    }

    /// The name of the folder of its segments.
    pub fn folder(&self) -> String {
        format!("{self}{FOLDER_SUFFIX}")
    }

    /// The name of the file that records its end.
    pub fn closed(&self) -> String {
        format!("{self}{CLOSED_SUFFIX}")
    }

    /// The path of the file with the size at which its full backup was read back, and was intact.
    pub(crate) fn verified(&self) -> String {
        format!("{}/verified", self.folder())
    }

    pub(crate) fn segment(&self, segment: SegmentName) -> String {
        format!("{}/{segment}", self.folder())
    }

    /// The inverse of [`Self::full`].
    pub fn of_full(name: &str) -> Option<Self> {
        Self::parse(name.strip_suffix(FULL_SUFFIX)?)
    }

    /// The inverse of [`Self::folder`].
    pub fn of_folder(name: &str) -> Option<Self> {
        Self::parse(name.strip_suffix(FOLDER_SUFFIX)?)
    }

    /// Like [`Self::of_full`], for a full backup that segments may follow.
    pub(crate) fn of_generation(name: &str) -> Option<Self> {
        Self::of_full(name).filter(|run| !matches!(run.form, NameForm::Hourly { .. }))
    }

    /// Whether a file with these fields in its header belongs to this run's writer.
    pub(crate) fn is_written_by(&self, cluster_id: &str, timeline: Option<TimelineId>) -> bool {
        match self.form {
            NameForm::Current => timeline == Some(self.timeline),
            NameForm::Numbered { cluster, .. } | NameForm::Hourly { cluster } => {
                cluster.to_string() == cluster_id
            }
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let name = match *text.split('-').collect_vec() {
            [index, time, timeline, number] => Self {
                timeline: TimelineId::parse(timeline)?,
                number: number.parse().ok()?,
                index: parse_index(index)?,
                created_unix_ms: parse_time(time)?,
                form: NameForm::Current,
            },
            [number, time, cluster, timeline, index] => Self {
                timeline: legacy_id(&format!("{cluster}-{timeline}")),
                number: number.parse().ok()?,
                index: parse_index(index)?,
                created_unix_ms: parse_time(time)?,
                form: NameForm::Numbered {
                    cluster: cluster.parse().ok()?,
                    timeline: timeline.parse().ok()?,
                },
            },
            [cluster, index] => Self {
                timeline: legacy_id(cluster),
                number: 0,
                index: parse_index(index)?,
                created_unix_ms: 0,
                form: NameForm::Hourly {
                    cluster: cluster.parse().ok()?,
                },
            },
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for RunName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.number;
        let index = self.index.get();
        // Some file systems allow no colon.
        let time = rfc3339(self.created_unix_ms)
            .replace(['-', ':'], "")
            .replace(".000", "");
        match self.form {
            NameForm::Current => write!(f, "{index:020}-{time}-{}-{number}", self.timeline),
            NameForm::Numbered { cluster, timeline } => {
                write!(f, "{number:06}-{time}-{cluster}-{timeline:06}-{index:020}")
            }
            NameForm::Hourly { cluster } => write!(f, "{cluster}-{index:020}"),
        }
    }
}

/// The id of a timeline of 0.2.0 or 0.3.0, from what the names of its files have in common.
fn legacy_id(common: &str) -> TimelineId {
    TimelineId::from_bytes(xxh3_128(common.as_bytes()).to_be_bytes())
}

/// Parses `20270131T235959Z`.
fn parse_time(text: &str) -> Option<u64> {
    let year = text.get(0..4)?;
    let month = text.get(4..6)?;
    let day_and_hour = text.get(6..11)?;
    let minute = text.get(11..13)?;
    let second_and_zone = text.get(13..16)?;
    parse_rfc3339(&format!(
        "{year}-{month}-{day_and_hour}:{minute}:{second_and_zone}"
    ))
}

fn parse_index(text: &str) -> Option<Index> {
    let index = text.parse().ok()?;
    (index < INDEX_LIMIT).then(|| Index::new(index))
}

/// Names a file with a [`Note`](super::Note).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoteName {
    /// `WRITER-RANDOM.lineage`.
    Lineage {
        writer: TimelineId,
        random: u64,
    },
    /// `WRITER-RANDOM.contest`.
    Contest {
        writer: TimelineId,
        random: u64,
    },
    /// `RANDOM.choice`.
    Choice {
        random: u64,
    },
    Closed(RunName),
}

impl NoteName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (stem, extension) = text.rsplit_once('.')?;
        let (writer, random) = stem.split_once('-').unwrap_or(("", stem));
        let writer = TimelineId::parse(writer);
        let random = u64::from_str_radix(random, 16).ok();
        let name = match extension {
            "lineage" => Self::Lineage {
                writer: writer?,
                random: random?,
            },
            "contest" => Self::Contest {
                writer: writer?,
                random: random?,
            },
            "choice" => Self::Choice { random: random? },
            _ => Self::Closed(RunName::parse(stem)?),
        };
        (name.to_string() == text).then_some(name)
    }

    /// The timeline whose leader has written it.
    pub(crate) const fn writer(&self) -> Option<TimelineId> {
        match self {
            Self::Lineage { writer, .. } | Self::Contest { writer, .. } => Some(*writer),
            Self::Closed(run) => Some(run.timeline),
            Self::Choice { .. } => None,
        }
    }
}

impl fmt::Display for NoteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lineage { writer, random } => write!(f, "{writer}-{random:016x}.lineage"),
            Self::Contest { writer, random } => write!(f, "{writer}-{random:016x}.contest"),
            Self::Choice { random } => write!(f, "{random:016x}.choice"),
            Self::Closed(run) => f.write_str(&run.closed()),
        }
    }
}

/// Whether this name, at the top level of a folder, is not foreign.
pub(crate) fn is_scheduled(name: &str) -> bool {
    RunName::of_full(name).is_some()
        || RunName::of_folder(name).is_some()
        || NoteName::parse(name).is_some()
}

/// `FIRST-LAST-EARLIEST-LATEST.segment`: the indexes and the times of its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// One above `last` if it has no entry.
    pub first: Index,
    pub last: Index,
    /// `None` if it has no entry, or is from 0.3.0.
    pub times: Option<TimeSpan>,
}

/// The lowest and the highest time of some entries, by the clocks of their leaders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeSpan {
    pub earliest_unix_ms: u64,
    pub latest_unix_ms: u64,
}

impl TimeSpan {
    /// `None` if there are no times.
    pub(crate) fn of(times_unix_ms: &[u64]) -> Option<Self> {
        Some(Self {
            earliest_unix_ms: *times_unix_ms.iter().min()?,
            latest_unix_ms: *times_unix_ms.iter().max()?,
        })
    }
}

impl SegmentName {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_suffix(SEGMENT_SUFFIX)?.split('-');
        let first = parse_index(parts.next()?)?;
        let last = parse_index(parts.next()?)?;
        let times: Vec<u64> = parts.map(str::parse).try_collect().ok()?;
        let name = Self {
            first,
            last,
            times: TimeSpan::of(&times),
        };
        let is_canonical = name.to_string() == text;
        (first <= last.next() && is_canonical).then_some(name)
    }

    pub(crate) fn has_entries(self) -> bool {
        self.first <= self.last
    }

    /// Whether it has the entry after `index`.
    pub(crate) fn continues(self, index: Index) -> bool {
        (self.first..=self.last).contains(&index.next())
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:020}", self.first.get(), self.last.get())?;
        if let Some(times) = self.times {
            write!(f, "-{}-{}", times.earliest_unix_ms, times.latest_unix_ms)?;
        }
        f.write_str(SEGMENT_SUFFIX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_forms_name_a_run() {
        let id = "ab".repeat(16);
        for text in [
            format!("00000000000000000042-20270131T235959Z-{id}-8.bitacora"),
            format!("000008-20270131T235959Z-{id}-000003-00000000000000000042.bitacora"),
        ] {
            let name = RunName::of_full(&text).unwrap();
            assert_eq!((name.number, name.index.get()), (8, 42));
            assert_eq!(rfc3339(name.created_unix_ms), "2027-01-31T23:59:59.000Z");
            assert_eq!(name.full(), text);
            for (from, to) in [
                ("8", "08"),
                ("T", "é"),
                ("ab", "AB"),
                ("000000000", "999999999"),
            ] {
                assert_eq!(RunName::of_full(&text.replacen(from, to, 1)), None, "{to}");
            }
        }
    }

    #[test]
    fn only_the_exact_forms_name_a_segment() {
        let parse = |first: u64, times| {
            SegmentName::parse(&format!("{first:020}-{:020}{times}.segment", 4))
        };
        assert!(!parse(5, "").unwrap().has_entries());
        assert_eq!(parse(4, "-7-9").unwrap().times, TimeSpan::of(&[9, 7]));
        for (first, times) in [(6, ""), (4, "-7"), (4, "-9-7"), (4, "-7-8-9")] {
            assert_eq!(parse(first, times), None, "{times}");
        }
    }
}
