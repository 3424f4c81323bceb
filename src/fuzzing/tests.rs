//! Runs the fuzz targets with the inputs that fuzzing has kept, so that a fixed bug stays fixed.
//!
//! `just fuzz` looks for new inputs. CONTRIBUTING.md says how to add them.

use std::fs;
use std::path::{Path, PathBuf};

use super::TARGETS;

const CORPUS: &str = "fuzz/corpus";
const CORPUS_MAX_BYTES: usize = 300 << 10;

fn sorted_paths(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn every_kept_input_passes_and_every_target_has_some() {
    let mut total = 0;
    for (name, target) in TARGETS {
        let inputs = sorted_paths(&Path::new(CORPUS).join(name));
        assert!(inputs.len() >= 10, "{name} has {} inputs", inputs.len());
        for input in inputs {
            let bytes = fs::read(&input).unwrap();
            total += bytes.len();
            let passes = std::panic::catch_unwind(|| target(&bytes)).is_ok();
            assert!(passes, "{name} fails on {}", input.display());
        }
    }
    assert!(total <= CORPUS_MAX_BYTES, "the corpus has {total} bytes");
}

#[test]
fn every_directory_belongs_to_a_target() {
    let mut known: Vec<_> = TARGETS
        .iter()
        .map(|(name, _)| Path::new(CORPUS).join(name))
        .collect();
    known.sort();
    assert_eq!(sorted_paths(Path::new(CORPUS)), known);
}

/// Creates the first inputs from the golden files of the formats and from examples in the
/// documentation. `cargo test --lib fuzzing -- --ignored` writes the missing ones.
#[test]
#[ignore = "writes the first inputs of the corpus"]
fn the_first_inputs_are_written() {
    write_wal_seeds();
    write_message_seeds();
    write_command_seeds();
    write_snapshot_seeds();
    write_backup_seeds();
    write_http_seeds();
    for (kind, seed) in bitacora_tables::fuzzing::seeds().iter().enumerate() {
        write_seed("tables", &format!("whole-{kind}"), seed);
        write_seed("tables", &format!("half-{kind}"), &seed[..seed.len() / 2]);
    }
    for keys in 0..10 {
        let database = bitacora_etcd_snapshot::fuzzing::seed(keys);
        write_seed("etcd_snapshots", &format!("keys-{keys}"), &database);
    }
}

fn golden(name: &str) -> Vec<u8> {
    fs::read(format!("tests/data/formats/{name}")).unwrap()
}

fn write_seed(target: &str, name: &str, bytes: &[u8]) {
    let dir = Path::new(CORPUS).join(target);
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join(format!("seed-{name}")), bytes).unwrap();
}

fn write_wal_seeds() {
    let segment = golden("segment.bin");
    let batches = &segment[4096..4096 + 2048.min(segment.len() - 4096)];
    for (kind, bytes) in [
        (0, &batches[40..]),
        (1, batches),
        (2, batches),
        (3, &segment[..88]),
    ] {
        write_seed(
            "wal_records",
            &format!("segment-{kind}"),
            &[&[kind], bytes].concat(),
        );
    }
    let workloads: [&[u8]; 6] = [
        &[0, 8, 10, 10, 9, 20, 5, 9, 6, 9],
        &[8, 12, 250, 250, 250, 9, 250, 250, 9, 10, 10, 7, 1, 9, 5, 9],
        &[
            16, 20, 250, 250, 250, 250, 250, 9, 250, 250, 9, 4, 2, 10, 9, 27, 0, 9, 8,
        ],
        &[
            24, 6, 10, 10, 9, 10, 10, 9, 0, 0, 0x10, 0x10, 1, 0, 0x20, 0x10,
        ],
        &[
            17, 6, 10, 10, 9, 10, 10, 9, 5, 0, 0x1C, 0x10, 7, 5, 0, 0x2C, 0x10, 9,
        ],
        &[
            1, 6, 10, 10, 9, 10, 10, 9, 2, 0, 0, 0, 4, 1, 2, 0, 6, 0, 0, 0, 13, 0, 0, 0,
        ],
    ];
    for (number, workload) in workloads.iter().enumerate() {
        write_seed("wal_recovery", &format!("life-{number}"), workload);
    }
}

