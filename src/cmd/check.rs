//! `bitacora check DIR`: verifies the files of a stopped node and shows what they contain. It
//! changes nothing.

use std::io;
use std::path::{Path, PathBuf};

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::output::{self, OutputFormat};
use bitacora_cli::progress::Progress;
use bitacora_consensus::error::StartError;
use bitacora_consensus::identity::{self, Identity};
use bitacora_consensus::raft::snapshot::inspect::{self, SnapshotReport};
use bitacora_os::Os;
use bitacora_os::disk::{Disk, SystemDisk};
use bitacora_types::Index;
use bitacora_wal::{Report, SegmentReport, TornTail, Verdict};
use serde_json::{Value as Json, json};

use crate::node::{LOCK_FILE, LOG_DIR};

/// The advice for a corrupt data directory.
pub const CORRUPTION_ADVICE: &str = "Do not delete or edit anything in the data directory. If the \
                                     log or a snapshot is corrupt, start the node: it gets its \
                                     data from the other members, and quarantines the corrupt \
                                     data. If it does not know them, add --join with the URL of \
                                     one. If a majority is corrupt, start all nodes and run \
                                     `bitacora doctor`. Never start a node from quarantined data. \
                                     A node without other members needs a backup, unless only \
                                     tables are damaged: it then serves its other keys \
                                     (docs/runbooks/BitacoraDataDamaged.md).";

/// `bitacora check`.
#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// The data directory of a stopped node
    dir: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
}

/// The result for one part of the directory.
struct CheckResult {
    text: String,
    json: Json,
    is_intact: bool,
}

impl CheckResult {
    fn intact(text: impl Into<String>, json: Json) -> Self {
        Self {
            text: text.into(),
            json,
            is_intact: true,
        }
    }

    fn corrupt(name: &str, error: &dyn std::fmt::Display) -> Self {
        let text = format!("{name:<10} {error}");
        Self {
            text,
            json: json!({ "error": error.to_string() }),
            is_intact: false,
        }
    }
}

/// The results for all parts of the directory.
struct DirectoryReport {
    identity: CheckResult,
    snapshot: CheckResult,
    log: CheckResult,
}

impl DirectoryReport {
    fn is_intact(&self) -> bool {
        self.identity.is_intact && self.snapshot.is_intact && self.log.is_intact
    }

    fn print_text(&self) {
        for part in [&self.identity, &self.snapshot, &self.log] {
            output::print_line(&part.text);
        }
        if self.is_intact() {
            output::print_message("\nok");
        } else {
            output::print_message(&format!("\nCORRUPT. {CORRUPTION_ADVICE}"));
        }
    }

    fn print_json(&self, dir: &Path) {
        let mut report = json!({
            "dir": dir.display().to_string(),
            "code": if self.is_intact() { "ok" } else { "corrupt" },
            "identity": self.identity.json, "snapshot": self.snapshot.json, "log": self.log.json,
        });
        if !self.is_intact() {
            add_field(&mut report, "detail", CORRUPTION_ADVICE.into());
        }
        output::print_line(&report.to_string());
    }
}

/// Whether a directory must have a log. It must if the identity says that the node has had one.
#[derive(Clone, Copy)]
enum LogPresence {
    Required,
    Optional,
}

fn add_field(object: &mut Json, name: &str, value: Json) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(name.to_owned(), value);
    }
}

/// Locks the data directory of a stopped node, so that no node starts while it is read.
pub(super) fn lock_data_dir(dir: &Path) -> Result<Option<Box<dyn Send + Sync>>, CliError> {
    let read_error = |error| CliError::io(format!("cannot read {}", dir.display()), error);
    let names = SystemDisk.list(dir).map_err(read_error)?;
    let is_node_file =
        |name: &String| [LOCK_FILE, LOG_DIR, identity::FILE_NAME].contains(&name.as_str());
    if !names.iter().any(is_node_file) {
        return Err(CliError::Other(format!(
            "{} is not the data directory of a node; the directories of `bitacora up` contain one \
             for each node, such as node1",
            dir.display()
        )));
    }
    if !names.iter().any(|name| name == LOCK_FILE) {
        return Ok(None);
    }
    match SystemDisk.lock(&dir.join(LOCK_FILE)) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(CliError::Other(
            "a running node uses this directory; stop it first".to_owned(),
        )),
        // On a disk that is mounted read-only, nothing can change the files.
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(None),
        Err(error) => Err(CliError::io("cannot lock the data directory", error)),
    }
}

