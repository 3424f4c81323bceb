//! Spared changes and erasures, while the files follow them.

use bitacora_state::command::{
    Cutoff, Forget, Format, HistoryLimit, KeyGroup, Retention, SparedCutoffs,
};
use bitacora_state::snapshot::{self, Form, History, HistoryDecoder};
use bitacora_state::{HistoryItem, RecordExtras, Salvage, Salvaged};

use super::*;
use crate::SparedStep;

fn index(number: usize) -> Index {
    at(number).index
}

fn retention(records: usize, earlier_changes: usize, last_changes: usize) -> Command {
    Command::Retention(Retention {
        cutoff: Cutoff {
            index: index(records),
            unix_ms: records as u64,
        },
        changes_end: index(records),
        limit: HistoryLimit::Size,
        spared: Some(SparedCutoffs {
            earlier_changes: index(earlier_changes),
            last_changes: index(last_changes),
        }),
    })
}

const fn upgrade() -> Command {
    Command::Upgrade {
        format: Format::PASTS,
    }
}

fn put_text(name: &str, text: &str) -> Command {
    Command::put_all(vec![(
        Key::new(name).unwrap(),
        Value::new(text.as_bytes()).unwrap(),
    )])
}

/// Quiet keys, alone or beside a busy one, among other writes, cuts and erasures. The format is
/// raised on the way.
fn random_model(seed: u64, entries: usize) -> Model {
    let mut random = StdRng::seed_from_u64(seed);
    let command = |position: usize| {
        let quiet = Key::new(format!("quiet{}", random.random_range(0..12))).unwrap();
        let length = *[9, 600].choose(&mut random).unwrap();
        let mut back = |max| position.saturating_sub(random.random_range(max / 2..max));
        let cut = retention(back(80), back(600), back(1200));
        let groups = [
            KeyGroup::Deleted,
            KeyGroup::LargeEarlier,
            KeyGroup::LargeLast,
        ];
        let forget = Forget {
            group: *groups.choose(&mut random).unwrap(),
            keys: vec![quiet.clone()],
        };
        match random.random_range(0..40) {
            _ if position == 50 => upgrade(),
            12 => Command::Delete {
                key: quiet,
                precondition: Precondition::None,
            },
            13 if position > 50 => Command::Forget(forget),
            0 | 1 => cut,
            2 => Command::Erase(quiet),
            3 => Command::Erase(key(random.random_range(0..6))),
            4..8 => Command::put_all(vec![(quiet, value(&mut random, length))]),
            8..12 => Command::put_all(vec![
                (key(0), value(&mut random, 9)),
                (quiet, value(&mut random, length)),
                (key(1), value(&mut random, 9)),
            ]),
            _ => any_command(&mut random),
        }
    };
    Model::new((0..entries).map(command))
}

/// What a reader sees of an item. Values are loaded, because a restore changes their ids.
#[derive(Debug, PartialEq)]
struct Shown {
    index: Index,
    key: Option<Key>,
    values: Vec<Salvaged>,
    extras: RecordExtras,
}

fn shown(
    view: &StateView,
    keys: Option<KeyRange>,
    is_reverse: bool,
) -> Result<Vec<Shown>, ReadError> {
    let scan = RecordScan {
        indexes: Index::default()..view.next_index(),
        is_reverse,
        keys,
        limit: 7,
        detail: Detail::Whole,
        coverage: Coverage::Partial,
    };
    let page = all_records(view, scan)?;
    let load = |item: &HistoryItem| {
        let change = Salvage(item.clone()).load(view.values())?.into_change();
        let values = change
            .into_iter()
            .flat_map(|change| change.before.into_iter().chain(change.after));
        let values: Vec<_> = values.collect();
        if values
            .iter()
            .any(|value| matches!(value, Salvaged::Damaged(_)))
        {
            return Err(ReadError::Damaged(None));
        }
        Ok(Shown {
            index: item.index(),
            key: item.key().cloned(),
            values,
            extras: page.extras.get(&item.index()).cloned().unwrap_or_default(),
        })
    };
    page.items.iter().map(load).collect()
}

