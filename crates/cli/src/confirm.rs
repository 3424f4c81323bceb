//! The question before a command that destroys much.

use std::io::{self, IsTerminal};

use super::error::CliError;
use super::output;

/// `--yes` and `--dry-run` of a command that asks only on a terminal.
#[derive(Debug, clap::Args)]
pub(crate) struct ConfirmArgs {
    /// Do not ask on a terminal
    #[arg(long, short)]
    yes: bool,
    /// Show what would be removed, and change nothing
    #[arg(long, conflicts_with = "curl")]
    pub dry_run: bool,
}

impl ConfirmArgs {
    pub(crate) fn must_ask(&self) -> bool {
        !self.yes && io::stdin().is_terminal()
    }
}

/// Asks a question on the terminal.
///
/// # Errors
/// The user does not agree.
pub fn confirm(question: &str) -> Result<(), CliError> {
    if output::ask(question)? {
        return Ok(());
    }
    Err(CliError::Other("cancelled: nothing was changed".to_owned()))
}