/// Verifies a data directory.
///
/// # Errors
/// Fails if the directory cannot be read or locked, is not that of a node, is used by a running
/// node, or has an identity in a format that this release does not read. Corruption is not an
/// error: it is printed, and returned as [`Exit::Corrupt`].
pub fn check(args: &CheckArgs) -> Result<Exit, CliError> {
    let disk = SystemDisk;
    let _lock = lock_data_dir(&args.dir)?;
    let identity = identity::load(&disk, &args.dir);
    let presence = match &identity {
        Ok(Some(identity)) if identity.has_log => LogPresence::Required,
        _ => LogPresence::Optional,
    };
    let identity = describe_identity(identity)?;

    let snapshot = verify_snapshot(&args.dir);
    let snapshot_index = match &snapshot {
        Ok(Some(report)) => Some(report.last),
        // `describe_snapshot` reports an error.
        Ok(None) | Err(_) => None,
    };
    let report = DirectoryReport {
        identity,
        snapshot: describe_snapshot(snapshot),
        log: check_log(&disk, &args.dir.join(LOG_DIR), presence, snapshot_index),
    };

    match args.output {
        OutputFormat::Table => report.print_text(),
        OutputFormat::Json => report.print_json(&args.dir),
    }
    Ok(if report.is_intact() {
        Exit::Ok
    } else {
        Exit::Corrupt
    })
}

fn describe_identity(
    loaded: Result<Option<Identity>, identity::IdentityError>,
) -> Result<CheckResult, CliError> {
    Ok(match loaded {
        Ok(Some(identity)) => {
            CheckResult::intact(format_identity(&identity), identity_json(&identity))
        }
        Ok(None) => CheckResult::intact(
            "identity   none: this node never belonged to a cluster",
            Json::Null,
        ),
        Err(error @ identity::IdentityError::Format(_)) => {
            return Err(CliError::Other(error.to_string()));
        }
        Err(error) => CheckResult::corrupt("identity", &error),
    })
}

fn members(identity: &Identity) -> Vec<String> {
    identity
        .members
        .iter()
        .map(|member| member.name.to_string())
        .collect()
}

fn format_identity(identity: &Identity) -> String {
    let members = members(identity).join(", ");
    let since = match identity.joined {
        None => format!("bootstrapped by {members}"),
        Some(joined) => format!(
            "joined at index {}; members at that time: {members}",
            joined.at
        ),
    };
    format!(
        "identity   node {} (raft id {}) of cluster {}, {since}",
        identity.name, identity.node, identity.cluster
    )
}

fn identity_json(identity: &Identity) -> Json {
    json!({
        "node": identity.name.as_str(),
        "raft_id": identity.node.get(),
        "cluster_id": identity.cluster.to_string(),
        "joined_at": identity.joined.map(|joined| joined.at.get()),
        "members": members(identity),
    })
}

fn verify_snapshot(dir: &Path) -> Result<Option<SnapshotReport>, StartError> {
    let mut progress = Progress::bytes("verifying", None);
    inspect::verify_newest_snapshot(&Os::system(), dir, |bytes| {
        progress.advance(usize::try_from(bytes).unwrap_or_default());
    })
}

fn describe_snapshot(verified: Result<Option<SnapshotReport>, StartError>) -> CheckResult {
    let SnapshotReport {
        file,
        bytes,
        keys,
        last,
        tables,
        table_bytes,
        damaged,
    } = match verified {
        Ok(Some(found)) => found,
        Ok(None) => return CheckResult::intact("snapshot   none", Json::Null),
        Err(error) => return CheckResult::corrupt("snapshot", &error),
    };
    let verdict = if damaged.is_empty() {
        "checksums correct".to_owned()
    } else {
        format!(
            "damaged: {}. The node starts, and repairs them from other members. Without any, see \
             docs/runbooks/BitacoraDataDamaged.md",
            damaged.join(", ")
        )
    };
    let text = format!(
        "snapshot   {file}: {} up to index {last}, {bytes} bytes, checksum correct\n\
         tables     {}, {table_bytes} bytes, {verdict}",
        output::count(keys, "key"),
        output::count(tables, "file"),
    );
    let json = json!({
        "file": file, "keys": keys, "last_index": last.get(), "bytes": bytes,
        "tables": tables, "table_bytes": table_bytes, "damaged_tables": damaged,
    });
    CheckResult {
        text,
        json,
        is_intact: damaged.is_empty(),
    }
}

