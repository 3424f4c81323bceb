//! Compares states on tables with a model: the same entries in a state that is never flushed.

mod messages;
mod spared;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::Disk as _;
use bitacora_os::fake::{ManualClock, MemDisk, TearPolicy};
use bitacora_os::{Os, disk};
use bitacora_state::command::txn::{
    Condition, KeyRange, LeaseUpdate, Operand, Relation, Txn, TxnOp,
};
use bitacora_state::command::{
    Annotation, Command, Cutoffs, Expiry, Outcome, Precondition, Proposal, Timing, Typing,
};
use bitacora_state::{
    Coverage, Detail, KeyChange, Load, ReadError, RecordPage, RecordScan, State, StateView,
    borrowed,
};
use bitacora_types::{Index, Key, KeyEntry, Position, Term, Value};
use bytes::Bytes;
use itertools::Itertools;
use rand::prelude::*;

use crate::{Goals, IncomingSnapshot, OwnTables, Storage, fuzzing};

const TABLE_BYTES: u64 = 12_000;

const FULL: Goals = Goals {
    collect_more_below_free_bytes: 0,
    collect_all_below_free_bytes: Some(u64::MAX),
};

fn key(number: u64) -> Key {
    Key::new(format!("k{number:02}")).unwrap()
}

fn value(random: &mut StdRng, length: usize) -> Value {
    let bytes: Vec<u8> = (0..length).map(|_| random.random()).collect();
    Value::with_content_type(bytes, ["", "a/b"][length % 2]).unwrap()
}

fn put(number: u64, length: usize) -> Command {
    Command::put_all(vec![(
        key(number),
        value(&mut StdRng::seed_from_u64(number), length),
    )])
}

fn any_command(random: &mut StdRng) -> Command {
    let length = *[0, 9, 256, 257, 600, 3001].choose(random).unwrap();
    // Some keys change rarely, so that old tables keep some of their values.
    let key = key(random.random_range(0..6) * random.random_range(1..6));
    let value = value(random, length);
    let keys = KeyRange::prefix(key.as_bytes()[..2].to_vec());
    let put = TxnOp::Put {
        key: key.clone(),
        value: value.clone(),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    };
    let ops = match random.random_range(0..20) {
        0 => vec![TxnOp::Delete { keys }],
        1 => vec![
            put,
            TxnOp::Delete {
                keys: (&key).into(),
            },
        ],
        2 => vec![put.clone(), put],
        3 | 4 => vec![put, TxnOp::List { keys, limit: 3 }],
        5 => vec![
            TxnOp::Get { key: key.clone() },
            TxnOp::Update {
                key,
                value: None,
                typing: Typing::Exact,
                lease: LeaseUpdate::Keep,
            },
        ],
        6 | 7 => {
            let conditions = vec![Condition {
                keys: (&key).into(),
                relation: Relation::Less,
                operand: Operand::Value(value),
            }];
            return Command::Txn(Txn {
                conditions,
                ..vec![put].into()
            });
        }
        ttl_ms @ (8 | 9) => {
            return Command::Put {
                key,
                value,
                typing: Typing::Exact,
                precondition: Precondition::None,
                expiry: Expiry::After { ttl_ms },
            };
        }
        _ => vec![put],
    };
    Command::Txn(ops.into())
}

/// A log, with the outcome of each entry and the state after it.
struct Model(Vec<Step>);

struct Step {
    proposal: Proposal,
    outcome: Outcome,
    after: StateView,
}

fn at(index: usize) -> Position {
    Position {
        term: Term::new(1),
        index: Index::new(index as u64),
    }
}

impl Model {
    fn new(commands: impl IntoIterator<Item = Command>) -> Self {
        let mut state = State::new();
        let apply = |(index, command)| {
            let message = (index % 3 == 0).then(|| format!("entry {index}").parse().unwrap());
            let proposal = Proposal {
                wall_unix_ms: index as u64,
                origin: "a".parse().unwrap(),
                principal: None,
                annotation: Annotation {
                    author: None,
                    message,
                },
                command,
            };
            Step {
                proposal: proposal.clone(),
                outcome: state.apply(at(index), Some(proposal)).unwrap(),
                after: state.view(),
            }
        };
        Self(commands.into_iter().enumerate().map(apply).collect())
    }

    fn random(seed: u64, entries: usize) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self::new((0..entries).map(|_| any_command(&mut random)))
    }
}

fn all_records(view: &StateView, mut scan: RecordScan) -> Result<RecordPage, ReadError> {
    let mut all = RecordPage::default();
    while !scan.indexes.is_empty() {
        let page = view.records(&scan, |_| true)?;
        all.items.extend(page.items);
        all.extras.extend(page.extras);
        scan.indexes = page.rest;
    }
    Ok(all)
}

fn all_changes(
    view: &StateView,
    mut from: Index,
    keys: &KeyRange,
) -> Result<Vec<KeyChange<KeyEntry>>, ReadError> {
    let mut all = Vec::new();
    while from < view.next_index() {
        let page = view.change_page(from, keys, 7, usize::MAX)?;
        assert!(page.next > from && page.large.is_none());
        all.extend(page.changes.load(view.values())?);
        from = page.next;
    }
    Ok(all)
}

