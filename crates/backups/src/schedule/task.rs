//! The loop of the schedule: when a leader lists the folder, uploads, and begins a generation.

use std::sync::Arc;
use std::time::Duration;

use bitacora_consensus::archive::{StateCopy, has_entries_after};
use bitacora_os::{disk, lock};
use bitacora_state::StateView;
use bitacora_telemetry::metrics::{OkOrError, SnapshotOp};
use bitacora_types::{Index, ShellCommand, Term, TimelineId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::prune::Prunable;
use super::writer::{Progress, Reason, UploadEnd, Writer};
use super::{Saved, Schedule, StepError};
use crate::format::{Basis, RunName};
use crate::{Backup, Catalog, Content, Error, Folder};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after the leadership could not be confirmed.
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);
/// If this many bytes of entries are unsaved, they are uploaded before the interval ends, because
/// the log is purged without regard to the backups.
const BACKLOG_BYTES: u64 = 8 << 20;
/// How often the top level of the folder is listed, unless the interval is shorter.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);
/// The time that an earlier leader gets to contest this one, if it still runs.
const CONTEST_GRACE: Duration = Duration::from_secs(30);
/// The segments are listed again after this many intervals, or after [`SURVEY_PAUSE_MAX`].
const INTERVALS_PER_SURVEY: u32 = 30;
const SURVEY_PAUSE_MAX: Duration = Duration::from_hours(1);
/// The pause after a failed upload, and the first pause between full backups, unless the interval
/// is shorter.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The longest pause between full backups that are due.
const FULL_PAUSE_MAX: Duration = Duration::from_hours(1);
/// The pause after a failed check of the folder, and between two log lines about failures.
const REPORT_PAUSE: Duration = Duration::from_mins(1);

/// Delays repeated full backups.
struct Backoff {
    first: Duration,
    pause: Duration,
    ends: Instant,
}

impl Backoff {
    fn new(first: Duration) -> Self {
        Self {
            first,
            pause: Duration::ZERO,
            ends: Instant::now(),
        }
    }

    fn has_ended(&self) -> bool {
        Instant::now() >= self.ends
    }

    /// Called when a full backup begins. Doubles the pause, or resets it if no full backup was
    /// needed for the length of another pause after the last pause had ended.
    fn choose_pause(&mut self) {
        let was_quiet = self.ends.elapsed() >= self.pause;
        self.pause = if was_quiet {
            self.first
        } else {
            FULL_PAUSE_MAX.min(2 * self.pause)
        };
    }

    /// Starts the pause from now, also if it is running already.
    fn start_pause(&mut self) {
        self.ends = Instant::now() + self.pause;
    }
}

/// The state of the schedule while this node leads in one term.
struct Tenure {
    term: Term,
    timeline: TimelineId,
    progress: Progress,
    next_step: Instant,
    next_upload: Instant,
    next_survey: Instant,
    /// When the catalog in `progress` was read.
    surveyed: Instant,
    /// A survey from this time on has the contest of each earlier leader that still runs.
    grace_ends: Instant,
    /// Whether the catalog has not been used for pruning yet.
    is_prune_due: bool,
    /// The heads of the folder, without this timeline.
    other_heads: Vec<TimelineId>,
    conflict: Option<String>,
    /// Those of the state whose entries were last uploaded.
    saved_removals: Option<RemovalMark>,
}

/// Changes with each erasure and each change of the tokens.
type RemovalMark = (Index, u128);

fn removal_mark(view: &StateView) -> RemovalMark {
    (view.erasures_end(), view.tokens_digest())
}

impl Tenure {
    fn new(term: Term, timeline: TimelineId) -> Self {
        let now = Instant::now();
        Self {
            term,
            timeline,
            progress: Progress::default(),
            next_step: now,
            next_upload: now,
            next_survey: now,
            surveyed: now,
            grace_ends: now + CONTEST_GRACE,
            is_prune_due: false,
            other_heads: Vec::new(),
            conflict: None,
            saved_removals: None,
        }
    }

    /// Whether this cluster may be a copy of one that runs, and has not said so yet.
    fn awaits_contest(&self, catalog: &Catalog) -> bool {
        self.surveyed < self.grace_ends && catalog.has_open_run_besides(self.timeline)
    }

