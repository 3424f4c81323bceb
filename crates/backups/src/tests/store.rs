//! A folder in memory, to which a test writes the files of leaders.

use std::ops::RangeInclusive;

use bitacora_config::Location;
use bitacora_os::disk::Disk;
use bitacora_tasks::Tasks;

use super::*;
use crate::format::{Closed, LineageNote, Note, NoteName, Segment, SegmentHeader};
use crate::schedule::prune::Prunable;
use crate::{Access, Folder, HashCheck, Loader, NameForm, RunName, Source};

pub(super) struct Store {
    pub(super) disk: MemDisk,
    pub(super) folder: Folder,
    _tasks: Tasks,
}

impl Store {
    pub(super) fn new() -> Self {
        Self::with_reserve(0)
    }

    pub(super) fn with_reserve(reserve_bytes: u64) -> Self {
        let disk = MemDisk::new();
        let tasks = Tasks::new();
        let access = Access::new(&os_with(&disk), &tasks.stop_token(), None, 0).unwrap();
        let location = Location::Local("/backups".into());
        Self {
            folder: Folder::create(&location, &access, reserve_bytes).unwrap(),
            disk,
            _tasks: tasks,
        }
    }

    pub(super) fn with_file(bytes: &[u8]) -> Self {
        let store = Self::new();
        store.put("file", bytes);
        store
    }

    /// From now on, uses a key file with these lines, or none.
    pub(super) fn set_keys(&mut self, lines: &[&str]) {
        self.folder.access.keys = match lines {
            [] => Arc::default(),
            _ => Arc::new(lines.join("\n").parse().unwrap()),
        };
    }

    pub(super) fn put(&self, path: &str, bytes: &[u8]) {
        self.folder.put(path, bytes).unwrap();
    }

    pub(super) fn delete(&self, path: &str) {
        self.disk.remove(&Path::new("/backups").join(path)).unwrap();
    }

    /// Writes the ancestry of a state.
    pub(super) fn announce(&self, state: &State) {
        let timelines = state.current().ancestry().to_vec();
        let name = NoteName::Lineage {
            writer: timelines.last().unwrap().id,
            random: self.folder.access.os.random.next_u64(),
        };
        let note = LineageNote {
            cluster_id: cluster_id().to_string(),
            timelines,
            ..LineageNote::default()
        };
        self.folder.put_note(&name, &Note::Lineage(note)).unwrap();
    }

    /// Returns the name of the note.
    pub(super) fn contest(&self, writer: u8, contested: u8) -> String {
        let name = NoteName::Contest {
            writer: id(writer),
            random: contested.into(),
        };
        self.folder
            .put_note(&name, &Note::Contest(vec![id(contested)]))
            .unwrap();
        name.to_string()
    }

    /// Begins a run of the last leader of a cluster.
    pub(super) fn run(&self, cluster: &Cluster, index: u64) -> RunName {
        self.announce(&cluster.state);
        let name = RunName {
            timeline: cluster.timeline(),
            number: index.try_into().unwrap(),
            index: Index::new(index),
            created_unix_ms: unix_ms(index),
            form: NameForm::Current,
        };
        self.segment(cluster, &name, RangeInclusive::new(index + 1, index));
        name
    }

    pub(super) fn full(&self, cluster: &Cluster, name: &RunName) {
        let view = cluster.view(name.index.get()).clone();
        self.put(
            &name.full(),
            &encode_backup(view, Content::KeysAndHistory, name.created_unix_ms),
        );
        self.folder.create_folder(&name.folder()).unwrap();
        self.put(&name.verified(), &[]);
    }

    /// A full backup at the start of `indexes`, and a segment up to their end.
    pub(super) fn generation(&self, cluster: &Cluster, indexes: RangeInclusive<u64>) -> RunName {
        let name = self.run(cluster, *indexes.start());
        self.full(cluster, &name);
        self.segment(cluster, &name, indexes.start() + 1..=*indexes.end());
        name
    }

