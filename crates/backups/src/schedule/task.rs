//! The loop of the schedule: when a leader lists the folder, uploads, and begins a generation.

use std::convert::Infallible;
use std::time::Duration;

use bitacora_consensus::archive::{StateCopy, has_entries_after};
use bitacora_os::lock;
use bitacora_telemetry::metrics::{OkOrError, SnapshotOp};
use bitacora_types::Term;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::prune::{prune, remove_incomplete};
use super::survey::Survey;
use super::writer::{End, Reason, Writer};
use super::{Saved, Schedule, StepError};
use crate::catalog::Marker;
use crate::format::{Basis, GenerationName};
use crate::{Backup, Content, Error, Folder};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);
/// So many bytes of entries are uploaded before the interval ends, because the log does not wait.
const BACKLOG_BYTES: u64 = 8 << 20;
/// The folder is listed again after so many intervals, or after an hour.
const INTERVALS_PER_SURVEY: u32 = 30;
const SURVEY_PAUSE_MAX: Duration = Duration::from_hours(1);
/// The longest pause after a failed upload, and the first one after a full backup.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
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

    /// A full backup begins. The pause doubles, unless none was needed for as long as the last one.
    fn on_start(&mut self) {
        let was_quiet = self.ends.elapsed() >= self.pause;
        self.pause = if was_quiet {
            self.first
        } else {
            FULL_PAUSE_MAX.min(2 * self.pause)
        };
    }

    fn on_end(&mut self) {
        self.ends = Instant::now() + self.pause;
    }
}

/// The time for which this node leads in one term.
struct Tenure {
    term: Term,
    /// `None` before the first survey.
    writer: Option<Writer>,
    next_upload: Instant,
    next_survey: Instant,
    other_writer: Option<String>,
}

/// A full backup that was verified.
struct FullResult {
    name: GenerationName,
    has_damaged_history: bool,
    pruned: Result<(), Error>,
}

/// What has failed last, for each kind of work.
#[derive(Default)]
struct Problems {
    /// Of a check, a survey or a segment.
    upload: Option<String>,
    full: Option<String>,
    prune: Option<String>,
    /// The full backup of this generation lacks older records.
    damaged_history: Option<u32>,
}

pub(super) struct Task {
    schedule: Schedule,
    tenure: Option<Tenure>,
    /// It also ends after this node has lost the leadership.
    full: Option<BoxFuture<'static, Result<FullResult, StepError>>>,
    /// Why the last generation has begun.
    reason: Reason,
    /// Separate, so that routine full backups do not delay a repair.
    repair_backoff: Backoff,
    routine_backoff: Backoff,
    problems: Problems,
    last_report: Option<Instant>,
}