fn write_message_seeds() {
    let messages = String::from_utf8(golden("messages.txt")).unwrap();
    for line in messages.lines() {
        let (name, hex) = line.split_once(' ').unwrap();
        let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(digits).collect();
        let kind = match name {
            "append" => 0,
            "vote_request" => 2,
            "vote_response" => 3,
            "transfer" => 4,
            "snapshot_chunk" => 5,
            "snapshot_answer" | "snapshot_decoding" => 6,
            "log_id" => 7,
            "vote" => 8,
            _ => 1,
        };
        write_seed("peer_messages", name, &[&[kind], &bytes[..]].concat());
        if name == "append" {
            write_seed(
                "peer_messages",
                "entry",
                &[&[10], &bytes[bytes.len() - 100..]].concat(),
            );
        }
    }
    let requests = [
        r#"{"type":"hello"}"#,
        concat!(
            r#"{"type":"join","cluster_id":"07","bootstrap_node":"n","#,
            r#""members":[{"raft_id":1,"name":"n","url":"http://a:1"}],"assigned_id":1}"#
        ),
        r#"{"type":"admit","cluster_id":"07","raft_id":7,"node":"n","url":"http://a:1"}"#,
        r#"{"type":"check_membership","cluster_id":"07","raft_id":7,"joined_at":3}"#,
        r#"{"type":"poll","cluster_id":"07","has_majority":true,"peers":[2]}"#,
    ];
    for (number, request) in requests.iter().enumerate() {
        write_seed(
            "peer_messages",
            &format!("question-{number}"),
            format!("\x0b{request}").as_bytes(),
        );
    }
    let response = r#"{"node":"n","cluster_id":null,"is_initialized":true,"membership":"member"}"#;
    write_seed(
        "peer_messages",
        "answer",
        format!("\x0c{response}").as_bytes(),
    );
    write_seed("peer_messages", "envelope", b"\x0eBPM\x05");
}

fn write_command_seeds() {
    let mut proposals = Vec::new();
    for path in sorted_paths(Path::new("tests/data/formats")) {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        if let Some(kind) = name.strip_prefix("proposal-") {
            let bytes = fs::read(&path).unwrap();
            let length = u16::try_from(bytes.len()).unwrap().to_le_bytes();
            let one = [&[7], &length[..], &bytes[..]].concat();
            proposals.extend_from_slice(&one);
            write_seed("commands", kind, &one);
        }
    }
    write_seed("commands", "all", &proposals);
    write_seed("commands", "all-twice", &proposals.repeat(2));
    write_seed("commands", "empty", b"");
}

fn write_snapshot_seeds() {
    for name in ["snapshot-empty.bin", "snapshot.bin"] {
        let bytes = golden(name);
        write_seed("snapshots", name, &[&[0], &bytes[..]].concat());
        let body = &bytes[..bytes.len() - 4];
        write_seed(
            "snapshots",
            &format!("{name}-sealed"),
            &[&[1], body].concat(),
        );
    }
    let identity = concat!(
        r#"{"version":7,"cluster_id":"07070707070707070707070707070707","node":"n","raft_id":1,"#,
        r#""founder":true,"has_log":false,"members":[{"raft_id":1,"name":"n","url":"http://a:1"}]}"#
    );
    write_seed(
        "snapshots",
        "identity",
        format!("\x04{identity}").as_bytes(),
    );
    write_seed(
        "snapshots",
        "made",
        b"\x05\x03\x01a\x04\x02bc\x02\x01d\x01\x00\xe3\x01e",
    );
    write_seed(
        "snapshots",
        "made-more",
        b"\x05\x83\x03abc\x44\x02\x02bc\x02\x01d\x01\x00\x00\x00",
    );
    write_seed("snapshots", "made-none", b"\x05");
}

