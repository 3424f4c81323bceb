//! `tests/e2e/test_etcd_migration.py` checks both directions with etcd itself.

use std::io::Cursor;

use bitacora_state::command::{Annotation, Command, Precondition, Proposal};
use bitacora_state::{DiscardValues, State};
use bitacora_types::{Position, Term};

use crate::bbolt::Database;
use crate::fuzzing::{fuzz_database, sample, seed};
use crate::schema::{KEYS, Revision};
use crate::{Error, Export, Import, has_signature};

fn import(file: Cursor<impl AsRef<[u8]>>) -> Result<Import, Error> {
    crate::import(file, &mut DiscardValues::default())
}

fn export(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut announced = 0;
    let written = Export::new(state.view()).write(|length| {
        announced = length;
        &mut bytes
    });
    written.unwrap();
    assert_eq!(announced, bytes.len() as u64);
    bytes
}

#[test]
fn keys_and_leases_survive_an_export_and_an_import() {
    for keys in [0, 1, 2, 100, 5000] {
        let state = sample(keys);
        let small_pages = seed(keys);
        let bytes = export(&state);
        assert!(has_signature(&bytes));
        let before = state.view();
        let after = import(Cursor::new(bytes)).unwrap().state.view();
        assert!(after.iter().eq(before.iter()));
        let ttl = |(id, lease): (_, bitacora_state::Lease)| (id, lease.ttl_ms, lease.key_count);
        assert!(after.leases(None).map(ttl).eq(before.leases(None).map(ttl)));
        assert!(after.revision() >= before.revision());
        fuzz_database(&small_pages);
    }
}

#[test]
fn content_types_survive_an_export_and_an_import() {
    let mut state = sample(3);
    let json = bitacora_types::Value::with_content_type("true", "application/json").unwrap();
    let pairs = ["a", "z"].map(|key| (key.parse().unwrap(), json.clone()));
    let proposal = Proposal {
        wall_unix_ms: 0,
        origin: "node1".parse().unwrap(),
        principal: None,
        annotation: Annotation::default(),
        command: Command::put_all(pairs.into()),
    };
    let at = Position {
        term: Term::new(1),
        index: state.current().next_index(),
    };
    state.apply(at, Some(proposal)).unwrap();
    let after = import(Cursor::new(export(&state))).unwrap().state.view();
    assert!(after.iter().eq(state.view().iter()));
}

#[test]
fn the_deletions_of_the_newest_revision_are_kept() {
    let mut state = sample(3);
    let key = "key/00001".parse().unwrap();
    let command = Command::Delete {
        key,
        precondition: Precondition::None,
    };
    let origin = "node1".parse().unwrap();
    let at = Position {
        term: Term::new(1),
        index: state.current().next_index(),
    };
    state
        .apply(
            at,
            Some(Proposal {
                wall_unix_ms: 0,
                origin,
                principal: None,
                annotation: Annotation::default(),
                command,
            }),
        )
        .unwrap();
    let bytes = export(&state);
    let mut last = None;
    let mut database = Database::open(Cursor::new(&bytes), bytes.len() as u64).unwrap();
    let visit = |at: &[u8], change: &[u8]| {
        last = Revision::decode(at).map(|at| (at.main, at.is_deletion, change.to_vec()));
        Ok(())
    };
    database.read_bucket(KEYS, visit).unwrap();
    assert_eq!(
        last,
        Some((at.index.get(), true, b"\n\tkey/00001".to_vec()))
    );
    assert_eq!(import(Cursor::new(bytes)).unwrap().revision, at.index);
}

#[test]
fn a_changed_or_truncated_file_is_refused() {
    let bytes = export(&sample(20));
    for at in (0..bytes.len()).step_by(509) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(
            matches!(import(Cursor::new(changed)), Err(Error::Corrupt(_))),
            "{at}"
        );
    }
    for length in [0, 20, 4096, bytes.len() - 32, bytes.len() - 1] {
        assert!(matches!(
            import(Cursor::new(&bytes[..length])),
            Err(Error::NoHash)
        ));
    }
    for length in [32, 4096 + 32] {
        assert!(matches!(
            import(Cursor::new(&bytes[..length])),
            Err(Error::Corrupt(_))
        ));
    }
}

#[test]
#[ignore = "slow: run .ci/night sweeps"]
fn no_changed_byte_of_a_database_causes_a_panic_or_a_cycle() {
    let bytes = seed(9);
    for (at, byte) in (0..bytes.len()).flat_map(|at| [(at, 0), (at, 9), (at, 255)]) {
        let mut changed = bytes.clone();
        changed[at] = byte;
        fuzz_database(&changed);
    }
}
