//! Which generations are deleted.

use super::store::head;
use super::*;
use crate::format::Closed;
use crate::schedule::prune::Prunable;

fn with_generations() -> (Store, Cluster) {
    let cluster = Cluster::with_leader(40);
    let store = Store::new();
    for indexes in [1..=10, 10..=20, 20..=30, 30..=39] {
        store.generation(&cluster, indexes);
    }
    (store, cluster)
}

#[test]
fn generations_are_deleted_whole_also_after_an_interruption() {
    let (store, cluster) = with_generations();
    store.run(&cluster, 15);
    let unverified = store.generation(&cluster, 25..=25);
    store.delete(&unverified.verified());
    store.run(&cluster, 39);

    assert_eq!(store.prune(&cluster, 3).unwrap(), [1, 20, 25, 30, 39]);
    assert!(store.folder.find(&unverified.full()).unwrap().is_none());
    store
        .disk
        .fail_at_call(store.disk.mutating_call_count() + 2);
    store.prune(&cluster, 1).unwrap_err();
    assert_eq!(store.prune(&cluster, 1).unwrap(), [30, 39]);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(39));
}

#[test]
fn nothing_is_deleted_in_favour_of_an_earlier_leaders_damaged_backup() {
    let (store, cluster) = with_generations();
    store.put(&store.generation(&cluster, 39..=39).full(), b"damaged");
    let cluster = cluster.elect(2);
    store.announce(&cluster.state);
    store.prune(&cluster, 1).unwrap_err();
    assert_same(&store.restore(index(1)).unwrap(), cluster.view(1));
    assert_eq!(store.prune(&cluster, 1).unwrap(), [30, 39]);
}

#[test]
fn another_head_keeps_all_and_a_rejected_one_what_only_it_has() {
    let (store, cluster) = with_generations();
    let older = Cluster::with_leader(25).elect(2).until(29);
    store.generation(&older, 26..=27);
    store.generation(&older, 27..=28);
    assert_eq!(store.prune(&older, 1).unwrap(), [1, 10, 20, 27, 30]);
    assert_eq!(store.prune(&cluster, 1).unwrap(), [1, 10, 20, 27, 30]);
    store.choose(2);
    assert_eq!(store.prune(&older, 1).unwrap(), [20, 27, 30]);
    assert_same(
        &store.select(&head(id(1), index(26))).unwrap(),
        cluster.view(26),
    );
}

#[test]
fn a_restored_cluster_deletes_all_but_the_last_generation_of_its_parent() {
    let (store, _) = with_generations();
    let restored = store.start_restored(&Selection::LATEST, 100, 2);
    store.generation(&restored, 101..=101);
    assert_eq!(store.prune(&restored, 1).unwrap(), [30, 101]);
    let again = store.start_restored(&Selection::LATEST, 200, 3);
    store.generation(&again, 201..=201);
    assert_eq!(store.prune(&again, 1).unwrap(), [101, 201]);
}

#[test]
fn the_count_that_fits_leaves_room_for_the_next_generation() {
    let (store, cluster) = with_generations();
    let catalog = store.folder.catalog().unwrap();
    let prunable = Prunable::find(&catalog, cluster.timeline(), cluster_id()).unwrap();
    for (capacity, count) in [(100_000, 0), (150_000, 1), (350_000, 2), (900_000, 3)] {
        store.disk.set_capacity(capacity);
        assert_eq!(prunable.fitting_count(0, 100_000).unwrap(), count);
        store.disk.set_capacity(capacity + 500_000);
        assert_eq!(prunable.fitting_count(500_000, 100_000).unwrap(), count);
    }
}

#[test]
fn the_last_good_backup_of_each_branch_outlasts_a_damaged_one() {
    let (store, cluster) = with_generations();
    store.put(&store.generation(&cluster, 39..=39).full(), b"damaged");
    store.prune(&cluster, 1).unwrap_err();

    store.put(&store.generation(&cluster, 39..=39).full(), b"damaged");
    let restored = store.start_restored(&Selection::LATEST, 100, 2);
    store.generation(&restored, 101..=101);
    store.prune(&restored, 1).unwrap_err();
    assert_eq!(store.prune(&restored, 1).unwrap(), [30, 39, 101]);
}

#[test]
fn an_unreadable_backup_of_the_parent_keeps_only_the_generations_before_it() {
    let (store, cluster) = with_generations();
    let restored = store.start_restored(&Selection::LATEST, 100, 2).until(110);
    for indexes in [101..=105, 105..=109] {
        store.generation(&restored, indexes);
    }
    store.put(&store.generation(&cluster, 39..=39).full(), b"damaged");
    store.prune(&restored, 1).unwrap_err();
    assert_eq!(store.run_indexes(), [1, 10, 20, 30, 39, 105]);
}

#[test]
fn the_parent_of_a_restore_to_an_earlier_point_may_still_run() {
    let cluster = Cluster::with_leader(20);
    let store = Store::new();
    let close = |run, end| {
        let end = Index::new(end);
        let is_continued = false;
        store.close(run, Closed { end, is_continued });
    };
    let first = store.generation(&cluster, 1..=10);
    close(&first, 10);
    let last = store.generation(&cluster, 10..=19);
    store.start_restored(&Selection::Only(index(5)), 100, 2);
    let may_run = || store.folder.catalog().unwrap().has_open_run_besides(id(2));
    assert!(may_run());
    close(&last, 19);
    assert!(!may_run());
}