    fn upload_now(&mut self) {
        self.next_step = Instant::now();
        self.next_upload = Instant::now();
    }
}

/// A full backup that was verified.
pub(super) struct FullResult {
    file: String,
    has_damaged_history: bool,
}

struct Failure {
    text: String,
    /// Whether `backup_dir` is not the folder of this cluster.
    is_other_folder: bool,
}

/// What has failed last, for each kind of work.
#[derive(Default)]
struct Problems {
    /// The error of a check of the folder, a survey, or the upload of a segment.
    upload: Option<Failure>,
    full: Option<Failure>,
    prune: Option<String>,
    /// The last full backup, if it lacks older records.
    damaged_history: Option<String>,
}

pub(super) struct Task {
    schedule: Schedule,
    tenure: Option<Tenure>,
    /// The full backup that is being written. It continues if this node loses the leadership.
    full: Option<BoxFuture<'static, Result<FullResult, StepError>>>,
    /// The deletes that are running.
    pruning: Option<BoxFuture<'static, Result<(), StepError>>>,
    /// Why the last generation has begun.
    reason: Reason,
    /// Repairs have their own backoff, so that routine full backups do not delay them.
    repair_backoff: Backoff,
    routine_backoff: Backoff,
    problems: Problems,
    /// When a failure was last logged.
    last_report: Option<Instant>,
}

impl Task {
    pub(super) fn new(schedule: Schedule) -> Self {
        let first_pause = schedule.inner.interval.min(RETRY_PAUSE);
        Self {
            reason: Reason::First,
            repair_backoff: Backoff::new(first_pause),
            routine_backoff: Backoff::new(first_pause),
            schedule,
            tenure: None,
            full: None,
            pruning: None,
            problems: Problems::default(),
            last_report: None,
        }
    }

