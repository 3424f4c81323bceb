//! The command line: the list of all commands, and [`run`], the entry point of the process.
//!
//! The commands here run nodes or read their files. All others are in `bitacora_cli`.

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
use bitacora_cli::exit::{Exit, run_until_signal};
use bitacora_cli::options::{ClientArgs, OutputArgs};
use bitacora_cli::output::OutputFormat;
use bitacora_cli::{
    bench, cluster, doctor, export, fault, import, kv, lease, lock, log, login, output, secret,
    status, token, verify, watch,
};
use bitacora_client::Error;
use bitacora_os::signal;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use futures_util::future::LocalBoxFuture;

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
    /// Set a key
    ///
    /// Prints the index of the write, and how many nodes have it on disk. --receipt shows each
    /// node.
    ///
    /// Example: bitacora put colour blue
    ///
    /// Example: bitacora put photo --file photo.jpg --acks all --receipt
    #[command(visible_alias = "set")]
    Put(kv::PutArgs),
    /// Print the value of a key
    ///
    /// Prints the raw value, without a trailing newline. With -o json it prints the value
    /// with its key, index and version.
    ///
    /// Example: bitacora get photo > photo.jpg
    Get(kv::GetArgs),
    /// Delete a key, or all keys with a prefix
    ///
    /// It is not an error if the key does not exist.
    ///
    /// Example: bitacora del colour
    ///
    /// Example: bitacora del --prefix app/
    Del(kv::DelArgs),
    /// Set several keys atomically from a JSON object
    ///
    /// The object becomes one log entry. Each field sets one key.
    ///
    /// Example: bitacora write '{"from":"10","to":"20"}'
    Write(kv::JsonWriteArgs),
    /// Run a conditional transaction on several keys
    ///
    /// `if` lists the conditions, `then` the operations if all of them hold, `else` those if not.
    /// Then the exit code is 5.
    ///
    /// Example: bitacora txn '{"if":[{"key":"a","value":"1"}],"then":[{"key":"a","value":"2"}]}'
    Txn(kv::JsonWriteArgs),
    /// List keys in order, with their values
    ///
    /// Example: bitacora list app/ --limit 20
    List(kv::ListArgs),
    /// Write the keys with a prefix to stdout, for `bitacora import`
    ///
    /// One JSON object per line, with the bytes, content type and TTL of a key. All keys are read
    /// at one index.
    ///
    /// Example: bitacora export app/ > app.ndjson
    Export(export::ExportArgs),
    /// Write the keys of an export to the cluster
    ///
    /// Reads and checks the whole export first, and then writes the keys that differ. The exit code
    /// is not 0 if any line fails.
    ///
    /// Example: bitacora export app/ --at 10m | bitacora import - --prune
    Import(import::ImportArgs),
    /// Show who changed what, when, and what it was before
    ///
    /// Prints the newest records, the oldest of them first. A write that was rejected or repeated
    /// says so. A token sees only the keys that it may read.
    ///
    /// Example: bitacora log --key app/price --since 1d --diff
    ///
    /// Example: bitacora log --follow
    Log(log::LogArgs),
    /// Revert one write
    ///
    /// Puts all keys of that write back, atomically. If one of them has changed since, nothing is
    /// written.
    ///
    /// Example: bitacora undo 42 --dry-run
    Undo(log::UndoArgs),
    /// Discard the older history for ever
    ///
    /// Afterwards no client can read or undo these records, or read the keys as they were before
    /// them. Current keys do not change. Needs the right admin.
    ///
    /// A later record still shows the value that it has replaced. So to hide a secret, delete its
    /// key and pass the index of that delete. The bytes may stay on disk: see SECURITY.md.
    ///
    /// Example: bitacora discard --until 42
    Discard(log::DiscardArgs),
    /// Watch keys for changes
    ///
    /// Fails over to another node if needed, without missing or repeating a change.
    ///
    /// Example: bitacora watch app/ --state
    Watch(watch::WatchArgs),
    /// Show the change history of a key
    ///
    /// Example: bitacora history colour
    History(watch::HistoryArgs),
    /// Grant, renew, revoke and list leases, whose keys expire without keep-alives
    ///
    /// Example: bitacora put worker/7 busy --lease "$(bitacora lease grant 30s)"
    Lease(lease::LeaseArgs),
    /// Run a command while holding a distributed lock
    ///
    /// Acquires the lock, runs the command, and returns its exit code. If the lock is lost, for
    /// example because the cluster cannot be reached, the command is killed.
    ///
    /// Example: bitacora lock deploy -- ./deploy.sh
    Lock(lock::LockArgs),
    /// Show a table of the nodes: leader, lag and fault tolerance
    ///
    /// The exit code is 0 while the cluster accepts writes, else 1.
    Status(ClientArgs),
    /// List, promote, remove and replace members, or transfer leadership
    Cluster(cluster::ClusterArgs),
    /// Explain what is wrong with a running cluster, and what to do
    #[command(after_help = doctor::EXIT_CODES_HELP)]
    Doctor(ClientArgs),
    /// Exit with 0 if one node is ready, for container health checks
    ///
    /// Queries the node at port 5000, or the first responding node of --url. Intended for container
    /// and service manager health checks.
    ///
    /// Example: bitacora probe live
    Probe(status::ProbeArgs),
    /// Generate or rotate the cluster secret, and print its CA or admin token
    ///
    /// With a secret, nodes use TLS between each other, and clients need TLS and a token. These
    /// commands work offline.
    ///
    /// Example: bitacora secret new --file cluster.secret
    Secret(secret::SecretArgs),
    /// Create, list, renew, rotate and revoke client tokens
    ///
    /// Example: bitacora token create ci --write app/
    Token(token::TokenArgs),
    /// Save node URLs and a token for later commands
    ///
    /// Reads the token from stdin, or derives the admin token from --secret, and validates it
    /// first.
    ///
    /// Example: bitacora login host1:5000 host2:5000 --ca ca.pem < token
    ///
    /// Example: bitacora login host1:5000 --secret cluster.secret
    Login(login::LoginArgs),
    /// Remove the URLs and token saved by `bitacora login`
    ///
    /// Example: bitacora logout
    Logout(OutputArgs),
    /// Inject a fault into a node that was started with --enable-faults
    ///
    /// Every fault is temporary. Do not use this on a cluster with important data.
    Fault(fault::FaultArgs),
    /// Benchmark the throughput and latency of a cluster
    Bench(bench::BenchArgs),
    /// Scan the files of a stopped node for corruption
    ///
    /// Does not modify any files.
    ///
    /// Example: bitacora check ./bitacora-data/node1
    Check(check::CheckArgs),
    /// Back up a running or stopped node to a file, or verify a backup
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
    #[expect(clippy::doc_markdown, reason = "this is the help text")]
    Backup(backup::BackupArgs),
    /// Send test traffic, and check that the responses are linearizable
    ///
    /// Sends reads and writes to all nodes, records the responses, and checks them against the
    /// guarantees of bitacora.
    Verify(Box<verify::VerifyArgs>),
    /// Restore a backup as a new single-node cluster
    ///
    /// Writes the data directory of the new node, and prints the command that starts it.
    ///
    /// Example: bitacora restore state.bitacora --data-dir ./restored
    ///
    /// Example: bitacora restore s3://bucket/prod --data-dir ./restored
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
    output::set_subcommand_matcher(is_subcommand);
    let parsed = command().try_get_matches();
    let parsed =
        parsed.and_then(|matches| Ok((format(&matches), Cli::from_arg_matches(&matches)?)));
    let exit = match parsed {
        Ok((format, cli)) => execute(cli.subcommand, format),
        Err(error) => {
            // clap knows which stream to use: stdout for help, stderr for errors.
            output::record_stdout_result(error.print());
            if error.use_stderr() { Exit::Usage } else { Exit::Ok }
        }
    };
    let Some(error) = output::stdout_error() else { return exit.into() };
    let caveat = "this does not undo what the command has changed";
    output::print_stderr(&format!("bitacora: cannot write to stdout: {error}; {caveat}"));
    // An error keeps its own exit code.
    if exit == Exit::Ok { Exit::Disk.into() } else { exit.into() }
}

