//! `bitacora check DIR`: verifies the files of a stopped node and shows what they contain. It
//! changes nothing.

use std::io;
use std::path::{Path, PathBuf};

use bitacora_cli::exit::Exit;
use bitacora_cli::failure::Failure;
use bitacora_cli::output::{self, Format};
use bitacora_consensus::identity::{self, Identity};
use bitacora_consensus::raft::snapshot::inspect;
use bitacora_os::disk::{Disk, SystemDisk};
use bitacora_types::Index;
use bitacora_wal::{Report, SegmentReport, Torn, Verdict};
use serde_json::{Value as Json, json};

use crate::node::{LOCK_FILE, LOG_FOLDER};

/// The advice for a corrupt data directory.
pub const DAMAGED: &str = "Do not delete or edit anything in the data directory. If the log or a \
     snapshot is corrupt, start the node: it gets its data from the other members, and quarantines the corrupt data. If it does not know them, add --join with the URL of one. If a majority is corrupt, start all nodes and run `bitacora doctor`. Never start a node from quarantined data. A node without other members needs a backup.";

/// `bitacora check`.
#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// The data directory of a stopped node
    dir: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
}

/// The result for one part of the directory.
struct Part {
    words: String,
    json: Json,
    is_whole: bool,
}

impl Part {
    fn whole(words: impl Into<String>, json: Json) -> Self {
        Self { words: words.into(), json, is_whole: true }
    }

    fn damaged(name: &str, error: &dyn std::fmt::Display) -> Self {
        let words = format!("{name:<10} {error}");
        Self { words, json: json!({ "error": error.to_string() }), is_whole: false }
    }
}

/// Verifies a data directory.
pub fn check(args: &CheckArgs) -> Result<Exit, Failure> {
    let disk = SystemDisk;
    let named = |error| Failure::machine("cannot read the data directory", error);
    let names = disk.list(&args.dir).map_err(named)?;
    if names.iter().any(|name| name == LOCK_FILE) {
        match disk.lock(&args.dir.join(LOCK_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let why = "a running node uses this directory; stop it first";
                return Err(Failure::Failed(why.to_owned()));
            }
            // On a disk that is mounted read-only, nothing can change the files.
            Err(error) if error.kind() != io::ErrorKind::ReadOnlyFilesystem => {
                return Err(Failure::machine("cannot lock the data directory", error));
            }
            Ok(_) | Err(_) => {}
        }
    }
    let is_nodes =
        |name: &String| [LOCK_FILE, LOG_FOLDER, identity::FILE_NAME].contains(&name.as_str());
    if !names.iter().any(is_nodes) {
        return Err(Failure::Failed(format!(
            "{} is not the data directory of a node; the directories of `bitacora up` contain one \
             for each node, such as node1",
            args.dir.display()
        )));
    }
    let parts = [
        identity_part(&disk, &args.dir)?,
        snapshot_part(&disk, &args.dir),
        log_part(&disk, &args.dir.join(LOG_FOLDER)),
    ];
    let is_whole = parts.iter().all(|part| part.is_whole);
    match args.output {
        Format::Table => {
            for part in &parts {
                output::line(&part.words);
            }
            let end = if is_whole { "ok".to_owned() } else { format!("DAMAGED. {DAMAGED}") };
            output::say(&format!("\n{end}"));
        }
        Format::Json => {
            let [identity, snapshot, log] = parts.map(|part| part.json);
            let mut document = json!({
                "dir": args.dir.display().to_string(),
                "code": if is_whole { "ok" } else { "damaged" },
                "identity": identity, "snapshot": snapshot, "log": log,
            });
            if let (false, Some(fields)) = (is_whole, document.as_object_mut()) {
                fields.insert("detail".to_owned(), DAMAGED.into());
            }
            output::line(&document.to_string());
        }
    }
    Ok(if is_whole { Exit::Ok } else { Exit::Damaged })
}