impl Task {
    pub(super) fn new(schedule: Schedule) -> Self {
        let first_pause = schedule.0.interval.min(RETRY_PAUSE);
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

    pub(super) async fn run(mut self) -> Result<(), Infallible> {
        let stop = self.schedule.0.tasks.stop_token();
        // Cancel-safe: the folder is consistent after any step.
        tokio::select! {
            biased;
            () = stop.wait_until_requested() => Ok(()),
            never = self.poll_for_ever() => match never {},
        }
    }

    async fn poll_for_ever(&mut self) -> Infallible {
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
                let pause = self.schedule.0.interval.min(REPORT_PAUSE);
                next_check = self
                    .problems
                    .upload
                    .is_some()
                    .then(|| Instant::now() + pause);
            }
            self.publish();
            sleep(POLL_INTERVAL).await;
        }
    }

    fn follow_leadership(&mut self) {
        let term = self
            .schedule
            .leads()
            .then(|| self.schedule.0.consensus.raft.term());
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
        });
        let unknown = Saved::Unknown {
            since_unix_ms: self.schedule.now_unix_ms(),
        };
        lock(&self.schedule.0.shared).saved = term.map(|_| unknown);
        // They are the business of the next leader.
        self.problems = Problems {
            upload: self.problems.upload.take(),
            ..Problems::default()
        };
    }

    async fn check_folder(&mut self) {
        let checked = self.schedule.blocking("backup-check", |schedule| {
            let node = &schedule.0.consensus.cluster.identity().name;
            schedule
                .open_folder(&schedule.0.tasks.stop_token())?
                .probe(node)
        });
        self.problems.upload = checked.await.err().map(|error| self.report(&error));
    }

    async fn lead(&mut self, tenure: &mut Tenure) {
        let raft = &self.schedule.0.consensus.raft;
        let tip = tenure.writer.as_ref().and_then(Writer::tip);
        let has_backlog = self.problems.upload.is_none()
            && tip.is_some_and(|tip| has_entries_after(raft, tip.last, BACKLOG_BYTES));
        let started = Instant::now();
        if started < tenure.next_upload && !has_backlog {
            return;
        }
        let interval = self.schedule.0.interval;
        tenure.next_upload = started + interval;
        match self.upload(tenure).await {
            Ok(()) => self.problems.upload = None,
            Err(StepError::Deposed) => tenure.next_upload = Instant::now() + CONFIRM_PAUSE,
            Err(error) => {
                self.problems.upload = Some(self.report(&error));
                tenure.next_upload = Instant::now() + interval.min(RETRY_PAUSE);
                // The failed request may have had an effect.
                tenure.next_survey = started;
            }
        }
    }

    async fn upload(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        if Instant::now() >= tenure.next_survey {
            self.survey(tenure).await?;
        }
        self.schedule.confirm(tenure.term).await?;
        let Some(writer) = &mut tenure.writer else {
            return Ok(());
        };
        let copy = StateCopy::of_running(&self.schedule.0.consensus.raft);
        // An entry of a later term may be on a timeline that this node does not know.
        let copy = copy
            .filter(|copy| copy.applied.term == tenure.term)
            .ok_or(StepError::Deposed)?;
        let end = self.schedule.end_of(&copy.view).ok_or(StepError::Deposed)?;
        let now_unix_ms = self.schedule.now_unix_ms();
        let may_begin = self.full.is_none() && end.hash.is_some();
        let reason = writer.reason_for_generation(&Basis::of(&copy.view), now_unix_ms);
        let reason = reason.filter(|reason| may_begin && self.backoff(*reason).has_ended());
        // A copy keeps the values that writes replace meanwhile.
        let due = reason.map(|reason| (reason, copy));
        let had_tip = writer.tip().is_some();

        let appended = self
            .schedule
            .with_writer("backup-segment", writer, move |it| it.append(end))
            .await;
        self.publish_saved(writer);
        appended?;
        if had_tip && writer.tip().is_none() {
            tenure.next_upload = Instant::now();
        }
        if let Some((reason, copy)) = due {
            let backup = Backup::new(copy, Content::KeysAndHistory, now_unix_ms);
            let backup = backup.map_err(|error| Error::io("encode", "a backup", error))?;
            tracing::info!(
                event = "backup_started",
                "a new generation begins, because {reason}"
            );
            self.reason = reason;
            self.begin_generation(tenure.term, writer, backup, end)
                .await?;
        }
        if end.hash.is_none() {
            Err(StepError::Suspect)
        } else {
            Ok(())
        }
    }

    async fn survey(&mut self, tenure: &mut Tenure) -> Result<(), StepError> {
        let listed = self.schedule.blocking("backup-survey", |schedule| {
            let folder = schedule.open_folder(&schedule.0.tasks.stop_token())?;
            let survey = Survey::take(&folder, &schedule.0.cluster_id, schedule.now_unix_ms())?;
            Ok((folder, survey))
        });
        let (folder, survey) = listed.await?;
        self.schedule.confirm(tenure.term).await?;
        tenure.other_writer.clone_from(&survey.other_writer);
        let known = tenure.writer.as_ref().and_then(Writer::tip).cloned();
        let proved = self.schedule.blocking("backup-survey", move |schedule| {
            let raft = schedule.0.consensus.raft.clone();
            Ok(Writer::new(
                folder,
                raft,
                schedule.0.cluster_id.clone(),
                survey,
                known.as_ref(),
            ))
        });
        let writer = tenure.writer.insert(proved.await?);
        self.publish_saved(writer);
        let pause = self
            .schedule
            .0
            .interval
            .saturating_mul(INTERVALS_PER_SURVEY);
        tenure.next_survey = Instant::now() + pause.min(SURVEY_PAUSE_MAX);
        Ok(())
    }

    async fn begin_generation(
        &mut self,
        term: Term,
        writer: &mut Writer,
        backup: Backup,
        end: End,
    ) -> Result<(), StepError> {
        let header = backup.header.clone();
        self.backoff(self.reason).on_start();
        let claimed = self
            .schedule
            .with_writer("backup-claim", writer, move |it| it.claim(&header, end))
            .await;
        self.backoff(self.reason).on_end();
        let name = claimed?;
        // Each later leader lists the folder after this, so it sees the claim.
        self.schedule.confirm(term).await?;
        let folder = writer.folder.clone();
        let kept = self.schedule.0.kept;
        let written = self.schedule.blocking("backup-full", move |_| {
            write_full(&folder, name, backup, kept)
        });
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

    fn collect_full(&mut self) {
        let Some(result) = self.full.as_mut().and_then(FutureExt::now_or_never) else {
            return;
        };
        self.full = None;
        self.backoff(self.reason).on_end();
        // The next leader may have removed the incomplete file, which is no failure of this node.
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
                self.schedule
                    .0
                    .metrics
                    .state
                    .snapshots
                    .increment(SnapshotOp::Create, OkOrError::Ok);
                self.problems.full = None;
                self.problems.prune = pruned.err().map(|error| error.to_string());
                self.problems.damaged_history = has_damaged_history.then_some(name.number);
            }
            Err(error) => self.problems.full = Some(self.report(&error)),
        }
    }

    fn publish_saved(&self, writer: &Writer) {
        let saved = writer.saved().map_or(Saved::Nothing, Saved::Upto);
        let mut shared = lock(&self.schedule.0.shared);
        shared.saved = Some(saved);
        shared.tip = writer.tip().cloned();
    }

    fn publish(&self) {
        let Problems {
            upload,
            full,
            prune,
            damaged_history,
        } = &self.problems;
        let other_writer = self
            .tenure
            .as_ref()
            .and_then(|tenure| tenure.other_writer.as_ref());
        let warnings = [
            other_writer.map(|cluster| {
                format!(
                    "cluster {cluster} also writes to {}, so a restore may get its data. Give each \
                     cluster its own folder",
                    self.schedule.0.dir
                )
            }),
            prune
                .as_ref()
                .map(|error| format!("old backups are not deleted: {error}")),
            damaged_history.map(|number| {
                format!("generation {number} lacks older records, which were damaged on this node")
            }),
        ];
        let mut shared = lock(&self.schedule.0.shared);
        shared.error = upload.clone().or_else(|| full.clone());
        shared.warning = warnings
            .into_iter()
            .flatten()
            .reduce(|all, next| format!("{all}; {next}"));
    }

    /// Counts a failure, and logs it unless the last one was recent. Returns its text.
    fn report(&mut self, error: &StepError) -> String {
        let inner = &self.schedule.0;
        inner
            .metrics
            .state
            .snapshots
            .increment(SnapshotOp::Create, OkOrError::Error);
        if self
            .last_report
            .is_none_or(|last| last.elapsed() >= REPORT_PAUSE)
        {
            self.last_report = Some(Instant::now());
            tracing::error!(event = "backup_failed", dir = %inner.dir, %error, "cannot write a backup");
        }
        error.to_string()
    }
}

impl Schedule {
    /// Succeeds if this node leads in `term`, and has applied all that was committed before the call.
    async fn confirm(&self, term: Term) -> Result<(), StepError> {
        let raft = &self.0.consensus.raft;
        match timeout(CONFIRM_TIMEOUT, raft.confirm_leadership()).await {
            Ok(Ok(_)) if raft.term() == term => Ok(()),
            _ => Err(StepError::Deposed),
        }
    }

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
        let done = self.0.tasks.spawn_blocking(name, move || step(&schedule));
        async move { Ok(done.await??) }
    }

    /// Keeps the progress of a step that fails.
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
    // Otherwise no restore would find it.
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
            backoff.on_start();
            backoff.on_end();
            assert!(!backoff.has_ended());
            pauses_s.push(backoff.pause.as_secs());
        }
        assert_eq!(pauses_s, [10, 20, 40, 80, 10, 20]);
    }
}
