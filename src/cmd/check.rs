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
pub fn check(args: &CheckArgs) -> Result<Exit, CliError> {
    let disk = SystemDisk;
    let _lock = lock_data_dir(&args.dir)?;
    let identity = identity::load(&disk, &args.dir);
    let had_log = matches!(&identity, Ok(Some(identity)) if identity.has_log);
    let identity = check_identity(identity)?;
    let snapshot = verify_snapshot(&args.dir);
    let covered = snapshot
        .as_ref()
        .ok()
        .and_then(|found| Some(found.as_ref()?.last));
    let snapshot = check_snapshot(snapshot);
    let parts = [
        identity,
        snapshot,
        check_log(&disk, &args.dir.join(LOG_DIR), had_log, covered),
    ];
    let is_intact = parts.iter().all(|part| part.is_intact);
    match args.output {
        OutputFormat::Table => {
            for part in &parts {
                output::print_line(&part.text);
            }
            let end = if is_intact {
                "ok".to_owned()
            } else {
                format!("CORRUPT. {CORRUPTION_ADVICE}")
            };
            output::print_message(&format!("\n{end}"));
        }
        OutputFormat::Json => {
            let [identity, snapshot, log] = parts.map(|part| part.json);
            let mut report = json!({
                "dir": args.dir.display().to_string(),
                "code": if is_intact { "ok" } else { "corrupt" },
                "identity": identity, "snapshot": snapshot, "log": log,
            });
            if let (false, Some(fields)) = (is_intact, report.as_object_mut()) {
                fields.insert("detail".to_owned(), CORRUPTION_ADVICE.into());
            }
            output::print_line(&report.to_string());
        }
    }
    Ok(if is_intact { Exit::Ok } else { Exit::Corrupt })
}

fn check_identity(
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

fn check_snapshot(verified: Result<Option<SnapshotReport>, StartError>) -> CheckResult {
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
        "snapshot   {file}: {keys} keys up to index {last}, {bytes} bytes, checksum correct\n\
         tables     {tables} files, {table_bytes} bytes, {verdict}"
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

fn check_log(
    disk: &SystemDisk,
    dir: &Path,
    must_exist: bool,
    covered: Option<Index>,
) -> CheckResult {
    let missing = || {
        if must_exist {
            CheckResult::corrupt("log", &bitacora_wal::WalError::Missing(dir.to_owned()))
        } else {
            CheckResult::intact("log        none", Json::Null)
        }
    };
    if matches!(disk.list(dir), Err(error) if error.kind() == io::ErrorKind::NotFound) {
        return missing();
    }
    let report = match bitacora_wal::inspect(disk, dir, covered) {
        Ok(report) if report.segments.is_empty() && matches!(report.verdict, Verdict::Clean) => {
            return missing();
        }
        Ok(report) => report,
        Err(error) => return CheckResult::corrupt("log", &error),
    };
    let mut lines = vec![format_log_summary(&report)];
    lines.extend(report.segments.iter().map(format_segment));
    let mut json = log_json(&report);
    let mut add = |name: &str, value: Json| {
        json.as_object_mut()
            .and_then(|fields| fields.insert(name.to_owned(), value))
    };
    if let Some(damage) = &report.damage {
        add("covered_damage", damage.to_string().into());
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
            add(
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
            add("error", error.to_string().into());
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
        "log        {} segments, {} spare; entries {} to {}; purged up to {}; vote {}",
        report.segments.len(),
        report.spares,
        index(report.first),
        index(report.last),
        index(report.purged),
        if report.has_vote { "saved" } else { "none" }
    )
}

fn index(index: Option<Index>) -> String {
    index.map_or_else(|| "none".to_owned(), |index| index.to_string())
}

fn format_segment(segment: &SegmentReport) -> String {
    format!(
        "           segment {}: entries {} to {}, {} batches, {} of {} bytes{}",
        segment.id,
        index(segment.first),
        index(segment.last),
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
    use bitacora_types::{ClusterId, RaftId};

    use super::*;

    #[test]
    fn joined_node_is_not_reported_as_initial_member() {
        let node: _ = RaftId::new(7);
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