/// The output format of the command. Its errors use the same format.
fn format(matches: &ArgMatches) -> OutputFormat {
    if let Some((_, matches)) = matches.subcommand() {
        return format(matches);
    }
    // Some commands do not have this option.
    let format = matches.try_get_one::<OutputFormat>("output").ok().flatten();
    format.copied().unwrap_or(OutputFormat::Table)
}

fn execute(subcommand: CliCommand, format: OutputFormat) -> Exit {
    dispatch(subcommand).unwrap_or_else(|failure| {
        print_error(&failure, format);
        failure.exit_code()
    })
}

fn dispatch(subcommand: CliCommand) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::io("cannot start the runtime", error))?;
    // Boxed: `block_on` would be compiled twice, each time with all commands.
    let running: LocalBoxFuture<'_, _> = Box::pin(async {
        // If this fails, the command still works, but a file above `ulimit -f` kills the process.
        let _ = signal::ignore_sigxfsz();
        match subcommand {
            CliCommand::Up(args) => up::up(args).await,
            CliCommand::Demo(args) => demo::demo(args).await,
            CliCommand::Serve(command) => serve::serve(*command).await,
            CliCommand::Check(args) => check::check(&args),
            CliCommand::Backup(args) => {
                archive::run_blocking(move |stop| backup::backup(&args, stop)).await
            }
            CliCommand::Verify(args) => verify::verify(*args).await,
            CliCommand::Restore(args) => {
                archive::run_blocking(move |stop| restore::restore(&args, stop)).await
            }
            CliCommand::Completions(args) => Ok(completions::completions(&args, command())),
            CliCommand::Man(args) => completions::man(&args, command()),
            CliCommand::Put(args) => kv::put(args).await,
            CliCommand::Get(args) => kv::get(args).await,
            CliCommand::Del(args) => kv::del(args).await,
            CliCommand::Write(args) => kv::send_json_write("/write", args).await,
            CliCommand::Txn(args) => kv::send_json_write("/v1/txn", args).await,
            CliCommand::List(args) => kv::list(args).await,
            CliCommand::Export(args) => run_until_signal(export::export(args)).await,
            CliCommand::Import(args) => import::import(args).await,
            CliCommand::Log(args) => run_until_signal(log::print_log(args)).await,
            CliCommand::Undo(args) => log::undo(args).await,
            CliCommand::Discard(args) => log::discard(args).await,
            CliCommand::Watch(args) => run_until_signal(watch::watch(args)).await,
            CliCommand::History(args) => watch::history(args).await,
            CliCommand::Lease(args) => lease::lease(args).await,
            CliCommand::Lock(args) => lock::run_with_lock(args).await,
            CliCommand::Status(args) => status::status(args).await,
            CliCommand::Cluster(args) => cluster::cluster(args).await,
            CliCommand::Doctor(args) => doctor::doctor(args).await,
            CliCommand::Probe(args) => status::probe(args).await,
            CliCommand::Secret(args) => secret::secret(args),
            CliCommand::Login(args) => login::login(args).await,
            CliCommand::Logout(args) => login::logout(&args),
            CliCommand::Token(args) => token::token(args).await,
            CliCommand::Fault(args) => fault::fault(args).await,
            CliCommand::Bench(args) => bench::bench(args).await,
        }
    });
    let result = runtime.block_on(running);
    // Does not wait for lookups at a name server that does not respond: they block a thread for ten
    // seconds. Other blocking threads have ended, or end with the process.
    runtime.shutdown_background();
    result
}

