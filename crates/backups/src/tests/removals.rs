//! The erasures that follow the point of a restore, and the generations that they make obsolete.

use super::store::head;
use super::*;
use crate::Scratch;

const LEAKED: Target = Target::Index(Index::new(10));

fn password() -> Key {
    Key::new("password").unwrap()
}

/// The password is set at 10, replaced at 20 and erased at 21. The last entry is 29.
fn erased_cluster() -> Cluster {
    let mut cluster = Cluster::with_leader(10);
    cluster.apply(put("password", "leaked"));
    let mut cluster = cluster.until(20);
    cluster.apply(put("password", "rotated"));
    cluster.apply(Command::Erase(password()));
    cluster.until(30)
}

fn left_out(loaded: &Loaded) -> Vec<Key> {
    loaded.left_out_keys().cloned().collect()
}

#[test]
fn a_key_is_left_out_if_its_value_at_the_point_was_erased_later() {
    let cluster = erased_cluster();
    // The erasure is in a segment, or only in a later full backup.
    for generations in [vec![5..=29], vec![5..=20, 25..=29]] {
        let store = Store::new();
        for indexes in generations {
            store.generation(&cluster, indexes);
        }
        assert_eq!(left_out(&store.restore(LEAKED).unwrap()), [password()]);

        let rotated = store.restore(Target::Index(Index::new(20))).unwrap();
        assert_eq!(left_out(&rotated), []);
        let restored = Cluster::restored(rotated, 100);
        let erasure = restored.state.current().erasure(&password()).unwrap();
        assert_eq!(erasure.values_end.get(), 20);
    }
}

#[test]
fn damage_after_the_point_does_not_stop_the_restore_and_is_reported() {
    let cluster = erased_cluster();
    let store = Store::new();
    let run = store.generation(&cluster, 5..=15);
    let damaged = store.segment(&cluster, &run, 16..=25);
    store.segment(&cluster, &run, 26..=29);
    store.delete(&damaged);
    store.put(&damaged, b"damaged");

    let loaded = store.restore(LEAKED).unwrap();
    assert_eq!(left_out(&loaded), []);
    assert_eq!(loaded.unread.len(), 1);
    assert_eq!(loaded.unread[0].after.get(), 15);
}

#[test]
fn a_replay_across_the_restore_repeats_its_removals() {
    let store = Store::new();
    store.generation(&erased_cluster(), 5..=29);
    let cluster = store
        .start_restored(&Selection::Only(LEAKED), 100, 2)
        .until(110);
    assert!(cluster.state.current().get(&password()).is_none());
    let run = store.run(&cluster, 100);
    store.segment(&cluster, &run, 101..=109);

    let loaded = store.restore(Target::Latest).unwrap();
    assert_same(&loaded, cluster.state.current());
    assert_eq!(loaded.unread, []);
    let replaced = store.select(&head(id(1), LEAKED)).unwrap();
    assert_eq!(replaced.unread.len(), 1);
}

#[test]
fn generations_are_deleted_only_when_a_verified_full_backup_follows_the_erasure() {
    let cluster = erased_cluster();
    let store = Store::new();
    let find_erased = || {
        let scratch = Scratch {
            dir: Path::new("/scratch"),
            table_bytes: TABLE_BYTES,
        };
        store.folder.catalog().unwrap().find_erased(None, scratch)
    };
    store.generation(&cluster, 5..=15);
    assert!(matches!(find_erased(), Err(Error::Unsupported { .. })));
    store.generation(&cluster, 15..=25);
    assert!(matches!(find_erased(), Err(Error::Unsupported { .. })));
    let later = store.generation(&cluster, 25..=29);
    store.delete(&later.verified());
    assert!(matches!(find_erased(), Err(Error::Unsupported { .. })));

    store.put(&later.verified(), &[]);
    let found = find_erased().unwrap();
    let span = found.lost_span().unwrap().unwrap();
    assert_eq!((span.generations, span.end_index.get()), (2, 25));
    found.delete().unwrap();
    assert_eq!(store.run_indexes(), [25]);
    assert_eq!(found.count_remaining().unwrap(), 0);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(29));
}
