//! The command line: the list of all commands, and [`run`], the entry point of the process.
//!
//! The commands here run nodes or read their files. All others are in `bitacora_cli`.

pub mod backup;
pub mod check;
pub mod completions;
pub mod demo;
pub mod restore;
pub mod serve;
pub mod up;

use std::process::ExitCode;

use bitacora_cli::exit::{Exit, unless_stopped};
use bitacora_cli::failure::Failure;
use bitacora_cli::options::ClientArgs;
use bitacora_cli::output::Format;
use bitacora_cli::{
    bench, cluster, doctor, exit, fault, kv, lease, lock, log, login, output, secret, status,
    token, verify, watch,
};
use bitacora_client::Error;
use bitacora_os::signal;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use futures_util::future::LocalBoxFuture;

const EXAMPLES: &str = "\
Examples:
  bitacora up                                start three nodes on this machine
  bitacora demo                              watch a cluster survive two failures
  bitacora put colour blue                   set a key
  bitacora put colour red --if-match 7       only if its modify index is 7
  bitacora put photo @photo.jpg --acks all   wait until every node has it on disk
  bitacora get colour                        print the value
  bitacora write '{\"from\":\"10\",\"to\":\"20\"}'   set two keys atomically
  bitacora list app/ --keys-only             list keys with the prefix app/
  bitacora log --follow                      stream new log entries
  bitacora watch app/                        stream key changes
  bitacora status                            show the leader and replication lag
  bitacora doctor                            diagnose problems and suggest fixes
  bitacora verify                            check the consistency guarantees
  bitacora cluster remove node4 --dry-run    preview a membership change
  bitacora token create ci --write app/      grant write access to a prefix
  bitacora get colour --curl                 print the same request for curl";

/// A replicated logbook and key-value store that shows what happened to every write.
#[derive(Debug, Parser)]
#[command(name = "bitacora", version, after_help = help_end(), arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