fn print_error(failure: &CliError, format: OutputFormat) {
    // Programs read stdout only.
    if format == OutputFormat::Json {
        output::print_line(&failure.to_json());
    }
    // With JSON, an error of the server is complete on stdout. All other errors also go to stderr.
    if format == OutputFormat::Table || !matches!(failure, CliError::Request(Error::Refused { .. }))
    {
        output::print_stderr(&format!("bitacora: {failure}"));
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
            let has_json = command.get_arguments().any(|it| it.get_id() == "output");
            if !has_json && !command.has_subcommands() {
                found.push(command.get_name().to_owned());
            }
            command.get_subcommands().for_each(|it| without_json(it, found));
        }
        let (mut cli, mut found) = (Cli::command().disable_help_subcommand(true), Vec::new());
        cli.build();
        without_json(&cli, &mut found);
        assert_eq!(found, ["up", "demo", "serve", "completions", "man"]);
    }

    #[test]
    fn every_example_in_the_help_is_valid() {
        fn check(command: &clap::Command) {
            let help = command.get_long_about().map(ToString::to_string).unwrap_or_default();
            let examples = help.lines().filter_map(|line| line.strip_prefix("Example: "));
            for example in examples.flat_map(|line| line.split(" | ")) {
                let words = example.split(' ').take_while(|word| !["<", ">"].contains(word));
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
        assert!(matches!(set.unwrap().subcommand, CliCommand::Put(_)));
    }

    #[test]
    fn urls_may_be_repeated_or_comma_separated() {
        let line = ["bitacora", "status", "--url", "a:1,b:2", "--url", "http://c:3"];
        let CliCommand::Status(args) = Cli::try_parse_from(line).unwrap().subcommand else {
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
        let (command, groups) = (Cli::command(), help::GROUPS);
        let mut all: Vec<_> = command.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped = groups.map(|it| it.1).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(all, grouped);
    }
}
