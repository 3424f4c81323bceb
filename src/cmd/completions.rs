//! `bitacora completions` and `bitacora man`: files for shells and for `man`, generated from the
//! definition of the command line.

use std::fs;
use std::path::PathBuf;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::output;
use clap::Command;
use clap_complete::Shell;

/// `bitacora completions`.
#[derive(Debug, clap::Args)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    shell: Shell,
}

/// `bitacora man`.
#[derive(Debug, clap::Args)]
pub struct ManArgs {
    /// Output directory for the man pages
    #[arg(value_parser = bitacora_types::parse_path)]
    dir: PathBuf,
}

/// Prints a script for the shell.
pub fn completions(args: &CompletionsArgs, command: Command) -> Exit {
    output::print_bytes(&script(args.shell, command));
    Exit::Ok
}

/// Writes the man pages.
///
/// # Errors
/// [`CliError::Io`] if the directory or a page cannot be written.
pub fn man(args: &ManArgs, command: Command) -> Result<Exit, CliError> {
    let write_error = |error| CliError::io(format!("cannot write {}", args.dir.display()), error);
    fs::create_dir_all(&args.dir).map_err(write_error)?;
    clap_mangen::generate_to(command, &args.dir).map_err(write_error)?;
    Ok(Exit::Ok)
}

fn script(shell: Shell, mut command: Command) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "bitacora", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::command;

    use clap::ValueEnum;

    #[test]
    fn every_shell_completes_every_command() {
        for shell in Shell::value_variants() {
            let script = String::from_utf8(script(*shell, command())).unwrap();
            for subcommand in command().get_subcommands() {
                assert!(
                    script.contains(subcommand.get_name()),
                    "{shell}: {}",
                    subcommand.get_name()
                );
            }
        }
    }

    #[test]
    fn every_command_has_a_man_page() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("man1");
        man(&ManArgs { dir: dir.clone() }, command()).unwrap();
        for subcommand in command().get_subcommands() {
            let page = dir.join(format!("bitacora-{}.1", subcommand.get_name()));
            assert!(page.exists(), "{}", page.display());
        }
    }
}