struct Node {
    disk: MemDisk,
    clock: Arc<ManualClock>,
    storage: Arc<Storage>,
    state: State,
}

impl Node {
    fn open(disk: &MemDisk) -> io::Result<Self> {
        let clock = Arc::new(ManualClock::default());
        let os = Os {
            disk: Arc::new(disk.clone()),
            clock: clock.clone(),
            ..Os::system()
        };
        let storage = Arc::new(Storage::open(&os, Path::new("/"), TABLE_BYTES)?);
        let state = storage.load()?;
        storage.recover()?;
        Ok(Self {
            disk: disk.clone(),
            clock,
            storage,
            state,
        })
    }

    /// With a checkpoint after so many entries, and an empty cache.
    fn at(model: &Model, end: usize) -> Self {
        let mut node = Self::open(&MemDisk::new()).unwrap();
        node.apply(model, end)
            .and_then(|()| node.checkpoint())
            .unwrap();
        node.restarted()
    }

    fn restarted(&self) -> Self {
        Self::open(&self.disk.after_crash(TearPolicy::Nothing, 0)).unwrap()
    }

    /// Without a state, but with its tables from the quarantine.
    fn rejoined(&self) -> Self {
        let disk = MemDisk::new();
        for (path, bytes) in self.disk.all_file_contents() {
            disk.put(
                &Path::new("/old").join(path.strip_prefix("/").unwrap()),
                &bytes,
            );
        }
        let os = Os {
            disk: Arc::new(disk.clone()),
            ..Os::system()
        };
        Storage::move_tables(&os, Path::new("/old"), Path::new("/")).unwrap();
        Self::open(&disk).unwrap().restarted()
    }

    fn next(&self) -> usize {
        self.state.current().next_index().get().try_into().unwrap()
    }

