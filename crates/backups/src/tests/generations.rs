//! What a restore makes of the generations of one head.

use super::store::time;
use super::*;
use crate::format::Closed;

#[test]
fn each_index_and_time_is_restored_from_segments_that_overlap() {
    let cluster = Cluster::with_leader(60);
    let store = Store::new();
    let first = store.generation(&cluster, 10..=10);
    for range in [11..=15, 16..=20, 16..=25, 21..=22, 23..=35] {
        store.segment(&cluster, &first, range);
    }
    let second = store.generation(&cluster, 30..=30);
    store.segment(&cluster, &second, 31..=45);
    let unfinished = store.run(&cluster, 45);
    store.segment(&cluster, &unfinished, 46..=59);
    store.put(&format!("{}/notes", first.folder()), b"foreign");
    store.put("notes", b"foreign");

    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(59));
    for last in 10..60 {
        assert_same(&store.restore(index(last)).unwrap(), cluster.view(last));
        let time = Target::Time {
            unix_ms: unix_ms(last) + 999,
        };
        assert_eq!(store.restore(time).unwrap().last().index.get(), last);
    }
    for outside in [
        index(9),
        index(60),
        Target::Time {
            unix_ms: unix_ms(9),
        },
    ] {
        assert!(matches!(
            store.restore(outside),
            Err(Error::Undecided { .. })
        ));
    }
}

#[test]
fn a_missing_or_damaged_segment_fails_the_restore_and_names_what_can_be_reached() {
    let cluster = Cluster::with_leader(40);
    let store = Store::new();
    let name = store.generation(&cluster, 10..=10);
    let [_, middle, last] =
        [11..=20, 21..=30, 31..=39].map(|range| store.segment(&cluster, &name, range));
    store.put(&last, b"damaged");
    assert_eq!(store.last_reachable(Target::Latest), 30);
    store.folder.delete(&[&middle]).unwrap();
    for target in [Target::Latest, index(21)] {
        assert_eq!(store.last_reachable(target), 20);
    }
    assert!(store.restore(time(25)).is_err());
    assert_same(&store.restore(index(20)).unwrap(), cluster.view(20));
    store.segment(&cluster, &name, 18..=32);
    store.segment(&cluster, &name, 32..=39);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(39));
}

#[test]
fn entries_that_give_another_state_fail_the_restore() {
    let cluster = Cluster::with_leader(40);
    let mut other = Cluster::with_leader(40);
    other.entries[29] = [&cluster.entries[29][..18], &cluster.entries[28][18..]]
        .concat()
        .into();
    let store = Store::new();
    let name = store.generation(&cluster, 10..=10);
    store.segment(&cluster, &name, 11..=20);
    store.segment(&other, &name, 21..=30);
    assert_eq!(store.last_reachable(Target::Latest), 20);
}

#[test]
fn a_wrong_hash_of_one_leader_does_not_hide_the_segments_of_the_next() {
    let cluster = Cluster::with_leader(40);
    let mut faulty = Cluster::with_leader(40);
    faulty.views.swap(20, 21);
    let store = Store::new();
    let name = store.generation(&cluster, 10..=10);
    store.segment(&faulty, &name, 11..=20);
    assert_eq!(store.last_reachable(Target::Latest), 10);
    store.segment(&cluster, &name, 21..=30);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(30));
    assert_eq!(
        store.last_reachable(index(25)),
        10,
        "no hash confirms this index"
    );
}

#[test]
fn a_lease_that_has_long_expired_ends_only_by_an_entry() {
    let mut cluster = Cluster::with_leader(2);
    let Command::Put {
        key,
        value,
        precondition,
        ..
    } = put("session", "open")
    else {
        panic!()
    };
    cluster.apply(Command::Put {
        key,
        value,
        typing: Typing::Exact,
        precondition,
        expiry: Expiry::After { ttl_ms: 1000 },
    });
    cluster.apply_at(unix_ms(1_000_000), put("later", "x"));
    let store = Store::new();
    let name = store.generation(&cluster, 1..=1);
    store.segment(&cluster, &name, 2..=3);
    assert_eq!(
        store
            .restore(Target::Latest)
            .unwrap()
            .state
            .current()
            .leases_len(),
        1
    );
}

