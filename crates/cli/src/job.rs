//! The processes of a command that `lock` or `export` runs.

use std::collections::BTreeSet;
use std::time::Duration;

use bitacora_os::process::{
    Termination, group_exists, kill_group, kill_tree, processes_with_variable,
};
use serde::{Deserialize, Serialize};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A command and all that it has started. Each field finds processes that the others miss.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The process of the command, while it runs.
    pub(crate) pid: Option<u32>,
    /// Its process group, if it has one of its own.
    pub(crate) group: Option<u32>,
    /// The name of an environment variable that only these processes have. They keep it when they
    /// lose their parent or leave their group.
    pub(crate) marker: String,
}

// A signal fails if its process has just ended, or belongs to another user. Nothing helps then.
impl Job {
    /// Asks the command to end.
    pub(crate) fn terminate(&self) {
        if let Some(group) = self.group {
            let _ = kill_group(group, Termination::Terminate);
        } else if let Some(pid) = self.pid {
            let _ = kill_tree(pid, Termination::Terminate);
        }
    }

    /// Kills all processes.
    pub(crate) fn kill(&self) {
        // The tree is first, because it falls apart when the group dies.
        if let Some(pid) = self.pid {
            let _ = kill_tree(pid, Termination::Kill);
        }
        if let Some(group) = self.group {
            let _ = kill_group(group, Termination::Kill);
        }

        // A process may start another one before it is killed.
        let mut killed = BTreeSet::new();
        loop {
            let mut found = processes_with_variable(&self.marker);
            found.retain(|pid| !killed.contains(pid));
            if found.is_empty() {
                return;
            }
            for pid in found {
                let _ = kill_tree(pid, Termination::Kill);
                killed.insert(pid);
            }
        }
    }

    /// Waits until the processes that the command has left behind are gone. Cancel-safe.
    pub(crate) async fn wait_for_orphans(&self) {
        while self.group.is_some_and(group_exists)
            || !processes_with_variable(&self.marker).is_empty()
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
