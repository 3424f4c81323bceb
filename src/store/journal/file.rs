//! The file of the journal: who owns it, and where it continues after a crash.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bitacora_os::disk::{self, Disk, DiskFile, FileMetadata, OpenMode, SYNC_INTERVAL_BYTES};
use bitacora_state::StateView;
use bitacora_types::Index;
use serde::{Deserialize, Serialize};

use super::erase::copy_without_erased;
use super::line;
use crate::store::erasure::JournalErasures;

/// A power loss can corrupt only this many bytes at the end, because the rest was synced.
const UNSYNCED_MAX_BYTES: u64 = 2 * SYNC_INTERVAL_BYTES;

/// How many bytes of an owner file are read.
const OWNER_MAX_BYTES: usize = 1024;

/// The journal itself names no node, so that the files of all nodes are equal.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) node: String,
    pub(super) cluster: String,
}

/// The content of the hidden file `.NAME.owner` beside the journal.
#[derive(Serialize, Deserialize)]
struct OwnerFile {
    #[serde(flatten)]
    owner: Owner,
    /// The journal follows the erasures before this index. 0.4.0 has followed none.
    erasures_end: Option<Index>,
    /// The state had forgotten an erasure before the journal could follow it.
    #[serde(default)]
    may_have_erased_values: bool,
}

impl OwnerFile {
    fn save(&self, disk: &dyn Disk, journal: &Path) -> io::Result<()> {
        let name = hidden_name(journal, "owner");
        disk::replace_file(disk, directory(journal), &name, &serde_json::to_vec(self)?)
    }
}

/// An open journal that this process has locked.
pub(super) struct JournalFile {
    path: PathBuf,
    record: OwnerFile,
    /// The lines have no value that an entry before this index has erased.
    erased_until: Index,
    file: Arc<dyn DiskFile>,
    length: u64,
    next_index: Index,
    lock: Box<dyn Send + Sync>,
}

impl JournalFile {
    /// Opens or creates the file, and cuts off an incomplete end. If `path` belongs to another
    /// node, uses a name that contains the name of this node.
    pub(super) fn open(disk: &dyn Disk, path: &Path, me: &Owner) -> io::Result<Self> {
        let path = match read_owner(disk, path)?.filter(|found| found.owner.node != me.node) {
            None => path.to_owned(),
            Some(OwnerFile { owner, .. }) => {
                let own = with_node_name(path, &me.node);
                tracing::warn!(
                    event = "journal_taken",
                    "ARCHIVO_LOG {} belongs to {}, so this node writes {}",
                    path.display(),
                    owner.node,
                    own.display()
                );
                own
            }
        };
        let (lock, record) = claim(disk, &path, me)?;
        disk::remove_if_exists(disk, &copy_path(&path))?;
        let file = disk.open(&path, OpenMode::Write)?;
        let JournalEnd { length, next_index } = repair(&*file)?;
        // A line is appended only after the erasures up to its entry were followed.
        let erased_until = record
            .erasures_end
            .map_or(Index::default(), |end| end.max(next_index));
        Ok(Self {
            path,
            record,
            erased_until,
            file,
            length,
            next_index,
            lock,
        })
    }

    /// Replaces the values that `view` has erased since the last call.
    pub(super) fn erase(&mut self, disk: &dyn Disk, view: &StateView) -> io::Result<()> {
        if self.length > 0 && self.erased_until < view.erasures_end() {
            if view.may_lack_erasures(self.erased_until) {
                self.record.may_have_erased_values = true;
                self.record.save(disk, &self.path)?;
            }
            let copy = copy_path(&self.path);
            let replaced = self.replace_by_copy(disk, &copy, view);
            replaced.and(disk::remove_if_exists(disk, &copy))?;
        }
        self.erased_until = self.erased_until.max(view.next_index());
        Ok(())
    }

    fn replace_by_copy(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        view: &StateView,
    ) -> io::Result<()> {
        let lock = disk.lock(path)?;
        let copy = disk.open(path, OpenMode::Write)?;
        let Some(length) = copy_without_erased(&*self.file, &*copy, view)? else {
            return Ok(());
        };
        if let Err(error) = disk.copy_access(&self.path, path) {
            tracing::warn!(event = "journal_failed", %error, "only the node can read ARCHIVO_LOG now");
        }
        copy.sync_data()?;
        disk.rename(path, &self.path)?;
        disk.sync_dir(directory(path))?;
        self.lock = lock;
        self.file = copy;
        self.length = length;
        Ok(())
    }

