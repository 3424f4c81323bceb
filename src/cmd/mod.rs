//! The command line, and [`run`], the entry point of the process.
//!
//! The commands here run nodes or read their files. All others are a [`ClientCommand`].

mod archive;
pub mod backup;
pub mod check;
pub mod completions;
pub mod demo;
mod help;
pub mod restore;
pub mod serve;
pub mod up;

use std::process::ExitCode;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::lock::guard;
use bitacora_cli::{ClientCommand, entry, output};
use clap::{CommandFactory, Parser};

/// A replicated logbook and key-value store that shows what happened to every write.
#[derive(Debug, Parser)]
#[command(name = "bitacora", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    subcommand: CliCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CliCommand {
    /// Start a local cluster and report its events
    ///
    /// Starts one process per node, and prints a line when a node starts, exits, becomes leader or
    /// recovers. Ctrl-C stops the nodes. Run the command again to restart them with their data.
    Up(up::UpArgs),
    /// Show how a cluster of three nodes survives two failures
    ///
    /// Starts three nodes, partitions the leader, reconnects it, and kills the next leader. After
    /// each step it shows what clients see. Takes about half a minute.
    Demo(demo::DemoArgs),
    /// Run one node
    ///
    /// Runs in the foreground until Ctrl-C or SIGTERM.
    ///
    /// Example: bitacora serve --node-id node1 --data-dir ./node1
    Serve(Box<serve::ServeCommand>),
    #[command(flatten)]
    Client(ClientCommand),
    /// Scan the files of a stopped node for corruption
    ///
    /// Does not modify any files.
    ///
    /// Example: bitacora check ./bitacora-data/node1
    Check(check::CheckArgs),
    /// Back up a running or stopped node to a file, or list, verify and choose backups
    ///
    /// A running node keeps serving. The file is renamed into place only when it is complete
    /// and verified.
    ///
    /// Example: bitacora backup state.bitacora --url host2:5000
    ///
    /// Example: bitacora backup state.bitacora --data-dir /var/lib/bitacora
    ///
    /// Example: bitacora backup s3://bucket/prod/state.bitacora
    ///
    /// Example: bitacora backup verify state.bitacora
    ///
    /// Example: bitacora backup list s3://bucket/prod
    #[expect(clippy::doc_markdown, reason = "this is the help text")]
    Backup(backup::BackupArgs),
    /// Restore a backup as a new single-node cluster
    ///
    /// Writes the data directory of the new node, and prints the command that starts it.
    ///
    /// Example: bitacora restore state.bitacora --data-dir ./restored
    ///
    /// Example: bitacora restore s3://bucket/prod --data-dir ./restored
    ///
    /// Example: bitacora restore s3://bucket/prod --to 2026-12-31T23:59:00Z --data-dir ./restored
    #[expect(clippy::doc_markdown, reason = "this is the help text")]
    Restore(restore::RestoreArgs),
    /// Generate shell completions
    ///
    /// Example: bitacora completions bash > ~/.local/share/bash-completion/completions/bitacora
    Completions(completions::CompletionsArgs),
    /// Generate a man page for each command
    ///
    /// Example: bitacora man ~/.local/share/man/man1
    Man(completions::ManArgs),
    /// Print the version, as --version does
    Version,
}

fn command() -> clap::Command {
    help::with_groups(Cli::command())
}

/// Whether `word` is a subcommand.
fn is_subcommand(word: &str) -> bool {
    Cli::command().find_subcommand(word).is_some()
}

/// Parses the command line, runs the command and prints its error, if there is one.
pub fn run() -> ExitCode {
    let first_argument = std::env::args_os().nth(1);
    if first_argument.is_some_and(|argument| argument == guard::ARGUMENT) {
        guard::run();
        return ExitCode::SUCCESS;
    }
    output::set_subcommand_matcher(is_subcommand);
    entry::run(command(), |cli: Cli| Box::pin(dispatch(cli.subcommand)))
}