/// Compares all reads of the history with those of a state that has all items in memory.
fn compare(view: &StateView, expected: &StateView) -> Result<(), ReadError> {
    let quiet = Key::new(format!("quiet{}", view.next_index().get() % 12)).unwrap();
    for keys in [None, Some((&quiet).into())] {
        for is_reverse in [false, true] {
            assert_eq!(
                shown(view, keys.clone(), is_reverse)?,
                shown(expected, keys.clone(), is_reverse)?
            );
        }
    }
    let indexes = |view: &StateView| -> Result<Vec<_>, ReadError> {
        view.key_history(&quiet, view.next_index())
            .map_ok(|change| change.index)
            .collect()
    };
    assert_eq!(indexes(view)?, indexes(expected)?);
    for at in (0..view.cutoff().index.get()).step_by(5).map(Index::new) {
        let read = |view: &StateView| match view.spared_entry_at(at, &quiet) {
            Err(ReadError::Compacted { .. }) => Ok(None),
            found => found.map(|entry| Some(entry.map(|entry| entry.metadata()))),
        };
        assert_eq!(read(view)?, read(expected)?, "at {at}");
    }
    Ok(())
}

impl Node {
    /// Does what a running node does when it has applied an entry.
    fn follow(&mut self) -> io::Result<()> {
        self.storage.raise_cutoffs(self.state.current().cutoffs());
        if self.storage.is_checkpoint_due(self.state.current()) {
            self.checkpoint()?;
        }
        self.maintain(Goals::default())
    }

    fn compare(&self, model: &Model) -> Result<(), ReadError> {
        let expected = &model.0[self.next() - 1].after;
        let view = self.state.view().blocking();
        assert_eq!(view.hash(), expected.hash());
        assert_eq!(view.records_start(), expected.records_start());
        compare(&view, expected)
    }

    fn sparse_tables(&self) -> usize {
        let version = self.storage.version();
        let history = version.tables.history.iter();
        history.filter(|table| table.meta.is_sparse()).count()
    }

    /// Whether a table has these bytes after decompression, or the checkpoint has them.
    fn has_bytes(&self, text: &str) -> bool {
        let version = self.storage.version();
        let records = version
            .tables
            .iter()
            .flat_map(|table| table.scan(Bytes::new()));
        let records = records.map(|record| record.unwrap().1.to_vec());
        let checkpoints = self.files("checkpoint").into_iter();
        let checkpoints = checkpoints.map(|(path, _)| self.disk.file_content(&path).unwrap());
        assert_eq!(self.files("").len(), version.tables.iter().count() + 3);
        records
            .chain(checkpoints)
            .any(|bytes| contains(&bytes, text))
    }

