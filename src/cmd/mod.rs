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
  bitacora put colour red --if-match 7       only if its last change is index 7
  bitacora put photo @photo.jpg --acks all   wait until every node has it on disk
  bitacora get colour                        print the value
  bitacora write '{\"from\":\"10\",\"to\":\"20\"}'   set two keys: both or none
  bitacora list app/ --keys-only             list the keys that begin with app/
  bitacora log --follow                      show new entries as they come
  bitacora watch app/                        show changes of keys as they come
  bitacora status                            which node leads, which nodes lag
  bitacora doctor                            what is wrong, and what to do next
  bitacora verify                            does the cluster keep its promises?
  bitacora cluster remove node4 --dry-run    what would happen, without doing it
  bitacora token create ci --write app/      let a program change some keys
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
    /// Start a cluster on this machine and report what happens in it
    ///
    /// Starts one process for each node, and prints a line when a node starts, ends, leads or comes
    /// back. Ctrl-C stops the nodes. The same command starts them again with their data.
    Up(up::UpArgs),
    /// Show how a cluster of three nodes survives two failures
    ///
    /// Starts three nodes, cuts off their leader, reconnects it, and kills the next leader. After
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
    /// Prints exactly the bytes of the value, without a line end. With -o json it prints the value
    /// with its key, index and version.
    ///
    /// Example: bitacora get photo > photo.jpg
    Get(kv::GetArgs),
    /// Delete a key
    ///
    /// Prints a receipt, as `bitacora put` does. It is no error if the key does not exist.
    ///
    /// Example: bitacora del colour
    Del(kv::DelArgs),
    /// Set several keys with one JSON object: all of them or none
    ///
    /// The object is one entry of the log. Each of its members sets one key.
    ///
    /// Example: bitacora write '{"from":"10","to":"20"}'
    Write(kv::JsonArgs),
    /// Change several keys together, if conditions hold
    ///
    /// `if` lists the conditions, `then` the operations if all of them hold, `else` those if not.
    ///
    /// Example: bitacora txn '{"if":[{"key":"a","value":"1"}],"then":[{"key":"a","value":"2"}]}'
    Txn(kv::JsonArgs),
    /// List keys in order, with their values
    ///
    /// Example: bitacora list app/ --limit 20
    List(kv::ListArgs),
    /// Show the log; with --follow also new entries, as they are committed
    ///
    /// Example: bitacora log --from 100
    ///
    /// Example: bitacora log --follow
    Log(log::LogArgs),
    /// Print changes of keys as they are applied
    ///
    /// Goes on at another node if its node fails. No change is left out or printed twice.
    ///
    /// Example: bitacora watch app/ --state
    Watch(watch::WatchArgs),
    /// Show what changed a key, and when
    ///
    /// Example: bitacora history colour
    History(watch::HistoryArgs),
    /// Grant, keep, end and list leases: their keys are removed when no keep-alive comes in time
    ///
    /// Example: bitacora put worker/7 busy --lease "$(bitacora lease grant 30s)"
    Lease(lease::LeaseArgs),
    /// Run a command while no other client has the same lock
    ///
    /// Waits in line, runs the command, and returns its exit code. If the lock is lost, for example
    /// because the cluster cannot be reached, the command is killed.
    ///
    /// Example: bitacora lock deploy -- ./deploy.sh
    Lock(lock::LockArgs),
    /// Show all nodes: which one leads, which ones lag, how many may fail
    ///
    /// The exit code is 0 while the cluster accepts writes, else 1.
    Status(ClientArgs),
    /// Show, add, remove and replace members, or hand over leadership
    Cluster(cluster::ClusterArgs),
    /// Say what is wrong with a cluster and what to do next
    #[command(after_help = doctor::EXITS)]
    Doctor(ClientArgs),
    /// Check the health of one node: exit code 0 if it is ready
    ///
    /// Asks the node at port 5000, or the first of --url that answers. Made for the health checks
    /// of containers and service managers.
    ///
    /// Example: bitacora probe live
    Probe(status::ProbeArgs),
    /// Make or change the secret of a cluster, and print what follows from it
    ///
    /// With a secret, nodes speak TLS to each other, and clients need TLS and a token. These
    /// commands ask no node.
    ///
    /// Example: bitacora secret new --file cluster.secret
    Secret(secret::SecretArgs),
    /// Create, list and end the tokens of clients
    ///
    /// Example: bitacora token create ci --write app/
    Token(token::TokenArgs),
    /// Keep the nodes and the token for later commands
    ///
    /// Reads the token from stdin, or takes the admin token from --secret. Checks it before.
    ///
    /// Example: bitacora login host1:5000 host2:5000 --ca ca.pem < token
    ///
    /// Example: bitacora login host1:5000 --secret cluster.secret
    Login(login::LoginArgs),
    /// Forget the nodes and the token of `bitacora login`
    ///
    /// Example: bitacora logout
    Logout,
    /// Inject a fault into a node that was started with --enable-faults
    ///
    /// Every fault ends by itself. Do not use this where the data matters.
    Fault(fault::FaultArgs),
    /// Measure the throughput and the latency of a cluster
    Bench(bench::BenchArgs),
    /// Verify the data directory of a stopped node and show its content
    ///
    /// Reads only; changes nothing.
    ///
    /// Example: bitacora check ./bitacora-data/node1
    Check(check::CheckArgs),
    /// Save all keys of a running node to a file, or verify such a file
    ///
    /// The node keeps serving. The file gets its name only when it is complete and verified.
    ///
    /// Example: bitacora backup state.bitacora --url host2:5000
    ///
    /// Example: bitacora backup verify state.bitacora
    Backup(backup::BackupArgs),
    /// Test a running cluster with real traffic
    ///
    /// Sends reads and writes to all nodes, records the responses, and checks them against the
    /// promises of bitacora.
    Verify(Box<verify::VerifyArgs>),
    /// Create a new cluster of one node from a backup
    ///
    /// Writes the data directory of the new node, and prints the command that starts it.
    ///
    /// Example: bitacora restore state.bitacora --data-dir ./restored
    Restore(restore::RestoreArgs),
    /// Print the completions of commands and options for a shell
    ///
    /// Example: bitacora completions bash > ~/.local/share/bash-completion/completions/bitacora
    Completions(completions::CompletionsArgs),
    /// Write a man page for each command
    ///
    /// Example: bitacora man ~/.local/share/man/man1
    Man(completions::ManArgs),
}

/// Whether `word` is a command of this program.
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
    // Does not wait for lookups at a name server that does not answer: they block a thread for ten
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
        assert!(help.contains("bitacora log --follow") && help.contains("64  wrong command line"));
    }
}