fn write_backup_seeds() {
    for name in ["backup.bin", "backup-history.bin", "backup-segment.bin"] {
        let bytes = golden(name);
        let half = &bytes[..bytes.len() / 2];
        for (suffix, seed) in [
            ("", [&[1], &bytes[..]].concat()),
            ("-unsealed", [&[0], &bytes[..]].concat()),
            ("-half", [&[1], half].concat()),
            ("-half-unsealed", [&[0], half].concat()),
        ] {
            write_seed("backups", &format!("{name}{suffix}"), &seed);
        }
    }
}

fn write_http_seeds() {
    let txn = br#"{"if":[{"key":"a","value":"1"},{"prefix":"b","op":">","version":2}],
        "then":[{"key":"a","value":"2"}],
        "else":[{"op":"txn","txn":{"then":[{"op":"get","key":"a"}]}}]}"#;
    write_seed("http_inputs", "txn", &[&[8], &txn[..]].concat());
    let inputs: [(&str, &[u8]); 20] = [
        (
            "query",
            b"\0acks=2&timeout=250ms&consistency=stale&limit=10",
        ),
        ("query-text", b"\0start=a%20b+c&prefix=%ff&keys_only"),
        ("query-unknown", b"\0acks=all&typo=1"),
        ("path", b"\x01a/b%20c%2Fd"),
        ("path-key", b"\x01caf\xc3\xa9 \"%"),
        ("path-dots", b"\x01.."),
        (
            "etag",
            b"\x02\0\"42\"\n\x01*\n\x02return=minimal, x\n\x03text/event-stream;q=1, */*",
        ),
        ("star", b"\x02\0*"),
        (
            "trace",
            b"\x02\x0400-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\n\x0542",
        ),
        ("body", b"\x03{\"clave\":\"valor\"}"),
        (
            "body-mixed",
            br#"{"a":"text","b":[1, 2.50, "x y"],"c":{"d":null},"a":1e15}"#,
        ),
        (
            "body-escapes",
            br#"{"\u0061\n":"\ud83d\ude00\\","e":"\u0000"}"#,
        ),
        ("body-none", b"\x03{}"),
        (
            "fault",
            br#"{"kind":"drop","for":"10s","percent":30,"direction":"in"}"#,
        ),
        (
            "fault-slow",
            br#"{"kind":"slow-disk","for":"10s","delay":"100ms","peer":null}"#,
        ),
        (
            "file",
            b"\x05node_id = \"n1\"\npeers = \"n1=http://a:1,n2=http://b:2\"\nlog_level='x'",
        ),
        (
            "file-wrong",
            b"\x05enable_faults = true\nlisten=\"[::]:0\"\nheader_timeout = 0x10",
        ),
        (
            "variables",
            b"\x06BITACORA_JOIN=http://a:1\nBITACORA_NODE_ID=n\nBITACORA_PEER=x",
        ),
        (
            "variables-seed",
            b"\x06PUERTO=5001\nES_LIDER=1\nSEGUIDORES=[\"http://a:1\"]\n\
              HEARTBEAT_INTERVAL=0.5\nHEARTBEAT_TIMEOUT=1e9",
        ),
        ("words", b"\x07http://[::1]:5000/"),
    ];
    for (name, bytes) in inputs {
        let kind: &[u8] = match name.split('-').next() {
            Some("body") if bytes.first() != Some(&3) => &[3],
            Some("fault") => &[4],
            _ => &[],
        };
        write_seed("http_inputs", name, &[kind, bytes].concat());
    }
    for (number, word) in [
        "500ms",
        "18446744073709551615m",
        "node_1",
        "http://0177.1:5/",
    ]
    .into_iter()
    .enumerate()
    {
        write_seed(
            "http_inputs",
            &format!("word-{number}"),
            format!("\x07{word}").as_bytes(),
        );
    }
}