    /// The state of a backup of this node, with its tables.
    fn restored(&self) -> Self {
        let view = self.state.view().blocking();
        let keys: Vec<_> = snapshot::encode(&view, &[], Form::Backup)
            .try_collect()
            .unwrap();
        let mut node = Self::open(&MemDisk::new()).unwrap();
        let mut import = node.storage.import();
        let (mut state, _) =
            snapshot::import(&*keys.concat(), &mut import, snapshot::in_turn).unwrap();
        let mut decoder = HistoryDecoder::new(Some(state.current()), view.frontier(), &mut import);
        for part in History::new(view).parts() {
            decoder.add(&part).unwrap();
        }
        assert!(!decoder.finish().unwrap().is_damaged);
        import.finish(&mut state).unwrap();
        node.state = state;
        node.checkpoint().unwrap();
        node.restarted()
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes
        .windows(text.len())
        .any(|window| window == text.as_bytes())
}

#[test]
fn spared_changes_agree_with_the_model_across_restarts_transfers_repairs_and_restores() {
    compare_with_model(0..2);
}

#[test]
#[ignore = "slow: run .ci/night sweeps"]
fn spared_changes_agree_with_the_model_for_many_seeds() {
    compare_with_model(2..30);
}

fn compare_with_model(seeds: Range<u64>) {
    let mut sparse_tables = 0;
    for seed in seeds {
        let model = random_model(seed, 1100);
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes = [1, 2, 3].map(|end| Node::at(&model, end));
        for _ in 0..70 {
            nodes.shuffle(&mut random);
            let [node, other, third] = &mut nodes;
            let before = node.next();
            let end = before + random.random_range(0..120);
            let durable_end = other.storage.snapshot().unwrap().checkpoint.meta.next_index;
            match random.random_range(0..10) {
                0 => {
                    *node = node.restarted();
                    node.apply(&model, before).unwrap();
                }
                1 | 2 if durable_end > before as u64 => {
                    node.install_from(other).unwrap();
                    node.apply(&model, other.next()).unwrap();
                }
                3 => {
                    let files = node.files("history");
                    let (path, length) = files.choose(&mut random).unwrap();
                    node.disk
                        .flip_bits(path, random.random_range(0..*length), 1)
                        .unwrap();
                    // One of the peers may be behind, and the other has caught up.
                    let end = before.max(other.next()).max(third.next());
                    third
                        .apply(&model, end)
                        .and_then(|()| third.follow())
                        .unwrap();
                    node.apply(&model, end).unwrap();
                    node.storage.raise_cutoffs(node.state.current().cutoffs());
                    node.scrub_and_repair(&[other, third]).unwrap();
                    assert_eq!(node.storage.usage().damaged_tables, 0, "seed {seed}");
                }
                4 => {
                    let restored = node.restored();
                    compare(
                        &restored.state.view().blocking(),
                        &model.0[before - 1].after,
                    )
                    .unwrap();
                }
                5 | 6 => node.apply(&model, end).unwrap(),
                _ => node
                    .apply(&model, end)
                    .and_then(|()| node.follow())
                    .unwrap(),
            }
            node.compare(&model).unwrap();
            sparse_tables += node.sparse_tables();
        }
    }
    assert!(sparse_tables > 50, "only {sparse_tables} sparse tables");
}

#[test]
fn a_crash_or_an_error_at_any_disk_call_loses_no_spared_change() {
    let model = random_model(1, 160);
    let run = |disk: &MemDisk| {
        let mut node = Node::open(disk)?;
        for end in [80, 120, 160] {
            node.apply(&model, end)?;
            node.follow()?;
        }
        io::Result::Ok(node.sparse_tables())
    };
    let complete = MemDisk::new();
    assert!(run(&complete).unwrap() > 0);
    for (call, inject) in (0..complete.mutating_call_count())
        .step_by(3)
        .cartesian_product([MemDisk::crash_at_call, MemDisk::fail_at_call])
    {
        let disk = MemDisk::new();
        inject(&disk, call);
        assert!(run(&disk).is_err(), "call {call}");
        let mut node = Node::open(&disk.after_crash(TearPolicy::Nothing, call)).unwrap();
        node.apply(&model, 160).unwrap();
        node.compare(&model).unwrap();
    }
}

#[test]
fn damage_anywhere_in_a_sparse_table_is_reported_and_repaired() {
    let model = random_model(3, 200);
    let mut intact = Node::at(&model, 200);
    intact.follow().unwrap();
    assert!(intact.sparse_tables() > 0);
    // One peer has thinned its tables, and the other has not.
    let peers = [intact.restarted(), Node::at(&model, 200)];
    for (path, length) in intact.files("history") {
        for (offset, peer) in (0..length)
            .step_by(1 + usize::try_from(length).unwrap() / 5)
            .zip(peers.iter().cycle())
        {
            let mut node = intact.restarted();
            node.storage.raise_cutoffs(node.state.current().cutoffs());
            node.disk.flip_bits(&path, offset, 1).unwrap();
            assert!(matches!(
                node.compare(&model),
                Ok(()) | Err(ReadError::Damaged(_))
            ));
            node.scrub_and_repair(&[peer]).unwrap();
            node.restarted().compare(&model).unwrap();
        }
    }
}

#[test]
fn an_erased_value_leaves_the_tables_the_checkpoint_and_new_backups() {
    let large = "large secret ".repeat(30);
    let others = (0..40).map(|number| put(number, 600));
    let commands = [put_text("a", "small secret"), put_text("a", &large)]
        .into_iter()
        .chain(others.clone())
        .chain([retention(30, 0, 0), put_text("a", "later secret")])
        .chain([
            put_text("a", "current"),
            Command::Erase(Key::new("a").unwrap()),
        ]);
    let model = Model::new(commands);
    let end = model.0.len();
    let mut node = Node::at(&model, end - 2);
    node.follow().unwrap();
    let secrets = ["small secret", "large secret", "later secret"];
    assert!(secrets.iter().all(|secret| node.has_bytes(secret)));

    node.apply(&model, end).unwrap();
    assert!(!node.storage.is_erased(node.state.current()));
    let backup = History::new(node.state.view())
        .parts()
        .collect_vec()
        .concat();
    assert!(!contains(&backup, "secret") && contains(&backup, "current"));
    node.follow().unwrap();
    assert!(node.storage.is_erased(node.state.current()));
    assert!(!node.has_bytes("secret") && node.has_bytes("current"));
    node.compare(&model).unwrap();

    // The files know what they follow, so a restart rewrites none.
    let mut restarted = node.restarted();
    restarted.follow().unwrap();
    assert_eq!(
        restarted.disk.all_file_contents(),
        node.disk.all_file_contents()
    );
}

#[test]
fn a_repair_from_a_node_that_is_behind_brings_no_erased_value_back() {
    let erase = Command::Erase(Key::new("a").unwrap());
    let model = Model::new([put_text("a", "secret"), put_text("a", "current"), erase]);
    let mut node = Node::at(&model, 2);
    node.apply(&model, 3).and_then(|()| node.follow()).unwrap();
    node.disk
        .erase(&node.storage.version().tables.history[0].file.path);
    node.scrub_and_repair(&[&Node::at(&model, 2)]).unwrap();
    node.compare(&model).unwrap();
    node.follow().unwrap();
    assert!(!node.has_bytes("secret"));
}

/// A write of the key with this number.
#[derive(Clone, Copy)]
enum Write {
    /// Of 1,000 bytes that cannot be compressed.
    Put(u64),
    /// Of 8,000 such bytes.
    PutLarge(u64),
    Delete(u64),
}

/// Applies writes as a leader with this limit would. Returns the node, and the most bytes of history
/// that it has had.
fn run_leader(max_bytes: u64, writes: impl Iterator<Item = Write>) -> (Node, u64) {
    let mut random = StdRng::seed_from_u64(0);
    let commands = writes.map(|write| match write {
        Write::Put(number) => Command::put_all(vec![(key(number), value(&mut random, 1000))]),
        Write::PutLarge(number) => Command::put_all(vec![(key(number), value(&mut random, 8000))]),
        Write::Delete(number) => Command::Delete {
            key: key(number),
            precondition: Precondition::None,
        },
    });
    let mut node = Node::open(&MemDisk::new()).unwrap();
    let mut peak_bytes = 0;
    for command in [upgrade()].into_iter().chain(commands) {
        apply_command(&mut node, command);
        if !node.storage.is_flush_due(node.state.current()) {
            continue;
        }
        node.checkpoint().unwrap();
        enforce_limit(&mut node, max_bytes);
        peak_bytes = peak_bytes.max(node.storage.usage().history_bytes);
    }
    (node, peak_bytes)
}

fn apply_command(node: &mut Node, command: Command) {
    let proposal = Model::new([command]).0.remove(0).proposal;
    node.state
        .apply_blocking(at(node.next()), Some(proposal))
        .unwrap();
}

/// Applies the next retention of a leader with this limit, and lets the files follow it.
fn enforce_limit(node: &mut Node, max_bytes: u64) {
    let view = node.state.view().blocking();
    let cutoff = node
        .storage
        .cutoff_for_size(max_bytes, &(u64::MAX..u64::MAX));
    let step = node
        .storage
        .spared_step_for_size(max_bytes, &view, &|| false);
    let spared = match step.unwrap() {
        SparedStep::Raise(spared) => spared,
        SparedStep::Forget(forget) => {
            apply_command(node, Command::Forget(forget));
            view.cutoffs().spared
        }
    };
    let cutoff = cutoff.unwrap_or(view.cutoff());
    let retention = view.retention(cutoff, HistoryLimit::Size, Some(spared));
    drop(view);
    apply_command(node, Command::Retention(retention));
    node.follow().unwrap();
}

fn versions(node: &Node, number: u64) -> usize {
    let view = node.state.view().blocking();
    let history: Vec<_> = view
        .key_history(&key(number), view.next_index())
        .try_collect()
        .unwrap();
    history.len()
}

#[test]
fn heartbeats_push_out_no_quiet_key_and_the_history_stays_within_its_limit() {
    const MAX_BYTES: u64 = 400_000;
    let quiet = (0..12).flat_map(|_| (0..8).map(Write::Put));
    let heartbeats = (0..4000).map(|number| Write::Put(100 + number % 5));
    let (node, peak_bytes) = run_leader(MAX_BYTES, quiet.chain(heartbeats));
    assert!(node.records_start() > 3600);
    assert!((0..8).all(|number| versions(&node, number) == 10));
    assert!(peak_bytes < MAX_BYTES + 4 * TABLE_BYTES, "{peak_bytes}");
}

#[test]
fn beyond_half_of_the_limit_the_earlier_changes_go_before_the_last_ones() {
    const MAX_BYTES: u64 = 200_000;
    let keys = |count| (0..count).flat_map(|number| [Write::Put(number); 5]);
    let (node, peak_bytes) = run_leader(MAX_BYTES, keys(70));
    assert_eq!([0, 69].map(|number| versions(&node, number)), [1, 5]);
    assert!(peak_bytes < MAX_BYTES + 4 * TABLE_BYTES, "{peak_bytes}");

    let (node, peak_bytes) = run_leader(MAX_BYTES, keys(400));
    assert_eq!(
        [0, 340, 399].map(|number| versions(&node, number)),
        [0, 1, 5]
    );
    assert!(peak_bytes < MAX_BYTES + 4 * TABLE_BYTES, "{peak_bytes}");
}

#[test]
fn a_queue_pushes_out_neither_a_live_key_nor_a_deleted_one_that_has_lived_longer() {
    const MAX_BYTES: u64 = 200_000;
    let queue = (1000..2500).flat_map(|number| [Write::Put(number), Write::Delete(number)]);
    let writes = [Write::Put(0), Write::Put(1)].repeat(4).into_iter();
    let (node, peak_bytes) = run_leader(MAX_BYTES, writes.chain([Write::Delete(1)]).chain(queue));
    assert!(node.records_start() > 2500);
    assert_eq!([0, 1].map(|number| versions(&node, number)), [4, 5]);
    let forgotten = (1000..2000).filter(|number| versions(&node, *number) == 0);
    assert!(forgotten.count() > 900);
    let bound = MAX_BYTES + MAX_BYTES / 4 + 4 * TABLE_BYTES;
    assert!(peak_bytes < bound, "{peak_bytes}");
}

#[test]
fn large_values_do_not_push_out_the_small_changes_of_other_keys() {
    let large = (1000..1060).flat_map(|number| [Write::PutLarge(number); 5]);
    let (node, _) = run_leader(400_000, [Write::Put(0); 10].into_iter().chain(large));
    assert!(node.records_start() > 200);
    assert_eq!(versions(&node, 0), 10);
    assert!(versions(&node, 1000) <= 1);
}

#[test]
fn garbage_in_sparse_tables_does_not_push_out_a_quiet_key() {
    // Each round of keys is spared, and deleted when it has passed the cutoff.
    let round = |round: u64| {
        let keys = move || (0..8).map(move |number| 1000 + 8 * round + number);
        let puts = keys().flat_map(|number| [Write::Put(number); 5]);
        puts.chain([Write::Put(1); 220])
            .chain(keys().map(Write::Delete))
    };
    let commands = [Write::Put(0); 3]
        .into_iter()
        .chain((0..12).flat_map(round));
    let (node, _) = run_leader(200_000, commands);
    assert!(node.records_start() > 2500);
    assert_eq!(versions(&node, 0), 3);
}

#[test]
fn the_changes_of_deleted_keys_do_not_push_out_a_last_change_when_the_limit_falls() {
    let large_keys = || 1000..1080;
    let writes = [Write::Put(0)]
        .into_iter()
        .chain(large_keys().flat_map(|number| [Write::Put(number); 2]))
        .chain((2000..2012).flat_map(|number| [Write::Put(number); 10]))
        .chain([Write::Put(1); 400]);
    let (mut node, _) = run_leader(300_000, writes);
    let cutoffs = node.state.current().cutoffs().spared;
    assert!(cutoffs.earlier_changes > index(160), "{cutoffs:?}");
    assert_eq!([0, 1000].map(|number| versions(&node, number)), [1, 1]);

    for number in large_keys() {
        let delete = Command::Delete {
            key: key(number),
            precondition: Precondition::None,
        };
        apply_command(&mut node, delete);
    }
    for _ in 0..5 {
        enforce_limit(&mut node, 100_000);
    }
    assert_eq!(versions(&node, 0), 1);
    let tables = node.storage.snapshot().unwrap().tables.clone();
    let spared_bytes = tables.history_bytes() - tables.complete_history_bytes();
    assert!(spared_bytes <= 50_000, "{spared_bytes}");
}

#[test]
fn tables_are_thinned_within_the_reserve_of_a_full_disk() {
    let quiet = (0..20).map(|number| put(number, 200));
    let commands = quiet
        .chain(vec![put(99, 200); 600])
        .chain([retention(600, 0, 0)]);
    let model = Model::new(commands);
    let mut node = Node::at(&model, 621);
    let before = node.storage.usage().history_table_bytes;
    let reserve = node.storage.reserve_bytes(node.state.current());
    node.disk.set_capacity(node.disk.used_bytes() + reserve);
    node.storage.raise_cutoffs(node.state.current().cutoffs());
    node.maintain(FULL).unwrap();
    assert!(node.storage.usage().history_table_bytes < before / 2);
    node.compare(&model).unwrap();
}

#[test]
fn tables_that_lack_a_value_of_an_older_snapshot_are_not_reused_for_it() {
    let others = || (1..30).map(|number| put(number, 600));
    for cut in [Command::Erase(key(0)), retention(55, 55, 0)] {
        let commands = others()
            .chain([put(0, 600), put(0, 9), put(0, 8)])
            .chain(others());
        let model = Model::new(commands.chain([cut]));
        let mut old = Node::at(&model, model.0.len());
        old.follow().unwrap();
        let mut node = old.rejoined();
        node.install_from(&Node::at(&model, 30)).unwrap();
        let view = node.state.view().blocking();
        view.values()
            .load(&key(0), view.get(&key(0)).unwrap())
            .unwrap();
    }
}
