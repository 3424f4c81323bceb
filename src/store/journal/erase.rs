//! Takes erased values out of the journal, and keeps all its lines.

use std::io::{self, BufRead, BufReader};

use bitacora_os::disk::{self, DiskFile, FileReader};
use bitacora_state::StateView;

use super::line::WriteLine;

const BUFFER_BYTES: usize = 256 << 10;

/// Copies a journal without the values that `view` has erased. Returns the length of the copy, or
/// `None` if there is no such value. Blocks.
pub(super) fn copy_without_erased(
    from: &dyn DiskFile,
    to: &dyn DiskFile,
    view: &StateView,
) -> io::Result<Option<u64>> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, FileReader::new(from));
    let mut text = Vec::new();
    let mut output = Vec::new();
    let mut length = 0;
    let mut has_changed = false;
    while input.read_until(b'\n', &mut text)? > 0 {
        // Gaps, and what a person has inserted, are copied as they are.
        if let Ok(mut line) = serde_json::from_slice::<WriteLine>(&text)
            && line.erase(view)
        {
            has_changed = true;
            line.append_to(&mut output)?;
        } else {
            output.extend(&text);
        }
        text.clear();
        if output.len() >= BUFFER_BYTES {
            length = disk::write_with_periodic_sync(to, &output, length)?;
            output.clear();
        }
    }
    length = disk::write_with_periodic_sync(to, &output, length)?;
    Ok(has_changed.then_some(length))
}
