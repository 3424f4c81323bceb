//! Checks that only committed entries remove history: all nodes that have caught up show the items of
//! the model, and their files follow each erasure.

use std::time::Duration;

use bitacora_state::{
    Coverage, Detail, HistoryItem, Load, ReadError, RecordPage, RecordScan, Salvage, Salvaged,
    StateView,
};
use bitacora_types::{Content, Index};
use tokio::time::Instant;

use crate::run::Simulation;

const PURGE_TIMEOUT: Duration = Duration::from_mins(3);

/// All items that a node shows, with their values, but without what only spared items store.
pub fn read_logbook(view: &StateView) -> Result<Vec<HistoryItem<Salvaged>>, ReadError> {
    let load = |item| {
        let mut loaded = Salvage(item).load(view.values())?;
        let header = match &mut loaded {
            HistoryItem::Change(change) => {
                let mut entries = change.before.iter().chain(&change.after);
                if entries.any(|entry| matches!(entry, Salvaged::Damaged(_))) {
                    return Err(ReadError::Damaged(Some(change.key.clone())));
                }
                &mut change.header
            }
            HistoryItem::Unchanged(header, _) => header,
        };
        let header = std::sync::Arc::make_mut(header);
        header.message = None;
        header.record = None;
        Ok(loaded)
    };
    read_records(view, Index::default())?
        .items
        .into_iter()
        .map(load)
        .collect()
}

/// All records from `start` on, as one page.
pub fn read_records(view: &StateView, start: Index) -> Result<RecordPage, ReadError> {
    let mut scan = RecordScan {
        indexes: start..view.next_index(),
        is_reverse: false,
        keys: None,
        limit: usize::MAX,
        detail: Detail::Whole,
        coverage: Coverage::Partial,
    };
    let mut all = RecordPage::default();
    while !scan.indexes.is_empty() {
        let page = view.records(&scan, |_| true)?;
        all.items.extend(page.items);
        all.extras.extend(page.extras);
        scan.indexes = page.rest;
    }
    Ok(all)
}

/// Whether a history table of a blocking view has a value that is erased.
fn has_erased_value_in_table(view: &StateView) -> bool {
    let items = view.items(0..view.frontier().sequence).flatten();
    // The last erasure is in a table by now, and so are all earlier items.
    let flushed = items.take_while(|found| found.item.index() < view.erasures_end());
    flushed
        .filter_map(|found| found.item.into_change())
        .any(|change| {
            let mut stored = change
                .entries()
                .filter(|entry| entry.content() != Content::Erased);
            stored.any(|entry| view.values().check_not_erased(&change.key, entry).is_err())
        })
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
                .max(consensus.raft.storage().cutoffs().records);
            if !consensus.raft.divergence().is_suspect() {
                self.history_model.observe(&consensus.raft);
            }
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

    fn compare_with_model(&mut self, views: &[StateView]) {
        for view in views {
            match self.history_model.compare(view, Index::default()) {
                Ok(compared) => {
                    if compared.spared_items > 0 {
                        self.net.count("spared_items_compared");
                    }
                    if compared.spared_deletes > 0 {
                        self.net.count("spared_deletes_compared");
                    }
                    if compared.erased_values > 0 {
                        self.net.count("erased_values_compared");
                    }
                }
                Err(violation) => return self.report_violation(violation),
            }
        }
    }

    /// Waits until all members report the last erasure, and searches their files.
    pub async fn wait_for_erasures(&mut self) {
        let deadline = Instant::now() + PURGE_TIMEOUT;
        let mut waiting = self.converged_members().unwrap_or_default();
        while let Some(&at) = waiting.last() {
            let Some(consensus) = self.consensus(at) else {
                return;
            };
            let view = consensus.raft.view().blocking();
            let Some(last) = view.erasures_end().previous() else {
                return;
            };
            let progress = consensus
                .poller
                .erasure_progress(consensus.cluster.identity().node);
            let found = match &progress {
                Some(done) if done.index >= last.get() && !has_erased_value_in_table(&view) => {
                    self.find_erased_secret(at, &done.unerased_files)
                }
                _ if Instant::now() > deadline => Some(format!("it reports {progress:?}")),
                _ => {
                    drop(view);
                    self.tick().await;
                    continue;
                }
            };
            if let Some(found) = found {
                let violation = format!("the files of {at} keep an erased value: {found}");
                return self.report_violation(violation);
            }
            waiting.pop();
        }
    }

    /// Skips the files that the node has named itself.
    fn find_erased_secret(&self, at: usize, named: &[String]) -> Option<String> {
        self.net.count("files_searched_for_secrets");
        for (path, bytes) in self.hosts[at].disk.all_file_contents() {
            let path = path.display().to_string();
            if named.iter().any(|name| path.contains(name)) {
                continue;
            }
            let text = String::from_utf8_lossy(&bytes);
            let mut secrets = self.erased_secrets.iter();
            if let Some(secret) = secrets.find(|secret| text.contains(*secret)) {
                return Some(format!("{path} has {secret:?}"));
            }
        }
        None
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
        self.compare_with_model(views);
        self.net.count("logbooks_compared");
        if first.cutoff().index > first.discarded_before() {
            self.net.count(if first.is_history_full() {
                "retentions_by_size"
            } else {
                "retentions_by_age"
            });
        }
    }
}
