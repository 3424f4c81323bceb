//! Checks what `ES_LIDER` adds, at the end of a run: the journals, and the return of the
//! preferred leader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use bitacora_checker::Outcome;
use bitacora_os::fake::TearPolicy;
use serde_json::Value as Json;
use tokio::time::Instant;

use crate::client::ClientContext;
use crate::run::Simulation;

pub const JOURNAL_PATH: &str = "/registro.log";
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Journal {
    lines: BTreeMap<u64, String>,
    skipped: Vec<RangeInclusive<u64>>,
}

impl Journal {
    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let mut journal = Self::default();
        let mut next = 0;
        for text in String::from_utf8_lossy(bytes).lines() {
            let line: Json = serde_json::from_str(text).map_err(|_| format!("corrupt: {text}"))?;
            let skipped = |end: &str| line["skipped"][end].as_u64().unwrap();
            let index = line["index"].as_u64();
            let covers =
                index.map_or_else(|| skipped("from")..=skipped("to"), |index| index..=index);
            if *covers.start() < next {
                return Err(format!("repeated or out of order: {text}"));
            }
            next = covers.end() + 1;
            match index {
                Some(index) => _ = journal.lines.insert(index, text.to_owned()),
                None => journal.skipped.push(covers),
            }
        }
        Ok(journal)
    }

    fn skips(&self, index: u64) -> bool {
        self.skipped.iter().any(|range| range.contains(&index))
    }
}

impl Simulation {
    /// Runs until `condition` holds. False if it does not hold in time.
    pub async fn wait_until(
        &mut self,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> bool {
        let deadline = Instant::now() + timeout;
        while !condition(self) && Instant::now() < deadline {
            self.tick().await;
        }
        condition(self)
    }

    pub async fn check_journals(&mut self, clients: &ClientContext) {
        let members = self.converged_members().unwrap_or_default();
        let Some(first) = members.first() else { return };
        let end = self
            .consensus(*first)
            .unwrap()
            .raft
            .view()
            .next_index()
            .get();
        // Longer than the pause after a failed write.
        self.wait_until(Duration::from_secs(3), |_| false).await;
        let mut journals = BTreeMap::new();
        for at in members {
            match Journal::parse(
                &self.hosts[at]
                    .disk
                    .file_content(Path::new(JOURNAL_PATH))
                    .unwrap_or_default(),
            ) {
                Ok(journal) => _ = journals.insert(at, journal),
                Err(problem) => self.report_violation(format!("journal of {at}: {problem}")),
            }
        }
        let mut expected = BTreeSet::new();
        for operation in &clients.history.lock().unwrap().operations {
            if let Outcome::Changed {
                index,
                existed: Some(true),
                ..
            } = operation.outcome
            {
                expected.insert(index);
            }
        }
        let all: BTreeMap<_, _> = journals
            .values()
            .flat_map(|journal| journal.lines.range(..end))
            .collect();
        expected.extend(all.keys().copied());
        for (at, journal) in &journals {
            journal
                .skipped
                .iter()
                .for_each(|_| self.net.count("journal_gaps_reported"));
            for index in expected.iter().filter(|index| !journal.skips(**index)) {
                self.net.count("journal_lines_checked");
                let line = journal.lines.get(index);
                if line.is_none() || line != all.get(index).copied() {
                    self.report_violation(format!("journal of {at}: entry {index} is {line:?}"));
                }
            }
        }
    }

    pub async fn check_preferred_leader(&mut self) {
        let Some(status) = self.leader().and_then(|leader| self.status(leader)) else {
            return;
        };
        let is_voter = status
            .members
            .iter()
            .any(|member| member.is_voter && member.name.as_str() == "node1");
        if !is_voter || status.voter_count() < 3 {
            return;
        }
        self.kill_node(0, TearPolicy::Everything).await;
        if !self
            .wait_until(LEADER_TIMEOUT, |run| run.leader().is_some())
            .await
        {
            return self.report_violation("no leader without the preferred one".to_owned());
        }
        self.start_node(0);
        if !self
            .wait_until(LEADER_TIMEOUT, |run| run.leader() == Some(0))
            .await
        {
            return self.report_violation(
                "the preferred leader has returned, but does not lead".to_owned(),
            );
        }
        self.net.count("leadership_reclaimed");
    }
}