fn identity_part(disk: &SystemDisk, dir: &Path) -> Result<Part, Failure> {
    Ok(match identity::load(disk, dir) {
        Ok(Some(identity)) => Part::whole(told(&identity), document(&identity)),
        Ok(None) => {
            Part::whole("identity   none: this node never belonged to a cluster", Json::Null)
        }
        Err(error @ identity::IdentityError::Format(_)) => {
            return Err(Failure::Failed(error.to_string()));
        }
        Err(error) => Part::damaged("identity", &error),
    })
}

fn members(identity: &Identity) -> Vec<String> {
    identity.members.iter().map(|member| member.name.to_string()).collect()
}

fn told(identity: &Identity) -> String {
    let members = members(identity).join(", ");
    let since = match identity.joined {
        None => format!("bootstrapped by {members}"),
        Some(joined) => format!("joined at index {}; members at that time: {members}", joined.at),
    };
    format!(
        "identity   node {} (raft id {}) of cluster {}, {since}",
        identity.name, identity.node, identity.cluster
    )
}

fn document(identity: &Identity) -> Json {
    json!({
        "node": identity.name.as_str(),
        "raft_id": identity.node.get(),
        "cluster_id": identity.cluster.to_string(),
        "joined_at": identity.joined.map(|joined| joined.at.get()),
        "members": members(identity),
    })
}

fn snapshot_part(disk: &SystemDisk, dir: &Path) -> Part {
    match inspect::newest_snapshot(disk, dir) {
        Ok(None) => Part::whole("snapshot   none", Json::Null),
        Ok(Some(found)) => Part::whole(
            format!(
                "snapshot   {}: {} keys up to index {}, {} bytes, checksum correct",
                found.file, found.keys, found.last, found.bytes
            ),
            json!({
                "file": found.file, "keys": found.keys, "last_index": found.last.get(),
                "bytes": found.bytes,
            }),
        ),
        Err(error) => Part::damaged("snapshot", &error),
    }
}

fn log_part(disk: &SystemDisk, dir: &Path) -> Part {
    if matches!(disk.list(dir), Err(error) if error.kind() == io::ErrorKind::NotFound) {
        return Part::whole("log        none", Json::Null);
    }
    let report = match bitacora_wal::inspect(disk, dir) {
        Ok(report) => report,
        Err(error) => return Part::damaged("log", &error),
    };
    let mut lines = vec![summary(&report)];
    lines.extend(report.segments.iter().map(row));
    let mut json = log_document(&report);
    let mut add = |name: &str, value: Json| {
        json.as_object_mut().and_then(|fields| fields.insert(name.to_owned(), value))
    };
    let is_whole = match &report.verdict {
        Verdict::Clean => true,
        Verdict::TornTail(Torn { segment, offset, bytes }) => {
            add("torn", json!({ "segment": segment, "offset": offset, "bytes": bytes }));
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
    Part { words: lines.join("\n"), json, is_whole }
}

fn log_document(report: &Report) -> Json {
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

fn summary(report: &Report) -> String {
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

fn row(segment: &SegmentReport) -> String {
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
    use bitacora_consensus::identity::{InitialMember, Joined};
    use bitacora_types::{ClusterId, RaftId};

    use super::*;

    #[test]
    fn a_node_that_joined_is_not_said_to_be_founded() {
        let (node, name): (_, bitacora_types::NodeName) =
            (RaftId::new(7), "node4".parse().unwrap());
        let url = "http://host4:5000".parse().unwrap();
        let mut identity = Identity {
            cluster: ClusterId::from_bytes([7; 16]),
            name: name.clone(),
            node,
            founder: false,
            has_log: true,
            joined: None,
            members: vec![InitialMember { node, name, url }],
        };
        assert!(told(&identity).ends_with(", bootstrapped by node4"), "{}", told(&identity));
        identity.joined = Some(Joined { at: Index::new(42), join_as: JoinAs::Voter });
        let expected = ", joined at index 42; members at that time: node4";
        assert!(told(&identity).ends_with(expected), "{}", told(&identity));
        assert_eq!(document(&identity)["joined_at"], 42);
    }
}