fn help_end() -> String {
    format!("{EXAMPLES}\n\n{}", exit::HELP)
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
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
    /// Prints a receipt: which nodes have the write on disk, and after how many milliseconds.
    ///
    /// Example: bitacora put colour blue
    ///
    /// Example: bitacora put photo @photo.jpg --acks all
    #[command(visible_alias = "set")]
    Put(kv::PutArgs),
    /// Print the value of a key
    ///
    /// Prints the raw value, without a trailing newline. With -o json it prints the value
    /// with its key, index and version.
    ///
    /// Example: bitacora get photo > photo.jpg
    Get(kv::GetArgs),
    /// Delete a key
    ///
    /// Prints a receipt, as `bitacora put` does. It is not an error if the key does not exist.
    ///
    /// Example: bitacora del colour
    Del(kv::DelArgs),
    /// Set several keys atomically from a JSON object
    ///
    /// The object becomes one log entry. Each field sets one key.
    ///
    /// Example: bitacora write '{"from":"10","to":"20"}'
    Write(kv::JsonArgs),
    /// Run a conditional transaction on several keys
    ///
    /// `if` lists the conditions, `then` the operations if all of them hold, `else` those if not.
    ///
    /// Example: bitacora txn '{"if":[{"key":"a","value":"1"}],"then":[{"key":"a","value":"2"}]}'
    Txn(kv::JsonArgs),
    /// List keys in order, with their values
    ///
    /// Example: bitacora list app/ --limit 20
    List(kv::ListArgs),
    /// Print committed log entries; with --follow, stream new ones
    ///
    /// Example: bitacora log --from 100
    ///
    /// Example: bitacora log --follow
    Log(log::LogArgs),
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
    /// Acquires the lock, runs the command, and returns its exit code. If the lock is lost, for example
    /// because the cluster cannot be reached, the command is killed.
    ///
    /// Example: bitacora lock deploy -- ./deploy.sh
    Lock(lock::LockArgs),
    /// Show cluster status: leader, replication lag and failure tolerance
    ///
    /// The exit code is 0 while the cluster accepts writes, else 1.
    Status(ClientArgs),
    /// List, add, remove and replace members, or transfer leadership
    Cluster(cluster::ClusterArgs),
    /// Diagnose cluster problems and suggest next steps
    #[command(after_help = doctor::EXITS)]
    Doctor(ClientArgs),
    /// Check the health of one node: exit code 0 if it is ready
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
    /// Create, list and revoke client tokens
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
    Logout,
    /// Inject a fault into a node that was started with --enable-faults
    ///
    /// Every fault is temporary. Do not use this on a cluster with important data.
    Fault(fault::FaultArgs),
    /// Benchmark the throughput and latency of a cluster
    Bench(bench::BenchArgs),
    /// Verify the data directory of a stopped node and show its content
    ///
    /// Does not modify any files.
    ///
    /// Example: bitacora check ./bitacora-data/node1
    Check(check::CheckArgs),
    /// Back up a running node to a file, or verify a backup
    ///
    /// The node keeps serving. The file is renamed into place only when it is complete and verified.
    ///
    /// Example: bitacora backup state.bitacora --url host2:5000
    ///
    /// Example: bitacora backup verify state.bitacora
    Backup(backup::BackupArgs),
    /// Check the consistency of a running cluster under test traffic
    ///
    /// Sends reads and writes to all nodes, records the responses, and checks them against the
    /// guarantees of bitacora.
    Verify(Box<verify::VerifyArgs>),
    /// Restore a backup as a new single-node cluster
    ///
    /// Writes the data directory of the new node, and prints the command that starts it.
    ///
    /// Example: bitacora restore state.bitacora --data-dir ./restored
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

/// Whether `word` is a subcommand.
fn is_verb(word: &str) -> bool {
    Cli::command().find_subcommand(word).is_some()
}

/// Parses the command line, runs the command and prints its error, if there is one.
pub fn run() -> ExitCode {
    output::set_is_command(is_verb);
    let parsed = Cli::command().try_get_matches();
    let parsed = parsed.and_then(|found| Ok((format(&found), Cli::from_arg_matches(&found)?)));
    let exit = match parsed {
        Ok((format, cli)) => done(cli.verb, format),
        Err(error) => {
            // clap knows which stream to use: stdout for help, stderr for errors.
            output::written(error.print());
            if error.use_stderr() { Exit::Usage } else { Exit::Ok }
        }
    };
    let Some(error) = output::unwritten() else { return exit.into() };
    let kept = "this does not undo what the command has changed";
    output::note(&format!("bitacora: cannot write to stdout: {error}; {kept}"));
    // An error keeps its own exit code.
    if exit == Exit::Ok { Exit::Disk.into() } else { exit.into() }
}

/// The output format of the command. Its errors use the same format.
fn format(found: &ArgMatches) -> Format {
    if let Some((_, found)) = found.subcommand() {
        return format(found);
    }
    // Some commands do not have this option.
    let format = found.try_get_one::<Format>("output").ok().flatten();
    format.copied().unwrap_or(Format::Table)
}

fn done(verb: Verb, format: Format) -> Exit {
    on_runtime(verb).unwrap_or_else(|failure| {
        print(&failure, format);
        failure.exit()
    })
}

fn on_runtime(verb: Verb) -> Result<Exit, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::machine("cannot start the runtime", error))?;
    // Boxed: `block_on` would be compiled twice, each time with all commands.
    let command: LocalBoxFuture<'_, _> = Box::pin(async {
        // If this fails, the command still works, but a file above `ulimit -f` kills the process.
        let _ = signal::outlive_file_limit();
        match verb {
            Verb::Up(args) => up::up(args).await,
            Verb::Demo(args) => demo::demo(args).await,
            Verb::Serve(command) => serve::serve(*command).await,
            Verb::Check(args) => check::check(&args),
            Verb::Backup(args) => backup::backup(args).await,
            Verb::Verify(args) => verify::verify(*args).await,
            Verb::Restore(args) => restore::restore(&args),
            Verb::Completions(args) => Ok(completions::completions(&args)),
            Verb::Man(args) => completions::man(&args),
            Verb::Put(args) => kv::put(args).await,
            Verb::Get(args) => kv::get(args).await,
            Verb::Del(args) => kv::del(args).await,
            Verb::Write(args) => kv::write_json("/write", args).await,
            Verb::Txn(args) => kv::write_json("/v1/txn", args).await,
            Verb::List(args) => kv::list(args).await,
            Verb::Log(args) => unless_stopped(log::log(args)).await,
            Verb::Watch(args) => unless_stopped(watch::watch(args)).await,
            Verb::History(args) => watch::history(args).await,
            Verb::Lease(args) => lease::lease(args).await,
            Verb::Lock(args) => lock::lock(args).await,
            Verb::Status(args) => status::status(args).await,
            Verb::Cluster(args) => cluster::cluster(args).await,
            Verb::Doctor(args) => doctor::doctor(args).await,
            Verb::Probe(args) => status::probe(args).await,
            Verb::Secret(args) => secret::secret(args),
            Verb::Login(args) => login::login(args).await,
            Verb::Logout => login::logout(),
            Verb::Token(args) => token::token(args).await,
            Verb::Fault(args) => fault::fault(args).await,
            Verb::Bench(args) => bench::bench(args).await,
        }
    });
    let done = runtime.block_on(command);
    // Does not wait for lookups at a name server that does not respond: they block a thread for ten
    // seconds. Other blocking threads have ended, or end with the process.
    runtime.shutdown_background();
    done
}

fn print(failure: &Failure, format: Format) {
    // Programs read stdout only.
    if format == Format::Json {
        output::line(&failure.json());
    }
    // With JSON, an error of the server is complete on stdout. All other errors also go to stderr.
    if format == Format::Table || !matches!(failure, Failure::Request(Error::Refused { .. })) {
        output::note(&format!("bitacora: {failure}"));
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
    fn set_means_put() {
        let set = Cli::try_parse_from(["bitacora", "set", "colour", "blue"]);
        assert!(matches!(set.unwrap().verb, Verb::Put(_)));
    }

    #[test]
    fn urls_are_repeated_or_parted_with_commas() {
        let line = ["bitacora", "status", "--url", "a:1,b:2", "--url", "http://c:3"];
        let Verb::Status(args) = Cli::try_parse_from(line).unwrap().verb else { panic!() };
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
        let help = Cli::command().render_help().to_string();
        assert!(help.contains("bitacora log --follow") && help.contains("64  invalid command line"));
    }
}
