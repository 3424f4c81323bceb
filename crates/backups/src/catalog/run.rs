//! The files of one run.

use std::io::{BufRead, Read};

use bitacora_types::{ClusterId, Index};

use crate::format::{Closed, NameForm, PlainText, RunName, SegmentName, SegmentReader};
use crate::{BackupError, Error, Folder, Object};

/// The segments that one leader has written after an index. A run with a full backup begins a
/// generation, and the runs of later leaders continue it.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) name: RunName,
    pub(crate) full: Option<Object>,
    pub(crate) closed: Option<Closed>,
    /// Whether it was closed by a note that cannot be read.
    pub(crate) has_unreadable_end: bool,
    /// The highest index that the folder shows of it.
    pub(crate) end: Index,
    /// The leader's clock when it began. `None` for a single backup, which no segments follow.
    pub(crate) began_unix_ms: Option<u64>,
    /// Its cluster, if its place in the lineage is inferred and not recorded.
    pub(crate) inferred_cluster: Option<ClusterId>,
    /// Whether it is open and has no segment, although each run begins with one.
    pub(crate) lacks_segments: bool,
}

/// A segment in a listing.
pub(crate) struct SegmentFile {
    pub(crate) name: SegmentName,
    pub(crate) object: Object,
}

impl Run {
    pub(super) const fn new(name: RunName) -> Self {
        let (began_unix_ms, inferred_cluster) = match name.form {
            NameForm::Current => (Some(name.created_unix_ms), None),
            NameForm::Numbered { cluster, .. } => (Some(name.created_unix_ms), Some(cluster)),
            NameForm::Hourly { cluster } => (None, Some(cluster)),
        };
        Self {
            began_unix_ms,
            inferred_cluster,
            lacks_segments: false,
            end: name.index,
            name,
            full: None,
            closed: None,
            has_unreadable_end: false,
        }
    }

    /// When it began, in milliseconds since 1970.
    pub(crate) fn created_unix_ms(&self) -> u64 {
        let modified_unix_ms = self.full.as_ref().map(|full| full.modified_unix_ms);
        self.began_unix_ms.or(modified_unix_ms).unwrap_or_default()
    }

    /// Whether it is a full backup that no segments follow.
    pub(super) const fn is_single(&self) -> bool {
        self.began_unix_ms.is_none()
    }

    /// Lists its segments, in the order of their first entries. They may overlap.
    pub(crate) fn segments(&self, folder: &Folder) -> Result<Vec<SegmentFile>, Error> {
        let mut segments = Vec::new();
        for object in folder.list_subfolder(&self.name.folder())? {
            if let Some(name) = SegmentName::parse(object.name()) {
                segments.push(SegmentFile { name, object });
            }
        }
        segments.sort_by_key(|segment| segment.name);
        Ok(segments)
    }

    /// The highest index of its segments. `None` if it has none.
    pub(super) fn listed_end(&self, folder: &Folder) -> Result<Option<Index>, Error> {
        let segments = self.segments(folder)?;
        Ok(segments.iter().map(|file| file.name.last).max())
    }

    /// The size of its full backup and of these segments.
    pub(crate) fn bytes(&self, segments: &[SegmentFile]) -> u64 {
        let objects = segments.iter().map(|file| &file.object).chain(&self.full);
        objects
            .map(|object| object.size_bytes)
            .fold(0, u64::saturating_add)
    }

    /// Whether it has a full backup that its leader has read back, according to a file that the
    /// keys accept.
    pub(crate) fn is_verified(&self, folder: &Folder) -> Result<bool, Error> {
        let Some(full) = &self.full else {
            return Ok(false);
        };
        let proof = if self.is_single() {
            folder.read_header(full).map(|_| true)
        } else if let Some(marker) = folder.find(&self.name.verified())? {
            has_verified_size(folder, &marker, full)
        } else {
            return Ok(false);
        };
        match proof {
            Ok(is_verified) => Ok(is_verified),
            Err(error) if error.is_unusable_file() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads and checks `full`, its whole full backup.
    pub(crate) fn verify(&self, folder: &Folder, full: &Object) -> Result<(), Error> {
        let header = folder.verify(full)?.header;
        if header.index == self.name.index.get()
            && self.name.is_written_by(&header.cluster_id, header.timeline)
        {
            return Ok(());
        }
        Err(folder.decoding(full)(BackupError::Misnamed))
    }

    /// Begins to decode one of its segments.
    pub(crate) fn open_segment(
        &self,
        folder: &Folder,
        file: &SegmentFile,
        content: PlainText,
    ) -> Result<SegmentReader<Box<dyn BufRead>>, Error> {
        let failed = folder.decoding(&file.object);
        let reader =
            SegmentReader::new(content.reader, folder.access.block_max_bytes()).map_err(&failed)?;
        reader
            .header
            .check_name(&self.name, file.name)
            .map_err(failed)?;
        Ok(reader)
    }
}

/// Whether `full` still has the size that `marker` records. The markers of 0.3.0 are empty.
fn has_verified_size(folder: &Folder, marker: &Object, full: &Object) -> Result<bool, Error> {
    let size = full.size_bytes.to_string();
    let mut recorded = Vec::new();
    let mut reader = folder.read(marker)?.reader.take(size.len() as u64 + 1);
    reader
        .read_to_end(&mut recorded)
        .map_err(|error| folder.decoding(marker)(error.into()))?;
    Ok(recorded.is_empty() || recorded == size.as_bytes())
}