#[test]
fn an_older_generation_replaces_a_damaged_or_missing_full_backup_unless_there_is_a_gap() {
    let cluster = Cluster::with_leader(40);
    for first_end in [20, 18] {
        let store = Store::new();
        store.generation(&cluster, 10..=first_end);
        let second = store.generation(&cluster, 20..=39);
        store.put(&second.full(), b"damaged");
        for _ in ["damaged", "missing"] {
            if first_end == 20 {
                assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(39));
            } else {
                assert_eq!(store.last_reachable(Target::Latest), 18);
            }
            store.folder.delete(&[&second.full()]).unwrap();
        }
    }
}

#[test]
fn a_closed_run_shows_that_its_last_segments_or_the_next_generation_are_missing() {
    let cluster = Cluster::with_leader(40);
    for (end, is_continued) in [(30, false), (20, true)] {
        let store = Store::new();
        let name = store.generation(&cluster, 10..=20);
        let end = Index::new(end);
        store.close(&name, Closed { end, is_continued });
        assert_eq!(store.last_reachable(Target::Latest), 20);
        assert!(store.restore(time(25)).is_err());
        assert_same(&store.restore(index(20)).unwrap(), cluster.view(20));
        store.put(&name.closed(), b"damaged");
        assert_eq!(store.last_reachable(Target::Latest), 20);
    }
}

#[test]
fn a_restore_fails_if_its_segments_are_pruned_meanwhile() {
    let cluster = Cluster::with_leader(40);
    let store = Store::new();
    store.generation(&cluster, 10..=20);
    let source = crate::Source::open_folder(&store.folder, &Selection::LATEST, &|_| {}).unwrap();
    store.generation(&cluster, 20..=30);
    assert_eq!(store.prune(&cluster, 1).unwrap(), [20]);
    let loader = crate::Loader {
        data_dir: Path::new("/data"),
        table_bytes: TABLE_BYTES,
        hash_check: crate::HashCheck::Required,
        progress: &mut |_| {},
    };
    assert!(matches!(loader.load(source), Err(Error::Incomplete { .. })));
}

#[test]
fn a_time_has_the_same_index_as_in_the_history_whatever_one_clock_showed() {
    for wrong_unix_ms in [1, unix_ms(12), unix_ms(30), unix_ms(3600), u64::MAX / 2] {
        let mut cluster = Cluster::with_leader(20);
        cluster.apply_at(wrong_unix_ms, put("clock", "wrong"));
        let cluster = cluster.until(40);
        let store = Store::new();
        for indexes in [1..=15, 15..=25, 25..=39] {
            store.generation(&cluster, indexes);
        }
        let now_unix_ms = Os::system().clock.wall_unix_ms();
        for last in 2..40 {
            let expected = cluster.view(39).index_at(unix_ms(last) + 999, now_unix_ms);
            let restored = store.restore(time(last)).map(|loaded| loaded.last().index);
            assert_eq!(restored.ok(), expected.ok(), "{wrong_unix_ms}, {last}");
        }
    }
}

#[test]
fn a_time_in_a_gap_or_before_a_full_backup_with_a_slow_clock_is_refused() {
    let cluster = Cluster::with_leader(40);
    let store = Store::new();
    store.generation(&cluster, 10..=20);
    store.generation(&cluster, 30..=39);
    assert_eq!(store.offers(time(25)), [20, 30]);
    let mut forged = store.run(&cluster, 21);
    forged.created_unix_ms = unix_ms(29);
    store.put(&forged.full(), b"");
    assert_eq!(store.offers(time(25)), [20, 21]);

    let store = Store::new();
    let mut name = store.run(&cluster, 30);
    name.created_unix_ms = unix_ms(0);
    store.full(&cluster, &name);
    assert_eq!(store.offers(time(25)), [25, 30]);

    let mut cluster = Cluster::with_leader(30);
    cluster.discard_all();
    let store = Store::new();
    let mut name = store.run(&cluster, 30);
    name.created_unix_ms = unix_ms(0);
    store.full(&cluster, &name);
    assert_eq!(store.offers(time(25)), [30], "without the history");
}

#[test]
fn a_segment_that_arrives_after_its_run_was_closed_is_restored() {
    let cluster = Cluster::with_leader(30);
    let store = Store::new();
    let name = store.generation(&cluster, 10..=20);
    store.close(
        &name,
        Closed {
            end: Index::new(20),
            is_continued: false,
        },
    );
    store.segment(&cluster, &name, 21..=29);
    store.start_restored(&Selection::LATEST, 100, 2);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(29));
}
