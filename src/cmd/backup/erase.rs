//! `bitacora backup erase`: deletes the generations that may have erased values.

use std::io::{self, IsTerminal};

use bitacora_backups::{LostSpan, Scratch};
use bitacora_cli::confirm::confirm;
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::output::{self, OutputFormat, count, format_utc};
use bitacora_tasks::StopToken;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;

use super::folder::FolderArgs;
use crate::cmd::archive::{cli_error, table_bytes};

#[derive(Debug, clap::Args)]
pub(super) struct EraseArgs {
    #[command(flatten)]
    folder: FolderArgs,
    /// Take this head of a folder that several clusters have used. The first digits are enough
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    head: Option<String>,
    /// Do not ask. Required without a terminal
    #[arg(long, short)]
    yes: bool,
    /// Show what would be deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl EraseArgs {
    pub(super) fn run(&self, stop: &StopToken) -> Result<Exit, CliError> {
        if !self.yes && !self.dry_run && !io::stdin().is_terminal() {
            let reason = "there is no terminal to ask on: look at --dry-run, then pass --yes";
            return Err(CliError::Usage(reason.to_owned()));
        }
        let dir = tempfile::tempdir()
            .map_err(|error| CliError::io("cannot create a directory in $TMPDIR", error))?;
        let scratch = Scratch {
            dir: dir.path(),
            table_bytes: table_bytes(),
        };
        let catalog = self.folder.catalog(stop)?;
        let found = catalog.find_erased(self.head.clone(), scratch);
        drop(dir);
        let found = found.map_err(cli_error)?;

        let erasure = found.erasure();
        output::print_stderr(&format!(
            "the last erasure in the folder has index {erasure}"
        ));
        let span = found.lost_span().map_err(cli_error)?;
        let generations = span.map_or(0, |span| span.generations);
        if let Some(span) = span {
            output::print_stderr(&describe_loss(span));
            if !self.dry_run {
                if !self.yes {
                    confirm(&format!("Delete {}?", count(generations, "generation")))?;
                }
                found.delete().map_err(cli_error)?;
            }
        }
        let mut remaining = found.count_remaining().map_err(cli_error)?;
        if self.dry_run {
            remaining = remaining.saturating_sub(generations);
        }
        self.print_result(generations, remaining);
        Ok(if remaining == 0 {
            Exit::Ok
        } else {
            Exit::Skipped
        })
    }

    fn print_result(&self, deleted: usize, remaining: usize) {
        let label = if self.dry_run { "dry run: " } else { "" };
        output::print_line(&match self.folder.output {
            OutputFormat::Json => json!({"deleted": deleted, "remaining": remaining}).to_string(),
            OutputFormat::Table => format!("{label}{} deleted", count(deleted, "generation")),
        });
        if remaining > 0 {
            output::print_stderr(&format!(
                "bitacora: {} may still have the values: another head needs them, as after a \
                 restore, or they have another key. `bitacora backup list -o json` names their files",
                count(remaining, "generation")
            ));
        }
    }
}

fn describe_loss(span: LostSpan) -> String {
    format!(
        "without the {} before the last erasure, no time from {} until before {} (index {}) can be restored",
        count(span.generations, "generation"),
        format_utc(span.first_unix_ms),
        format_utc(span.end_unix_ms),
        span.end_index
    )
}