    /// Cancel-safe: the folder is consistent after any step.
    pub(super) async fn run(mut self) {
        // A node that does not lead checks the folder until it is usable and known to be shared.
        let mut next_check = Some(Instant::now());
        let mut was_shared = false;
        loop {
            if !was_shared && self.schedule.is_announced_as_shared() {
                was_shared = true;
                if let Some(tenure) = &mut self.tenure {
                    tenure.next_survey = Instant::now();
                    tenure.next_step = Instant::now();
                }
                next_check = Some(Instant::now());
            }
            self.follow_leadership().await;
            self.collect_full().await;
            self.collect_pruning();
            if let Some(mut tenure) = self.tenure.take() {
                self.lead(&mut tenure).await;
                self.start_pruning(&mut tenure);
                self.tenure = Some(tenure);
                next_check = Some(Instant::now());
            } else if next_check.is_some_and(|next| Instant::now() >= next)
                && self.schedule.may_check_folder()
            {
                self.check_folder().await;
                let pause = self.schedule.inner.interval.min(REPORT_PAUSE);
                let is_settled = self.problems.upload.is_none() && self.schedule.is_shared();
                next_check = (!is_settled).then(|| Instant::now() + pause);
            }
            self.publish();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Begins or ends the tenure, if the leadership has changed.
    async fn follow_leadership(&mut self) {
        let term = self.schedule.raft().term();
        if let Some(Tenure { timeline, .. }) = self.tenure.take_if(|tenure| tenure.term != term) {
            // Problems with full backups are left to the next leader. A folder that fails remains a
            // problem of this node.
            self.problems = Problems {
                upload: self.problems.upload.take(),
                ..Problems::default()
            };
            lock(&self.schedule.inner.shared).saved = None;
            self.publish();
            let finished = self.schedule.blocking("backup-close", move |schedule| {
                schedule.finish(timeline, &schedule.inner.tasks.stop_token())
            });
            if let Err(error) = finished.await {
                tracing::debug!(%error, "the next leader saves the last entries of this one");
            }
        }
        if self.tenure.is_none()
            && let Some(timeline) = self.schedule.led_timeline(term)
        {
            self.tenure = Some(Tenure::new(term, timeline));
            let since_unix_ms = self.schedule.now_unix_ms();
            let mut shared = lock(&self.schedule.inner.shared);
            shared.saved = Some(Saved::Unknown { since_unix_ms });
            shared.timeline = Some(timeline);
        }
    }

    async fn check_folder(&mut self) {
        let checked = self.schedule.blocking("backup-check", |schedule| {
            let node = &schedule.inner.consensus.cluster.identity().name;
            schedule
                .open_folder(&schedule.inner.tasks.stop_token())?
                .probe(node)
        });
        self.problems.upload = match checked.await {
            Ok(_listing) => None,
            Err(error) => Some(self.report(&error)),
        };
    }

    /// Takes a step if one is due, and schedules the next.
    async fn lead(&mut self, tenure: &mut Tenure) {
        if self.problems.upload.is_none() && self.is_upload_urgent(tenure) {
            tenure.upload_now();
        }
        let started = Instant::now();
        if started < tenure.next_step || !self.schedule.leads() {
            return;
        }
        match self.step(tenure).await {
            Ok(()) => {
                self.problems.upload = None;
                tenure.next_step = tenure.next_upload.min(started + LISTING_INTERVAL);
            }
            Err(StepError::Deposed) => tenure.next_step = Instant::now() + CONFIRM_PAUSE,
            Err(error) => {
                let error = self.schedule.advise_on_space(error, tenure).await;
                self.problems.upload = Some(self.report(&error));
                tenure.next_step = Instant::now() + self.schedule.inner.interval.min(RETRY_PAUSE);
                // The failed request may have had an effect, so the folder is listed again.
                tenure.next_survey = started;
                self.schedule.publish_saved(&tenure.progress);
            }
        }
    }

    /// Whether the log may soon lack unsaved entries, or a restore would undo a removal.
    fn is_upload_urgent(&self, tenure: &Tenure) -> bool {
        let Some(uploaded) = tenure.progress.uploaded else {
            return false;
        };
        let raft = self.schedule.raft();
        let cleaning = &self.schedule.inner.consensus.log_cleaning;
        has_entries_after(raft, uploaded, BACKLOG_BYTES)
            || cleaning.awaited_by_any().min(raft.status().applied) > Some(uploaded)
            || tenure.saved_removals != Some(raft.with_state(removal_mark))
    }

    async fn step(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        let started = Instant::now();
        if self.is_survey_due(tenure).await? {
            tenure.next_survey = started;
            self.survey(tenure).await?;
            let pause = self
                .schedule
                .inner
                .interval
                .saturating_mul(INTERVALS_PER_SURVEY);
            tenure.next_survey = Instant::now() + pause.min(SURVEY_PAUSE_MAX);
        }
        if started >= tenure.next_upload {
            let had_continuity = tenure.progress.uploaded.is_some();
            self.upload(tenure).await?;
            // After a gap, the next step begins a generation without delay.
            if !had_continuity || tenure.progress.uploaded.is_some() {
                tenure.next_upload = started + self.schedule.inner.interval;
            }
            if self.problems.full.is_some() {
                tenure.next_upload = tenure.next_upload.min(started + RETRY_PAUSE);
            }
        }
        Ok(())
    }

    async fn is_survey_due(&mut self, tenure: &Tenure) -> Result<bool, StepError> {
        let Some(catalog) = tenure.progress.catalog.clone() else {
            return Ok(true);
        };
        let now = Instant::now();
        let has_grace_ended = now >= tenure.grace_ends && tenure.awaits_contest(&catalog);
        if now >= tenure.next_survey || has_grace_ended || catalog.failure().is_some() {
            return Ok(true);
        }
        let is_current = self
            .schedule
            .blocking("backup-list", move |_| catalog.is_current());
        match is_current.await {
            // The survey tells a folder that fails from one that is gone.
            Err(StepError::Folder(_)) => Ok(true),
            is_current => Ok(!is_current?),
        }
    }

    /// Reads the folder, completes its lineage, and finds its heads.
    async fn survey(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        let mut catalog = self.schedule.read_catalog(tenure).await?;
        if !tenure.progress.is_announced {
            let announced = self
                .schedule
                .write(tenure, |_, writer| writer.announce())
                .await;
            // The lineage may have been written in spite of an error.
            tenure.grace_ends = Instant::now() + CONTEST_GRACE;
            announced?;
        }
        // This node still leads, so no timeline that it has seen is its successor.
        let claimants = catalog.lineage.uncontested(tenure.timeline);
        if !claimants.is_empty() {
            self.schedule
                .write(tenure, |_, writer| writer.contest(claimants))
                .await?;
            catalog = self.schedule.read_catalog(tenure).await?;
        }

        let mut heads = catalog.lineage.heads();
        let conflict = describe_conflict(&catalog, &heads, tenure.timeline);
        heads.retain(|head| *head != tenure.timeline);
        if let Some(conflict) = &conflict
            && heads != tenure.other_heads
        {
            tracing::warn!(event = "backup_conflict", "{conflict}");
        }
        tenure.other_heads = heads;
        tenure.conflict = conflict;
        Ok(())
    }

    /// Uploads the applied entries that the folder lacks, and begins a generation if one is due.
    async fn upload(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        let raft = self.schedule.raft();
        let copy = StateCopy::of_running(raft).ok_or(StepError::Deposed)?;
        if copy.applied.term != tenure.term {
            return Err(StepError::Deposed);
        }
        let end = UploadEnd::new(raft, &copy.view, tenure.timeline).ok_or(StepError::Deposed)?;
        let now_unix_ms = self.schedule.now_unix_ms();
        let basis = Basis::of(&copy.view);
        let removals = removal_mark(&copy.view);
        let reason =
            tenure
                .progress
                .reason_for_generation(&basis, self.schedule.key_id(), now_unix_ms);
        let due = if let Some(reason) = reason
            && self.may_begin_generation(reason, end)
        {
            Some((reason, copy))
        } else {
            // During the upload, the copy would keep the values alive that writes replace.
            drop(copy);
            None
        };
        if reason.is_none() {
            // The full backup of an earlier leader may have arrived since.
            self.problems.full = None;
        }

        self.schedule
            .write(tenure, move |_, writer| writer.append(end))
            .await?;
        tenure.saved_removals = Some(removals);
        if let Some((reason, copy)) = due {
            let backup = Backup::new(copy, Content::KeysAndHistory, now_unix_ms)
                .map_err(|error| Error::io("encode", "a backup", error))?;
            tracing::info!(
                event = "backup_started",
                "a new generation begins, because {reason}"
            );
            self.reason = reason;
            self.begin_generation(tenure, backup, end).await?;
        }
        // A suspect node still uploads its committed entries, but begins no generation, because a
        // full backup would copy its state.
        if end.is_suspect() {
            return Err(StepError::Suspect);
        }
        Ok(())
    }

    fn may_begin_generation(&mut self, reason: Reason, end: UploadEnd) -> bool {
        self.full.is_none() && !end.is_suspect() && self.backoff(reason).has_ended()
    }

    /// Begins a run, and starts to write its full backup in the background.
    async fn begin_generation(
        &mut self,
        tenure: &mut Tenure,
        backup: Backup,
        end: UploadEnd,
    ) -> Result<(), StepError> {
        self.backoff(self.reason).choose_pause();
        let begun = self
            .schedule
            .write(tenure, move |_, writer| {
                Ok((writer.begin_generation(end)?, writer.folder.clone()))
            })
            .await;
        // This delays the next attempt after a failure. Otherwise `collect_full` starts the pause
        // again when the full backup has ended.
        self.backoff(self.reason).start_pause();
        let (name, folder) = begun?;

        let written = self
            .schedule
            .blocking("backup-full", move |_| write_full(&folder, &name, backup));
        // `Error::Input` means that the backup which this node has encoded is invalid, and not that
        // the folder has failed.
        let written = written.map(|result| match result {
            Err(StepError::Folder(error @ Error::Input(_))) => Err(StepError::Invalid(error)),
            result => result,
        });
        self.full = Some(written.boxed());
        Ok(())
    }

    const fn backoff(&mut self, reason: Reason) -> &mut Backoff {
        if reason.is_repair() {
            &mut self.repair_backoff
        } else {
            &mut self.routine_backoff
        }
    }

    /// Records the result of the full backup, if it has ended.
    async fn collect_full(&mut self) {
        let Some(result) = self.full.as_mut().and_then(FutureExt::now_or_never) else {
            return;
        };
        self.full = None;
        self.backoff(self.reason).start_pause();
        // A node that no longer leads ignores the result. The next leader may have removed the
        // incomplete file, which is no failure of this node.
        let Some(tenure) = &mut self.tenure else {
            return;
        };
        tenure.next_survey = Instant::now();
        tenure.upload_now();
        match result {
            Ok(FullResult {
                file,
                has_damaged_history,
            }) => {
                self.count_attempt(OkOrError::Ok);
                if self.reason == Reason::Outgrown {
                    // A pause would let the segments grow without a bound. None is needed, because
                    // such full backups are in proportion to the writes.
                    self.routine_backoff = Backoff::new(self.routine_backoff.first);
                }
                self.problems.full = None;
                self.problems.damaged_history = has_damaged_history.then_some(file);
            }
            Err(error) => {
                let error = self.schedule.advise_on_space(error, tenure).await;
                self.problems.full = Some(self.report(&error));
            }
        }
    }

    /// Deletes old generations in the background, once after each survey.
    fn start_pruning(&mut self, tenure: &mut Tenure) {
        let Some(catalog) = tenure.progress.catalog.clone() else {
            return;
        };
        if self.pruning.is_some() {
            return;
        }
        let is_due = std::mem::take(&mut tenure.is_prune_due);
        if !is_due || catalog.failure().is_some() || tenure.awaits_contest(&catalog) {
            return;
        }
        let timeline = tenure.timeline;
        let pruning = self.schedule.blocking("backup-prune", move |schedule| {
            // A change of the folder causes another survey.
            if !catalog.is_current()? {
                return Ok(());
            }
            Prunable::find(&catalog, timeline, schedule.inner.cluster)?.prune(schedule.inner.kept)
        });
        self.pruning = Some(pruning.boxed());
    }

    fn collect_pruning(&mut self) {
        let Some(result) = self.pruning.as_mut().and_then(FutureExt::now_or_never) else {
            return;
        };
        self.pruning = None;
        if self.tenure.is_none() {
            return;
        }
        if let Err(error) = &result
            && self.problems.prune.is_none()
        {
            tracing::warn!(event = "backup_not_deleted", %error, "old backups cannot be deleted");
        }
        self.problems.prune = result.err().map(|error| error.to_string());
    }

    /// Publishes the current error and warnings for [`Schedule::status`].
    fn publish(&self) {
        let warnings = self.warnings();
        let Problems { upload, full, .. } = &self.problems;
        let tenure = self.tenure.as_ref();
        let heads = tenure.map_or(0, |tenure| tenure.other_heads.len() as u64 + 1);
        let failure = upload.as_ref().or(full.as_ref());
        let is_missing = failure.is_some_and(|failure| failure.is_other_folder);
        let metrics = &self.schedule.inner.metrics.state;
        metrics.backup_heads.set(heads);
        metrics.backup_folder_missing.set_bool(is_missing);
        let mut shared = lock(&self.schedule.inner.shared);
        shared.error = failure.map(|failure| failure.text.clone());
        shared.warning = (!warnings.is_empty()).then(|| warnings.join("; "));
        shared.conflict = tenure.and_then(|tenure| tenure.conflict.clone());
        shared.timeline = tenure.map(|tenure| tenure.timeline);
        shared.catalog = tenure.and_then(|tenure| tenure.progress.catalog.clone());
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(tenure) = &self.tenure
            && let Some(catalog) = &tenure.progress.catalog
        {
            if let Some(error) = catalog.failure() {
                warnings.push(format!(
                    "a restore would fail, and old backups are not deleted: {error}"
                ));
            }
            let end = catalog.lineage.end(tenure.timeline);
            let is_ahead = end >= self.schedule.raft().with_state(StateView::next_index);
            let last_run = catalog.runs_of(tenure.timeline).last();
            let has_forged_contest = catalog.lineage.has_unreadable_contest(tenure.timeline);
            if is_ahead || has_forged_contest || last_run.is_some_and(|run| run.has_unreadable_end)
            {
                warnings.push(format!(
                    "somebody else has written files with the id of its timeline, {}, so a restore \
                     may fail. Restart this node, and run doctor again",
                    tenure.timeline
                ));
            }
        }
        if let Some(error) = &self.problems.prune {
            warnings.push(format!("old backups are not deleted: {error}"));
        }
        if let Some(file) = &self.problems.damaged_history {
            warnings.push(format!(
                "{file} lacks older records, which were damaged on this node"
            ));
        }
        warnings
    }

    /// Counts a failure, and logs it unless another one was logged recently.
    fn report(&mut self, error: &StepError) -> Failure {
        self.count_attempt(OkOrError::Error);
        let was_logged_recently = self
            .last_report
            .is_some_and(|last| last.elapsed() < REPORT_PAUSE);
        if !was_logged_recently {
            self.last_report = Some(Instant::now());
            let dir = &self.schedule.inner.dir;
            tracing::error!(event = "backup_failed", %dir, %error, "cannot write a backup");
        }
        Failure {
            text: error.to_string(),
            is_other_folder: matches!(error, StepError::Folder(Error::OtherFolder { .. })),
        }
    }

    fn count_attempt(&self, result: OkOrError) {
        let metrics = &self.schedule.inner.metrics.state;
        metrics.snapshots.increment(SnapshotOp::Create, result);
    }
}

impl Schedule {
    /// The timeline that this node leads in `term`, once it has applied its first entry.
    fn led_timeline(&self, term: Term) -> Option<TimelineId> {
        let own = self.raft().own_timeline()?;
        let view = self.raft().view();
        let is_current = view.applied()?.term == term && view.ancestry().last()?.id == own;
        is_current.then_some(own)
    }

    /// Surveys the folder, and then confirms the leadership.
    async fn read_catalog(&self, tenure: &mut Tenure) -> Result<Arc<Catalog>, StepError> {
        let started = Instant::now();
        self.write(tenure, |schedule, writer| {
            let folder = schedule.open_folder(&schedule.inner.tasks.stop_token());
            if let Err(Error::OtherFolder { .. }) = folder {
                writer.progress.base = None;
            }
            writer.folder = folder?;
            writer.survey()
        })
        .await?;
        tenure.surveyed = started;
        self.confirm(tenure.term).await?;
        tenure.is_prune_due = true;
        tenure.progress.catalog.clone().ok_or(StepError::Deposed)
    }

    /// Succeeds if this node leads in `term`, and has applied all that was committed before the
    /// call.
    async fn confirm(&self, term: Term) -> Result<(), StepError> {
        let raft = self.raft();
        match timeout(CONFIRM_TIMEOUT, raft.confirm_leadership()).await {
            Ok(Ok(_)) if raft.term() == term => Ok(()),
            _ => Err(StepError::Deposed),
        }
    }

    /// Runs `step` on a blocking thread. It starts at once, even if the future is not polled.
    fn blocking<T, F>(
        &self,
        name: &'static str,
        step: F,
    ) -> impl Future<Output = Result<T, StepError>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&Schedule) -> Result<T, Error> + Send + 'static,
    {
        let schedule = self.clone();
        let done = self
            .inner
            .tasks
            .spawn_blocking(name, move || step(&schedule));
        async move { Ok(done.await??) }
    }

    /// Runs `step` on a blocking thread, and publishes its progress even if it fails.
    async fn write<T: Send + 'static>(
        &self,
        tenure: &mut Tenure,
        step: impl FnOnce(&Self, &mut Writer) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, StepError> {
        let timeline = tenure.timeline;
        let done = self.blocking("backup-write", move |schedule| {
            let stop = schedule.inner.tasks.stop_token();
            schedule.with_writer(timeline, &stop, |writer| {
                Ok((step(schedule, writer), writer.progress.clone()))
            })
        });
        let (result, progress) = done.await?;
        // Until the lineage is written, no restore can take this timeline.
        if progress.is_announced {
            self.publish_saved(&progress);
        }
        if let Some(uploaded) = progress.uploaded {
            self.inner.consensus.log_cleaning.set_saved(uploaded);
        }
        tenure.progress = progress;
        Ok(result?)
    }

    fn publish_saved(&self, progress: &Progress) {
        let saved = match &progress.base {
            Some(base) if progress.is_announced => Saved::Upto(base.reach),
            _ => Saved::Nothing,
        };
        lock(&self.inner.shared).saved = Some(saved);
    }

    /// If a directory is full, adds the `backups_kept` that would fit to the error.
    async fn advise_on_space(&self, error: StepError, tenure: &Tenure) -> StepError {
        let StepError::Folder(error) = error else {
            return error;
        };
        let is_full = matches!(&error, Error::Io { source, .. } if disk::is_full(source));
        if !is_full {
            return error.into();
        }
        let Some(catalog) = tenure.progress.catalog.clone() else {
            return error.into();
        };
        let timeline = tenure.timeline;
        let count = self.blocking("backup-space", move |schedule| {
            let stop = schedule.inner.tasks.stop_token();
            let backlog_bytes =
                schedule.with_writer(timeline, &stop, |writer| Ok(writer.backlog_bytes()))?;
            let next_bytes = StateCopy::of_running(schedule.raft())
                .and_then(|copy| Backup::new(copy, Content::KeysAndHistory, 0).ok())
                .map_or(0, |backup| backup.header.estimated_bytes());
            Prunable::find(&catalog, timeline, schedule.inner.cluster)?
                .fitting_count(backlog_bytes, next_bytes)
        });
        let advice = match count.await {
            Ok(0) => "No value of backups_kept fits: enlarge the volume, or remove other files"
                .to_owned(),
            Ok(count) => format!("backups_kept = {count} would fit"),
            Err(_) => return error.into(),
        };
        StepError::NoSpace(error, advice)
    }
}

/// Why a restore would not take `own`, unless that is the only one of `heads`.
fn describe_conflict(catalog: &Catalog, heads: &[TimelineId], own: TimelineId) -> Option<String> {
    let dir = &catalog.folder.location;
    let problem = match heads {
        [head] if *head == own => return None,
        [head] => format!("a restore of {dir} takes the head {head}, and not this cluster"),
        _ => format!("{dir} has {} heads, so a restore refuses it", heads.len()),
    };
    let mut unknown_heads = heads
        .iter()
        .filter(|head| catalog.lineage.timeline(**head).is_none());
    let cause = match unknown_heads.find_map(|head| catalog.read_error_of(*head)) {
        Some(error) => {
            format!(". Some are unreadable, and what they may share is not pruned: {error}")
        }
        None => String::new(),
    };
    let choose = ShellCommand::new("bitacora backup choose").path(dir.to_string());
    Some(format!(
        "{problem}{cause}. If this cluster has the right data, run `{choose} --head {own}`"
    ))
}

/// Uploads and verifies the full backup of a run.
pub(super) fn write_full(
    folder: &Folder,
    name: &RunName,
    backup: Backup,
) -> Result<FullResult, Error> {
    let file = name.full();
    let uploaded = folder.upload(&file, backup.chunks())?;
    drop(backup);
    let summary = uploaded.read_back()?;
    // A restore finds the file only if the listing shows it.
    let listed = folder.list_with(Some(&file))?.objects;
    if let Some(full) = listed.iter().find(|object| object.path == file) {
        folder.put(&name.verified(), full.size_bytes.to_string().as_bytes())?;
    }

    let file = folder.describe(&file);
    tracing::info!(
        event = "backup_written",
        file,
        bytes = summary.bytes,
        "wrote a full backup"
    );
    let has_damaged_history = summary.history.is_some_and(|history| history.is_damaged);
    if has_damaged_history {
        tracing::warn!(
            event = "backup_history_damaged",
            file,
            "the backup lacks older records"
        );
    }
    Ok(FullResult {
        file,
        has_damaged_history,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_full_backups_back_off_until_there_is_a_quiet_time() {
        let mut backoff = Backoff::new(RETRY_PAUSE);
        let mut pauses_s = Vec::new();
        for quiet_s in [0, 0, 0, 39, 80, 0] {
            tokio::time::advance(backoff.pause + Duration::from_secs(quiet_s)).await;
            assert!(backoff.has_ended());
            backoff.choose_pause();
            backoff.start_pause();
            assert!(!backoff.has_ended());
            pauses_s.push(backoff.pause.as_secs());
        }
        assert_eq!(pauses_s, [10, 20, 40, 80, 10, 20]);
    }
}
