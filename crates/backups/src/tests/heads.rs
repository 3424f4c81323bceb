//! Which timelines are heads, and how somebody chooses one.

use bitacora_config::RestorePoint;

use super::store::{head, time};
use super::*;

/// Timeline 1 has saved the entries up to 19.
fn original() -> (Store, Cluster) {
    let cluster = Cluster::with_leader(20);
    let store = Store::new();
    store.generation(&cluster, 5..=19);
    (store, cluster)
}

/// Elects this timeline, which saves five entries.
fn continue_as(store: &Store, cluster: Cluster, timeline: u8) -> Cluster {
    let first = cluster.entries.len() as u64;
    let cluster = cluster.elect(timeline).until(first + 5);
    let run = store.run(&cluster, first - 1);
    store.segment(&cluster, &run, first..=first + 4);
    cluster
}

#[track_caller]
fn assert_restores(store: &Store, cluster: &Cluster) {
    assert_same(
        &store.restore(Target::Latest).unwrap(),
        cluster.state.current(),
    );
}

fn point(store: &Store, timeline: u8, index: u64) -> Selection {
    let branches = store
        .folder
        .catalog()
        .unwrap()
        .describe(&[id(timeline)])
        .unwrap();
    let check = branches[0].check;
    Selection::Point(RestorePoint { index, check })
}

#[test]
fn elections_and_late_uploads_continue_the_head() {
    let store = Store::new();
    let first = store.generation(&Cluster::with_leader(20), 5..=15);
    let cluster = Cluster::with_leader(20).elect(2).elect(3).until(30);
    let run = store.run(&cluster, 15);
    store.segment(&cluster, &run, 16..=29);
    store.segment(&cluster, &first, 16..=19);
    assert_restores(&store, &cluster);
    assert_same(
        &store.select(&head(id(1), Target::Latest)).unwrap(),
        cluster.view(29),
    );
}

#[test]
fn an_older_disk_is_a_second_head_and_each_restores_its_own_entries() {
    let (store, cluster) = original();
    let older = continue_as(&store, Cluster::with_leader(12), 2);
    assert_eq!(store.offers(Target::Latest), [16, 19]);
    assert_eq!(store.offers(index(10)), [16, 19]);
    for expected in [cluster, older] {
        let restored = store.select(&head(expected.timeline(), index(15)));
        assert_same(&restored.unwrap(), expected.view(15));
    }
}

#[test]
fn a_choice_outlasts_the_elections_of_both_clusters_and_can_be_changed() {
    let (store, idle) = original();
    let copy = continue_as(&store, Cluster::with_leader(20), 2);
    assert_restores(&store, &copy);
    store.contest(1, 2);
    assert_eq!(store.offers(Target::Latest), [19, 24]);

    store.choose(2);
    let rejected = continue_as(&store, idle, 3);
    let copy = continue_as(&store, copy, 4);
    assert_restores(&store, &copy);
    let last_choice = store.choose(1);
    assert_restores(&store, &rejected);
    store.put(&last_choice, b"damaged");
    assert_eq!(
        store.offers(Target::Latest),
        [24, 29],
        "the earlier choice does not return"
    );
    let error = store.restore(Target::Latest).err().unwrap();
    assert!(error.to_string().contains(&last_choice), "{error}");
}

#[test]
fn concurrent_choices_and_a_later_head_need_another_choice() {
    let (store, cluster) = original();
    continue_as(&store, Cluster::with_leader(12), 2);
    let catalog = store.folder.catalog().unwrap();
    for prefix in ["01", "02"] {
        catalog.choose(prefix).unwrap();
    }
    assert_eq!(store.offers(Target::Latest), [16, 19]);
    store.choose(1);
    assert_restores(&store, &cluster);
    store.generation(&Cluster::new().elect(3).until(3), 1..=2);
    assert_eq!(store.offers(Target::Latest), [2, 19]);
}

#[test]
fn segments_whose_lineage_is_lost_are_not_ignored() {
    let (store, cluster) = original();
    continue_as(&store, cluster, 2);
    for object in store.folder.list().unwrap().objects {
        if object.path.starts_with("0202") {
            store.delete(&object.path);
        }
    }
    assert_eq!(store.offers(Target::Latest), [19, 24]);
    assert_end_needs_an_index(&store);
    store.choose(1);
    store.select(&head(id(1), Target::Latest)).unwrap();
}

/// Timeline 2 may continue timeline 1, which ends at 19.
#[track_caller]
fn assert_end_needs_an_index(store: &Store) {
    for target in [Target::Latest, time(22)] {
        let by_old_id = store.select(&head(id(1), target));
        assert!(matches!(by_old_id, Err(Error::Incomplete { .. })));
    }
    for target in [index(19), time(15)] {
        store.select(&head(id(1), target)).unwrap();
    }
}

