//! Finds the content types that exports have recorded for the files of a directory.

use std::collections::BTreeMap;
use std::path::Path;

use rustix::fs::CWD;
use rustix::io::Errno;

use super::walk::{Entries, Found};
use crate::error::CliError;
use crate::export::{MANIFEST_NAME, Manifest, open_file};

/// The types by key, from the manifests in `root`, and from that of an export that contains `root`.
///
/// # Errors
/// A manifest is unreadable or invalid, so types would be lost.
pub(super) fn read_types(
    root: &Path,
    prefix: &str,
    entries: &Entries,
) -> Result<BTreeMap<String, String>, CliError> {
    let mut types = BTreeMap::new();
    // The files whose paths begin with `part` become the keys with `prefix`.
    let mut add = |manifest: Manifest, part: &str, prefix: &str| {
        for (path, content_type) in manifest.content_types {
            if let Some(name) = path.as_str().strip_prefix(part) {
                types.insert(format!("{prefix}{name}"), content_type);
            }
        }
    };
    for parent in root.ancestors().skip(1) {
        if let Some(manifest) = read(&parent.join(MANIFEST_NAME))? {
            let part = root.strip_prefix(parent).unwrap_or(root);
            add(manifest, &format!("{}/", part.display()), prefix);
            break;
        }
    }
    for (key, found) in entries {
        if let Found::Manifest(path) = found
            && let Some(manifest) = read(path)?
        {
            let name = String::from_utf8_lossy(key);
            let prefix = name.strip_suffix(MANIFEST_NAME).unwrap_or_default();
            add(manifest, "", prefix);
        }
    }
    Ok(types)
}

fn read(path: &Path) -> Result<Option<Manifest>, CliError> {
    let manifest = match open_file(CWD, path) {
        Err(Errno::NOENT) => return Ok(None),
        Err(error) => Err(error.into()),
        Ok(file) => Manifest::read(file),
    };
    manifest.map(Some).map_err(|error| {
        CliError::Other(format!(
            "cannot read the content types of the exported files in {}: {error}. Nothing was \
             imported. Without that file, the extensions decide",
            path.display()
        ))
    })
}
