//! The list of the commands of this crate, with their help texts.

use futures_util::future::LocalBoxFuture;

use crate::error::CliError;
use crate::exit::{Exit, run_until_signal};
use crate::options::{ClientArgs, OutputArgs};
use crate::{
    bench, cluster, del, discard, doctor, edit, erase, export, fault, import, kv, lease, lock, log,
    login, rollback, secret, status, token, watch,
};

// Not a doc comment: clap would take it for the description of the whole program.
#[derive(Debug, clap::Subcommand)]
pub enum ClientCommand {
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
    /// Prints the raw value; on a terminal, with escapes and a newline. With -o json
    /// it prints the value with its key, index and version.
    ///
    /// Example: bitacora get photo > photo.jpg
    Get(kv::GetArgs),
    /// Delete a key, or all keys with a prefix
    ///
    /// It is not an error if the key does not exist. On a terminal, --prefix and --all ask first.
    ///
    /// Example: bitacora del colour
    ///
    /// Example: bitacora del --prefix app/
    #[command(visible_aliases = ["rm", "delete"])]
    Del(del::DelArgs),
    /// Change the value of a key in your editor
    ///
    /// Opens $VISUAL or $EDITOR, checks JSON, YAML and TOML by the type of the key, shows the diff,
    /// and writes unless another client has changed the key. After an error the draft is kept.
    ///
    /// Example: bitacora edit config/app.yaml
    Edit(edit::EditArgs),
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
    #[command(visible_alias = "ls")]
    List(kv::ListArgs),
    /// Write the keys with a prefix to stdout, or to files
    ///
    /// Prints one JSON object per line, with the bytes, content type and TTL of a key, for `bitacora
    /// import`. With --dir, each key becomes a file instead. All keys are read at one index.
    ///
    /// Example: bitacora export app/ > app.ndjson
    ///
    /// Example: bitacora export nginx/ --dir /etc/nginx/conf.d --follow -- nginx -s reload
    Export(export::ExportArgs),
    /// Write the files of a directory, or the keys of an export
    ///
    /// Reads and checks all of them first, and then writes the keys that differ. A directory shows
    /// its diff, and becomes one record. Skips hidden files. If it skips another file, or a key
    /// that has or had a client's lease, the exit code is 6.
    ///
    /// Example: bitacora import config --prefix app/ --prune
    ///
    /// Example: bitacora import app.ndjson --dry-run
    Import(import::ImportArgs),
    /// Show who changed what, when, and what it was before
    ///
    /// Prints the newest records, the oldest of them first. A write that was rejected or repeated
    /// says so. A token sees only the keys that it may read.
    ///
    /// Example: bitacora log app/price --since 1d --diff
    ///
    /// Example: bitacora log --follow
    #[command(visible_alias = "history")]
    Log(log::LogArgs),
    /// Revert one write
    ///
    /// Puts all keys of that write back, atomically. If one of them has a later change that was not
    /// undone, nothing is written.
    ///
    /// Example: bitacora undo 42 --dry-run
    ///
    /// Example: bitacora undo --key app/price
    #[command(visible_alias = "revert")]
    Undo(log::UndoArgs),
    /// Put keys back as they were at an index or a time
    ///
    /// Shows the diff, and asks. Skips keys that have or had a client's lease, such as locks, and
    /// then exits with 6. Keys that were created since stay, unless you pass --prune.
    ///
    /// Example: bitacora rollback app/price --to 42
    ///
    /// Example: bitacora rollback --prefix app/ --exclude '*/status' --to 10m --dry-run
    Rollback(rollback::RollbackArgs),
    /// Erase the former values of one key for ever
    ///
    /// Who has changed the key, when and why stays in the log, and so do all other keys. The
    /// current value stays too: to erase it, delete or overwrite the key first. Asks, and needs the
    /// right admin.
    ///
    /// Waits up to 90 s until the values are gone from the files of the nodes, and names those that
    /// have not finished. Older backups keep the values: see `bitacora backup erase`.
    ///
    /// Example: bitacora erase db/password -m leaked
    Erase(erase::EraseArgs),
    /// Discard the older history for ever
    ///
    /// Afterwards no client can read or undo these records, or read the keys as they were before
    /// them. Current keys do not change. Asks on a terminal, and needs the right admin.
    ///
    /// This removes the older history of all keys. To remove a secret, use erase instead.
    ///
    /// Example: bitacora discard --until 42
    Discard(discard::DiscardArgs),
    /// Watch keys for changes
    ///
    /// Fails over to another node if needed, without missing or repeating a change.
    ///
    /// Example: bitacora watch app/ --state
    Watch(watch::WatchArgs),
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
    #[command(mut_arg("timeout", doctor::short_default_timeout))]
    Status(ClientArgs),
    /// List, promote, remove and replace members, or transfer leadership
    Cluster(cluster::ClusterArgs),
    /// Explain what is wrong with a running cluster, and what to do
    #[command(after_help = doctor::EXIT_CODES_HELP)]
    #[command(mut_arg("timeout", doctor::short_default_timeout))]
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
}

impl ClientCommand {
    /// Runs the command, and returns its exit code.
    ///
    /// The future is boxed, because Rust compiles an `async fn` in the crate that awaits it, and
    /// the crate of the node is optimised for speed.
    ///
    /// # Errors
    /// The future fails with the error of the command, which [`CliError::exit_code`] maps to an
    /// exit code.
    pub fn run(self) -> LocalBoxFuture<'static, Result<Exit, CliError>> {
        Box::pin(self.dispatch())
    }

    async fn dispatch(self) -> Result<Exit, CliError> {
        match self {
            Self::Put(args) => kv::put(args).await,
            Self::Get(args) => kv::get(args).await,
            Self::Del(args) => del::del(args).await,
            Self::Edit(args) => edit::edit(args).await,
            Self::Write(args) => kv::send_json_write("/write", args).await,
            Self::Txn(args) => kv::send_json_write("/v1/txn", args).await,
            Self::List(args) => kv::list(args).await,
            Self::Export(args) => export::export(args).await,
            Self::Import(args) => import::import(args).await,
            Self::Log(args) => run_until_signal(log::print_log(args)).await,
            Self::Undo(args) => log::undo(args).await,
            Self::Rollback(args) => rollback::rollback(args).await,
            Self::Erase(args) => erase::erase(args).await,
            Self::Discard(args) => discard::discard(args).await,
            Self::Watch(args) => run_until_signal(watch::watch(args)).await,
            Self::Lease(args) => lease::lease(args).await,
            Self::Lock(args) => lock::run_with_lock(args).await,
            Self::Status(args) => status::status(args).await,
            Self::Cluster(args) => cluster::cluster(args).await,
            Self::Doctor(args) => doctor::doctor(args).await,
            Self::Probe(args) => status::probe(args).await,
            Self::Secret(args) => secret::secret(args),
            Self::Login(args) => login::login(args).await,
            Self::Logout(args) => login::logout(&args),
            Self::Token(args) => token::token(args).await,
            Self::Fault(args) => fault::fault(args).await,
            Self::Bench(args) => bench::bench(args).await,
        }
    }
}
