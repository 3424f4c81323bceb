//! `bitacora export --dir`: keeps files equal to the keys of a prefix.
//!
//! Each round reads all keys at one index before it changes a file, and runs the command after the
//! last one. A watch only says when the next round is due.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bitacora_api_types::WatchEvent;
use bitacora_client::tools::ResumableStream;
use bitacora_client::{Client, Method, Request};
use bitacora_types::Syntax;
use serde_json::json;

use super::command::Runner;
use super::directory::{Directory, Found, MANIFEST_NAME, RelativePath};
use super::outage::Outage;
use super::{ExportArgs, KeyLine, KeyReader};
use crate::credentials::{has_one_time_source, resolve_urls_and_credentials};
use crate::error::CliError;
use crate::exit::{Exit, run_until_signal};
use crate::kv::format_key;
use crate::options::connect;
use crate::output::{self, OutputFormat, escape};
use crate::spool::{Offset, Spool};

/// The pause before a round that follows an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const NOT_OURS: &str = "a file that this export has not written is in its place";
const OBSTRUCTED: &str = "a directory, a link or the file of another key is in its way";

/// The keys at one index.
struct Snapshot {
    index: u64,
    history_id: String,
    lines: Spool<KeyLine>,
    offsets: BTreeMap<RelativePath, Offset>,
    /// As in the manifest.
    content_types: BTreeMap<RelativePath, String>,
    /// The keys that cannot be files, as they are shown, and why.
    skipped: BTreeMap<String, &'static str>,
}

/// What a round has done.
#[derive(Default)]
struct Counts {
    written: usize,
    deleted: usize,
    unchanged: usize,
}

/// What happens to the file of a key.
enum Step {
    Keep,
    /// With what is in its place now.
    Write(Found),
    /// With the reason.
    Skip(&'static str),
}

/// Why a round has changed no file.
enum ReadFailure {
    /// A later round may succeed.
    Unavailable(CliError),
    Fatal(CliError),
}

struct Exporter<'a> {
    args: &'a ExportArgs,
    prefix: &'a str,
    path: &'a Path,
    client: Client,
    /// The nodes at the start. A later login for other nodes has no credentials for these.
    named_urls: Vec<String>,
    directory: Directory,
    runner: Runner,
    /// The skipped keys of the last round, which need no second report. `None` before the first.
    reported: Option<BTreeMap<String, &'static str>>,
}

/// Writes the files once, or with `--follow` until a signal arrives.
pub(super) async fn export(args: &ExportArgs, prefix: &str, path: &Path) -> Result<Exit, CliError> {
    if !prefix.ends_with('/') {
        let reason = "with --dir, the prefix must end with a slash, like config/";
        return Err(CliError::Usage(reason.to_owned()));
    }
    args.client.refuse_curl("an export to a directory")?;
    let client = args.client.client()?;
    let directory = Directory::open(path)
        .map_err(|error| CliError::io(format!("cannot use {}", path.display()), error))?;
    let other = &directory.manifest.prefix;
    if !directory.manifest.files.is_empty() && other != prefix {
        return Err(CliError::Other(format!(
            "{} has the export of the prefix {other:?}; use another directory",
            path.display()
        )));
    }
    let mut exporter = Exporter {
        args,
        prefix,
        path,
        named_urls: client.urls().to_vec(),
        client,
        directory,
        runner: Runner::default(),
        reported: None,
    };
    let result = if args.follow {
        run_until_signal(exporter.follow()).await
    } else {
        run_until_signal(exporter.export_once()).await
    };
    exporter.runner.stop().await;
    result
}

