//! The loop of the schedule: when a leader lists the folder, uploads, and begins a generation.

use std::time::Duration;

use bitacora_consensus::archive::{StateCopy, has_entries_after};
use bitacora_os::lock;
use bitacora_telemetry::metrics::{OkOrError, SnapshotOp};
use bitacora_types::Term;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::prune::{prune, remove_incomplete};
use super::survey::{Survey, find_hidden};
use super::writer::{Reason, UploadEnd, Writer};
use super::{Saved, Schedule, StepError};
use crate::catalog::{Hidden, Marker};
use crate::format::{Basis, GenerationName};
use crate::{Backup, Content, Error, Folder};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after the leadership could not be confirmed.
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);
/// If this many bytes of entries are unsaved, they are uploaded before the interval ends, because
/// the log is purged without regard to the backups.
const BACKLOG_BYTES: u64 = 8 << 20;
/// The folder is listed again after this many intervals, or after [`SURVEY_PAUSE_MAX`].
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
    /// `None` before the first survey.
    writer: Option<Writer>,
    next_upload: Instant,
    next_survey: Instant,
    /// The id of another cluster that the last survey has found in the folder.
    other_writer: Option<String>,
    /// The generation of an earlier cluster that the last survey has found hidden by this one.
    hidden: Option<Hidden>,
}

/// A full backup that was verified.
struct FullResult {
    name: GenerationName,
    has_damaged_history: bool,
    /// The result of deleting old backups afterwards.
    pruned: Result<(), Error>,
}

/// What has failed last, for each kind of work.
#[derive(Default)]
struct Problems {
    /// The error of a check of the folder, a survey, or the upload of a segment.
    upload: Option<String>,
    full: Option<String>,
    prune: Option<String>,
    /// The number of the last generation, if its full backup lacks older records.
    damaged_history: Option<u32>,
}

