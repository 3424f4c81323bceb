//! Applies the segments that follow a full backup.

use std::io;

use bitacora_state::command::Command;
use bitacora_state::{EntryContent, State};
use bitacora_tables::Storage;
use bitacora_types::{Index, Position, TimelineId};

use super::look_ahead::{Later, Unread};
use super::plan::Plan;
use super::{Progress, apply_restore, last_position};
use crate::catalog::{PathRun, SegmentFile, Step};
use crate::format::PlainText;
use crate::{BackupError, Error};

/// The segments and entries that a restore has applied after the full backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replayed {
    pub head: TimelineId,
    pub segments: u64,
    pub entries: u64,
    /// The last entry, which may be that of the full backup.
    pub last: Index,
}

impl Plan {
    /// Brings `state` to the last index of this plan. It flushes to `storage`.
    pub(super) fn replay(
        &self,
        state: &mut State,
        storage: &Storage,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Replayed, Error> {
        let mut replay = Replay::new(self, state, storage, self.last);
        replay.run(progress)?;
        let replayed = replay.finish()?;
        self.check_not_continued()?;
        self.confirm_time(state.view())?;
        Ok(replayed)
    }

    /// Brings `state` towards the entry `end`, and adds the erasures after the last index of this plan
    /// to `later`. Says why if it does not arrive.
    pub(super) fn replay_ahead(
        &self,
        state: &mut State,
        storage: &Storage,
        end: Index,
        later: &mut Later,
    ) -> Result<Option<Unread>, Error> {
        let mut replay = Replay::new(self, state, storage, end);
        replay.later = Some(later);
        let ran = replay.run(&mut |_| {});
        let reached = replay.done.last;
        match ran.and_then(|()| replay.finish()) {
            Ok(_) => Ok(None),
            Err(error @ Error::Io { .. }) => Err(error),
            Err(Error::Incomplete { reason, last, .. }) => Ok(Some(Unread {
                after: last,
                reason,
            })),
            Err(error) => Ok(Some(Unread {
                after: reached,
                reason: error.to_string(),
            })),
        }
    }
}

/// A replay in progress.
struct Replay<'a> {
    plan: &'a Plan,
    state: &'a mut State,
    /// The last entry to apply.
    end: Index,
    /// Gets the erasures that follow the plan.
    later: Option<&'a mut Later>,
    state_max_bytes: u64,
    storage: &'a Storage,
    done: Replayed,
    /// The last entry after which the state has had the expected hash.
    checked: Index,
    /// Why the segment with the next entry cannot be used. Another one may have that entry too.
    obstacle: Option<Error>,
    /// The first segment after `checked` with another hash than the state. A later segment with the
    /// right hash shows that the fault was in the memory of that segment's leader.
    mismatch: Option<String>,
}

/// Why a segment was not applied to its end.
enum SegmentError {
    Unreadable(Error),
    /// The state cannot be used any further.
    Fatal(Error),
}

impl<'a> Replay<'a> {
    fn new(plan: &'a Plan, state: &'a mut State, storage: &'a Storage, end: Index) -> Self {
        let last = last_position(state).index;
        Self {
            plan,
            end,
            later: None,
            state_max_bytes: state.current().estimated_bytes()
                + plan.catalog.folder.access.expanded_max_bytes(),
            state,
            storage,
            done: Replayed {
                head: plan.head,
                segments: 0,
                entries: 0,
                last,
            },
            checked: last,
            obstacle: None,
            mismatch: None,
        }
    }

