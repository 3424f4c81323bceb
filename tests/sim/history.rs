//! Checks that only committed entries remove history: each record after the cutoff is readable, and is
//! the same on all nodes that have caught up.

use bitacora_state::{Detail, HistoryItem, KeyChange, Load, ReadError, RecordScan, StateView};
use bitacora_types::{Index, KeyEntry};

use crate::run::Simulation;

/// All records of a node, and their changes with the values.
pub type Logbook = (Vec<HistoryItem>, Vec<KeyChange<KeyEntry>>);

/// Reads the records from the cutoff on.
pub fn read_logbook(view: &StateView) -> Result<Logbook, ReadError> {
    read_records(view, view.cutoff().index)
}

pub fn read_records(view: &StateView, start: Index) -> Result<Logbook, ReadError> {
    let indexes = start..view.next_index();
    let mut scan = RecordScan {
        indexes,
        is_reverse: false,
        keys: None,
        limit: usize::MAX,
        detail: Detail::Whole,
    };
    let mut items = Vec::new();
    while !scan.indexes.is_empty() {
        let page = view.records(&scan, |_| true)?;
        items.extend(page.items);
        scan.indexes = page.rest;
    }
    let changes = items.iter().filter_map(HistoryItem::as_change);
    let changes = changes
        .map(|change| change.load(view.values()))
        .collect::<Result<_, _>>()?;
    Ok((items, changes))
}

impl Simulation {
    /// Runs all the time, because a later cutoff would hide a loss.
    pub fn check_cutoffs(&mut self) {
        if self.plan.restore_from.is_some() {
            // The backup may lack records that were damaged.
            return;
        }
        let nodes: Vec<_> = (0..self.hosts.len())
            .filter_map(|at| Some((at, self.consensus(at)?)))
            .collect();
        for (_, consensus) in &nodes {
            let applied = consensus.raft.with_state(StateView::cutoff).index;
            self.highest_cutoff = self
                .highest_cutoff
                .max(applied)
                .max(consensus.raft.storage().cutoff());
        }
        for (at, consensus) in nodes {
            let start = consensus.raft.with_state(StateView::records_start);
            if start > self.highest_cutoff {
                self.report_violation(format!(
                    "{at} has removed the records before {start}, but the cutoff is {}",
                    self.highest_cutoff
                ));
            }
        }
    }

    /// For the views of all members after the last entry.
    pub fn compare_logbooks(&mut self, views: &[StateView]) {
        let Some(first) = views.first() else { return };
        let cutoff = views
            .iter()
            .map(|view| view.cutoff().index)
            .max()
            .unwrap_or_default();
        if self.highest_cutoff > cutoff {
            return self.report_violation(format!(
                "a node has removed the records before {}, but the cutoff is {cutoff}",
                self.highest_cutoff
            ));
        }
        // The leader may write entries of its own at any time.
        let same = views
            .iter()
            .filter(|view| view.applied() == first.applied());
        let logbooks: Vec<_> = same.map(read_logbook).collect();
        if let Some(error) = logbooks.iter().find_map(|logbook| logbook.as_ref().err()) {
            return self.report_violation(format!("a record is not readable: {error}"));
        }
        if logbooks.iter().any(|logbook| *logbook != logbooks[0]) {
            return self.report_violation("two nodes have different records".to_owned());
        }
        self.net.count("logbooks_compared");
        if first.cutoff().index > Index::default() && !first.is_discarded() {
            self.net.count(if first.is_history_full() {
                "retentions_by_size"
            } else {
                "retentions_by_age"
            });
        }
    }
}
