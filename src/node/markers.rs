//! Files in the data directory that keep a node from starting as if nothing had happened.

use std::io;

use bitacora_config::InsecureMode;
use bitacora_os::disk;
use bitacora_types::NodeUrl;

use super::{Node, NodeError};
use crate::api::AuthPolicy;

/// Exists after the leader of another cluster has called this node as its member, and has its URL.
const CLAIMED_FILE: &str = "claimed";
/// Exists after the node has required tokens, and is empty.
const SECURED_FILE: &str = "secured";

impl Node {
    /// Records that the node must not serve its data again, and returns the error for its exit.
    pub(super) fn record_claim(&self, leader: &NodeUrl) -> NodeError {
        if let Err(error) = self.write_marker(CLAIMED_FILE, leader.as_str()) {
            log_unrecorded(CLAIMED_FILE, &error);
        }
        self.claimed_error(format!("the leader at {leader}"))
    }

    /// Refuses data that another cluster has claimed.
    pub(super) fn check_not_claimed(&self) -> Result<(), NodeError> {
        if self.has_marker(CLAIMED_FILE)? {
            let leader = format!("the leader that the file {CLAIMED_FILE} names");
            return Err(self.claimed_error(leader));
        }
        Ok(())
    }

    fn claimed_error(&self, leader: String) -> NodeError {
        NodeError::Claimed {
            leader,
            dir: self.config.node.data_dir.display().to_string(),
        }
    }

    /// Refuses to serve data without tokens that has needed them, unless `insecure` says so. Records
    /// whether it needs them from now on.
    pub(super) fn check_security(
        &self,
        policy: &AuthPolicy,
        is_member: bool,
    ) -> Result<(), NodeError> {
        let dir = &self.config.node.data_dir;
        let was_secured = self.has_marker(SECURED_FILE)?;
        let has_secret = policy.keyring().is_some();
        let is_insecure = self.config.security.insecure != InsecureMode::Off;
        let recorded = if policy.requires_auth() && !was_secured {
            self.write_marker(SECURED_FILE, "")
        } else if has_secret || !was_secured {
            Ok(())
        } else if is_member && !is_insecure {
            return Err(NodeError::SecretMissing(dir.display().to_string()));
        } else {
            disk::remove_if_exists(&*self.os.disk, &dir.join(SECURED_FILE))
        };
        match recorded {
            // A full disk must not keep a node from starting.
            Err(error) if disk::is_full(&error) => {
                log_unrecorded(SECURED_FILE, &error);
                Ok(())
            }
            recorded => recorded.map_err(|error| self.data_dir_error(error)),
        }
    }

    fn has_marker(&self, name: &str) -> Result<bool, NodeError> {
        match self.os.disk.metadata(&self.config.node.data_dir.join(name)) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(self.data_dir_error(error)),
        }
    }

    fn write_marker(&self, name: &str, text: &str) -> io::Result<()> {
        let dir = &self.config.node.data_dir;
        disk::replace_file(&*self.os.disk, dir, name, text.as_bytes())
    }

    fn data_dir_error(&self, source: io::Error) -> NodeError {
        let dir = self.config.node.data_dir.display().to_string();
        NodeError::DataDir { dir, source }
    }
}

fn log_unrecorded(name: &str, error: &io::Error) {
    tracing::warn!(
        event = "marker_not_recorded",
        %error,
        "cannot write the file {name}, so the next start will not know of it"
    );
}