pub(super) struct Task {
    schedule: Schedule,
    tenure: Option<Tenure>,
    /// The full backup that is being written. It continues if this node loses the leadership.
    full: Option<BoxFuture<'static, Result<FullResult, StepError>>>,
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
            problems: Problems::default(),
            last_report: None,
        }
    }

    /// Cancel-safe: the folder is consistent after any step.
    pub(super) async fn run(mut self) {
        // A node that does not lead checks the folder at its start, and for as long as it fails.
        let mut next_check = Some(Instant::now());
        loop {
            self.follow_leadership();
            self.collect_full();
            if let Some(mut tenure) = self.tenure.take() {
                self.lead(&mut tenure).await;
                self.tenure = Some(tenure);
                next_check = self.problems.upload.is_some().then(Instant::now);
            } else if next_check.is_some_and(|next| Instant::now() >= next) {
                self.check_folder().await;
                let pause = self.schedule.inner.interval.min(REPORT_PAUSE);
                let has_failed = self.problems.upload.is_some();
                next_check = has_failed.then(|| Instant::now() + pause);
            }
            self.publish();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Begins or ends the tenure, if the leadership has changed.
    fn follow_leadership(&mut self) {
        let leads = self.schedule.leads();
        let term = leads.then(|| self.schedule.raft().term());
        if term == self.tenure.as_ref().map(|tenure| tenure.term) {
            return;
        }

        let now = Instant::now();
        self.tenure = term.map(|term| Tenure {
            term,
            writer: None,
            next_upload: now,
            next_survey: now,
            other_writer: None,
            hidden: None,
        });
        let unknown = Saved::Unknown {
            since_unix_ms: self.schedule.now_unix_ms(),
        };
        lock(&self.schedule.inner.shared).saved = leads.then_some(unknown);
        // Problems with full backups are left to the next leader. A folder that fails remains a
        // problem of this node.
        self.problems = Problems {
            upload: self.problems.upload.take(),
            ..Problems::default()
        };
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

    /// Uploads if that is due, and schedules the next upload.
    async fn lead(&mut self, tenure: &mut Tenure) {
        let raft = self.schedule.raft();
        let tip = tenure.writer.as_ref().and_then(Writer::tip);
        let has_backlog = self.problems.upload.is_none()
            && tip.is_some_and(|tip| has_entries_after(raft, tip.last, BACKLOG_BYTES));
        let started = Instant::now();
        if started < tenure.next_upload && !has_backlog {
            return;
        }
        let interval = self.schedule.inner.interval;
        tenure.next_upload = started + interval;
        match self.upload(tenure).await {
            Ok(()) => self.problems.upload = None,
            Err(StepError::Deposed) => tenure.next_upload = Instant::now() + CONFIRM_PAUSE,
            Err(error) => {
                self.problems.upload = Some(self.report(&error));
                tenure.next_upload = Instant::now() + interval.min(RETRY_PAUSE);
                // The failed request may have had an effect, so the folder is listed again.
                tenure.next_survey = started;
            }
        }
    }

    /// Uploads the applied entries that the folder lacks, and begins a generation if one is due.
    async fn upload(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        if Instant::now() >= tenure.next_survey {
            self.survey(tenure).await?;
        }
        self.schedule.confirm(tenure.term).await?;
        let Some(writer) = &mut tenure.writer else {
            return Ok(());
        };

        let copy = StateCopy::of_running(self.schedule.raft()).ok_or(StepError::Deposed)?;
        // An entry of a later term may be on a timeline that this node does not know.
        if copy.applied.term != tenure.term {
            return Err(StepError::Deposed);
        }
        let end = self.schedule.end_of(&copy.view).ok_or(StepError::Deposed)?;
        let now_unix_ms = self.schedule.now_unix_ms();
        let reason = writer.reason_for_generation(&Basis::of(&copy.view), now_unix_ms);
        let due = if let Some(reason) = reason
            && self.may_begin_generation(reason, end)
        {
            Some((reason, copy))
        } else {
            // During the upload, the copy would keep the values alive that writes replace.
            drop(copy);
            None
        };

        let had_tip = writer.tip().is_some();
        let appended = self
            .schedule
            .with_writer("backup-segment", writer, move |writer| writer.append(end))
            .await;
        self.publish_saved(writer);
        appended?;
        if had_tip && writer.tip().is_none() {
            // The continuity has just ended, so a new generation is needed without delay.
            tenure.next_upload = Instant::now();
        }

        if let Some((reason, copy)) = due {
            let backup = Backup::new(copy, Content::KeysAndHistory, now_unix_ms)
                .map_err(|error| Error::io("encode", "a backup", error))?;
            tracing::info!(
                event = "backup_started",
                "a new generation begins, because {reason}"
            );
            self.reason = reason;
            self.begin_generation(tenure.term, writer, backup, end)
                .await?;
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

    /// Lists the folder, and replaces the writer by one that knows the result.
    async fn survey(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        let listed = self.schedule.blocking("backup-survey", |schedule| {
            let folder = schedule.open_folder(&schedule.inner.tasks.stop_token())?;
            let catalog = folder.catalog()?;
            let cluster_id = &schedule.inner.cluster_id;
            let survey = Survey::take(&folder, &catalog, cluster_id, schedule.now_unix_ms())?;
            let hidden = find_hidden(&folder, &catalog, cluster_id);
            Ok((folder, survey, hidden))
        });
        let (folder, survey, hidden) = listed.await?;
        self.schedule.confirm(tenure.term).await?;
        tenure.other_writer.clone_from(&survey.other_writer);
        if let Some(hidden) = &hidden
            && tenure.hidden.is_none()
        {
            tracing::warn!(event = "backups_hidden", "{}", describe_hidden(hidden));
        }
        tenure.hidden = hidden;

        let known = tenure.writer.as_ref().and_then(Writer::tip).cloned();
        let proved = self.schedule.blocking("backup-survey", move |schedule| {
            let raft = schedule.raft().clone();
            let cluster_id = schedule.inner.cluster_id.clone();
            let writer = Writer::new(folder, raft, cluster_id, survey, known.as_ref());
            Ok(writer)
        });
        let writer = tenure.writer.insert(proved.await?);
        self.publish_saved(writer);

        let interval = self.schedule.inner.interval;
        let pause = interval.saturating_mul(INTERVALS_PER_SURVEY);
        tenure.next_survey = Instant::now() + pause.min(SURVEY_PAUSE_MAX);
        Ok(())
    }

    /// Claims a generation, and starts to write its full backup in the background.
    async fn begin_generation(
        &mut self,
        term: Term,
        writer: &mut Writer,
        backup: Backup,
        end: UploadEnd,
    ) -> Result<(), StepError> {
        let header = backup.header.clone();
        self.backoff(self.reason).choose_pause();
        let claim = move |writer: &mut Writer| writer.claim(&header, end);
        let claimed = self
            .schedule
            .with_writer("backup-claim", writer, claim)
            .await;
        // This delays the next attempt if the claim or the confirmation fails. Otherwise
        // `collect_full` starts the pause again when the full backup has ended.
        self.backoff(self.reason).start_pause();
        let name = claimed?;
        // If this node still leads now, each later leader lists the folder after the claim, and so
        // sees it.
        self.schedule.confirm(term).await?;

        let folder = writer.folder.clone();
        let kept = self.schedule.inner.kept;
        let written = self.schedule.blocking("backup-full", move |_| {
            write_full(&folder, name, backup, kept)
        });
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
    fn collect_full(&mut self) {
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
        tenure.next_upload = Instant::now();
        match result {
            Ok(FullResult {
                name,
                has_damaged_history,
                pruned,
            }) => {
                self.count_attempt(OkOrError::Ok);
                self.problems.full = None;
                self.problems.prune = pruned.err().map(|error| error.to_string());
                self.problems.damaged_history = has_damaged_history.then_some(name.number);
            }
            Err(error) => self.problems.full = Some(self.report(&error)),
        }
    }

    fn publish_saved(&self, writer: &Writer) {
        let saved = writer.saved().map_or(Saved::Nothing, Saved::Upto);
        let mut shared = lock(&self.schedule.inner.shared);
        shared.saved = Some(saved);
        shared.tip = writer.tip().cloned();
    }

    /// Publishes the current error and warnings for [`Schedule::status`].
    fn publish(&self) {
        let warnings = self.warnings();
        let Problems { upload, full, .. } = &self.problems;
        let mut shared = lock(&self.schedule.inner.shared);
        shared.error = upload.as_ref().or(full.as_ref()).cloned();
        shared.warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(tenure) = &self.tenure
            && let Some(cluster) = &tenure.other_writer
        {
            warnings.push(format!(
                "cluster {cluster} also writes to {}, so a restore may get its data. Give each \
                 cluster its own folder",
                self.schedule.inner.dir
            ));
        }
        if let Some(tenure) = &self.tenure
            && let Some(hidden) = &tenure.hidden
        {
            warnings.push(describe_hidden(hidden));
        }
        if let Some(error) = &self.problems.prune {
            warnings.push(format!("old backups are not deleted: {error}"));
        }
        if let Some(number) = self.problems.damaged_history {
            warnings.push(format!(
                "generation {number} lacks older records, which were damaged on this node"
            ));
        }
        warnings
    }

    /// Counts a failure, and logs it unless another one was logged recently. Returns its text.
    fn report(&mut self, error: &StepError) -> String {
        self.count_attempt(OkOrError::Error);
        let was_logged_recently = self
            .last_report
            .is_some_and(|last| last.elapsed() < REPORT_PAUSE);
        if !was_logged_recently {
            self.last_report = Some(Instant::now());
            let dir = &self.schedule.inner.dir;
            tracing::error!(event = "backup_failed", %dir, %error, "cannot write a backup");
        }
        error.to_string()
    }

    fn count_attempt(&self, result: OkOrError) {
        let metrics = &self.schedule.inner.metrics.state;
        metrics.snapshots.increment(SnapshotOp::Create, result);
    }
}

impl Schedule {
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

    /// Runs `step` on a blocking thread with a copy of `writer`. The copy replaces `writer` even if
    /// the step fails, because it may have made progress.
    async fn with_writer<T: Send + 'static>(
        &self,
        name: &'static str,
        writer: &mut Writer,
        step: impl FnOnce(&mut Writer) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, StepError> {
        let mut copy = writer.clone();
        let (result, changed) = self
            .blocking(name, move |_| Ok((step(&mut copy), copy)))
            .await?;
        *writer = changed;
        Ok(result?)
    }
}

fn describe_hidden(Hidden { name, file, end }: &Hidden) -> String {
    format!(
        "this cluster was not restored from cluster {}, and hides its backups: a restore of \
         backup_dir now gets this cluster. If it has started empty by mistake, follow \
         docs/guides/backup.md#restore with `bitacora restore {file} --to {end}`. Otherwise move \
         the generations of the old cluster out of the folder",
        name.cluster_id
    )
}

/// Uploads and verifies the full backup of a generation that was claimed, and deletes old ones.
fn write_full(
    folder: &Folder,
    name: GenerationName,
    backup: Backup,
    kept: usize,
) -> Result<FullResult, Error> {
    remove_incomplete(folder, &name)?;
    let file = name.full();
    let uploaded = folder.upload(&file, backup.chunks())?;
    drop(backup);
    let summary = uploaded.read_back()?;
    // A restore finds the file only if the listing shows it.
    folder.list_with(Some(&file))?;
    folder.put_marker(&name, Marker::Verified)?;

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

    let pruned = prune(folder, &name, kept).inspect_err(|error| {
        tracing::warn!(event = "backup_not_deleted", %error, "old backups cannot be deleted");
    });
    Ok(FullResult {
        name,
        has_damaged_history,
        pruned,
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
