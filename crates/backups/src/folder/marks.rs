//! The marks by which the nodes of a cluster recognise their folder: empty files with the names
//! `CLUSTER-NODE.mark`, and `CLUSTER.mark` from `bitacora backup init` or from an adoption.

use bitacora_config::Location;
use bitacora_types::{ClusterId, NodeName};
use bytes::Bytes;

use super::{Access, Folder};
use crate::Error;

const SUFFIX: &str = ".mark";

/// Says that a folder is for the backups of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) cluster: ClusterId,
    /// The node that has written it. `None` if it counts for all nodes.
    pub(crate) node: Option<NodeName>,
}

impl Mark {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let stem = name.strip_suffix(SUFFIX)?;
        let (cluster, node) = match stem.split_once('-') {
            Some((cluster, node)) => (cluster, Some(node.parse().ok()?)),
            None => (stem, None),
        };
        let cluster = cluster.parse().ok()?;
        Some(Self { cluster, node })
    }

    fn file_name(&self) -> String {
        match &self.node {
            Some(node) => format!("{}-{node}{SUFFIX}", self.cluster),
            None => format!("{}{SUFFIX}", self.cluster),
        }
    }
}

impl Folder {
    /// Makes `location` a folder of `cluster`, and creates a missing directory.
    ///
    /// # Errors
    /// [`Error::Io`] if the folder cannot be created or written.
    pub fn init(location: &Location, access: &Access, cluster: ClusterId) -> Result<(), Error> {
        let mark = Mark {
            cluster,
            node: None,
        };
        Self::create(location, access, 0)?.put_mark(&mark)
    }

    /// A mark is not encrypted, because only its name counts.
    pub(crate) fn put_mark(&self, mark: &Mark) -> Result<(), Error> {
        self.backend
            .put_into_reserve(&mark.file_name(), Bytes::new())
            .map_err(|error| Error::io("write to", &self.location, error))
    }

    pub(crate) fn has_mark(&self, mark: &Mark) -> Result<bool, Error> {
        Ok(self.find(&mark.file_name())?.is_some())
    }
}
