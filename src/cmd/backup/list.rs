//! `bitacora backup list FOLDER`.

use bitacora_backups::{Error, Folder, Generation, GenerationSummary, Object};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::output::{self, OutputFormat, format_utc, shell_quote};
use bitacora_cli::progress::format_bytes;
use bitacora_config::Location;
use bitacora_os::Os;
use bitacora_tasks::StopToken;
use serde::Serialize;

use crate::cmd::archive::cli_error;

/// A table shows so many digits of a cluster id.
const CLUSTER_DIGITS: usize = 8;

/// A generation, or a backup that belongs to none.
#[derive(Serialize)]
struct Row {
    generation: Option<u32>,
    /// The name of the full backup; `None` if the generation has none.
    file: Option<String>,
    cluster_id: String,
    first_index: u64,
    first_unix_ms: u64,
    /// The last index before a missing segment.
    last_index: u64,
    /// The highest index.
    end_index: u64,
    /// When the last file was written.
    end_unix_ms: u64,
    segments: usize,
    bytes: u64,
    /// Whether the schedule has read the full backup back.
    verified: bool,
}

impl Row {
    fn of_generation(generation: &Generation, summary: &GenerationSummary) -> Self {
        let Generation { name, full } = generation;
        Self {
            generation: Some(name.number),
            file: full.as_ref().map(|full| full.path.clone()),
            cluster_id: name.cluster_id.clone(),
            first_index: name.index.get(),
            first_unix_ms: name.created_unix_ms,
            last_index: summary.last.get(),
            end_index: summary.end.get(),
            end_unix_ms: summary.modified_unix_ms.max(name.created_unix_ms),
            segments: summary.segments,
            bytes: summary.bytes,
            verified: summary.is_verified,
        }
    }

    fn of_file(folder: &Folder, object: &Object) -> Result<Self, Error> {
        let header = folder.read_header(object)?;
        Ok(Self {
            generation: None,
            file: Some(object.path.clone()),
            cluster_id: header.cluster_id,
            first_index: header.index,
            first_unix_ms: header.created_unix_ms,
            last_index: header.index,
            end_index: header.index,
            end_unix_ms: header.created_unix_ms,
            segments: 0,
            bytes: object.size_bytes,
            verified: false,
        })
    }

    fn note(&self) -> String {
        if self.generation.is_none() {
            output::escape(self.file.as_deref().unwrap_or_default())
        } else if self.last_index < self.end_index {
            format!("a segment is missing; later ones end at {}", self.end_index)
        } else if self.file.is_none() {
            "no full backup".to_owned()
        } else if !self.verified {
            "not verified".to_owned()
        } else {
            String::new()
        }
    }

    fn cells(&self) -> Vec<String> {
        let cluster: String = self.cluster_id.chars().take(CLUSTER_DIGITS).collect();
        vec![
            output::or_dash(self.generation),
            output::escape(&cluster),
            self.first_index.to_string(),
            format_utc(self.first_unix_ms),
            self.last_index.to_string(),
            format_utc(self.end_unix_ms),
            format_bytes(self.bytes),
            self.note(),
        ]
    }
}

pub(super) fn list(
    location: &Location,
    format: OutputFormat,
    stop: &StopToken,
) -> Result<Exit, CliError> {
    let rows = read_rows(location, stop).map_err(cli_error)?;
    if format == OutputFormat::Json {
        for row in &rows {
            output::print_line(&serde_json::json!(row).to_string());
        }
        return Ok(Exit::Ok);
    }
    let columns = [
        "GENERATION",
        "CLUSTER",
        "FROM",
        "AT",
        "TO",
        "SAVED",
        "SIZE",
        "NOTE",
    ];
    let cells: Vec<_> = rows.iter().map(Row::cells).collect();
    output::print_line(&output::format_table(&columns, &cells));
    if let Some(newest) = rows.last().filter(|row| row.generation.is_some()) {
        output::print_stderr(&format!(
            "to restore an earlier state: bitacora restore {} --to WHEN --data-dir DIRECTORY\n\
             to do so when the nodes start: --restore-to INDEX:{} (replace only the word INDEX)",
            shell_quote(&location.to_string()),
            newest.end_index
        ));
    }
    Ok(Exit::Ok)
}

/// The single backups, and then the generations, the oldest first.
fn read_rows(location: &Location, stop: &StopToken) -> Result<Vec<Row>, Error> {
    let folder = Folder::open(location, &Os::system(), stop)?;
    let catalog = folder.catalog()?;
    let mut rows = Vec::new();
    for object in &catalog.others.objects {
        if object.is_incomplete() {
            continue;
        }
        match Row::of_file(&folder, object) {
            Ok(row) => rows.push(row),
            Err(error) => output::print_stderr(&format!("skipping {error}")),
        }
    }
    rows.sort_by_key(|row| row.first_unix_ms);
    for generation in &catalog.generations {
        let summary = folder.summarize(generation)?;
        rows.push(Row::of_generation(generation, &summary));
    }
    if rows.is_empty() {
        return Err(Error::Empty {
            name: location.to_string(),
        });
    }
    Ok(rows)
}