/// Verifies the log. `covered` is the last entry that the snapshot has.
fn check_log(
    disk: &SystemDisk,
    dir: &Path,
    presence: LogPresence,
    covered: Option<Index>,
) -> CheckResult {
    let missing = || match presence {
        LogPresence::Required => {
            CheckResult::corrupt("log", &bitacora_wal::WalError::Missing(dir.to_owned()))
        }
        LogPresence::Optional => CheckResult::intact("log        none", Json::Null),
    };
    if matches!(disk.list(dir), Err(error) if error.kind() == io::ErrorKind::NotFound) {
        return missing();
    }
    match bitacora_wal::inspect(disk, dir, covered) {
        Ok(report) if report.segments.is_empty() && matches!(report.verdict, Verdict::Clean) => {
            missing()
        }
        Ok(report) => describe_log(&report),
        Err(error) => CheckResult::corrupt("log", &error),
    }
}

fn describe_log(report: &Report) -> CheckResult {
    let mut lines = vec![format_log_summary(report)];
    lines.extend(report.segments.iter().map(format_segment));
    let mut json = log_json(report);

    if let Some(damage) = &report.damage {
        add_field(&mut json, "covered_damage", damage.to_string().into());
        lines.push(format!(
            "log        {damage}. The snapshot covers that part, so no data is lost, and the node \
             starts. Check the disk"
        ));
    }
    let is_intact = match &report.verdict {
        Verdict::Clean => true,
        Verdict::TornTail(TornTail {
            segment,
            offset,
            bytes,
        }) => {
            add_field(
                &mut json,
                "torn",
                json!({ "segment": segment, "offset": offset, "bytes": bytes }),
            );
            lines.push(format!(
                "log        the last write, at byte {offset} of segment {segment} ({bytes} bytes), \
                 is incomplete. The next start removes it. Either a crash interrupted the write, \
                 and the node had not acknowledged it. Or the disk corrupted the write later. \
                 The files do not show which. When the node starts, the other nodes tell it \
                 whether it had acknowledged the write"
            ));
            true
        }
        Verdict::Refused(error) => {
            add_field(&mut json, "error", error.to_string().into());
            lines.push(format!("log        {error}"));
            false
        }
    };
    CheckResult {
        text: lines.join("\n"),
        json,
        is_intact,
    }
}

fn log_json(report: &Report) -> Json {
    let index = |index: Option<Index>| index.map(Index::get);
    let segment = |segment: &SegmentReport| {
        json!({
            "id": segment.id, "first_index": index(segment.first),
            "last_index": index(segment.last), "batches": segment.batches,
            "used_bytes": segment.used_bytes, "size_bytes": segment.size_bytes,
            "full": segment.sealed,
        })
    };
    json!({
        "first_index": index(report.first), "last_index": index(report.last),
        "purged_index": index(report.purged), "has_vote": report.has_vote,
        "spares": report.spares,
        "segments": report.segments.iter().map(segment).collect::<Vec<_>>(),
    })
}

fn format_log_summary(report: &Report) -> String {
    format!(
        "log        {}, {} spare; entries {} to {}; purged up to {}; vote {}",
        output::count(report.segments.len(), "segment"),
        report.spares,
        format_index(report.first),
        format_index(report.last),
        format_index(report.purged),
        if report.has_vote { "saved" } else { "none" }
    )
}

fn format_index(index: Option<Index>) -> String {
    index.map_or_else(|| "none".to_owned(), |index| index.to_string())
}

fn format_segment(segment: &SegmentReport) -> String {
    format!(
        "           segment {}: entries {} to {}, {} batches, {} of {} bytes{}",
        segment.id,
        format_index(segment.first),
        format_index(segment.last),
        segment.batches,
        segment.used_bytes,
        segment.size_bytes,
        if segment.sealed { ", full" } else { "" },
    )
}

#[cfg(test)]
mod tests {
    use bitacora_config::JoinAs;
    use bitacora_consensus::identity::{InitialMember, JoinInfo};
    use bitacora_state::command::Format;
    use bitacora_types::{ClusterId, RaftId};

    use super::*;

    #[test]
    fn joined_node_is_not_reported_as_initial_member() {
        let node = RaftId::new(7);
        let name: bitacora_types::NodeName = "node4".parse().unwrap();
        let url = "http://host4:5000".parse().unwrap();
        let mut identity = Identity {
            cluster: ClusterId::from_bytes([7; 16]),
            name: name.clone(),
            node,
            is_bootstrap_node: false,
            has_log: true,
            joined: None,
            members: vec![InitialMember { node, name, url }],
            format: Format::NEWEST,
        };
        assert!(
            format_identity(&identity).ends_with(", bootstrapped by node4"),
            "{}",
            format_identity(&identity)
        );
        identity.joined = Some(JoinInfo {
            at: Index::new(42),
            join_as: JoinAs::Voter,
        });
        let expected = ", joined at index 42; members at that time: node4";
        assert!(
            format_identity(&identity).ends_with(expected),
            "{}",
            format_identity(&identity)
        );
        assert_eq!(identity_json(&identity)["joined_at"], 42);
    }
}
