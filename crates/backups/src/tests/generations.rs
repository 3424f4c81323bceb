//! What a restore makes of the generations in a folder, and which ones are deleted.

use std::ops::RangeInclusive;

use super::*;
use crate::catalog::Marker;
use crate::schedule::prune::prune;
use crate::{GenerationName, Segment, SegmentHeader, SegmentName};

impl Store {
    fn claim(&self, cluster: &Cluster, number: u32, timeline: u32, index: u64) -> GenerationName {
        let name = GenerationName {
            number,
            created_unix_ms: unix_ms(index),
            cluster_id: cluster_id().to_string(),
            timeline,
            index: Index::new(index),
        };
        self.folder.create_folder(&name.folder()).unwrap();
        self.segment(cluster, &name, RangeInclusive::new(index + 1, index));
        name
    }

    fn full(&self, cluster: &Cluster, name: &GenerationName) {
        let view = cluster.view(name.index.get()).clone();
        self.put(
            &name.full(),
            &encode_backup(view, Content::KeysAndHistory, name.created_unix_ms),
        );
        self.folder.put_marker(name, Marker::Verified).unwrap();
    }

    fn generation(
        &self,
        cluster: &Cluster,
        number: u32,
        timeline: u32,
        index: u64,
    ) -> GenerationName {
        let name = self.claim(cluster, number, timeline, index);
        self.full(cluster, &name);
        name
    }

    /// Returns its path.
    fn segment(
        &self,
        cluster: &Cluster,
        name: &GenerationName,
        range: RangeInclusive<u64>,
    ) -> String {
        let (first_index, last_index) = range.clone().into_inner();
        let header = SegmentHeader {
            cluster_id: name.cluster_id.clone(),
            first_index,
            last_index,
            last_entry_digest: None,
            state_hash: Some(cluster.view(last_index).hash().to_string()),
        };
        let entry = |index| cluster.entries[usize::try_from(index).unwrap()].clone();
        let segment = Segment {
            header,
            entries: range.map(entry).collect(),
        };
        let file = SegmentName {
            first: Index::new(first_index),
            last: Index::new(last_index),
        };
        let path = format!("{}/{file}", name.folder());
        self.put(&path, &segment.encode().unwrap());
        path
    }

    /// The index that the error of a restore names.
    #[track_caller]
    fn last_reachable(&self, target: Target) -> u64 {
        match self.restore(target).map(|loaded| loaded.last()) {
            Err(Error::Incomplete { last, .. }) => last.get(),
            other => panic!("{other:?}"),
        }
    }

    fn numbers(&self) -> Vec<u32> {
        let generations = self.folder.catalog().unwrap().generations;
        generations
            .iter()
            .map(|generation| generation.name.number)
            .collect()
    }
}

fn index(index: u64) -> Target {
    Target::Index(Index::new(index))
}

#[test]
fn each_index_and_time_is_restored_from_segments_that_overlap() {
    let cluster = Cluster::with_writes(60);
    let store = Store::new();
    let first = store.generation(&cluster, 1, 1, 10);
    for range in [5..=15, 16..=20, 16..=25, 21..=22, 23..=35] {
        store.segment(&cluster, &first, range);
    }
    let second = store.generation(&cluster, 2, 1, 30);
    store.segment(&cluster, &second, 31..=45);
    let unfinished = store.claim(&cluster, 3, 1, 45);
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
            Err(Error::Unsupported { .. })
        ));
    }
}

#[test]
fn a_missing_or_damaged_segment_fails_the_restore_and_names_what_can_be_reached() {
    let cluster = Cluster::with_writes(40);
    let store = Store::new();
    let name = store.generation(&cluster, 1, 1, 10);
    let [_, middle, last] =
        [11..=20, 21..=30, 31..=39].map(|range| store.segment(&cluster, &name, range));
    store.put(&last, b"damaged");
    assert_eq!(store.last_reachable(Target::Latest), 30);
    store.folder.delete(&[&middle]).unwrap();
    for target in [
        Target::Latest,
        index(21),
        Target::Time {
            unix_ms: unix_ms(25),
        },
    ] {
        assert_eq!(store.last_reachable(target), 20);
    }
    assert_same(&store.restore(index(20)).unwrap(), cluster.view(20));
    store.segment(&cluster, &name, 18..=32);
    store.segment(&cluster, &name, 32..=39);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(39));
}

#[test]
fn entries_that_give_another_state_fail_the_restore() {
    let cluster = Cluster::with_writes(40);
    let mut other = Cluster::with_writes(40);
    other.entries[29] = [&cluster.entries[29][..18], &cluster.entries[28][18..]]
        .concat()
        .into();
    let store = Store::new();
    let name = store.generation(&cluster, 1, 1, 10);
    store.segment(&cluster, &name, 11..=20);
    store.segment(&other, &name, 21..=30);
    assert_eq!(store.last_reachable(Target::Latest), 20);
}

