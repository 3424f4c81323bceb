//! The lineage of the backups of 0.2.0 and 0.3.0, which have recorded none.
//!
//! Each of their timelines supersedes the one before, in the order of 0.3.0. So the head is what
//! that release would restore. The first leader that continues them writes this lineage down.

use bitacora_types::{ClusterId, Index, Timeline, TimelineEnd, TimelineId, TimelineOrigin};
use itertools::Itertools;

use super::{Catalog, Run, Unreadable};
use crate::Error;

/// The hourly backups of one cluster, or a series of generations.
struct LegacyTimeline {
    id: TimelineId,
    cluster: Option<ClusterId>,
    /// The entry before its first run.
    index: Index,
    is_hourly: bool,
    end: Index,
    /// Whether the volumes were rolled back before it began.
    is_forked: bool,
}

impl LegacyTimeline {
    /// Whether its cluster has had all entries of `previous`, or was restored from them.
    fn continues(&self, previous: &Self) -> bool {
        let is_same_cluster = self.cluster == previous.cluster;
        let begins_later =
            self.index > previous.end || (is_same_cluster && self.index == previous.end);
        begins_later && !self.is_forked
    }

    /// Whether its cluster has returned to 0.2.0, and has written `previous` later.
    fn is_overtaken_by(&self, previous: &Self) -> bool {
        previous.is_hourly && self.cluster == previous.cluster && previous.end > self.end
    }
}

impl Catalog {
    /// The last run of each timeline of an older release, the oldest timeline first.
    fn last_legacy_runs(&self) -> impl DoubleEndedIterator<Item = &Run> {
        let last_runs = self.runs.values().filter_map(|runs| runs.last());
        last_runs
            .filter(|run| run.inferred_cluster.is_some())
            .sorted_by_cached_key(|run| (run.name.number, self.taken_unix_ms(run)))
    }

    /// The modification time of an hourly backup changes when it is copied, so its header decides.
    fn taken_unix_ms(&self, run: &Run) -> u64 {
        if run.is_single()
            && let Some(full) = &run.full
            && let Ok(header) = self.folder.read_header(full)
        {
            return header.created_unix_ms;
        }
        run.created_unix_ms()
    }

    /// The last run that this cluster has written before its upgrade.
    pub(crate) fn last_legacy_run(&self, cluster: ClusterId) -> Option<&Run> {
        self.last_legacy_runs()
            .rfind(|run| run.inferred_cluster == Some(cluster))
    }

    /// The timelines that the lineage has, but no note.
    pub(crate) fn unrecorded_timelines(&self) -> impl Iterator<Item = &Timeline> {
        let ids = self.inferred.iter();
        ids.filter_map(|id| self.lineage.timeline(*id))
    }

    /// A warning if it is only inferred that `head` has replaced the other backups.
    pub(crate) fn doubt_about(&self, head: TimelineId) -> Option<&'static str> {
        let root = self.lineage.ancestors(head).last()?.timeline?;
        let is_doubtful = root.origin == TimelineOrigin::Legacy
            && root.parent.is_none()
            && !root.superseded.is_empty();
        is_doubtful.then_some(
            "warning: this head does not continue the earlier backups of 0.2.0 or 0.3.0. If its \
             cluster has started empty by mistake, `bitacora backup list` shows the other heads",
        )
    }

    pub(super) fn infer_legacy_lineage(&mut self) {
        let mut previous = None;
        for id in self
            .last_legacy_runs()
            .map(|run| run.name.timeline)
            .collect_vec()
        {
            match self.read_legacy(id) {
                Ok(Some(current)) => {
                    if self.lineage.timeline(id).is_none() {
                        self.lineage
                            .add_timeline(&link(&current, previous.as_ref()));
                        self.inferred.push(id);
                    }
                    previous = Some(current);
                }
                Ok(None) => drop(self.runs.remove(&id)),
                Err(error) => self.unreadable.push(Unreadable {
                    writer: Some(id),
                    error,
                }),
            }
        }
    }

    /// `None` if the timeline was claimed, but never had any data.
    fn read_legacy(&self, id: TimelineId) -> Result<Option<LegacyTimeline>, Error> {
        let runs = self.runs_of(id);
        let Some(first) = runs.first() else {
            return Ok(None);
        };
        let name = &first.name;
        let exists = |path: String| self.folder.find(&path).map(|object| object.is_some());
        let timeline = LegacyTimeline {
            id,
            cluster: first.inferred_cluster,
            index: name.index,
            is_hourly: first.is_single(),
            end: runs.iter().map(|run| run.end).fold(name.index, Index::max),
            is_forked: exists(format!("{}/forked", name.folder()))?,
        };
        let has_data = timeline.end > name.index || runs.iter().any(|run| run.full.is_some());
        let counts = has_data || timeline.is_forked || exists(name.verified())?;
        Ok(counts.then_some(timeline))
    }
}

fn link(current: &LegacyTimeline, previous: Option<&LegacyTimeline>) -> Timeline {
    let mut timeline = Timeline {
        id: current.id,
        first: current.index.next(),
        parent: None,
        origin: TimelineOrigin::Legacy,
        superseded: Vec::new(),
    };
    if let Some(previous) = previous
        && !current.is_overtaken_by(previous)
    {
        let id = previous.id;
        timeline.parent = current.continues(previous).then_some(id);
        timeline.superseded.push(TimelineEnd {
            id,
            end: previous.end,
        });
    }
    timeline
}
