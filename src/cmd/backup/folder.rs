//! The subcommands of `bitacora backup` for a folder: `list`, `choose` and `init`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use bitacora_backups::{Branch, Catalog, Error, Folder, GenerationSummary, Standing};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::output::{self, OutputFormat, format_utc};
use bitacora_cli::progress::format_bytes;
use bitacora_config::Location;
use bitacora_tasks::StopToken;
use bitacora_types::{ClusterId, ShellCommand};
use serde_json::json;

use crate::cmd::archive::{KeyArgs, cli_error};

/// A table shows so many digits of an id.
const ID_DIGITS: usize = 8;
const COLUMNS: [&str; 8] = [
    "TIMELINE", "CLUSTER", "FROM", "AT", "TO", "SAVED", "SIZE", "NOTE",
];

#[derive(Debug, clap::Args)]
pub(super) struct FolderArgs {
    /// A directory, or a URL (s3://, gs://, az://)
    folder: Location,
    #[command(flatten)]
    key: KeyArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub(super) output: OutputFormat,
}

impl FolderArgs {
    pub(super) fn catalog(&self, stop: &StopToken) -> Result<Catalog, CliError> {
        let folder = Folder::open(&self.folder, &self.key.access(stop)?);
        folder
            .and_then(|folder| folder.catalog())
            .map_err(cli_error)
    }

    pub(super) fn list(&self, stop: &StopToken) -> Result<Exit, CliError> {
        let catalog = self.catalog(stop)?;
        let rows = read_rows(&catalog).map_err(cli_error)?;
        if rows.is_empty() {
            let name = self.folder.to_string();
            return Err(cli_error(Error::Empty { name }));
        }
        if let Some(head) = catalog.restorable_head(&rows).map_err(cli_error)?
            && let Some(unix_ms) = head.last_unix_ms
        {
            output::print_stderr(&format!(
                "{} restores up to {}, which is index {}",
                self.folder,
                format_utc(unix_ms),
                head.end
            ));
        }
        if self.output == OutputFormat::Json {
            for row in &rows {
                output::print_line(&json!(row).to_string());
            }
        } else {
            let cells: Vec<_> = rows.iter().map(cells).collect();
            output::print_line(&output::format_table(&COLUMNS, &cells));
        }
        if catalog.is_continuous() {
            self.print_branches(&catalog.branches().map_err(cli_error)?);
        }
        Ok(Exit::Ok)
    }

    fn print_branches(&self, branches: &[Branch]) {
        let folder = self.folder.to_string();
        let restore = ShellCommand::new("bitacora restore").path(&folder);
        let choose = ShellCommand::new("bitacora backup choose").path(&folder);
        for branch in branches {
            output::print_stderr(&format!(
                "{branch}\n  \
                 {restore} --head {} [--to WHEN] --data-dir DIRECTORY\n  \
                 or when the nodes start: --restore-to INDEX:{} (replace only the word INDEX)",
                short(Some(branch.id)),
                branch.check
            ));
        }
        let heads = branches
            .iter()
            .filter(|branch| branch.standing == Standing::Head)
            .count();
        let is_unreadable =
            |branch: &Branch| branch.standing == Standing::Head && branch.cluster_id.is_none();
        if branches.iter().any(is_unreadable) {
            output::print_stderr(
                "warning: some heads are unreadable, and may be the newest. Give all keys before you choose one",
            );
        } else if heads != 1 {
            output::print_stderr(&format!(
                "warning: a restore refuses a folder with {heads} heads. To settle which one counts: \
                 {choose} --head ID"
            ));
        }
    }

    pub(super) fn init(&self, cluster: ClusterId, stop: &StopToken) -> Result<Exit, CliError> {
        let folder = &self.folder;
        Folder::init(folder, &self.key.access(stop)?, cluster).map_err(cli_error)?;
        output::print_line(&match self.output {
            OutputFormat::Json => {
                json!({"folder": folder.to_string(), "cluster_id": cluster.to_string()}).to_string()
            }
            OutputFormat::Table => format!("{folder} is now a backup folder of cluster {cluster}"),
        });
        Ok(Exit::Ok)
    }

    pub(super) fn choose(&self, head: &str, stop: &StopToken) -> Result<Exit, CliError> {
        let name = self.catalog(stop)?.choose(head).map_err(cli_error)?;
        if let Location::Local(dir) = &self.folder {
            // The nodes may run as another user, and the file has only ids. Some shares have no
            // modes. If a node cannot read the file, `doctor` says so.
            let _ = fs::set_permissions(dir.join(name), Permissions::from_mode(0o644));
        }
        let branches = self.catalog(stop)?.branches().map_err(cli_error)?;
        for branch in branches
            .iter()
            .filter(|branch| branch.standing != Standing::Superseded)
        {
            output::print_line(&match self.output {
                OutputFormat::Json => json!(branch).to_string(),
                OutputFormat::Table => branch.to_string(),
            });
        }
        if branches
            .iter()
            .filter(|branch| branch.standing == Standing::Head)
            .count()
            != 1
        {
            return Err(CliError::Other(
                "the folder has changed meanwhile: choose again".to_owned(),
            ));
        }
        Ok(Exit::Ok)
    }
}

/// The single backups, the oldest first, and then the generations.
fn read_rows(catalog: &Catalog) -> Result<Vec<GenerationSummary>, Error> {
    let mut rows = Vec::new();
    for object in &catalog.others.objects {
        if object.is_incomplete() {
            continue;
        }
        match catalog.single_backup(object) {
            Ok(row) => rows.push(row),
            Err(error) => output::print_stderr(&format!("skipping {error}")),
        }
    }
    rows.sort_by_key(|row| row.first_unix_ms);
    rows.extend(catalog.generations()?);
    Ok(rows)
}

fn cells(row: &GenerationSummary) -> Vec<String> {
    vec![
        short(row.timeline),
        short(row.cluster_id.as_ref()),
        row.first_index.to_string(),
        format_utc(row.first_unix_ms),
        row.last_index.to_string(),
        format_utc(row.end_unix_ms),
        format_bytes(row.bytes),
        note(row),
    ]
}

fn short(id: Option<impl std::fmt::Display>) -> String {
    let digits: String = output::or_dash(id).chars().take(ID_DIGITS).collect();
    output::escape(&digits)
}

fn note(row: &GenerationSummary) -> String {
    if row.timeline.is_none() {
        output::escape(row.file.as_deref().unwrap_or_default())
    } else if row.last_index < row.end_index {
        format!("a segment is missing; later ones end at {}", row.end_index)
    } else if row.file.is_none() {
        "no full backup".to_owned()
    } else if row.lacks_segments {
        "its segments are missing".to_owned()
    } else if row.cluster_id.is_none() && !row.verified {
        "under another key, or not encrypted".to_owned()
    } else if !row.verified {
        "not verified".to_owned()
    } else {
        String::new()
    }
}