    /// Returns its path.
    pub(super) fn segment(
        &self,
        cluster: &Cluster,
        run: &RunName,
        range: RangeInclusive<u64>,
    ) -> String {
        let entry = |index| cluster.entries[usize::try_from(index).unwrap()].clone();
        let mut segment = segment_of(run, *range.start(), range.clone().map(entry).collect());
        segment.header.state_hash = Some(cluster.view(*range.end()).hash().to_string());
        let mut name = segment.name().unwrap();
        if run.form != NameForm::Current {
            name.times = None;
        }
        self.folder.create_folder(&run.folder()).unwrap();
        self.put(&run.segment(name), &segment.encode().unwrap());
        run.segment(name)
    }

    pub(super) fn close(&self, run: &RunName, closed: Closed) {
        self.folder
            .put_note(&NoteName::Closed(run.clone()), &Note::Closed(closed))
            .unwrap();
    }

    pub(super) fn restore_on(
        &self,
        disk: &MemDisk,
        selection: &Selection,
    ) -> Result<Loaded, Error> {
        let mut folder = self.folder.clone();
        folder.access.os = os_with(disk);
        let loader = Loader {
            data_dir: Path::new("/data"),
            table_bytes: TABLE_BYTES,
            hash_check: HashCheck::Required,
            progress: &mut |_| {},
        };
        loader.load(Source::open_folder(&folder, selection, &|_| {})?)
    }

    pub(super) fn select(&self, selection: &Selection) -> Result<Loaded, Error> {
        self.restore_on(&MemDisk::new(), selection)
    }

    pub(super) fn restore(&self, target: Target) -> Result<Loaded, Error> {
        self.select(&Selection::Only(target))
    }

    /// A cluster whose restore has this index, and whose first leader has announced this timeline.
    pub(super) fn start_restored(
        &self,
        selection: &Selection,
        index: usize,
        timeline: u8,
    ) -> Cluster {
        let loaded = self.select(selection).unwrap();
        let cluster = Cluster::restored(loaded, index).elect(timeline);
        self.announce(&cluster.state);
        cluster
    }

    /// The index that the error of a restore names.
    #[track_caller]
    pub(super) fn last_reachable(&self, target: Target) -> u64 {
        match self.restore(target).map(|loaded| loaded.last()) {
            Err(Error::Incomplete { last, .. }) => last.get(),
            other => panic!("{other:?}"),
        }
    }

    /// The indexes that a restore offers instead, in order.
    #[track_caller]
    pub(super) fn offers(&self, target: Target) -> Vec<u64> {
        match self.restore(target).map(|loaded| loaded.last()) {
            Err(Error::Undecided { alternatives, .. }) => {
                let indexes = alternatives
                    .iter()
                    .map(|offer| offer.target.unwrap_or(offer.branch.end).get());
                itertools::sorted(indexes).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn choose(&self, head: u8) -> String {
        self.folder
            .catalog()
            .unwrap()
            .choose(&id(head).to_string())
            .unwrap()
    }

    /// Returns the indexes of the runs that are left.
    pub(super) fn prune(&self, leader: &Cluster, kept: usize) -> Result<Vec<u64>, Error> {
        Prunable::find(&self.folder.catalog()?, leader.timeline(), cluster_id())?.prune(kept)?;
        Ok(self.run_indexes())
    }

    /// The indexes of all runs, in order.
    pub(super) fn run_indexes(&self) -> Vec<u64> {
        let catalog = self.folder.catalog().unwrap();
        itertools::sorted(catalog.runs().map(|run| run.name.index.get())).collect()
    }
}

pub(super) fn segment_of(run: &RunName, first: u64, entries: Vec<Bytes>) -> Segment {
    let header = SegmentHeader {
        cluster_id: cluster_id().to_string(),
        timeline: (run.form == NameForm::Current).then_some(run.timeline),
        first_index: Index::new(first),
        last_index: Index::new(first + entries.len() as u64 - 1),
        last_entry_digest: None,
        state_hash: None,
    };
    Segment { header, entries }
}

pub(super) fn head(timeline: TimelineId, target: Target) -> Selection {
    let prefix = timeline.to_string();
    Selection::Head { prefix, target }
}

/// Just before the entry after `index`.
pub(super) fn time(index: u64) -> Target {
    Target::Time {
        unix_ms: unix_ms(index) + 999,
    }
}