impl Exporter<'_> {
    async fn export_once(&mut self) -> Result<Exit, CliError> {
        let mut snapshot = match self.read_keys().await {
            Ok(snapshot) => snapshot,
            Err(ReadFailure::Unavailable(error) | ReadFailure::Fatal(error)) => return Err(error),
        };
        self.check_not_emptied(&snapshot)?;
        self.apply(&mut snapshot).await
    }

    async fn follow(&mut self) -> Result<Exit, CliError> {
        let mut outage = Outage::default();
        loop {
            let read = match self.reload_credentials() {
                Ok(()) => self.read_keys().await,
                // A file may be missing or incomplete for a moment, while it is replaced.
                Err(error) => Err(ReadFailure::Unavailable(error.into())),
            };
            match read {
                Ok(mut snapshot) => {
                    if let Err(error) = self.check_not_emptied(&snapshot) {
                        outage.report(&error);
                    } else {
                        if outage.end() {
                            self.reported = None;
                        }
                        self.apply(&mut snapshot).await?;
                    }
                    self.wait_for_change(snapshot.index, snapshot.history_id)
                        .await;
                }
                Err(ReadFailure::Fatal(error)) => return Err(error),
                Err(ReadFailure::Unavailable(error)) => {
                    outage.report(&error);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Takes the token and the CA that a new command would use, because both are rotated.
    fn reload_credentials(&mut self) -> Result<(), bitacora_client::Error> {
        if has_one_time_source() {
            return Ok(());
        }
        let args = &self.args.client;
        let (_, credentials) = resolve_urls_and_credentials(&self.named_urls)?;
        // A file is empty while it is rewritten.
        let is_complete = [&credentials.token, &credentials.ca]
            .into_iter()
            .flatten()
            .all(|text| !text.trim().is_empty());
        if is_complete && credentials != *self.client.credentials() {
            self.client = connect((self.client.urls().to_vec(), credentials), args.timeout)?;
        }
        Ok(())
    }

    /// An empty prefix is more often a mistake than a wish to reload a program without its files.
    fn check_not_emptied(&self, snapshot: &Snapshot) -> Result<(), CliError> {
        let files = self.directory.manifest.files.len();
        if files == 0 || !snapshot.offsets.is_empty() || self.args.allow_empty {
            return Ok(());
        }
        Err(CliError::Other(format!(
            "no key with the prefix {:?} is left to export, so no file was deleted. --allow-empty \
             would delete {}",
            self.prefix,
            output::count(files, "file")
        )))
    }

    /// Also returns if the watch fails. The next round then reports the reason, if it persists.
    async fn wait_for_change(&mut self, index: u64, history_id: String) {
        let request = Request::new(Method::GET, "/v1/watch").query("prefix", Some(self.prefix));
        let mut events = ResumableStream::new(self.client.clone(), request, Some(index + 1))
            .with_history_id(Some(history_id));
        let has_changed = next_change(&mut events).await.is_some();
        // The next round must fail over as the watch has.
        self.client = events.into_client();
        if !has_changed {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn read_keys(&self) -> Result<Snapshot, ReadFailure> {
        let list = Request::new(Method::GET, "/v1/kv")
            .query("prefix", Some(self.prefix))
            .timeout(self.args.client.timeout);
        let mut reader = KeyReader::new(&self.client, vec![list], self.args.at.clone());
        let mut lines = Spool::new();
        let mut offsets = BTreeMap::new();
        let mut content_types = BTreeMap::new();
        let mut skipped = BTreeMap::new();
        while let Some(line) = reader.next().await.map_err(classify)? {
            match self.path_of(&line) {
                Ok(path) => {
                    let content_type = line.content_type.as_deref().unwrap_or_default();
                    if content_type != Syntax::content_type_of_name(path.as_str()) {
                        content_types.insert(path.clone(), content_type.to_owned());
                    }
                    offsets.insert(path, lines.push(&line).map_err(ReadFailure::Fatal)?);
                }
                Err(reason) => {
                    skipped.insert(format_key(&line.into_item()), reason);
                }
            }
        }
        let history_id = self.check_history(reader.history_id.take());
        Ok(Snapshot {
            index: reader.index,
            history_id: history_id.map_err(ReadFailure::Unavailable)?,
            lines,
            offsets,
            content_types,
            skipped,
        })
    }

    fn path_of(&self, line: &KeyLine) -> Result<RelativePath, &'static str> {
        let key = line.key.as_deref().ok_or("it is not UTF-8")?;
        let path = key.strip_prefix(self.prefix).ok_or("it lacks the prefix")?;
        path.to_owned().try_into()
    }

    /// Refuses the keys of a cluster that is unrelated to the one of the files.
    fn check_history(&self, found: Option<String>) -> Result<String, CliError> {
        let Some(found) = found else {
            let reason = "the cluster does not name its history; upgrade it to this release";
            return Err(CliError::Other(reason.to_owned()));
        };
        let expected = &self.directory.manifest.history_id;
        if expected.is_empty() || *expected == found {
            return Ok(found);
        }
        Err(CliError::Other(format!(
            "the files in {} are from another cluster, and this one was not restored from its \
             backups. Check the URL. To accept this cluster, stop the export, and delete the \
             exported files and {MANIFEST_NAME}",
            self.path.display()
        )))
    }

    /// Updates the files, prints the result, and runs the command if it is due.
    async fn apply(&mut self, snapshot: &mut Snapshot) -> Result<Exit, CliError> {
        if !self.directory.is_at(self.path) {
            return Err(CliError::Other(format!(
                "{} has been moved or deleted; start the export again",
                self.path.display()
            )));
        }
        let manifest = &mut self.directory.manifest;
        self.prefix.clone_into(&mut manifest.prefix);
        manifest.history_id.clone_from(&snapshot.history_id);

        let counts = self.update_files(snapshot).inspect_err(|_| {
            // If this fails too, the next export does the same.
            let _ = self
                .directory
                .resolve_pending()
                .and_then(|()| self.directory.save_manifest());
        })?;
        let manifest = &mut self.directory.manifest;
        manifest.content_types = std::mem::take(&mut snapshot.content_types);
        manifest
            .content_types
            .retain(|path, _| manifest.files.contains(path));
        self.save_manifest()?;
        self.report(snapshot, &counts);

        let exit = self.run_command().await?;
        if exit == Exit::Ok && !snapshot.skipped.is_empty() {
            return Ok(Exit::Skipped);
        }
        Ok(exit)
    }

    fn update_files(&mut self, snapshot: &mut Snapshot) -> Result<Counts, CliError> {
        let mut counts = Counts::default();
        self.delete_obsolete(snapshot, &mut counts)?;
        let outdated = self.find_outdated(snapshot, &mut counts)?;
        self.write_files(snapshot, outdated, &mut counts)?;
        Ok(counts)
    }

    /// Comes first, because a key may need a directory in the place of a file, or the reverse.
    fn delete_obsolete(
        &mut self,
        snapshot: &Snapshot,
        counts: &mut Counts,
    ) -> Result<(), CliError> {
        let mut obsolete = self.directory.manifest.files.clone();
        obsolete.retain(|path| !snapshot.offsets.contains_key(path));
        let mut existing = Vec::new();
        for path in obsolete {
            let marked = self.mark_if_file(&path);
            if marked.map_err(|error| self.failed(path.as_str(), error))? {
                existing.push(path);
            }
        }
        if !existing.is_empty() {
            self.begin_change()?;
        }
        for path in existing {
            let deleted = self.directory.delete(&path);
            deleted.map_err(|error| self.failed(path.as_str(), error))?;
            counts.deleted += 1;
        }
        self.directory
            .delete_empty_directories(snapshot.offsets.keys());
        Ok(())
    }

    /// Marks a file for its deletion. `false` if it is gone, or something else is in its place.
    fn mark_if_file(&mut self, path: &RelativePath) -> io::Result<bool> {
        if self.directory.find(path)? != Found::File {
            self.directory.forget(path);
            return Ok(false);
        }
        // A file can be deleted without the right to read it.
        let content = self.directory.read(path).unwrap_or_default();
        self.directory.mark_pending(path, &content)?;
        Ok(true)
    }

    /// The files to write, with what is in their place now.
    fn find_outdated(
        &mut self,
        snapshot: &mut Snapshot,
        counts: &mut Counts,
    ) -> Result<BTreeMap<RelativePath, Found>, CliError> {
        let mut outdated = BTreeMap::new();
        for (path, offset) in &snapshot.offsets {
            let bytes = value(&mut snapshot.lines, *offset)?;
            let step = self.plan_file(path, &bytes);
            match step.map_err(|error| self.failed(path.as_str(), error))? {
                Step::Keep => counts.unchanged += 1,
                Step::Write(found) => {
                    outdated.insert(path.clone(), found);
                }
                Step::Skip(reason) => {
                    self.directory.forget(path);
                    snapshot.skipped.insert(self.key_of(path), reason);
                }
            }
        }
        Ok(outdated)
    }

    /// Decides what happens to one file, and marks it if it is new.
    fn plan_file(&mut self, path: &RelativePath, bytes: &[u8]) -> io::Result<Step> {
        Ok(match self.directory.find(path)? {
            Found::Obstacle => Step::Skip(OBSTRUCTED),
            Found::File if !self.directory.manifest.files.contains(path) => Step::Skip(NOT_OURS),
            Found::File if self.directory.read(path)? == bytes => Step::Keep,
            Found::File => Step::Write(Found::File),
            Found::Nothing => {
                self.directory.mark_pending(path, bytes)?;
                Step::Write(Found::Nothing)
            }
        })
    }

    fn write_files(
        &mut self,
        snapshot: &mut Snapshot,
        outdated: BTreeMap<RelativePath, Found>,
        counts: &mut Counts,
    ) -> Result<(), CliError> {
        if !outdated.is_empty() {
            self.begin_change()?;
        }
        for (path, expected) in outdated {
            let Some(offset) = snapshot.offsets.get(&path) else {
                continue;
            };
            let found = self.directory.find(&path);
            // An earlier key may have taken the place: `a` that of `a/b`, or on macOS that of `A`.
            if ![expected, Found::Nothing]
                .contains(&found.map_err(|error| self.failed(path.as_str(), error))?)
            {
                self.directory.forget(&path);
                snapshot.skipped.insert(self.key_of(&path), OBSTRUCTED);
                continue;
            }
            let bytes = value(&mut snapshot.lines, *offset)?;
            let written = self.directory.write(&path, &bytes);
            written.map_err(|error| self.failed(path.as_str(), error))?;
            counts.written += 1;
        }
        Ok(())
    }

    /// Records that the command is due, so that it also runs if this process dies first.
    fn begin_change(&mut self) -> Result<(), CliError> {
        self.directory.manifest.is_command_pending = true;
        self.save_manifest()
    }

    fn save_manifest(&mut self) -> Result<(), CliError> {
        let saved = self.directory.save_manifest();
        saved.map_err(|error| self.failed(MANIFEST_NAME, error))
    }

    fn report(&mut self, snapshot: &Snapshot, counts: &Counts) {
        let Counts {
            written,
            deleted,
            unchanged,
        } = counts;
        let Snapshot { index, skipped, .. } = snapshot;
        let reported = self.reported.replace(skipped.clone());
        for (key, reason) in skipped {
            if reported.as_ref().and_then(|reported| reported.get(key)) != Some(reason) {
                output::print_stderr_verbatim(&format!("{key}: skipped, because {reason}"));
            }
        }
        if written + deleted == 0 && reported.as_ref() == Some(skipped) {
            return;
        }
        if snapshot.offsets.is_empty() && skipped.is_empty() {
            output::print_stderr_verbatim(&format!("no key has the prefix {:?}", self.prefix));
        }
        let skipped = skipped.len();
        output::print_line(&match self.args.client.output {
            OutputFormat::Json => json!({
                "index": index, "written": written, "deleted": deleted, "unchanged": unchanged,
                "skipped": skipped,
            })
            .to_string(),
            OutputFormat::Table => format!(
                "index {index}: {written} written, {deleted} deleted, {unchanged} unchanged, {skipped} skipped"
            ),
        });
    }

    /// Runs the command if files have changed since it has last succeeded, and returns its status.
    async fn run_command(&mut self) -> Result<Exit, CliError> {
        let Some((program, arguments)) = self.args.command.split_first() else {
            return Ok(Exit::Ok);
        };
        if !self.directory.manifest.is_command_pending {
            return Ok(Exit::Ok);
        }
        let status = self.runner.run(program, arguments, self.args.follow).await;
        let status =
            status.map_err(|error| CliError::io(format!("cannot run {program}"), error))?;
        if !status.success() {
            output::print_stderr_verbatim(&format!(
                "bitacora: the files are current, but {program} has failed ({status}). It runs \
                 again after the next change or start"
            ));
            return Ok(Exit::from_exit_status(status));
        }
        self.directory.manifest.is_command_pending = false;
        self.save_manifest()?;
        Ok(Exit::Ok)
    }

    fn key_of(&self, path: &RelativePath) -> String {
        escape(&format!("{}{}", self.prefix, path.as_str()))
    }

    fn failed(&self, name: &str, error: io::Error) -> CliError {
        let path = self.path.join(name);
        let context = format!("the export is incomplete: cannot update {}", path.display());
        CliError::io(context, error)
    }
}

/// Skips bookmarks. `None` if the watch fails.
async fn next_change(events: &mut ResumableStream) -> Option<WatchEvent> {
    loop {
        let line = events.next().await.ok()?;
        let event: WatchEvent = serde_json::from_slice(&line.text).ok()?;
        if !event.changes.is_empty() {
            return Some(event);
        }
    }
}

fn value(lines: &mut Spool<KeyLine>, offset: Offset) -> Result<bytes::Bytes, CliError> {
    let entry = lines.get(offset)?.decode().map_err(CliError::Other)?;
    Ok(entry.value.to_bytes())
}

/// Only a wrong command line or token ends `--follow`. An unrelated cluster may refuse a good
/// token, but then the operator has to act too.
fn classify(error: bitacora_client::Error) -> ReadFailure {
    let error = CliError::from(error);
    match error.exit_code() {
        Exit::Usage | Exit::Denied => ReadFailure::Fatal(error),
        _ => ReadFailure::Unavailable(error),
    }
}