    /// Replays the runs and the restores on the path, as far as they go.
    fn run(&mut self, progress: &mut dyn FnMut(Progress<'_>)) -> Result<(), Error> {
        for step in self.plan.catalog.path(self.plan.head) {
            match step {
                Step::Run(PathRun { run, limit }) => {
                    let limit = limit.min(self.end);
                    self.add_run(PathRun { run, limit }, progress)?;
                }
                Step::Restore(restore) => {
                    let last = self.done.last;
                    if restore.inherited() == last
                        && last < restore.first
                        && restore.first <= self.end
                    {
                        apply_restore(self.state, restore.clone());
                        self.advance(restore.first);
                    }
                }
            }
        }
        Ok(())
    }

    /// Replays the segments of one run, up to its limit or its first gap.
    fn add_run(
        &mut self,
        step: PathRun<'_>,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<(), Error> {
        if step.end() <= self.done.last {
            return Ok(());
        }
        let folder = &self.plan.catalog.folder;
        let mut segments = step.run.segments(folder)?;
        segments.retain(|file| file.name.last > self.done.last && file.name.first <= step.limit);
        let mut contents = folder.read_each(segments.iter().map(|file| &file.object));
        for file in &segments {
            if file.name.first > self.done.last.next() || self.done.last == step.limit {
                break;
            }
            let Some(content) = contents.next() else {
                break;
            };
            if !file.name.continues(self.done.last) {
                continue;
            }
            let content = content.map_err(SegmentError::Unreadable);
            match content.and_then(|content| self.add_segment(step, file, content)) {
                Ok(()) => self.done.segments += 1,
                Err(SegmentError::Unreadable(error)) => self.obstacle = Some(error),
                Err(SegmentError::Fatal(error)) => return Err(error),
            }
            progress(Progress::Replayed(&self.done));
        }
        Ok(())
    }

    /// Replays the new entries of a segment, up to the limit of its run.
    fn add_segment(
        &mut self,
        step: PathRun<'_>,
        file: &SegmentFile,
        content: PlainText,
    ) -> Result<(), SegmentError> {
        let folder = &self.plan.catalog.folder;
        let failed = folder.decoding(&file.object);
        let mut reader = step
            .run
            .open_segment(folder, file, content)
            .map_err(SegmentError::Unreadable)?;
        while self.done.last < file.name.last.min(step.limit)
            && let Some((at, content)) = reader
                .next()
                .map_err(|error| SegmentError::Unreadable(failed(error)))?
        {
            // Earlier segments may have had the first entries of this one.
            if at.index <= self.done.last {
                continue;
            }
            self.apply(at, content)
                .map_err(|error| SegmentError::Fatal(Error::data_dir(error)))?;
            if self.state.current().estimated_bytes() > self.state_max_bytes {
                return Err(SegmentError::Fatal(failed(BackupError::TooLarge)));
            }
        }
        if self.done.last == file.name.last
            && let Some(expected) = reader.header.state_hash
        {
            self.compare_hash(folder.describe(&file.object.path), &expected);
        }
        Ok(())
    }

    fn apply(&mut self, at: Position, content: EntryContent) -> io::Result<()> {
        let to_erase = match content.command().map(Command::without_write_id) {
            Some(Command::Erase(key)) if at.index > self.plan.last => Some(key.clone()),
            _ => None,
        };
        self.state
            .apply_blocking(at, content)
            .map_err(io::Error::other)?;
        if let Some(key) = to_erase
            && let Some(later) = &mut self.later
            && let Some(erasure) = self.state.current().erasure(&key)
            && erasure.index == at.index
        {
            later.add_erasure(&key, erasure.values_end);
        }
        if self.storage.is_flush_due(self.state.current()) {
            self.storage.flush(self.state.current())?;
            self.storage.attach(self.state);
        }
        self.advance(at.index);
        Ok(())
    }

    fn advance(&mut self, last: Index) {
        self.done.entries += 1;
        self.done.last = last;
        self.obstacle = None;
    }

    /// Compares the state with the hash in the segment `name`, and notes the result.
    fn compare_hash(&mut self, name: String, expected: &str) {
        if self.state.current().hash().to_string() == expected {
            self.checked = self.done.last;
            self.mismatch = None;
        } else {
            self.mismatch.get_or_insert(name);
        }
    }

    /// Decides, after the last segment, whether the replay has arrived.
    fn finish(self) -> Result<Replayed, Error> {
        let last = self.done.last;
        let reason = match self.obstacle {
            Some(error @ Error::Io { .. }) => return Err(error),
            Some(error) => error.to_string(),
            None => format!("the segment with index {} is missing", last.next()),
        };
        if let Some(name) = self.mismatch {
            let reason = format!("after {name}, the state differs from that of the leader");
            return Err(self.plan.incomplete(reason, self.checked));
        }
        if last != self.end {
            let reason = match self.later {
                Some(_) => reason,
                None => format!("{reason}. The restore should reach index {}", self.end),
            };
            return Err(self.plan.incomplete(reason, last));
        }
        Ok(self.done)
    }
}
