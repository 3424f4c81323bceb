//! The fuzz target for full backups, segments and notes.

use std::path::Path;
use std::sync::Arc;

use bitacora_consensus::fuzzing::assert_bit_flip_refused;
use bitacora_os::Os;
use bitacora_os::fake::MemDisk;

use crate::format::{self, Note, SegmentReader};

const MEMORY_MAX_BYTES: u64 = 8 << 20;

/// Target `backups`: if the first byte is odd, the checksum of the header is corrected. The rest is
/// the file.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_backups(bytes: &[u8]) {
    let Some((mode, file)) = bytes.split_first() else {
        return;
    };
    let file = if mode % 2 == 1 {
        with_header_checksum(file)
    } else {
        file.to_vec()
    };
    let is_valid = |file: &[u8]| {
        let segment =
            SegmentReader::new(file, MEMORY_MAX_BYTES).and_then(|mut reader| reader.read_times());
        segment.is_ok() || Note::decode(file).is_ok()
    };
    if is_valid(&file) {
        assert_bit_flip_refused(&file, |flipped| !is_valid(flipped));
    }
    let os = Os {
        disk: Arc::new(MemDisk::new()),
        ..Os::system()
    };
    let Ok(storage) = crate::create_storage(&os, Path::new("/data"), 1000) else {
        return;
    };
    let verified = format::verify(file.as_slice());
    let Ok((summary, state)) = format::import(
        file.as_slice(),
        &mut storage.import(),
        MEMORY_MAX_BYTES,
        |_| {},
    ) else {
        return;
    };
    assert_eq!(
        verified.ok().map(|summary| summary.bytes),
        Some(file.len() as u64)
    );
    assert_eq!(state.current().len() as u64, summary.header.keys);
    assert_bit_flip_refused(&file, |flipped| format::verify(flipped).is_err());
}

/// Replaces the second line of `file` with the checksum of the first.
fn with_header_checksum(file: &[u8]) -> Vec<u8> {
    let mut lines = file.splitn(3, |byte| *byte == b'\n');
    let header = lines.next().unwrap_or_default();
    let body = lines.nth(1).unwrap_or_default();
    let checksum = format!("\n{:08x}\n", crc32c::crc32c(header));
    [header, checksum.as_bytes(), body].concat()
}
