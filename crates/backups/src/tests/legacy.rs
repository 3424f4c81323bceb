//! The folders of 0.2.0 and 0.3.0.

use std::ops::RangeInclusive;

use super::store::time;
use super::*;
use crate::RunName;

fn name(number: u32, timeline: u32, index: u64) -> RunName {
    let text = format!(
        "{number:06}-20270101T0000{index:02}Z-{}-{timeline:06}-{index:020}.bitacora",
        cluster_id()
    );
    RunName::of_full(&text).unwrap()
}

fn generation(
    store: &Store,
    cluster: &Cluster,
    number: u32,
    timeline: u32,
    indexes: RangeInclusive<u64>,
) -> RunName {
    let name = name(number, timeline, *indexes.start());
    store.full(cluster, &name);
    store.segment(cluster, &name, indexes.start() + 1..=*indexes.end());
    name
}

fn hourly(store: &Store, cluster: &Cluster, index: u64) {
    let backup = encode_backup(cluster.view(index).clone(), Content::Keys, unix_ms(index));
    store.put(&format!("{}-{index:020}.bitacora", cluster_id()), &backup);
}

#[test]
fn each_index_and_time_is_restored_across_a_gap() {
    let cluster = Cluster::with_writes(40);
    let store = Store::new();
    hourly(&store, &cluster, 2);
    generation(&store, &cluster, 1, 1, 5..=10);
    generation(&store, &cluster, 2, 1, 10..=20);
    let last = generation(&store, &cluster, 3, 3, 25..=39);
    store.folder.create_folder(&name(4, 4, 1).folder()).unwrap();
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(39));
    for last in (5..20).chain(25..40) {
        assert_same(&store.restore(index(last)).unwrap(), cluster.view(last));
        assert_same(&store.restore(time(last)).unwrap(), cluster.view(last));
    }
    store.delete(&last.full());
    assert_eq!(store.last_reachable(Target::Latest), 20);
}

#[test]
fn the_number_decides_after_a_rollback_of_all_volumes() {
    let mut current = Cluster::with_writes(12);
    current.apply(put("after", "rollback"));
    let store = Store::new();
    generation(&store, &Cluster::with_writes(13), 1, 1, 10..=12);
    let second = generation(&store, &current, 2, 2, 12..=12);
    store.put(&format!("{}/forked", second.folder()), &[]);
    assert_same(&store.restore(Target::Latest).unwrap(), current.view(12));
    store.delete(&second.full());
    for target in [Target::Latest, index(12), time(50)] {
        assert!(store.restore(target).is_err(), "{target:?}");
    }
}

#[test]
fn an_hourly_backup_that_is_newer_than_all_segments_is_a_head() {
    let cluster = Cluster::with_writes(40);
    let store = Store::new();
    hourly(&store, &cluster, 30);
    assert_eq!(
        store.restore(Target::Latest).unwrap().last().index.get(),
        30
    );
    generation(&store, &cluster, 1, 1, 5..=10);
    assert_eq!(store.offers(Target::Latest), [10, 30]);
}

#[test]
fn a_high_number_hides_nothing() {
    let store = Store::new();
    store.generation(&Cluster::with_leader(20), 5..=19);
    generation(&store, &Cluster::with_writes(4), u32::MAX, u32::MAX, 1..=3);
    assert_eq!(store.offers(Target::Latest), [3, 19]);
    store.choose(1);
    assert_eq!(
        store.restore(Target::Latest).unwrap().last().index.get(),
        19
    );
}

#[test]
fn a_cluster_that_was_restored_from_an_hourly_backup_continues_it() {
    let store = Store::new();
    hourly(&store, &Cluster::with_writes(40), 30);
    store.start_restored(&Selection::LATEST, 100, 1);
    assert_eq!(
        store.restore(Target::Latest).unwrap().last().index.get(),
        30
    );
}