#[test]
fn a_restored_cluster_continues_the_head_before_its_first_full_backup() {
    let (store, cluster) = original();
    let restored = store.start_restored(&Selection::LATEST, 100, 2).until(110);
    assert_restores(&store, &cluster);
    let run = store.run(&restored, 100);
    store.segment(&restored, &run, 101..=109);
    assert_restores(&store, &restored);
    assert_same(&store.restore(index(12)).unwrap(), cluster.view(12));

    continue_as(&store, cluster, 3);
    assert_eq!(
        store.offers(Target::Latest),
        [24, 109],
        "the original has returned"
    );
}

#[test]
fn a_restore_point_can_be_corrected_and_applies_to_no_later_loss() {
    let (store, cluster) = original();
    let stale = point(&store, 1, 15);
    store.start_restored(&point(&store, 1, 10), 100, 2);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(10));
    let Err(Error::Undecided { alternatives, .. }) = store.select(&stale) else {
        panic!("the stale point was accepted");
    };
    let offered: Vec<_> = alternatives.iter().map(|offer| offer.branch.id).collect();
    assert_eq!(offered, [id(1)], "only it has the index");
    assert_eq!(store.offers(index(15)), [15]);
    assert_eq!(store.offers(time(15)), [19]);

    let corrected = point(&store, 1, 15);
    let restored = store.start_restored(&corrected, 200, 3).until(210);
    store.generation(&restored, 201..=209);
    assert_same(&store.select(&corrected).unwrap(), restored.view(209));
}

#[test]
fn a_restore_of_one_head_settles_the_heads_that_it_saw_until_they_grow() {
    let (store, cluster) = original();
    let older = continue_as(&store, Cluster::with_leader(12), 2);
    store.start_restored(&head(id(1), Target::Latest), 100, 3);
    assert_restores(&store, &cluster);
    store.generation(&older.until(18), 16..=17);
    assert_eq!(store.offers(Target::Latest), [17, 19]);
}

#[test]
fn a_restore_point_that_a_later_restore_has_undercut_is_not_ignored() {
    let (store, _) = original();
    let first = point(&store, 1, 15);
    store.start_restored(&first, 100, 2);
    store.start_restored(&point(&store, 2, 10), 200, 3);
    assert!(matches!(store.select(&first), Err(Error::Undecided { .. })));
}

#[test]
fn a_damaged_contest_still_counts() {
    for keys in [&[][..], &[encryption::KEY]] {
        let mut store = Store::new();
        store.set_keys(keys);
        store.generation(&Cluster::with_leader(20), 5..=19);
        continue_as(&store, Cluster::with_leader(20), 2);
        store
            .disk
            .put(&Path::new("/backups").join(store.contest(1, 2)), b"");
        assert_eq!(store.offers(Target::Latest), [19, 24]);
        assert_end_needs_an_index(&store);
        store.folder.catalog().unwrap().choose("01").unwrap_err();
    }
}

#[test]
fn a_forged_cycle_is_walked_once() {
    let (store, cluster) = original();
    let mut timeline = cluster.state.current().ancestry()[0].clone();
    timeline.id = id(2);
    timeline.parent = Some(id(2));
    let mut catalog = store.folder.catalog().unwrap();
    catalog.lineage.add_timeline(&timeline);
    assert_eq!(catalog.lineage.ancestors(id(2)).count(), 1);
}

#[test]
fn a_restore_that_has_saved_only_its_lineage_still_drops_the_tokens_and_shows_what_is_missing() {
    let (store, cluster) = original();
    let newer = Store::with_file(&cluster.until(30).backup(Content::Keys));
    let mut loaded = newer.restore(Target::Latest).unwrap();
    loaded.drops_tokens = true;
    store.announce(&Cluster::restored(loaded, 100).elect(2).state);
    assert_eq!(store.last_reachable(Target::Latest), 19);
    assert!(store.restore(index(19)).unwrap().drops_tokens);
}

#[test]
fn a_late_segment_of_a_superseded_head_is_restored_with_that_head_only() {
    let cluster = Cluster::with_leader(20);
    let store = Store::new();
    let run = store.generation(&cluster, 5..=15);
    let closed = crate::format::Closed {
        end: Index::new(15),
        is_continued: false,
    };
    store.close(&run, closed);
    store.start_restored(&Selection::LATEST, 100, 2);
    store.segment(&cluster, &run, 16..=19);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(15));
    assert_same(
        &store.select(&head(id(1), Target::Latest)).unwrap(),
        cluster.view(19),
    );
}

#[test]
fn a_time_among_dropped_entries_is_refused_also_after_a_second_restore() {
    let (store, _) = original();
    store.start_restored(&Selection::Only(index(10)), 100, 2);
    store.start_restored(&Selection::LATEST, 200, 3);
    assert_eq!(store.offers(time(15)), [19]);
}

#[test]
fn a_used_restore_point_is_not_offered_again_beside_a_second_head() {
    let (store, _) = original();
    let used = point(&store, 1, 15);
    store.generation(&store.start_restored(&used, 100, 2).until(110), 101..=109);
    store.generation(&Cluster::new().elect(3).until(3), 1..=2);
    let Err(Error::Undecided { alternatives, .. }) = store.select(&used) else {
        panic!("one of two heads was taken");
    };
    assert_eq!(alternatives.len(), 2);
    assert!(alternatives.iter().all(|offer| offer.target.is_none()));
}
