//! The names of the files that the schedule writes. A file whose name differs from these forms in
//! any way is foreign.

use std::fmt;

use bitacora_os::clock::{parse_rfc3339, rfc3339};
use bitacora_types::Index;
use itertools::Itertools;

/// All indexes are below this, so that they are exact in JavaScript, and their lease ids fit into
/// 63 bits.
pub(crate) const INDEX_LIMIT: u64 = 1 << 51;

const FULL_SUFFIX: &str = ".bitacora";
const FOLDER_SUFFIX: &str = ".segments";
const SEGMENT_SUFFIX: &str = ".segment";
const CLUSTER_ID_LEN: usize = 32;

/// `NUMBER-TIME-CLUSTER-TIMELINE-INDEX`. Names are ordered by their numbers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GenerationName {
    pub number: u32,
    /// The leader's clock when it began, rounded up to a second.
    pub created_unix_ms: u64,
    pub cluster_id: String,
    /// The number of the first generation of its timeline.
    pub timeline: u32,
    /// The last entry in its full backup.
    pub index: Index,
}

impl GenerationName {
    /// The name of its full backup.
    pub fn full(&self) -> String {
        format!("{self}{FULL_SUFFIX}")
    }

    /// The name of the folder of its segments.
    pub fn folder(&self) -> String {
        format!("{self}{FOLDER_SUFFIX}")
    }

    /// The inverse of [`Self::full`].
    pub fn of_full(name: &str) -> Option<Self> {
        Self::parse(name.strip_suffix(FULL_SUFFIX)?)
    }

    pub(crate) fn of_folder(name: &str) -> Option<Self> {
        Self::parse(name.strip_suffix(FOLDER_SUFFIX)?)
    }

    pub(crate) fn shares_timeline(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id && self.timeline == other.timeline
    }

    fn parse(text: &str) -> Option<Self> {
        let (number, time, cluster_id, timeline, index) = text.split('-').collect_tuple()?;
        let name = Self {
            number: number.parse().ok()?,
            created_unix_ms: parse_time(time)?,
            cluster_id: cluster_id.to_owned(),
            timeline: timeline.parse().ok()?,
            index: parse_index(index)?,
        };
        let has_successor = name.number < u32::MAX;
        let is_canonical = name.to_string() == text;
        (has_successor && is_canonical && is_cluster_id(cluster_id)).then_some(name)
    }
}

impl fmt::Display for GenerationName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            number,
            created_unix_ms,
            cluster_id,
            timeline,
            index,
        } = self;
        // Some file systems allow no colon.
        let time = rfc3339(*created_unix_ms)
            .replace(['-', ':'], "")
            .replace(".000", "");
        write!(
            f,
            "{number:06}-{time}-{cluster_id}-{timeline:06}-{:020}",
            index.get()
        )
    }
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

fn is_cluster_id(text: &str) -> bool {
    text.len() == CLUSTER_ID_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Parses `CLUSTER-INDEX.bitacora`, the name that release 0.2.0 gave to its hourly backups, and
/// returns the index. `None` for a backup of another cluster.
pub(crate) fn parse_hourly_name(name: &str, cluster_id: &str) -> Option<Index> {
    let index = name
        .strip_prefix(cluster_id)?
        .strip_prefix('-')?
        .strip_suffix(FULL_SUFFIX)?;
    parse_index(index).filter(|parsed| format!("{:020}", parsed.get()) == index)
}

/// `FIRST-LAST.segment`: the indexes of its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    pub first: Index,
    pub last: Index,
}

impl SegmentName {
    pub fn parse(text: &str) -> Option<Self> {
        let (first, last) = text.strip_suffix(SEGMENT_SUFFIX)?.split_once('-')?;
        let name = Self {
            first: parse_index(first)?,
            last: parse_index(last)?,
        };
        // In the name of an empty segment, `first` is one above `last`.
        let is_range = name.first <= name.last.next();
        let is_canonical = name.to_string() == text;
        (is_range && is_canonical).then_some(name)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:020}-{:020}{SEGMENT_SUFFIX}",
            self.first.get(),
            self.last.get()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_form_is_a_name() {
        let cluster = "ab".repeat(16);
        let text =
            format!("000008-20270131T235959Z-{cluster}-000003-00000000000000000042.bitacora");
        let name = GenerationName::of_full(&text).unwrap();
        assert_eq!((name.number, name.timeline, name.index.get()), (8, 3, 42));
        assert_eq!(rfc3339(name.created_unix_ms), "2027-01-31T23:59:59.000Z");
        assert_eq!(name.full(), text);
        for (from, to) in [
            ("000008", "8"),
            ("T", "é"),
            ("ab", "x"),
            ("-000000000", "-999999999"),
        ] {
            assert_eq!(
                GenerationName::of_full(&text.replacen(from, to, 1)),
                None,
                "{to}"
            );
        }
        let segment = |first, last| SegmentName {
            first: Index::new(first),
            last: Index::new(last),
        };
        assert_eq!(
            SegmentName::parse(&segment(5, 4).to_string()),
            Some(segment(5, 4))
        );
        assert_eq!(SegmentName::parse(&segment(6, 4).to_string()), None);
    }
}
