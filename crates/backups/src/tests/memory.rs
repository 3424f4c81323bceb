//! Small files that would expand beyond the memory limit.

use bitacora_state::DiscardValues;
use bitacora_state::command::txn::{Txn, TxnOp};

use super::store::segment_of;
use super::*;
use crate::{BackupError, SegmentName, format};

/// The error of a restore within 8 MiB, whose entries follow index 1.
fn restore_error(entries: Vec<Bytes>) -> String {
    let mut store = Store::new();
    store.folder.access.memory_max_bytes = 8 << 20;
    let run = store.generation(&Cluster::with_leader(2), 1..=1);
    let segment = segment_of(&run, 2, entries);
    let name = SegmentName {
        first: segment.header.first_index,
        last: segment.header.last_index,
        times: None,
    };
    let bytes = segment.encode().unwrap();
    assert!(bytes.len() < 100_000);
    store.put(&run.segment(name), &bytes);
    store.restore(Target::Latest).err().unwrap().to_string()
}

#[test]
fn a_large_block_is_refused() {
    let error = restore_error(vec![vec![0; 2 << 20].into()]);
    assert!(error.contains("more memory"), "{error}");
}

#[test]
fn a_transaction_with_very_many_operations_is_refused() {
    let key = Key::new("k").unwrap();
    let command = Command::Txn(Txn {
        then: vec![TxnOp::Get { key }; 70_000],
        ..Txn::default()
    });
    let header = Cluster::with_leader(3).entries[2].slice(..18);
    let entry = [header, encode_proposal(&proposal(0, command))].concat();
    let error = restore_error(vec![entry.into()]);
    assert!(error.contains("more conditions and operations"), "{error}");
}

#[test]
fn too_many_keys_and_too_large_a_record_are_refused() {
    let mut cluster = Cluster::with_leader(2);
    for entry in 0..12 {
        let key = |number| Key::new(format!("{entry}/{number:-<4000}")).unwrap();
        cluster.apply(Command::put_all(
            (0..100)
                .map(|number| (key(number), Value::default()))
                .collect(),
        ));
    }
    let error = restore_error(cluster.entries[2..].to_vec());
    assert!(error.contains("more memory"), "{error}");

    let backup = cluster.backup(Content::KeysAndHistory);
    let import =
        |max_bytes| format::import(&*backup, &mut DiscardValues::default(), max_bytes, |_| {});
    assert!(matches!(import(300_000), Err(BackupError::TooLarge)));
    assert!(import(1_000_000).is_ok());
}
