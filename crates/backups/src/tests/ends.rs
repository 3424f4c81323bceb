//! Folders that show the loss of their last entries, and files that show nothing.

use super::*;
use crate::format::{NameForm, RunName};

fn is_restorable(store: &Store) -> bool {
    let catalog = store.folder.catalog().unwrap();
    let generations = catalog.generations().unwrap();
    catalog.restorable_head(&generations).unwrap().is_some()
}

#[test]
fn a_lineage_that_shows_more_than_the_segments_is_a_gap() {
    let store = Store::new();
    let cluster = Cluster::with_leader(30);
    store.generation(&cluster, 10..=20);
    assert!(is_restorable(&store));

    let cluster = cluster.elect(2);
    store.announce(&cluster.state);
    assert_eq!(store.last_reachable(Target::Latest), 20);
    assert_same(&store.restore(index(20)).unwrap(), cluster.view(20));
    assert!(!is_restorable(&store));
}

#[test]
fn inherited_entries_count_once_their_leader_has_written_its_lineage() {
    let store = Store::new();
    let cluster = Cluster::with_leader(30);
    store.generation(&cluster, 10..=20);
    let cluster = cluster.elect(2);
    let inherited = RunName {
        timeline: cluster.timeline(),
        number: RunName::INHERITED,
        index: Index::new(20),
        created_unix_ms: unix_ms(30),
        form: NameForm::Current,
    };
    store.segment(&cluster, &inherited, 21..=29);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(20));
    store.announce(&cluster.state);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(29));
}

#[test]
fn a_generation_whose_segments_are_gone_is_not_complete() {
    let store = Store::new();
    let cluster = Cluster::with_leader(30);
    let name = store.generation(&cluster, 10..=20);
    store.folder.delete_folder(&name.folder()).unwrap();
    assert_eq!(store.last_reachable(Target::Latest), 10);
    assert!(!is_restorable(&store));
}

#[test]
fn a_subfolder_that_is_listed_after_its_deletion_is_no_run() {
    let store = Store::new();
    let cluster = Cluster::with_leader(30);
    let deleted = store.run(&cluster, 5).folder();
    store.folder.delete_folder(&deleted).unwrap();
    store.folder.create_folder(&deleted).unwrap();
    let cluster = cluster.elect(2).until(40);
    store.generation(&cluster, 30..=39);
    let catalog = store.folder.catalog().unwrap();
    assert!(!catalog.has_open_run_besides(cluster.timeline()));
    assert_eq!(catalog.generations().unwrap().len(), 1);
}
