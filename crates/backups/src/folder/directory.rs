//! A folder on a [`Disk`]. Several nodes may share it.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bitacora_os::Os;
use bitacora_os::disk::{self, Disk, DiskFile, EntryKind, OpenMode};
use bitacora_os::random::Random;
use bitacora_tasks::StopToken;
use bytes::Bytes;

use super::{Backend, Listing, Object, Upload, join};

const INCOMPLETE_SUFFIX: &str = ".tmp";

/// If `name` is that of an incomplete upload (`TARGET.RANDOM.tmp`), returns `TARGET`.
pub(crate) fn incomplete_target(name: &str) -> Option<&str> {
    let (target, _random) = name.strip_suffix(INCOMPLETE_SUFFIX)?.rsplit_once('.')?;
    Some(target)
}

#[derive(Clone)]
pub(super) struct Directory {
    root: PathBuf,
    disk: Arc<dyn Disk>,
    random: Random,
    stop: StopToken,
    reserve_bytes: u64,
}

impl Directory {
    pub(super) fn open(
        root: &Path,
        os: &Os,
        stop: &StopToken,
        reserve_bytes: u64,
    ) -> io::Result<Self> {
        os.disk.metadata(root)?;
        Ok(Self {
            root: root.to_owned(),
            disk: os.disk.clone(),
            random: os.random.clone(),
            stop: stop.clone(),
            reserve_bytes,
        })
    }

    /// Fails if writing `bytes` would leave less than the reserve free. The directory may be on the
    /// disk of a node, which needs the space more than the backups do.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        // If the free space is unknown, the write is attempted and reports its own errors.
        let Ok(space) = self.disk.space(&self.root) else {
            return Ok(());
        };
        if space.free >= bytes.saturating_add(self.reserve_bytes) {
            return Ok(());
        }
        let error = disk::no_space_error(bytes, space.free);
        if self.reserve_bytes == 0 {
            return Err(error);
        }
        let message = format!(
            "{error}, and {} stay free for the nodes",
            self.reserve_bytes
        );
        Err(io::Error::new(error.kind(), message))
    }

    fn read_file(&self, object: &Object) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        self.open(object)?.read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }
}

impl Backend for Directory {
    fn list(&self, folder: &str) -> io::Result<Listing> {
        let entries = match self.disk.read_dir(&self.root.join(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !folder.is_empty() => {
                Vec::new()
            }
            entries => entries?,
        };
        let mut listing = Listing::default();
        for entry in entries {
            match entry.kind {
                EntryKind::File {
                    length,
                    modified_unix_ms,
                } => listing.objects.push(Object {
                    path: join(folder, &entry.name),
                    size_bytes: length,
                    modified_unix_ms,
                    e_tag: None,
                }),
                EntryKind::Directory => listing.folders.push(entry.name),
                EntryKind::BrokenLink => listing.broken_links.push(entry.name),
            }
        }
        Ok(listing)
    }

    fn find(&self, path: &str) -> io::Result<Option<Object>> {
        match self.disk.metadata(&self.root.join(path)) {
            Ok(metadata) => Ok(Some(Object {
                path: path.to_owned(),
                size_bytes: metadata.length,
                modified_unix_ms: metadata.modified_unix_ms,
                e_tag: None,
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn open(&self, object: &Object) -> io::Result<Box<dyn Read>> {
        let file = self
            .disk
            .open(&self.root.join(&object.path), OpenMode::Read)?;
        Ok(Box::new(Reader {
            file,
            offset: 0,
            stop: self.stop.clone(),
        }))
    }

    fn read_all(&self, objects: &[&Object]) -> Vec<io::Result<Bytes>> {
        objects
            .iter()
            .map(|object| self.read_file(object))
            .collect()
    }

    fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        let mut upload = self.start_upload(path, bytes.len() as u64)?;
        upload.write(&bytes)?;
        upload.complete()
    }

    fn put_into_reserve(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        let unreserved = Self {
            reserve_bytes: 0,
            ..self.clone()
        };
        unreserved.put(path, bytes)
    }

    fn space_bytes(&self, freed_bytes: u64) -> Option<u64> {
        let free_bytes = self.disk.space(&self.root).ok()?.free;
        Some(
            free_bytes
                .saturating_add(freed_bytes)
                .saturating_sub(self.reserve_bytes),
        )
    }

    fn start_upload(&self, path: &str, estimated_bytes: u64) -> io::Result<Box<dyn Upload + '_>> {
        self.check_space(estimated_bytes)?;
        // The temporary name is random, because two nodes may write the same file.
        let unique = self.random.next_u64();
        let temporary = self
            .root
            .join(format!("{path}.{unique:016x}{INCOMPLETE_SUFFIX}"));
        let file = self.disk.open(&temporary, OpenMode::CreateNew)?;
        let target = self.root.join(path);
        Ok(Box::new(FileUpload {
            directory: self,
            file,
            temporary,
            target,
            length: 0,
        }))
    }

    fn create_folder(&self, path: &str) -> io::Result<()> {
        // A root that has vanished, as with its share, must not be created again.
        self.disk.metadata(&self.root)?;
        self.disk.create_dir_all(&self.root.join(path))?;
        self.disk.sync_dir(&self.root)
    }

    fn delete(&self, paths: &[&str]) -> io::Result<()> {
        paths
            .iter()
            .try_for_each(|path| disk::remove_if_exists(&*self.disk, &self.root.join(path)))
    }

    fn delete_folder(&self, path: &str) -> io::Result<()> {
        match self.disk.remove_dir(&self.root.join(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

fn check_not_stopped(stop: &StopToken) -> io::Result<()> {
    if stop.is_requested() {
        Err(io::Error::other("interrupted"))
    } else {
        Ok(())
    }
}

struct Reader {
    file: Arc<dyn DiskFile>,
    offset: u64,
    stop: StopToken,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_not_stopped(&self.stop)?;
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

struct FileUpload<'a> {
    directory: &'a Directory,
    file: Arc<dyn DiskFile>,
    temporary: PathBuf,
    target: PathBuf,
    length: u64,
}

impl Upload for FileUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        check_not_stopped(&self.directory.stop)?;
        self.directory.check_space(bytes.len() as u64)?;
        self.length = disk::write_with_periodic_sync(&*self.file, bytes, self.length)?;
        Ok(())
    }

    fn complete(&mut self) -> io::Result<()> {
        let disk = &*self.directory.disk;
        self.file.sync_data()?;
        let is_new = disk.metadata(&self.target).is_err();
        disk.rename(&self.temporary, &self.target)?;
        let synced = disk.sync_dir(self.target.parent().unwrap_or(&self.directory.root));
        // A new file whose name is not durable is removed. A listing would count it as saved,
        // although a power loss could undo the rename.
        if synced.is_err() && is_new {
            disk::remove_if_exists(disk, &self.target)?;
        }
        synced
    }
}

impl Drop for FileUpload<'_> {
    fn drop(&mut self) {
        // If this fails, the schedule removes the file later, and a restore skips it.
        let _ = disk::remove_if_exists(&*self.directory.disk, &self.temporary);
    }
}
