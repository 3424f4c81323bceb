//! Tells the folder of this cluster from whatever else is at `backup_dir`, such as the empty mount
//! point of a share.
//!
//! The first time that a node uses a value of `backup_dir`, it puts its mark there, and records the
//! value in its data directory. From then on, the folder must have that mark. A node cannot tell by
//! itself whether its first folder is the right one. So one that sees the marks of a majority tells
//! the others that the folder is shared, and then it must have the mark of another node.

use std::io;
use std::path::Path;

use bitacora_config::Location;
use bitacora_consensus::identity;
use bitacora_os::disk::Disk;
use bitacora_os::lock;
use bitacora_tasks::StopToken;
use serde::{Deserialize, Serialize};

use super::Schedule;
use crate::folder::Mark;
use crate::format::RunName;
use crate::{Error, Folder, Listing};

/// The file in the data directory with the [`KnownFolder`].
const FILE_NAME: &str = "backup-folder";

/// What a node has recorded about its folder.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownFolder {
    /// The value of `backup_dir`.
    dir: String,
    /// Whether a majority of the voters uses the folder.
    is_shared: bool,
}

impl KnownFolder {
    /// `None` unless the node has used `dir` before.
    pub(super) fn load(disk: &dyn Disk, data_dir: &Path, dir: &Location) -> Option<Self> {
        let line = identity::load_checksummed_line(disk, data_dir, FILE_NAME).transpose()?;
        match line.map(|line| serde_json::from_str::<Self>(&line)) {
            Ok(Ok(known)) => is_same(&known.dir, dir).then_some(known),
            // A damaged record still shows that the node has had a folder.
            Ok(Err(_)) | Err(_) => Some(Self {
                dir: String::new(),
                is_shared: false,
            }),
        }
    }
}

fn is_same(value: &str, dir: &Location) -> bool {
    value.parse::<Location>().as_ref() == Ok(dir)
}

impl Schedule {
    /// Opens the folder of this cluster, or begins it. Blocks.
    ///
    /// # Errors
    /// [`Error::OtherFolder`] if something else is at `backup_dir`. Then nothing was written there.
    pub(super) fn open_folder(&self, stop: &StopToken) -> Result<Folder, Error> {
        let dir = &self.inner.dir;
        let access = self.access_until(stop)?;
        let reserve_bytes = self.reserve_bytes();
        let recorded = lock(&self.inner.known_folder).clone();
        let folder = Folder::open_if_exists(dir, &access, reserve_bytes)?;
        let listing = folder.as_ref().map(Folder::list).transpose()?;
        let mut listing = listing.unwrap_or_default();
        listing
            .marks
            .retain(|mark| mark.cluster == self.inner.cluster);

        let known = KnownFolder {
            dir: dir.to_string(),
            is_shared: recorded.as_ref().is_some_and(|known| known.is_shared)
                || self.is_announced_as_shared()
                || self.has_marks_of_majority(&listing),
        };
        let own = self.own_mark();
        let is_proof = |mark: &Mark| match &mark.node {
            None => true,
            Some(_) if known.is_shared => *mark != own,
            Some(_) => *mark == own,
        };
        let is_first_use = recorded.is_none() && !known.is_shared;
        let is_marked = listing.marks.contains(&own);
        let needs_adoption = !is_first_use && !listing.marks.iter().any(is_proof);
        // Beside its own mark alone, the backups are those that this node has written by mistake.
        if needs_adoption && (is_marked || !self.has_own_backup(&listing)) {
            self.record_folder(known, recorded.as_ref())?;
            return Err(self.other_folder_error());
        }

        let folder = match folder {
            Some(folder) => folder,
            None => Folder::create(dir, &access, reserve_bytes)?,
        };
        if needs_adoption {
            folder.put_mark(&Mark { node: None, ..own })?;
        }
        if !is_marked {
            folder.put_mark(&own)?;
        }
        self.record_folder(known, recorded.as_ref())?;
        Ok(folder)
    }

    pub(super) fn own_mark(&self) -> Mark {
        Mark {
            cluster: self.inner.cluster,
            node: Some(self.inner.consensus.cluster.identity().name.clone()),
        }
    }

    fn other_folder_error(&self) -> Error {
        Error::OtherFolder {
            name: self.inner.dir.to_string(),
            cluster: self.inner.cluster,
        }
    }

    /// Whether another member has said that a majority shares the folder at this node's `backup_dir`.
    pub(super) fn is_announced_as_shared(&self) -> bool {
        let announced = self.inner.consensus.poller.announced_backup_dir();
        announced.is_some_and(|dir| is_same(&dir, &self.inner.dir))
    }

    /// Fewer marks may be those of nodes on one host, each of which has its own directory.
    fn has_marks_of_majority(&self, listing: &Listing) -> bool {
        let status = self.raft().status();
        let has_mark = |name| {
            listing
                .marks
                .iter()
                .any(|mark| mark.node.as_ref() == Some(name))
        };
        let voters = status.members.iter().filter(|member| member.is_voter);
        voters.filter(|voter| has_mark(&voter.name)).count() >= status.quorum.max(2)
    }

    /// Whether the folder has a full backup of this cluster, as one of 0.4.0 has without any mark. A
    /// note is no proof: it may have been written just after the share was unmounted.
    fn has_own_backup(&self, listing: &Listing) -> bool {
        let view = self.raft().view();
        let mut runs = listing.file_names().filter_map(RunName::of_full);
        runs.any(|run| {
            view.ancestry()
                .iter()
                .any(|timeline| timeline.id == run.timeline)
        })
    }

    /// Whether this node knows that a majority shares its folder.
    pub(super) fn is_shared(&self) -> bool {
        lock(&self.inner.known_folder)
            .as_ref()
            .is_some_and(|known| known.is_shared)
    }

    fn record_folder(
        &self,
        known: KnownFolder,
        recorded: Option<&KnownFolder>,
    ) -> Result<(), Error> {
        if recorded != Some(&known) {
            let failed = |error| Error::io("write", FILE_NAME, error);
            let line = serde_json::to_string(&known).map_err(|error| failed(error.into()))?;
            let disk = &*self.inner.os.disk;
            identity::save_checksummed_line(disk, &self.inner.data_dir, FILE_NAME, &line)
                .map_err(|error| failed(io::Error::other(error)))?;
        }
        *lock(&self.inner.known_folder) = Some(known);
        self.announce_if_shared();
        Ok(())
    }

    pub(super) fn announce_if_shared(&self) {
        let known = lock(&self.inner.known_folder).clone();
        if let Some(known) = known.filter(|known| known.is_shared) {
            self.inner.consensus.poller.set_shared_backup_dir(known.dir);
        }
    }

    /// Whether a follower may open its folder. Before it marks a new one, its leader must have had the
    /// chance to say that the folder is shared.
    pub(super) fn may_check_folder(&self) -> bool {
        lock(&self.inner.known_folder).is_some() || self.inner.consensus.poller.was_polled()
    }
}