    /// Records that the file follows the erasures before `end`, and has the lines up to them.
    pub(super) fn finish_erasures(
        &mut self,
        disk: &dyn Disk,
        end: Index,
    ) -> io::Result<JournalErasures> {
        let dir = directory(&self.path);
        // After a power loss, a state that is still replaying its log would write the lines again.
        self.file.sync_data()?;
        self.record.erasures_end = self.record.erasures_end.max(Some(end));
        self.record.save(disk, &self.path)?;

        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let mut unerased_files = disk.list(dir)?;
        unerased_files.retain(|other| match other.strip_prefix(&*name) {
            Some("") => self.record.may_have_erased_values,
            // A rotated file has a number or a date after the name.
            Some(suffix) => suffix.starts_with(['.', '-']),
            None => false,
        });
        Ok(JournalErasures {
            end,
            unerased_files,
        })
    }

    /// The first entry that the file does not cover yet.
    pub(super) const fn next_index(&self) -> Index {
        self.next_index
    }

    /// False if somebody has removed, moved or edited the file.
    pub(super) fn is_unchanged(&self, disk: &dyn Disk) -> bool {
        disk.metadata(&self.path)
            .is_ok_and(|metadata| metadata.length == self.length)
    }

    /// Appends the lines of the entries before `next`. They are not durable at once.
    pub(super) fn append(&mut self, lines: &[u8], next: Index) -> io::Result<()> {
        self.length = disk::write_with_periodic_sync(&*self.file, lines, self.length)?;
        self.next_index = next;
        Ok(())
    }
}

/// Locks the file and records this node as its owner. A file with foreign content is renamed first.
fn claim(
    disk: &dyn Disk,
    path: &Path,
    me: &Owner,
) -> io::Result<(Box<dyn Send + Sync>, OwnerFile)> {
    let in_use = || io::Error::other("another node is using the file");
    let lock = || match disk.lock(path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(in_use()),
        locked => locked,
    };
    // Read before the lock is taken, because locking creates a missing file.
    let found = metadata_if_exists(disk, path)?;
    if found.is_some_and(|metadata| !metadata.is_file) {
        return Err(io::Error::other(
            "it must be a regular file, not a directory, device or link",
        ));
    }
    let is_empty = found.is_some_and(|metadata| metadata.length == 0);

    let mut locked = lock()?;
    match read_owner(disk, path)? {
        // A file that somebody has removed takes its record with it.
        Some(record) if record.owner == *me && found.is_some() && !is_empty => {
            return Ok((locked, record));
        }
        Some(record) if record.owner.node != me.node => return Err(in_use()),
        _ => {}
    }

    if found.is_some() {
        if is_empty {
            // A tool that rotates logs may have created it with a mode that lets others read it.
            disk.remove(path)?;
        } else {
            rotate(disk, path)?;
        }
        disk.sync_dir(directory(path))?;
        // The lock is on the old file. Locking the path again creates the new one.
        drop(locked);
        locked = lock()?;
    }
    let record = OwnerFile {
        owner: me.clone(),
        erasures_end: Some(Index::default()),
        may_have_erased_values: false,
    };
    record.save(disk, path)?;
    Ok((locked, record))
}

/// Renames a file to the first free one of `NAME.1`, `NAME.2` and so on.
fn rotate(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let free = first_free_name(disk, path)?;
    disk.rename(path, &free)?;
    tracing::warn!(
        event = "journal_moved",
        "ARCHIVO_LOG {} was not from this cluster, and is now {}",
        path.display(),
        free.display()
    );
    Ok(())
}

