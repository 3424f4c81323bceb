//! `bitacora-verify`: tests whether a cluster upholds its guarantees. It sends traffic, records the
//! responses, and compares them with the logs and the keys of all nodes.
//!
//! With `--check` it checks a saved history instead.

mod collect;
mod faults;
mod nodes;
mod options;
mod report;
mod requests;
mod run;
mod traffic;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bitacora_checker::{History, RunInfo, check_history};
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::options::build_client;
use bitacora_cli::{entry, output};
use bitacora_os::random::Random;
use bitacora_os::signal::{StopSignal, wait_for_stop_signal};
use bitacora_types::Key;
use bitacora_types::decode_text;
use clap::CommandFactory;

use nodes::Nodes;
use options::VerifyArgs;
use report::Report;
use run::VerifyRun;

/// The largest number of requests in a run. Each takes up to a kilobyte of memory, including its
/// entries in the logs.
const REQUESTS_MAX: u64 = 1_000_000;
/// A run is conclusive only with this many acknowledged writes and as many completed reads.
const OPERATIONS_MIN: usize = 100;

fn main() -> ExitCode {
    entry::run(VerifyArgs::command(), |args| Box::pin(verify(args)))
}

/// Verifies a cluster or a history.
///
/// # Errors
/// Fails if the options do not allow a run, if the cluster accepts no write or its nodes cannot be
/// read, or if a history cannot be read or saved. A violated guarantee only changes the exit code.
async fn verify(args: VerifyArgs) -> Result<Exit, CliError> {
    let report = if let Some(file) = &args.check {
        check_saved_history(file)?
    } else {
        // The first signal stops the traffic, which is then checked.
        tokio::select! {
            report = verify_cluster(&args) => report?,
            Ok(signal) = wait_for_second_signal() => return Ok(signal.into()),
        }
    };
    report.print(args.output);
    Ok(report.exit_code())
}

async fn wait_for_second_signal() -> io::Result<StopSignal> {
    wait_for_stop_signal().await?;
    output::print_stderr("press Ctrl-C again to exit immediately");
    wait_for_stop_signal().await
}

fn check_saved_history(file: &Path) -> Result<Report, CliError> {
    let name = file.display();
    let failed = |error| CliError::io(format!("cannot read {name}"), error);
    let bytes = fs::read(file).map_err(failed)?;
    let text = decode_text(&bytes).map_err(|error| CliError::Other(format!("{name}: {error}")))?;
    let history = History::parse(&text)
        .map_err(|error| CliError::Other(format!("{name} is not a history: {error}")))?;
    let verdict = check_history(&history);
    let mut inconclusive = Vec::new();
    if verdict.counts.acknowledged == 0 {
        inconclusive.push("no write was acknowledged".to_owned());
    }
    let events = history.events;
    Ok(Report {
        verdict,
        inconclusive,
        notes: Vec::new(),
        events,
        history_file: Some(file.to_owned()),
    })
}

/// Checks that the history can be saved under its name, and that it will fit into memory.
fn check_options(args: &VerifyArgs) -> Result<(), CliError> {
    if let Some(file) = &args.history
        && fs::symlink_metadata(file).is_ok()
    {
        let file = file.display();
        return Err(CliError::Usage(format!(
            "{file} already exists; choose another file"
        )));
    }
    let requests = u64::from(args.rate).saturating_mul(args.duration.as_secs());
    if requests > REQUESTS_MAX {
        let reason = format!(
            "--rate and --for allow {requests} requests, but a run may have at most \
             {REQUESTS_MAX}, because it is checked in memory"
        );
        return Err(CliError::Usage(reason));
    }
    Ok(())
}

async fn verify_cluster(args: &VerifyArgs) -> Result<Report, CliError> {
    check_options(args)?;
    let id = format!("{:012x}", Random::from_system().next_u64() >> 16);
    let prefix = format!("{}{id}/", args.prefix);
    // Fails now if the prefix is invalid, or leaves no room for a slot and its generation.
    let longest_key = format!("{prefix}1000-1000000");
    longest_key
        .parse::<Key>()
        .map_err(|error| CliError::Usage(format!("--prefix: {error}")))?;

    let client = build_client(&args.urls, args.timeout)?;
    let nodes = Nodes::discover(&client).await?;
    let run = VerifyRun::new(&client, &nodes, args, prefix);
    faults::check_faults_possible(&run).await?;

    let seconds = args.duration.as_secs();
    let names = nodes.names();
    let prefix = &run.prefix;
    output::print_stderr(&format!(
        "{seconds} s of traffic to {names}, with keys that begin with {prefix}"
    ));
    let report = run_and_check(&run, &id).await;
    if args.keep {
        output::print_stderr(&format!("the keys are kept: bitacora list {prefix}"));
    } else {
        collect::delete_run_keys(&run).await;
    }
    report
}

/// Sends the traffic, reads the state of the nodes, and checks both. Saves the history if
/// `--history` is set or if something is wrong.
async fn run_and_check(run: &VerifyRun<'_>, id: &str) -> Result<Report, CliError> {
    let log_from = Some(collect::write_barrier(run).await?);
    run.history.borrow_mut().head = RunInfo {
        run: id.to_owned(),
        log_from,
        ..RunInfo::default()
    };
    let default_file = || PathBuf::from(format!("bitacora-verify-{id}.jsonl"));
    let result = async {
        let inconclusive = traffic::run_traffic(run).await?;
        collect::write_barrier(run).await?;
        output::print_stderr("reading the keys and the logs of the nodes");
        Ok((inconclusive, collect::collect_node_state(run).await?))
    };
    let (mut inconclusive, notes) = match result.await {
        Ok(result) => result,
        Err(failure) => {
            let file = run.args.history.clone().unwrap_or_else(default_file);
            save_history(&run.history.take(), &file)?;
            output::print_stderr(&format!(
                "the history up to this error is in {}",
                file.display()
            ));
            return Err(failure);
        }
    };

    let history = run.history.take();
    output::print_stderr(&format!("checking {} operations", history.operations.len()));
    let verdict = check_history(&history);
    let counts = &verdict.counts;
    for (count, what) in [
        (counts.acknowledged, "acknowledged writes"),
        (counts.read, "completed reads"),
    ] {
        if count < OPERATIONS_MIN {
            inconclusive.push(format!(
                "too little traffic: {count} {what}, at least {OPERATIONS_MIN} are needed"
            ));
        }
    }
    let history_file = run
        .args
        .history
        .clone()
        .or_else(|| (!verdict.holds()).then(default_file));
    if let Some(file) = &history_file {
        save_history(&history, file)?;
    }
    Ok(Report {
        verdict,
        inconclusive,
        notes,
        events: history.events,
        history_file,
    })
}

fn save_history(history: &History, file: &Path) -> Result<(), CliError> {
    let failed = |error| CliError::io(format!("cannot write {}", file.display()), error);
    let mut text = String::new();
    for line in history.to_lines() {
        text.push_str(&line.map_err(io::Error::from).map_err(failed)?);
        text.push('\n');
    }
    fs::write(file, text).map_err(failed)
}
