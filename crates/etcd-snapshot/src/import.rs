//! Reads the newest revision of a snapshot.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};

use aws_lc_rs::digest;
use bitacora_state::{State, ValueSink};
use bitacora_types::{Index, IndexEntry, Key, KeyMetadata, LeaseId, Value};
use prost::Message;

use crate::Error;
use crate::bbolt::Database;
use crate::schema::{self, HASH_BYTES, KeyValue, Lease, Revision};

/// Every page size is a multiple of this. So the length of a file shows whether it has a hash.
const SECTOR_BYTES: u64 = 512;
/// Indexes stay below 2^51 (`docs/adr/0031-indexes-after-a-restore.md`).
const REVISION_LIMIT: u64 = 1 << 51;
/// etcd grants no longer TTL.
const TTL_MAX_S: i64 = 9_000_000_000;
/// How much of a key an error shows.
const QUOTED_KEY_CHARS: usize = 100;
/// The file is hashed in pieces of this length.
const HASH_CHUNK_BYTES: u64 = 1 << 20;
const INVALID_CHANGE: Error = Error::Corrupt("a change of a key is not valid");

/// The records of [`schema::CONTENT_TYPES`].
type ContentTypes = BTreeMap<Vec<u8>, String>;

/// What a snapshot has.
pub struct Import {
    /// The keys and leases. Its last index is etcd's revision.
    pub state: State,
    /// etcd's revision.
    pub revision: Index,
    /// How many older revisions of keys were left out.
    pub old_revisions: u64,
    /// How many users were left out.
    pub users: u64,
    /// How many roles were left out.
    pub roles: u64,
}

/// Verifies and reads a file from `etcdctl snapshot save`. Large values go to `values`. Blocks.
///
/// # Errors
/// The file is unreadable, damaged, or has no hash at its end. A key or a value exceeds the limits
/// of bitacora, or `values` cannot store a value.
pub fn import(mut file: impl Read + Seek, values: &mut dyn ValueSink) -> Result<Import, Error> {
    let length = verify_hash(&mut file)?;
    import_database(file, length, values)
}

/// Like [`import`], but ignores the hash, as `etcdutl snapshot restore --skip-hash-check` does. So
/// it also reads `member/snap/db` of a stopped etcd, and does not notice a damaged value.
///
/// # Errors
/// Those of [`import`], except for a hash that is missing or does not match.
pub fn import_unverified(
    mut file: impl Read + Seek,
    values: &mut dyn ValueSink,
) -> Result<Import, Error> {
    let length = file.seek(SeekFrom::End(0))?;
    import_database(file, length, values)
}

/// Checks the hash at the end of the file, and returns the length of the database before it.
fn verify_hash(file: &mut (impl Read + Seek)) -> Result<u64, Error> {
    let length = file.seek(SeekFrom::End(0))?;
    if length % SECTOR_BYTES != HASH_BYTES {
        return Err(Error::NoHash);
    }
    file.rewind()?;
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = Vec::new();
    let mut database = file.take(length - HASH_BYTES);
    loop {
        let mut chunk = database.by_ref().take(HASH_CHUNK_BYTES);
        if chunk.read_to_end(&mut buffer)? == 0 {
            break;
        }
        hash.update(&buffer);
        buffer.clear();
    }
    file.read_to_end(&mut buffer)?;
    if buffer != hash.finish().as_ref() {
        return Err(Error::Corrupt("its SHA-256 hash does not match"));
    }
    Ok(length - HASH_BYTES)
}

/// Reads the database in the first `length` bytes of `file`.
///
/// It takes two passes, so that old values are never stored: the first finds the last change of
/// each key, and the second imports those changes.
pub(crate) fn import_database(
    mut file: impl Read + Seek,
    length: u64,
    values: &mut dyn ValueSink,
) -> Result<Import, Error> {
    let mut database = Database::open(&mut file, length)?;
    if !database.has_bucket(schema::KEYS) {
        return Err(Error::Corrupt(
            "it is a bbolt database, but not one of etcd",
        ));
    }
    let changes = scan_changes(&mut database)?;
    let revision = read_compaction(&mut database)?.max(changes.revision);
    if revision >= REVISION_LIMIT {
        return Err(Error::Corrupt("its revision is above 2^51"));
    }
    let revision = Index::new(revision);
    let leases = read_leases(&mut database)?;
    let types = read_content_types(&mut database)?;
    let users = count(&mut database, schema::USERS)?;
    let roles = count(&mut database, schema::ROLES)?;

    // Each bucket can be read only once, so the second pass opens the database again.
    let database = Database::open(file, length)?;
    let entries = read_entries(database, changes.positions, &leases, &types, values)?;
    let state = State::import(revision, entries, &leases);
    Ok(Import {
        state,
        revision,
        old_revisions: changes.old_revisions,
        users,
        roles,
    })
}

/// The result of the first pass over the changes.
struct ScannedChanges {
    /// For each key that exists, the position of its last change in the bucket, counted from 1.
    positions: Vec<u64>,
    /// The highest revision of a change, and at least 1.
    revision: u64,
    /// How many puts were overwritten or deleted later.
    old_revisions: u64,
}

