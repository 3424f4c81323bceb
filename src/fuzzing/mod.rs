//! The entry points for fuzzers: one function for each target.
//!
//! `fuzz/` calls them with new inputs (`just fuzz`), and the tests here with the inputs that
//! fuzzing has kept. Only compiled with the feature `fuzzing` and in tests. Each function accepts
//! any bytes and panics if an invariant of its module is broken.

use crate::api;

#[cfg(test)]
mod tests;

/// A fuzz target. It accepts any bytes.
pub type Target = fn(&[u8]);

/// All targets by name. The inputs of a target are in the directory of the same name in
/// `fuzz/corpus/`.
pub const TARGETS: &[(&str, Target)] = &[
    ("wal_records", bitacora_wal::fuzzing::fuzz_records),
    ("wal_recovery", bitacora_wal::fuzzing::fuzz_recovery),
    ("peer_messages", bitacora_consensus::fuzzing::fuzz_messages),
    ("commands", bitacora_consensus::fuzzing::fuzz_state_machine),
    ("tables", bitacora_tables::fuzzing::fuzz_tables),
    ("snapshots", bitacora_consensus::fuzzing::fuzz_data_files),
    ("backups", bitacora_backups::fuzzing::fuzz_backups),
    (
        "etcd_snapshots",
        bitacora_etcd_snapshot::fuzzing::fuzz_database,
    ),
    ("http_inputs", api::fuzzing::fuzz_http_inputs),
];