fn first_free_name(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    for number in 1..u16::MAX {
        let name = path.with_added_extension(number.to_string());
        if metadata_if_exists(disk, &name)?.is_none() {
            return Ok(name);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

fn metadata_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<Option<FileMetadata>> {
    match disk.metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

fn hidden_name(path: &Path, extension: &str) -> String {
    format!(
        ".{}.{extension}",
        path.file_name().unwrap_or_default().display()
    )
}

/// Where the copy without erased values is written.
fn copy_path(path: &Path) -> PathBuf {
    path.with_file_name(hidden_name(path, "erasing"))
}

/// `None` if the file has no owner, or if that record is corrupt.
fn read_owner(disk: &dyn Disk, path: &Path) -> io::Result<Option<OwnerFile>> {
    let file = match disk.open(
        &path.with_file_name(hidden_name(path, "owner")),
        OpenMode::Read,
    ) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut text = vec![0; OWNER_MAX_BYTES];
    let length = file.read_at(&mut text, 0)?;
    text.truncate(length);
    Ok(serde_json::from_slice(&text).ok())
}

/// `registro.log` becomes `registro_node_2.log`.
fn with_node_name(path: &Path, node: &str) -> PathBuf {
    let mut name = OsString::from(path.file_stem().unwrap_or_default());
    name.push(format!("_{node}"));
    path.with_file_name(name)
        .with_added_extension(path.extension().unwrap_or_default())
}

/// Where a journal continues.
struct JournalEnd {
    length: u64,
    /// The index after the entries of the last line.
    next_index: Index,
}

/// Cuts the file at the first corrupt line of its unsynced end. Keeps text that a person has
/// inserted between whole lines.
fn repair(file: &dyn DiskFile) -> io::Result<JournalEnd> {
    let length = file.len()?;
    let synced_end = length.saturating_sub(UNSYNCED_MAX_BYTES);
    let (start, tail) = read_tail(file, synced_end, length)?;

    let mut kept_end = start;
    let mut next_index = Index::default();
    let mut line_end = start;
    for line in tail.split_inclusive(|byte| *byte == b'\n') {
        line_end = line_end.saturating_add(line.len() as u64);
        match line::index_after_line(line) {
            Some(index) => next_index = index,
            // This part was synced, so no crash has damaged the line. It stays.
            None if line_end <= synced_end => {}
            None if is_torn(line) => break,
            // Text that a person has inserted. It stays if a valid line follows.
            None => continue,
        }
        kept_end = line_end;
    }
    file.truncate(kept_end)?;

    // After a failed sync, the kernel shows bytes that it will not write unless they are written
    // again.
    let kept_len = usize::try_from(kept_end - start).unwrap_or(usize::MAX);
    let kept = tail.get(..kept_len).unwrap_or(&tail);
    file.write_all_at(kept, start)?;
    file.sync_data()?;
    Ok(JournalEnd {
        length: kept_end,
        next_index,
    })
}

/// Whether a power loss may have left this invalid line. A torn sector has zeros or random bytes.
/// Random bytes can look like text, so a line that begins or ends like a record counts as torn too.
fn is_torn(line: &[u8]) -> bool {
    let is_part_of_record = line.starts_with(b"{") || line.ends_with(b"}\n");
    is_part_of_record || line.contains(&0) || str::from_utf8(line).is_err()
}

/// Reads the end of the file, far enough back to have a valid line before the offset `synced`.
/// Returns the offset at which the bytes begin, and the bytes.
fn read_tail(file: &dyn DiskFile, synced: u64, length: u64) -> io::Result<(u64, Vec<u8>)> {
    let size = |bytes: u64| usize::try_from(bytes).map_err(io::Error::other);
    let mut lookback_bytes = UNSYNCED_MAX_BYTES / 16;
    loop {
        let start = synced.saturating_sub(lookback_bytes);
        let tail = disk::read_exact_at(file, start, size(length - start)?)?;
        let synced_part = tail.get(..size(synced - start)?).unwrap_or_default();
        // The first line may have begun before `start`.
        let mut lines = synced_part.split_inclusive(|byte| *byte == b'\n').skip(1);
        if start == 0 || lines.any(|line| line::index_after_line(line).is_some()) {
            return Ok((start, tail));
        }
        lookback_bytes = lookback_bytes.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::{MemDisk, TearPolicy};

    use super::*;

    const PATH: &str = "/registro.log";

    fn open(disk: &MemDisk, node: &str, cluster: &str) -> io::Result<JournalFile> {
        let owner = Owner {
            node: node.to_owned(),
            cluster: cluster.to_owned(),
        };
        JournalFile::open(disk, Path::new(PATH), &owner)
    }

    fn line(index: u64, bytes: usize) -> Vec<u8> {
        format!(
            "{{\"index\":{index},\"data\":{{\"k\":\"{}\"}}}}\n",
            "v".repeat(bytes)
        )
        .into_bytes()
    }

    #[test]
    fn after_any_crash_the_file_has_whole_lines_and_continues_after_the_last_one() {
        let sizes = [10, 700, 1_200_000, 30, 200_000, 5];
        let lines: Vec<_> = (0..)
            .zip(sizes)
            .map(|(index, size)| line(index, size))
            .collect();
        for (calls, tear) in (0..12).zip(TearPolicy::ALL.into_iter().cycle()) {
            let disk = MemDisk::new();
            let mut file = open(&disk, "a", "c").unwrap();
            disk.crash_at_call(disk.mutating_call_count() + calls);
            // Fails at the crash.
            let _ = lines
                .iter()
                .try_for_each(|line| file.append(line, Index::default()));
            let disk = disk.after_crash(tear, calls);
            let count = usize::try_from(open(&disk, "a", "c").unwrap().next_index().get()).unwrap();
            assert!(
                disk.file_content(Path::new(PATH)).unwrap() == lines[..count].concat(),
                "{calls}"
            );
        }
    }

    #[test]
    fn a_line_that_a_person_has_inserted_costs_no_other_lines() {
        let disk = MemDisk::new();
        drop(open(&disk, "a", "c").unwrap());
        let edited = [line(1, 1), b"# nota\n".to_vec(), line(2, 1)].concat();
        disk.put(Path::new(PATH), &edited);
        assert_eq!(open(&disk, "a", "c").unwrap().next_index().get(), 3);
        assert_eq!(disk.file_content(Path::new(PATH)).unwrap(), edited);
    }

    #[test]
    fn a_line_that_a_power_loss_has_garbled_with_text_is_written_again() {
        let record = line(2, 1);
        let head = &record[..record.len() - 4];
        let tail = &record[4..];
        for torn in [[b"x7!k", tail], [b"x\n!k", tail], [head, b"x7!\n"]] {
            let disk = MemDisk::new();
            drop(open(&disk, "a", "c").unwrap());
            disk.put(
                Path::new(PATH),
                &[line(1, 1), torn.concat(), line(3, 1)].concat(),
            );
            assert_eq!(open(&disk, "a", "c").unwrap().next_index().get(), 2);
            assert_eq!(disk.file_content(Path::new(PATH)).unwrap(), line(1, 1));
        }
    }

    #[test]
    fn a_link_is_left_alone_and_a_rotated_file_is_private_again() {
        use std::fs::{self, Permissions};
        use std::os::unix::fs::{PermissionsExt, symlink};

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        let owner = Owner {
            node: "a".to_owned(),
            cluster: "c".to_owned(),
        };
        let open = |path| JournalFile::open(&disk::SystemDisk, path, &owner).map(drop);
        open(&file).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        open(&file).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        symlink(&file, &link).unwrap();
        assert!(open(&link).is_err() && link.is_symlink());
    }

    #[test]
    fn another_node_gets_another_file_and_another_cluster_a_new_one() {
        let disk = MemDisk::new();
        disk.put(Path::new(PATH), b"of the original program\n");
        open(&disk, "a", "old")
            .unwrap()
            .append(&line(7, 1), Index::new(8))
            .unwrap();
        assert_eq!(
            open(&disk, "b", "old").unwrap().path,
            Path::new("/registro_b.log")
        );
        let running = open(&disk, "a", "old").unwrap();
        assert_eq!(running.next_index().get(), 8);
        assert!(open(&disk, "a", "new").is_err());
        drop(running);
        assert_eq!(open(&disk, "a", "new").unwrap().next_index().get(), 0);
        let bytes = |path| disk.file_content(Path::new(path)).unwrap();
        assert_eq!(bytes("/registro.log.1"), b"of the original program\n");
        assert_eq!(bytes("/registro.log.2"), line(7, 1));
    }

    #[test]
    fn a_name_whose_metadata_cannot_be_read_is_not_free() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let below_file = file.path().join("registro.log");
        let error = first_free_name(&disk::SystemDisk, &below_file).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
    }
}
