//! `bitacora completions` and `bitacora man`: files for shells and for `man`, generated from the
//! definition of the command line.

use std::fs;
use std::path::PathBuf;

use bitacora_cli::exit::Exit;
use bitacora_cli::failure::Failure;
use bitacora_cli::output;
use clap::CommandFactory;
use clap_complete::Shell;

use super::Cli;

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
    dir: PathBuf,
}

/// Prints a script for the shell.
pub fn completions(args: &CompletionsArgs) -> Exit {
    output::raw(&script(args.shell));
    Exit::Ok
}

/// Writes the man pages.
pub fn man(args: &ManArgs) -> Result<Exit, Failure> {
    fs::create_dir_all(&args.dir)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), &args.dir))
        .map(|()| Exit::Ok)
        .map_err(|error| Failure::machine(format!("cannot write {}", args.dir.display()), error))
}

fn script(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "bitacora", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    use clap::ValueEnum;

    #[test]
    fn every_shell_completes_every_command() {
        for shell in Shell::value_variants() {
            let script = String::from_utf8(script(*shell)).unwrap();
            for verb in Cli::command().get_subcommands() {
                assert!(script.contains(verb.get_name()), "{shell}: {}", verb.get_name());
            }
        }
    }

    #[test]
    fn every_command_has_a_man_page() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("man1");
        man(&ManArgs { dir: dir.clone() }).unwrap();
        for verb in Cli::command().get_subcommands() {
            let page = dir.join(format!("bitacora-{}.1", verb.get_name()));
            assert!(page.exists(), "{}", page.display());
        }
    }
}