#[test]
fn a_wrong_hash_of_one_leader_does_not_hide_the_segments_of_the_next() {
    let cluster = Cluster::with_writes(40);
    let mut faulty = Cluster::with_writes(40);
    faulty.views.swap(20, 21);
    let store = Store::new();
    let name = store.generation(&cluster, 1, 1, 10);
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
    let mut cluster = Cluster::with_writes(2);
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
        precondition,
        expiry: Expiry::After { ttl_ms: 1000 },
    });
    cluster.apply_at(unix_ms(1_000_000), put("later", "x"));
    let store = Store::new();
    let name = store.generation(&cluster, 1, 1, 1);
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
fn an_older_generation_replaces_a_damaged_one_only_on_the_same_timeline() {
    let cluster = Cluster::with_writes(40);
    for timeline in [1, 2] {
        let store = Store::new();
        let first = store.generation(&cluster, 1, 1, 10);
        store.segment(&cluster, &first, 11..=20);
        let second = store.generation(&cluster, 2, timeline, 20);
        store.segment(&cluster, &second, 21..=39);
        store.put(&second.full(), b"damaged");
        for _ in ["damaged", "missing"] {
            if timeline == 1 {
                assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(39));
            } else {
                assert_eq!(store.last_reachable(Target::Latest), 20);
            }
            store.folder.delete(&[&second.full()]).unwrap();
        }
    }
}

#[test]
fn the_number_decides_after_a_rollback_of_all_volumes() {
    let abandoned = Cluster::with_writes(40);
    let mut current = Cluster::with_writes(12);
    current.apply(put("after", "rollback"));
    let store = Store::new();
    let first = store.generation(&abandoned, 1, 1, 10);
    store.segment(&abandoned, &first, 11..=39);
    let second = store.claim(&current, 2, 2, 12);
    assert_eq!(
        store.restore(Target::Latest).unwrap().last().index.get(),
        39,
        "as after a gap"
    );
    store.folder.put_marker(&second, Marker::Forked).unwrap();
    for target in [
        Target::Latest,
        index(12),
        Target::Time {
            unix_ms: unix_ms(99),
        },
    ] {
        let error = store
            .restore(target)
            .map(|loaded| loaded.last())
            .unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
        assert!(
            error
                .to_string()
                .contains(&format!("{} --to 39", first.full())),
            "{error}"
        );
    }
    store.full(&current, &second);
    assert_same(&store.restore(Target::Latest).unwrap(), current.view(12));
    assert_same(&store.restore(index(39)).unwrap(), abandoned.view(39));
}

#[test]
fn generations_are_deleted_whole_and_only_below_the_verified_one() {
    let cluster = Cluster::with_writes(40);
    let store = Store::new();
    let own = store.generation(&cluster, 1, 1, 1);
    let foreign = GenerationName {
        cluster_id: "cd".repeat(16),
        ..own.clone()
    };
    store.put(&foreign.full(), b"of another cluster");
    let hourly = format!("{}-{:020}.bitacora", own.cluster_id, 7);
    store.put(&hourly, b"of 0.2.0");
    store.claim(&cluster, 2, 1, 5);
    let unverified = store.generation(&cluster, 3, 1, 10);
    store
        .folder
        .delete(&[&Marker::Verified.path(&unverified)])
        .unwrap();
    store.claim(&cluster, 4, 4, 12);
    store.generation(&cluster, 5, 5, 15);
    store.claim(&cluster, 6, 5, 20);
    let verified = store.generation(&cluster, 7, 5, 25);
    store.generation(&cluster, 8, 5, 30);

    prune(&store.folder, &verified, 4).unwrap();
    assert_eq!(store.numbers(), [1, 1, 2, 3, 5, 6, 7, 8]);
    assert!(store.folder.find(&unverified.full()).unwrap().is_none());
    assert!(store.folder.find(&hourly).unwrap().is_some());
    store
        .disk
        .fail_at_call(store.disk.mutating_call_count() + 2);
    prune(&store.folder, &verified, 2).unwrap_err();
    prune(&store.folder, &verified, 2).unwrap();
    assert_eq!(store.numbers(), [1, 5, 6, 7, 8]);
    prune(&store.folder, &verified, 1).unwrap();
    assert_eq!(store.numbers(), [1, 7, 8]);
    assert_eq!(store.folder.list().unwrap().objects.len(), 3);
}