    fn apply(&mut self, model: &Model, end: usize) -> io::Result<()> {
        for (
            index,
            Step {
                proposal, outcome, ..
            },
        ) in model.0.iter().enumerate().take(end).skip(self.next())
        {
            let before = self.state.current().hash();
            let found = self
                .state
                .apply(at(index), Some(proposal.clone()))
                .or_else(|_| {
                    assert_eq!(
                        self.state.current().hash(),
                        before,
                        "a cache miss changes nothing"
                    );
                    self.state.apply_blocking(at(index), Some(proposal.clone()))
                });
            assert_eq!(found.map_err(io::Error::other)?, *outcome);
            if self.storage.is_flush_due(self.state.current()) {
                match self.storage.flush(self.state.current()) {
                    Err(error) if disk::is_full(&error) => self.checkpoint()?,
                    flushed => flushed?,
                }
                self.storage.attach(&mut self.state);
            }
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> io::Result<()> {
        self.checkpoint_while(|_| Ok(()))
    }

    fn checkpoint_while(
        &mut self,
        meanwhile: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        let view = self.state.view();
        self.storage.begin_checkpoint(&view);
        meanwhile(self)?;
        self.storage.checkpoint(&view, Bytes::new())?;
        self.storage.attach(&mut self.state);
        Ok(())
    }

    /// Removes what a leader with this limit would.
    fn keep(&mut self, max_bytes: u64) -> io::Result<()> {
        let cutoff = self
            .storage
            .cutoff_for_size(max_bytes, &(u64::MAX..u64::MAX))
            .unwrap_or_default();
        self.storage.raise_cutoffs(Cutoffs::all(cutoff.index));
        self.maintain(Goals::default())
    }

    fn cut(&mut self, index: usize) -> io::Result<()> {
        self.storage.raise_cutoffs(Cutoffs::all(at(index).index));
        self.maintain(Goals::default())
    }

    fn records_start(&self) -> u64 {
        self.state.current().records_start().get()
    }

    fn maintain(&mut self, goals: Goals) -> io::Result<()> {
        for _ in 0..1000 {
            self.clock.advance(Duration::from_secs(10));
            if !self
                .storage
                .maintain(&goals, Some(&self.state.view().without_files()))?
            {
                self.storage.attach(&mut self.state);
                return Ok(());
            }
            self.storage.attach(&mut self.state);
        }
        panic!("the maintenance does not end")
    }

    /// Returns the bytes that were sent.
    fn install_from(&mut self, sender: &Self) -> io::Result<u64> {
        let sent = sender.storage.snapshot().unwrap();
        let mut bytes = 0;
        let mut incoming =
            IncomingSnapshot::new(self.storage.clone(), sent.stream_bytes(), OwnTables::Keep);
        loop {
            let chunk = sent.read_stream(incoming.position(), 1500)?;
            bytes += chunk.len() as u64;
            if let Some(snapshot) = incoming.append(&chunk)? {
                let mut state = snapshot.decode(&|_| Ok(()))?;
                self.storage.install(&snapshot, Some(&mut state))?;
                self.state = state;
                return Ok(bytes);
            }
        }
    }

    fn scrub_and_repair(&mut self, peers: &[&Self]) -> io::Result<()> {
        std::iter::successors(Some(0), |from| Some(self.storage.scrub(*from)?.number + 1)).count();
        for file in self.storage.damaged_tables() {
            let mut repair = self.storage.start_repair(file).unwrap();
            let own = repair.is_history().then_some(&*self);
            // Each node gives the items up to its next damage.
            for peer in own.iter().chain(peers).cycle().take(3 * (peers.len() + 1)) {
                let mut next = repair.first_request();
                while let Some(request) = next {
                    let view = peer.state.view().blocking();
                    let response = peer.storage.read_records(&view, &request);
                    next = repair
                        .add(&request, response)
                        .then(|| repair.next_request())
                        .flatten();
                }
            }
            self.storage.finish_repair(&repair)?;
        }
        self.storage.attach(&mut self.state);
        Ok(())
    }

    fn files(&self, suffix: &str) -> Vec<(PathBuf, u64)> {
        self.disk
            .file_lengths()
            .into_iter()
            .filter(|(path, _)| path.to_str().unwrap().ends_with(suffix))
            .collect()
    }

    /// Each read fails, or agrees with the model.
    fn check(&self, model: &Model) -> Result<(), ReadError> {
        let Some(Step {
            after: expected, ..
        }) = model.0[..self.next()].last()
        else {
            return Ok(());
        };
        let view = self.state.view().blocking();
        let one = key(self.next() as u64 % 6);
        assert_eq!(
            (view.hash(), view.revision()),
            (expected.hash(), expected.revision())
        );
        for (key, entry) in view.iter() {
            assert_eq!(
                view.values().load(key, entry)?,
                expected.values().load(key, entry)?
            );
        }
        let start = view.history_start();
        for keys in [KeyRange::all(), (&one).into()] {
            assert_eq!(
                all_changes(&view, start, &keys)?,
                all_changes(expected, start, &keys)?
            );
        }
        let kept: Range<usize> = usize::try_from(start.get()).unwrap()..self.next();
        for index in kept.clone().step_by(1 + kept.len() / 3) {
            let then = &model.0[index].after;
            let index = at(index).index;
            let found: Vec<_> = view.range_at(index, &KeyRange::all())?.try_collect()?;
            assert_eq!(found, then.iter().map(borrowed).collect_vec());
            for (key, entry) in then.iter() {
                assert_eq!(
                    view.lease_ttl_ms(key, entry, index)?,
                    then.lease_ttl_ms(key, entry, index)?
                );
            }
            let found: Vec<_> = view.key_history(&one, index).try_collect()?;
            assert_eq!(
                found,
                expected
                    .key_history(&one, index)
                    .flatten()
                    .take_while(|change| change.index >= start)
                    .collect_vec()
            );
        }
        for (keys, is_reverse) in [None, Some((&one).into())]
            .into_iter()
            .cartesian_product([false, true])
        {
            let indexes = view.records_start()..view.next_index();
            let scan = RecordScan {
                indexes,
                is_reverse,
                keys,
                limit: 1 + self.next() % 40,
                detail: Detail::Whole,
                coverage: Coverage::Complete,
            };
            assert_eq!(
                all_records(&view, scan.clone())?,
                all_records(expected, scan)?
            );
        }
        let first = view.history_start_unix_ms();
        for time in first
            .iter()
            .flat_map(|first| [*first, first.midpoint(kept.end as u64)])
        {
            assert_eq!(view.index_at(time, 0)?, expected.index_at(time, 0)?);
        }
        Ok(())
    }
}

#[test]
fn reads_agree_with_the_model_across_flushes_pruning_restarts_and_transfers() {
    assert_ne!(compare_with_model(2), 0, "no snapshot was installed");
}

#[test]
#[ignore = "slow: run .ci/night sweeps"]
fn reads_agree_with_the_model_for_many_seeds() {
    let installs = compare_with_model(12);
    assert!(installs > 30, "only {installs} snapshots were installed");
}

/// Returns the number of snapshots that were installed.
fn compare_with_model(seeds: u64) -> usize {
    let mut installs = 0;
    for seed in 0..seeds {
        let model = Model::random(seed, 900);
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes = [1, 2, 3].map(|end| Node::at(&model, end));
        let mut cutoff = 0;
        for _ in 0..90 {
            nodes.shuffle(&mut random);
            let [node, other, _] = &mut nodes;
            let end = node.next() + random.random_range(0..50);
            let is_behind =
                other.storage.snapshot().unwrap().checkpoint.meta.next_index > node.next() as u64;
            match random.random_range(0..9) {
                0 => *node = node.restarted(),
                1 | 2 => {
                    // It may be after this node's state, and inside of a table.
                    cutoff = cutoff.max(other.next().saturating_sub(random.random_range(0..200)));
                    node.cut(cutoff).unwrap();
                }
                3 | 4 if is_behind => {
                    node.checkpoint_while(|node| node.install_from(other).map(drop))
                        .unwrap();
                    installs += 1;
                }
                3..7 => node
                    .checkpoint_while(|node| node.apply(&model, end))
                    .unwrap(),
                _ => node.apply(&model, end).unwrap(),
            }
            node.check(&model).unwrap();
            assert!(node.records_start() <= cutoff as u64);
        }
    }
    installs
}

#[test]
fn a_crash_or_an_error_at_any_disk_call_keeps_the_last_checkpoint() {
    let model = Model::random(1, 100);
    let leader = Node::at(&model, 100);
    let run = |disk: &MemDisk, durable: &mut usize| {
        let mut node = Node::open(disk)?;
        for end in [25, 50, 70] {
            node.apply(&model, end)?;
            node.checkpoint_while(|node| node.apply(&model, end + 12))?;
            *durable = end;
            node.cut(end - 10)?;
        }
        node.storage.version().tables.values[0].report(&io::Error::other("a read has failed once"));
        node.scrub_and_repair(&[])?;
        node.install_from(&leader)?;
        *durable = 100;
        node.cut(100)
    };
    let complete = MemDisk::new();
    run(&complete, &mut 0).unwrap();
    assert!(complete.mutating_call_count() > 150);
    for (call, inject) in (0..complete.mutating_call_count())
        .cartesian_product([MemDisk::crash_at_call, MemDisk::fail_at_call])
    {
        let disk = MemDisk::new();
        let mut durable = 0;
        inject(&disk, call);
        assert!(run(&disk, &mut durable).is_err(), "call {call}");
        for tear in TearPolicy::ALL {
            let node = Node::open(&disk.after_crash(tear, call)).unwrap();
            assert!(node.next() >= durable, "call {call}");
            node.check(&model).unwrap();
            let named = node
                .storage
                .snapshot()
                .map_or(0, |snapshot| snapshot.files().count());
            assert_eq!(
                node.files("").len(),
                named + 2,
                "call {call} leaves no other file"
            );
            assert_eq!(
                node.restarted().next(),
                node.next(),
                "what a start finds is durable"
            );
        }
    }
}

#[test]
fn damage_anywhere_is_never_read_and_a_peer_repairs_it() {
    let model = Model::random(2, 30);
    let intact = Node::at(&model, 25);
    let peer = Node::at(&model, 30);
    for (path, length) in intact.files("") {
        for offset in (0..length)
            .rev()
            .step_by(1 + usize::try_from(length).unwrap() / 40)
        {
            let disk = intact.restarted().disk;
            match offset % 9 {
                0 => disk.erase(&path),
                1 => disk.truncate(&path, offset).unwrap(),
                _ => drop(disk.flip_bits(&path, offset, 4).unwrap()),
            }
            let before = disk.all_file_contents();
            let Ok(mut node) = Node::open(&disk) else {
                assert!(
                    path.extension()
                        .is_some_and(|suffix| suffix == "checkpoint"),
                    "{path:?}"
                );
                assert_eq!(
                    disk.all_file_contents(),
                    before,
                    "a refused start changes nothing"
                );
                continue;
            };
            assert!(matches!(
                node.check(&model),
                Ok(()) | Err(ReadError::Damaged(_))
            ));
            node.scrub_and_repair(&[&peer]).unwrap();
            assert!(
                node.storage
                    .snapshot()
                    .unwrap()
                    .verify_tables()
                    .all(|table| table.is_intact)
            );
            node.restarted().check(&model).unwrap();
        }
    }
}

#[test]
fn nodes_with_damage_in_different_values_repair_each_other() {
    let model = Model::new([put(0, 5000), put(1, 5000)]);
    let [mut one, mut other] = [100, 6000].map(|offset| {
        let node = Node::at(&model, 2);
        node.disk
            .flip_bits(&node.files("values")[0].0, offset, 1)
            .unwrap();
        node
    });
    let mut joined = Node::open(&MemDisk::new()).unwrap();
    joined.install_from(&one).unwrap();
    assert_eq!(joined.restarted().storage.usage().damaged_tables, 1);
    one.scrub_and_repair(&[&other]).unwrap();
    other.scrub_and_repair(&[&joined]).unwrap();
    assert_eq!((one.check(&model), other.check(&model)), (Ok(()), Ok(())));
}

#[test]
fn a_timed_write_that_needs_a_damaged_value_changes_nothing() {
    let model = Model::new([put(0, 5000), put(1, 5000)]);
    let mut node = Node::at(&model, 2);
    node.disk
        .flip_bits(&node.files("values")[0].0, 6000, 1)
        .unwrap();
    node.scrub_and_repair(&[])
        .and_then(|()| node.cut(2))
        .unwrap();
    let command = Command::Idempotent {
        id: "read".parse().unwrap(),
        command: Box::new(Command::Txn(vec![TxnOp::Get { key: key(1) }].into())),
        timing: Some(Timing {
            term: Term::new(1),
            term_ms: 1000,
            age_ms: None,
        }),
    };
    let proposal = Proposal {
        wall_unix_ms: 2,
        origin: "a".parse().unwrap(),
        principal: None,
        annotation: Annotation::default(),
        command,
    };
    let before = node.state.current().hash();
    let applied = node.state.apply_blocking(at(2), Some(proposal));
    assert_eq!(applied, Err(ReadError::Damaged(Some(key(1)))));
    assert_eq!(node.state.current().hash(), before);
}

#[test]
fn a_single_node_keeps_a_damaged_table_until_its_key_is_replaced() {
    let model = Model::new([put(0, 5000), put(1, 5000), put(1, 1)]);
    let mut node = Node::at(&model, 2);
    node.disk
        .flip_bits(&node.files("values")[0].0, 6000, 1)
        .unwrap();
    let before = node.files("values");
    node.scrub_and_repair(&[])
        .and_then(|()| node.cut(2))
        .unwrap();
    let damaged = Err(ReadError::Damaged(Some(key(1))));
    assert_eq!(
        (&node.check(&model), node.files("values")),
        (&damaged, before)
    );
    let list = Command::Txn(
        vec![TxnOp::List {
            keys: KeyRange::all(),
            limit: 1,
        }]
        .into(),
    );
    assert_eq!(
        node.state.view().blocking().preload(&list),
        damaged,
        "a delete may come first"
    );
    node.apply(&model, 3)
        .and_then(|()| node.checkpoint())
        .unwrap();
    node.cut(3)
        .and_then(|()| node.scrub_and_repair(&[]))
        .unwrap();
    assert_eq!(
        (node.check(&model), node.storage.usage().damaged_tables),
        (Ok(()), 0)
    );
}

#[test]
fn values_stay_while_it_is_unknown_which_ones_the_history_needs() {
    let model = Model::new((0..30).map(|_| put(0, 5000)));
    let mut node = Node::at(&model, 30);
    node.disk.erase(&node.files("history")[3].0);
    node.maintain(Goals::default()).unwrap();
    node.scrub_and_repair(&[&Node::at(&model, 30)]).unwrap();
    node.check(&model).unwrap();
}

#[test]
fn a_repair_keeps_a_table_that_is_unreadable_for_a_while() {
    let model = Model::new([put(0, 5000), put(1, 5000)]);
    let mut node = Node::at(&model, 2);
    let view = node.state.view().blocking();
    let (path, length) = node.files("values").remove(0);
    // The cache and the peer have only the first value.
    view.values()
        .load(&key(0), view.get(&key(0)).unwrap())
        .unwrap();
    for peers in [&[][..], &[&Node::at(&model, 1)]] {
        let flip = |disk: &MemDisk| {
            [100, 6000, length - 1].map(|at| disk.flip_bits(&path, at, 1).unwrap())
        };
        flip(&node.disk);
        node.scrub_and_repair(peers).unwrap();
        flip(&node.disk);
        node = node.restarted();
        node.restarted().check(&model).unwrap();
    }
}

#[test]
fn missing_tables_are_found_at_a_start_and_values_wait_for_the_repair_of_their_history() {
    let model = Model::new((0..30).map(|_| put(0, 5000)));
    let node = Node::at(&model, 30);
    node.files("history")
        .iter()
        .chain(&node.files("values")[..1])
        .for_each(|(path, _)| node.disk.erase(path));
    let mut node = node.restarted();
    assert!(node.storage.usage().damaged_tables > 1);
    node.scrub_and_repair(&[]).unwrap();
    node.scrub_and_repair(&[&Node::at(&model, 30)]).unwrap();
    node.check(&model).unwrap();
}

#[test]
fn a_list_after_a_delete_finds_damage_before_it_is_proposed() {
    let node = Node::at(&Model::new([put(0, 5000), put(1, 5000)]), 2);
    node.disk
        .flip_bits(&node.files("values")[0].0, 6000, 1)
        .unwrap();
    let pop = vec![
        TxnOp::Delete {
            keys: (&key(0)).into(),
        },
        TxnOp::List {
            keys: KeyRange::all(),
            limit: 1,
        },
    ];
    assert!(
        node.state
            .view()
            .blocking()
            .preload(&Command::Txn(pop.into()))
            .is_err()
    );
}

#[test]
fn pruned_records_without_changes_do_not_shorten_the_history_of_keys() {
    let read = || Command::Txn(vec![TxnOp::Get { key: key(0) }].into());
    let reads = (0..100).map(|_| read());
    let model = Model::new(
        [put(0, 9)]
            .into_iter()
            .chain(reads)
            .chain((0..40).map(|_| put(1, 9))),
    );
    let mut node = Node::at(&model, 101);
    node.cut(101).unwrap();
    for end in [102, 141] {
        node.apply(&model, end).unwrap();
        let view = node.state.view().blocking();
        let after_first = Index::new(1);
        assert_eq!(
            (view.records_start().get(), view.history_start()),
            (101, after_first)
        );
        assert_eq!(
            all_changes(&view, after_first, &KeyRange::all())
                .unwrap()
                .len(),
            end - 101
        );
        assert_eq!(
            view.range_at(Index::new(0), &KeyRange::all())
                .unwrap()
                .flatten()
                .count(),
            1
        );
    }
}

#[test]
fn a_delete_whose_record_does_not_fit_waits_for_a_cutoff() {
    let delete = Command::Txn(
        vec![TxnOp::Delete {
            keys: KeyRange::all(),
        }]
        .into(),
    );
    let model = Model::new(
        (0..300)
            .map(|number| put(number, 200))
            .chain([delete, put(0, 300)]),
    );
    let mut node = Node::at(&model, 300);
    node.disk.set_capacity(node.disk.used_bytes() + TABLE_BYTES);
    assert!(disk::is_full(&node.apply(&model, 302).unwrap_err()));
    node.maintain(FULL).unwrap();
    assert_eq!((node.records_start(), node.check(&model)), (0, Ok(())));
    node.cut(301)
        .and_then(|()| node.apply(&model, 302))
        .and_then(|()| node.checkpoint())
        .unwrap();
    node.restarted().check(&model).unwrap();
    assert_eq!(node.records_start(), 301);
    assert!(node.disk.used_bytes() < TABLE_BYTES);
}

#[test]
fn flushes_leave_room_for_the_checkpoint_after_which_their_tables_can_be_collected() {
    let model = Model::new(
        (0..200)
            .map(|number| put(number, 200))
            .chain((0..200).map(|_| put(0, 5000))),
    );
    let mut node = Node::at(&model, 200);
    node.disk
        .set_capacity(node.disk.used_bytes() + 20 * TABLE_BYTES);
    for _ in 0..200 {
        if node.apply(&model, 400).is_err() {
            node.storage.raise_cutoffs(Cutoffs::all(at(400).index));
            node.maintain(FULL).unwrap();
        }
    }
    assert_eq!((node.next(), node.check(&model)), (400, Ok(())));
}

#[test]
fn a_snapshot_that_does_not_fit_is_reported_until_the_node_has_caught_up() {
    let model = Model::new((0..20).map(|number| put(number, 5000)));
    let mut node = Node::at(&model, 1);
    node.disk.set_capacity(50_000);
    node.install_from(&Node::at(&model, 20)).unwrap_err();
    assert!(node.storage.wanted_bytes(Index::new(19)) > Some(95_000));
    assert_eq!(node.storage.wanted_bytes(Index::new(20)), None);
}

#[test]
fn a_snapshot_may_use_the_reserve_only_to_replace_data_or_to_add_little() {
    let delete = Command::Txn(
        vec![TxnOp::Delete {
            keys: KeyRange::all(),
        }]
        .into(),
    );
    let model = Model::new(
        (0..20)
            .map(|number| put(number, 5000))
            .chain([delete, put(0, 5000)]),
    );
    let leave_free = |node: &Node, bytes| {
        node.storage.set_disk_reserve(100_000);
        node.disk.set_capacity(node.disk.used_bytes() + bytes);
    };

    let mut node = Node::at(&model, 1);
    let full = Node::at(&model, 20);
    leave_free(&node, 20_000);
    node.install_from(&Node::at(&model, 2)).unwrap();
    leave_free(&node, 180_000);
    assert!(disk::is_full(&node.install_from(&full).unwrap_err()));
    leave_free(&node, 210_000);
    node.install_from(&full).unwrap();

    let mut emptied = Node::at(&model, 22);
    emptied.cut(22).and_then(|()| emptied.checkpoint()).unwrap();
    emptied.maintain(FULL).unwrap();
    leave_free(&node, 20_000);
    node.install_from(&emptied).unwrap();
}

#[test]
fn a_time_before_the_history_is_refused_also_if_a_received_table_has_it() {
    let model = Model::new((0..20).map(|number| put(number, 1)));
    let mut node = Node::at(&model, 10);
    node.cut(10)
        .and_then(|()| node.install_from(&Node::at(&model, 20)))
        .unwrap();
    let view = node.state.view().blocking();
    assert_eq!(
        view.index_at(5, 0),
        Err(ReadError::Compacted {
            complete_from: Index::new(10),
            oldest_unix_ms: Some(10)
        })
    );
    assert_eq!(view.index_at(10, 0), Ok(Index::new(10)));
}

#[test]
fn long_keys_do_not_make_the_index_of_a_table_large() {
    let pair = |number| {
        (
            Key::new(format!("{number:x>4000}")).unwrap(),
            Value::default(),
        )
    };
    let node = Node::at(
        &Model::new([Command::put_all((0..500).map(pair).collect())]),
        1,
    );
    node.storage.set_cache_bytes(u64::MAX);
    node.storage.version().tables.history[0].replaced().unwrap();
    assert!((1..100_000).contains(&node.storage.usage().cache_bytes));
}

#[test]
fn a_follower_gets_only_the_tables_that_it_lacks() {
    let model = Model::new((0..100).map(|number| put(number, 3000)));
    let leader = Node::at(&model, 100);
    let mut follower = Node::at(&model, 90);
    assert!(follower.install_from(&leader).unwrap() < leader.disk.used_bytes() / 5);
    assert_eq!(
        (
            follower.check(&model),
            follower.state.current().history_start()
        ),
        (Ok(()), Index::new(0))
    );
}

#[test]
fn overwrites_leave_at_most_twice_the_kept_bytes() {
    let mut random = StdRng::seed_from_u64(0);
    let model = Model::new((0..2000).map(|_| put(random.random_range(0..200), 1000)));
    let mut node = Node::at(&model, 2000);
    node.cut(1900).unwrap();
    assert_eq!(node.records_start(), 1900);
    assert!(node.disk.used_bytes() < 2 * 300 * 1000);
    node.check(&model).unwrap();
}

#[test]
fn a_full_disk_keeps_the_history_and_frees_each_deleted_value_after_a_cutoff() {
    let delete = |number: u64| Command::Delete {
        key: key(number * 10),
        precondition: Precondition::None,
    };
    let model = Model::new(
        (0..300)
            .map(|number| put(number, 1000))
            .chain((0..30).map(delete)),
    );
    let mut node = Node::at(&model, 330);
    let reader = node.state.view().blocking();
    let before = node.storage.usage().value_table_bytes;
    node.disk
        .set_capacity(node.disk.used_bytes() + 2 * TABLE_BYTES);
    node.maintain(FULL).unwrap();
    assert_eq!((node.records_start(), node.check(&model)), (0, Ok(())));
    node.storage.raise_cutoffs(Cutoffs::all(at(330).index));
    for _ in 0..100 {
        node.maintain(FULL).unwrap();
    }
    let usage = node.storage.usage();
    assert!(usage.value_table_bytes <= before - 30 * 1000, "{usage:?}");
    assert_eq!(
        reader
            .values()
            .load(&key(0), model.0[0].after.get(&key(0)).unwrap()),
        Err(ReadError::Removed)
    );
    node.check(&model).unwrap();
}

#[test]
fn a_disk_without_any_free_space_can_be_pruned() {
    let model = Model::new((0..30).map(|_| put(0, 5000)));
    let mut node = Node::at(&model, 30);
    node.disk.set_capacity(node.disk.used_bytes());
    node.cut(30).unwrap();
    assert!(node.disk.used_bytes() < TABLE_BYTES);
    assert_eq!(
        (
            node.files("manifest.copy").len(),
            node.restarted().check(&model)
        ),
        (1, Ok(()))
    );
}

#[test]
fn a_damaged_manifest_is_written_again_from_its_copy() {
    let model = Model::random(4, 30);
    let mut node = Node::at(&model, 30);
    for name in ["manifest", "manifest.copy", "manifest"] {
        node.disk.flip_bits(&node.files(name)[0].0, 9, 1).unwrap();
        node = node.restarted();
        node.maintain(Goals::default()).unwrap();
        assert_eq!((node.next(), node.check(&model)), (30, Ok(())));
    }
}

#[test]
fn an_outdated_copy_of_the_manifest_is_not_used() {
    let model = Model::new((0..30).map(|number| put(number % 20, 1000)));
    let mut node = Node::at(&model, 30);
    let (copy, _) = node.files("manifest.copy").remove(0);
    let outdated = node.disk.file_content(&copy).unwrap();
    node.cut(30).unwrap();
    node.disk.put(&copy, &outdated);
    node.disk
        .flip_bits(&node.files("manifest")[0].0, 9, 1)
        .unwrap();
    let before = node.disk.all_file_contents();
    assert!(Node::open(&node.disk).is_err());
    assert_eq!(node.disk.all_file_contents(), before);
}

#[test]
fn the_size_of_the_history_is_about_what_removing_it_frees() {
    let text = |_| Command::put_all(vec![(key(0), Value::new(vec![b'x'; 5000]).unwrap())]);
    for model in [
        Model::new((0..100).map(text)),
        Model::new((0..100).map(|_| put(0, 5000))),
    ] {
        let mut node = Node::at(&model, 100);
        let counted = node.storage.usage().history_bytes;
        let before =
            node.storage.usage().value_table_bytes + node.storage.usage().history_table_bytes;
        node.cut(100).unwrap();
        let freed = before - node.storage.usage().value_table_bytes;
        assert!(
            counted.abs_diff(freed) < freed / 10,
            "{counted} were counted, {freed} freed"
        );
    }
}

#[test]
fn the_largest_recent_record_does_not_count() {
    let delete = Command::Txn(
        vec![TxnOp::Delete {
            keys: KeyRange::all(),
        }]
        .into(),
    );
    let puts = |count| (0..count).map(|number| put(number, 5000));
    let model = Model::new(puts(50).chain([delete]).chain(puts(10)));
    let mut node = Node::at(&model, 61);
    assert_eq!(node.storage.cutoff_for_size(50_000, &(50..99)), None);
    node.keep(50_000).unwrap();
    assert!(
        (40..=50).contains(&node.records_start()),
        "later it counts, but the delete stays"
    );
}

#[test]
fn small_history_tables_are_merged() {
    let model = Model::new((0..100).map(|number| put(number, 1)));
    let mut node = Node::at(&model, 1);
    for end in 2..=100 {
        node.apply(&model, end)
            .and_then(|()| node.checkpoint())
            .unwrap();
        node.maintain(Goals::default()).unwrap();
    }
    assert!(node.files("history").len() < 20);
    assert_eq!(
        (node.records_start(), node.restarted().check(&model)),
        (0, Ok(()))
    );
}

#[test]
fn a_lost_table_is_repaired_by_a_peer_that_has_only_its_records_after_the_cutoff() {
    let model = Model::new((0..20).map(|number| put(number, 1)));
    let [mut node, mut peer] = [20, 20].map(|end| Node::at(&model, end));
    peer.cut(7).unwrap();
    node.disk.erase(&node.files("history")[0].0);
    node.scrub_and_repair(&[&peer]).unwrap();
    assert_eq!(
        node.storage.usage().damaged_tables,
        1,
        "it does not know that cutoff"
    );
    node.cut(7)
        .and_then(|()| node.scrub_and_repair(&[&peer]))
        .unwrap();
    assert_eq!(
        (node.records_start(), node.restarted().check(&model)),
        (7, Ok(()))
    );
}

#[test]
fn a_node_that_rejoins_reuses_its_tables_for_an_older_or_a_newer_snapshot() {
    let model = Model::new((0..120).map(|number| put(number % 70, 3000)));
    for leader_end in [80, 100, 120] {
        let leader = Node::at(&model, leader_end);
        let mut old = Node::at(&model, 100);
        old.cut(75).unwrap();
        let mut node = old.rejoined();
        assert_eq!(node.next(), 0);
        assert!(node.install_from(&leader).unwrap() < leader.disk.used_bytes() / 3);
        assert_eq!(
            (node.records_start(), node.restarted().check(&model)),
            (75, Ok(()))
        );
        node.apply(&model, 120).unwrap();
        node.check(&model).unwrap();
    }
}

#[test]
fn the_cache_is_cleared_when_few_values_hold_the_pages_of_many() {
    let puts = (0..100).map(|number| put(number, 1000));
    let delete = Command::Txn(
        vec![TxnOp::Delete {
            keys: KeyRange::prefix(b"k".to_vec()).intersect(b"k10".to_vec(), None),
        }]
        .into(),
    );
    let model = Model::new(puts.chain([delete]));
    let mut node = Node::open(&MemDisk::new()).unwrap();
    node.storage.set_cache_bytes(200_000);
    for (end, is_cached) in [(100, true), (101, false)] {
        node.apply(&model, end)
            .and_then(|()| node.checkpoint())
            .unwrap();
        node.maintain(Goals::default()).unwrap();
        assert_eq!(node.storage.dir.cache.value(0).is_some(), is_cached);
    }
}

#[test]
fn the_block_of_an_item_is_cached_until_its_table_is_removed() {
    let model = Model::new((0..20).map(|number| put(number, 10)));
    let mut node = Node::at(&model, 20);
    node.storage.set_cache_bytes(1 << 20);
    let table = node.storage.version().tables.history[0].clone();
    let first = table.item_from(table.meta.start).unwrap();

    node.disk.remove(&table.file.path).unwrap();
    assert_eq!(table.item_from(table.meta.start).unwrap(), first);

    drop(table);
    node.cut(20).unwrap();
    assert_eq!(node.storage.dir.cache.used_bytes(), 0);
}

#[test]
fn an_old_state_of_thousands_of_keys_is_read_in_pages() {
    let set = |step| {
        Command::put_all(
            (0..2500)
                .step_by(step)
                .map(|number| (key(number), Value::from(7)))
                .collect(),
        )
    };
    let model = Model::new([set(1), set(3), set(2), set(1)]);
    let node = Node::at(&model, 4);
    node.check(&model).unwrap();
    let pieces = |view: &StateView| {
        let read = |from| {
            view.record_piece(Index::new(3), from, Coverage::Complete, |_| true)
                .unwrap()
        };
        std::iter::successors(Some(read(None)), |last| Some(read(Some(last.next?)))).collect_vec()
    };
    assert!(pieces(&model.0[3].after).len() > 1);
    assert_eq!(
        pieces(&node.state.view().blocking()),
        pieces(&model.0[3].after)
    );
}

#[test]
fn a_closed_storage_changes_no_file() {
    let model = Model::random(3, 40);
    let mut node = Node::at(&model, 20);
    node.storage.close();
    let calls = node.disk.mutating_call_count();
    assert!(
        node.install_from(&Node::at(&model, 40)).is_err()
            && node.checkpoint().is_err()
            && node.cut(20).is_err()
    );
    assert_eq!(node.disk.mutating_call_count(), calls);
}

#[test]
#[ignore = "slow: run .ci/night sweeps"]
fn no_changed_byte_with_a_valid_checksum_causes_a_panic() {
    for seed in fuzzing::seeds() {
        for (at, byte) in (1..seed.len()).cartesian_product([0, 255]) {
            fuzzing::fuzz_tables(&[&seed[..at], &[byte], &seed[at + 1..]].concat());
        }
    }
}