/// The first pass: finds the position of the last change of each key that still exists.
fn scan_changes(database: &mut Database<impl Read + Seek>) -> Result<ScannedChanges, Error> {
    let mut last_positions = BTreeMap::new();
    let mut revision = 1;
    let mut puts = 0_u64;
    let mut position = 0_u64;
    database.read_bucket(schema::KEYS, |at, change| {
        let at = Revision::decode(at).ok_or(INVALID_CHANGE)?;
        let change = decode_change(change)?;
        revision = at.main.max(revision);
        position += 1;
        // The empty key only marks a revision.
        if at.is_deletion || change.key.is_empty() {
            last_positions.remove(&change.key);
            return Ok(());
        }
        let is_valid = change.version > 0
            && change.mod_revision == at.main
            && change.create_revision <= at.main;
        if !is_valid {
            return Err(INVALID_CHANGE);
        }
        puts += 1;
        last_positions.insert(change.key, position);
        Ok(())
    })?;
    Ok(ScannedChanges {
        old_revisions: puts - last_positions.len() as u64,
        positions: last_positions.into_values().collect(),
        revision,
    })
}

fn decode_change(bytes: &[u8]) -> Result<KeyValue, Error> {
    KeyValue::decode(bytes).map_err(|_| INVALID_CHANGE)
}

/// Imports the changes at these positions, which count from 1. Returns them in the order of their
/// keys.
fn read_entries(
    mut database: Database<impl Read + Seek>,
    mut positions: Vec<u64>,
    leases: &BTreeMap<LeaseId, u64>,
    types: &ContentTypes,
    values: &mut dyn ValueSink,
) -> Result<Vec<(Key, IndexEntry)>, Error> {
    positions.sort_unstable();
    let mut entries = Vec::with_capacity(positions.len());
    let mut position = 0;
    database.read_bucket(schema::KEYS, |_, change| {
        position += 1;
        let next_wanted = positions.get(entries.len());
        if next_wanted == Some(&position) {
            entries.push(to_entry(&decode_change(change)?, leases, types, values)?);
        }
        Ok(())
    })?;
    entries.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(entries)
}

/// The revision of the newest compaction, or 0 if there was none.
fn read_compaction(database: &mut Database<impl Read + Seek>) -> Result<u64, Error> {
    let mut newest = 0;
    database.read_bucket(schema::META, |name, value| {
        if schema::COMPACTIONS.iter().any(|key| key.as_bytes() == name) {
            let at = Revision::decode(value).ok_or(Error::Corrupt("a compaction is not valid"))?;
            newest = at.main.max(newest);
        }
        Ok(())
    })?;
    Ok(newest)
}

/// The TTL of each lease, in milliseconds.
fn read_leases(database: &mut Database<impl Read + Seek>) -> Result<BTreeMap<LeaseId, u64>, Error> {
    const INVALID: Error = Error::Corrupt("a lease is not valid");
    let mut leases = BTreeMap::new();
    database.read_bucket(schema::LEASES, |_, lease| {
        let Lease { id, ttl_s } = Lease::decode(lease).map_err(|_| INVALID)?;
        let ttl_ms = ttl_s.clamp(1, TTL_MAX_S).unsigned_abs() * 1000;
        leases.insert(LeaseId::new(id).ok_or(INVALID)?, ttl_ms);
        Ok(())
    })?;
    Ok(leases)
}

fn read_content_types(database: &mut Database<impl Read + Seek>) -> Result<ContentTypes, Error> {
    let mut types = BTreeMap::new();
    database.read_bucket(schema::CONTENT_TYPES, |change, content_type| {
        let text = str::from_utf8(content_type).map_err(|_| INVALID_CHANGE)?;
        types.insert(change.to_vec(), text.to_owned());
        Ok(())
    })?;
    Ok(types)
}

fn count(database: &mut Database<impl Read + Seek>, bucket: &str) -> Result<u64, Error> {
    let mut count = 0;
    database.read_bucket(bucket, |_, _| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

fn to_entry(
    change: &KeyValue,
    leases: &BTreeMap<LeaseId, u64>,
    types: &ContentTypes,
    values: &mut dyn ValueSink,
) -> Result<(Key, IndexEntry), Error> {
    let unsupported = |reason| {
        let key = String::from_utf8_lossy(&change.key)
            .chars()
            .take(QUOTED_KEY_CHARS)
            .collect();
        Error::Unsupported { key, reason }
    };
    let metadata = KeyMetadata {
        create_index: Index::new(change.create_revision),
        modify_index: Index::new(change.mod_revision),
        version: change.version,
        // etcd also keeps a key whose lease is missing.
        lease: LeaseId::new(change.lease).filter(|id| leases.contains_key(id)),
    };
    let content_type = types.get(&schema::typed_change(change.mod_revision, &change.key));
    let value = Value::with_content_type(&change.value, content_type.map_or("", String::as_str))
        .map_err(unsupported)?;
    let key = Key::new(&change.key).map_err(unsupported)?;
    let entry = values.index_entry(value, metadata).map_err(Error::Store)?;
    Ok((key, entry))
}