async fn dispatch(subcommand: CliCommand) -> Result<Exit, CliError> {
    match subcommand {
        CliCommand::Up(args) => up::up(args).await,
        CliCommand::Demo(args) => demo::demo(args).await,
        CliCommand::Serve(command) => serve::serve(*command).await,
        CliCommand::Check(args) => check::check(&args),
        CliCommand::Backup(args) => {
            archive::run_blocking(move |stop| backup::backup(&args, stop)).await
        }
        CliCommand::Restore(args) => {
            archive::run_blocking(move |stop| restore::restore(&args, stop)).await
        }
        CliCommand::Completions(args) => Ok(completions::completions(&args, command())),
        CliCommand::Man(args) => completions::man(&args, command()),
        CliCommand::Version => {
            output::print_line(command().render_version().trim_end());
            Ok(Exit::Ok)
        }
        CliCommand::Client(command) => command.run().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_negative_number_is_a_value_and_an_unknown_flag_is_not() {
        assert!(Cli::try_parse_from(["bitacora", "put", "k", "-5"]).is_ok());
        assert!(Cli::try_parse_from(["bitacora", "put", "k", "--no-such-flag"]).is_err());
    }

    #[test]
    fn every_command_with_a_result_prints_json() {
        fn without_json(command: &clap::Command, found: &mut Vec<String>) {
            let has_json = command
                .get_arguments()
                .any(|argument| argument.get_id() == "output");
            if !has_json && !command.has_subcommands() {
                found.push(command.get_name().to_owned());
            }
            for subcommand in command.get_subcommands() {
                without_json(subcommand, found);
            }
        }
        let mut cli = Cli::command().disable_help_subcommand(true);
        let mut found = Vec::new();
        cli.build();
        without_json(&cli, &mut found);
        assert_eq!(
            found,
            ["up", "demo", "serve", "completions", "man", "version"]
        );
    }

    #[test]
    fn every_example_in_the_help_is_valid() {
        fn check(command: &clap::Command) {
            let help = command
                .get_long_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let examples = help
                .lines()
                .filter_map(|line| line.strip_prefix("Example: "));
            for example in examples.flat_map(|line| line.split(" | ")) {
                let expanded = example.replace(" ~/", " /home/");
                let words = expanded
                    .split(' ')
                    .take_while(|word| !["<", ">"].contains(word));
                let is_plain = !example.contains('$');
                assert!(!is_plain || Cli::try_parse_from(words).is_ok(), "{example}");
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn set_means_put() {
        let set = Cli::try_parse_from(["bitacora", "set", "colour", "blue"]);
        assert!(matches!(
            set.unwrap().subcommand,
            CliCommand::Client(ClientCommand::Put(_))
        ));
    }

    #[test]
    fn urls_may_be_repeated_or_comma_separated() {
        let line = [
            "bitacora",
            "status",
            "--url",
            "a:1,b:2",
            "--url",
            "http://c:3",
        ];
        let CliCommand::Client(ClientCommand::Status(args)) =
            Cli::try_parse_from(line).unwrap().subcommand
        else {
            panic!()
        };
        assert_eq!(args.urls, ["a:1", "b:2", "http://c:3"]);
    }

    #[test]
    fn backup_saves_a_file_or_verifies_one() {
        let is_valid = |line: &str| Cli::try_parse_from(line.split(' ')).is_ok();
        assert!(is_valid("bitacora backup x --stale --url http://n1:5000"));
        assert!(is_valid("bitacora restore x --data-dir y"));
        assert!(is_valid("bitacora backup verify x"));
        assert!(!is_valid("bitacora backup") && !is_valid("bitacora backup verify"));
        assert!(!is_valid("bitacora backup x verify x"));
    }

    #[test]
    fn the_help_has_examples_and_exit_codes() {
        let help = command().render_long_help().to_string();
        assert!(
            help.contains("bitacora log --follow") && help.contains("64  invalid command line")
        );
    }

    #[test]
    fn each_command_is_in_one_group_of_the_help() {
        let command = Cli::command();
        let groups = help::GROUPS;
        let mut all: Vec<_> = command
            .get_subcommands()
            .map(clap::Command::get_name)
            .collect();
        let mut grouped = groups.map(|(_, names)| names).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(all, grouped);
    }
}
