//! The generations in a folder, as its listings show them.

use std::collections::BTreeMap;

use bitacora_types::Index;
use bytes::Bytes;

use crate::format::{GenerationName, SegmentName};
use crate::{Error, Folder, Listing, Object};

/// An empty file among the segments of a generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    /// Its full backup was read back.
    Verified,
    /// The cluster does not have the last entries of the previous timeline, as after a rollback of
    /// all volumes. Each generation of the timeline has it, because the first one may be deleted.
    Forked,
    /// The last segment of the previous timeline is damaged.
    AfterDamage,
}

impl Marker {
    pub(crate) fn path(self, generation: &GenerationName) -> String {
        let name = match self {
            Self::Verified => "verified",
            Self::Forked => "forked",
            Self::AfterDamage => "after-damage",
        };
        format!("{}/{name}", generation.folder())
    }
}

/// A generation of which the folder has the full backup or segments.
#[derive(Debug, Clone)]
pub struct Generation {
    pub name: GenerationName,
    pub full: Option<Object>,
}

/// What a folder contains.
#[derive(Debug)]
pub struct Catalog {
    /// The oldest is first.
    pub generations: Vec<Generation>,
    /// What belongs to no generation.
    pub others: Listing,
}

impl From<Listing> for Catalog {
    fn from(listing: Listing) -> Self {
        let mut fulls = BTreeMap::new();
        let mut others = Listing {
            broken_links: listing.broken_links,
            ..Listing::default()
        };
        for folder in listing.folders {
            match GenerationName::of_folder(&folder) {
                Some(name) => _ = fulls.insert(name, None),
                None => others.folders.push(folder),
            }
        }
        for object in listing.objects {
            match GenerationName::of_full(object.name()) {
                Some(name) => _ = fulls.insert(name, Some(object)),
                None => others.objects.push(object),
            }
        }
        let generations = fulls
            .into_iter()
            .map(|(name, full)| Generation { name, full })
            .collect();
        Self {
            generations,
            others,
        }
    }
}

impl Catalog {
    /// The generations whose segments continue the full backup of `base`, including itself.
    pub(crate) fn chain(&self, base: &GenerationName) -> impl Iterator<Item = &GenerationName> {
        let names = self.generations.iter().map(|generation| &generation.name);
        names.filter(|name| name.number >= base.number && name.shares_timeline(base))
    }
}

pub(crate) struct SegmentFile {
    pub(crate) name: SegmentName,
    pub(crate) object: Object,
}

/// What the subfolder of a generation contains.
pub(crate) struct Contents {
    /// In the order of their first entries. They may overlap.
    pub(crate) segments: Vec<SegmentFile>,
    pub(crate) is_verified: bool,
    pub(crate) is_forked: bool,
    pub(crate) is_after_damage: bool,
}

impl Contents {
    /// The segment with the highest index.
    pub(crate) fn last_segment(&self) -> Option<&SegmentFile> {
        self.segments.iter().max_by_key(|segment| segment.name.last)
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segments
            .iter()
            .map(|segment| segment.object.size_bytes)
            .sum()
    }
}

/// How far segments continue a full backup, by their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reach {
    /// The last index before the first gap.
    pub(crate) last: Index,
    /// The highest index.
    pub(crate) end: Index,
}

impl Reach {
    pub(crate) const fn new(base: &GenerationName) -> Self {
        Self {
            last: base.index,
            end: base.index,
        }
    }

    /// Adds the next generation of the [chain](Catalog::chain).
    pub(crate) fn extend(&mut self, contents: &Contents) {
        for SegmentFile { name, .. } in &contents.segments {
            if name.first <= self.last.next() {
                self.last = self.last.max(name.last);
            }
            self.end = self.end.max(name.last);
        }
    }
}

/// A generation by itself, for people.
#[derive(Debug, Clone)]
pub struct GenerationSummary {
    pub is_verified: bool,
    /// Without the empty one that begins it.
    pub segments: usize,
    /// The size of all its files.
    pub bytes: u64,
    /// The last index before a missing segment.
    pub last: Index,
    /// The highest index.
    pub end: Index,
    /// When its last file was written, by the clock of the store.
    pub modified_unix_ms: u64,
}

impl Folder {
    pub fn catalog(&self) -> Result<Catalog, Error> {
        self.list().map(Catalog::from)
    }

    pub(crate) fn contents(&self, generation: &GenerationName) -> Result<Contents, Error> {
        let objects = self.list_subfolder(&generation.folder())?;
        let has = |marker: Marker| {
            let path = marker.path(generation);
            objects.iter().any(|object| object.path == path)
        };
        let is_verified = has(Marker::Verified);
        let is_forked = has(Marker::Forked);
        let is_after_damage = has(Marker::AfterDamage);
        let parse = |object: Object| {
            SegmentName::parse(object.name()).map(|name| SegmentFile { name, object })
        };
        let mut segments: Vec<_> = objects.into_iter().filter_map(parse).collect();
        segments.sort_by_key(|segment| segment.name);
        Ok(Contents {
            segments,
            is_verified,
            is_forked,
            is_after_damage,
        })
    }

    pub(crate) fn put_marker(&self, name: &GenerationName, marker: Marker) -> Result<(), Error> {
        self.put(&marker.path(name), Bytes::new())
    }

    /// The highest index in the newest generation.
    pub fn end(&self, catalog: &Catalog) -> Result<Option<Index>, Error> {
        catalog
            .generations
            .last()
            .map(|newest| Ok(self.summarize(newest)?.end))
            .transpose()
    }

    /// Lists the files of a generation, and reads none.
    pub fn summarize(&self, generation: &Generation) -> Result<GenerationSummary, Error> {
        let contents = self.contents(&generation.name)?;
        let mut reach = Reach::new(&generation.name);
        reach.extend(&contents);
        let segments = contents.segments.iter();
        let objects = segments
            .clone()
            .map(|segment| &segment.object)
            .chain(&generation.full);
        Ok(GenerationSummary {
            is_verified: contents.is_verified,
            segments: segments
                .filter(|segment| segment.name.first <= segment.name.last)
                .count(),
            bytes: objects.clone().map(|object| object.size_bytes).sum(),
            last: reach.last,
            end: reach.end,
            modified_unix_ms: objects
                .map(|object| object.modified_unix_ms)
                .max()
                .unwrap_or_default(),
        })
    }
}
