//! `bitacora verify`: tests whether a cluster upholds its guarantees. It sends traffic, records the
//! responses, and compares them with the logs and the keys of all nodes.
//!
//! With `--judge` it checks a saved history instead.

mod asking;
mod collect;
mod faults;
mod nodes;
mod options;
mod report;
mod run;
mod traffic;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bitacora_os::disk::read_whole;
use bitacora_os::random::Random;
use bitacora_os::signal::{StopSignal, stop_requested};
use bitacora_types::Key;
use bitacora_verify::{Head, History, judge};

use super::exit::Exit;
use super::failure::Failure;
use super::options::connect;
use super::output;
use nodes::Nodes;
pub use options::VerifyArgs;
use report::Report;
use run::Run;

/// The largest number of requests in a run. Each takes up to a kilobyte of memory, including its
/// entries in the logs.
const REQUESTS_MAX: u64 = 1_000_000;
/// A run is conclusive only with this many acknowledged writes and as many completed reads.
const ENOUGH: usize = 100;

/// Verifies a cluster or a history.
pub async fn verify(args: VerifyArgs) -> Result<Exit, Failure> {
    let report = if let Some(file) = &args.judge {
        judge_kept(file)?
    } else {
        // The first signal stops the traffic, which is then checked.
        tokio::select! {
            report = verify_cluster(&args) => report?,
            Ok(signal) = second_stop() => return Ok(signal.into()),
        }
    };
    report.print(args.output);
    Ok(report.exit())
}

async fn second_stop() -> io::Result<StopSignal> {
    stop_requested().await?;
    output::note("press Ctrl-C again to exit immediately");
    stop_requested().await
}

fn judge_kept(file: &Path) -> Result<Report, Failure> {
    let name = file.display();
    let failed = |error| Failure::machine(format!("cannot read {name}"), error);
    let text = String::from_utf8(read_whole(file).map_err(failed)?);
    let text = text.map_err(|_| Failure::Failed(format!("{name} is not a text file")))?;
    let history = History::parse(&text)
        .map_err(|error| Failure::Failed(format!("{name} is not a history: {error}")))?;
    let verdict = judge(&history);
    let mut void = Vec::new();
    if verdict.counts.acknowledged == 0 {
        void.push("no write was acknowledged".to_owned());
    }
    let events = history.events;
    Ok(Report { verdict, void, notes: Vec::new(), events, kept: Some(file.to_owned()) })
}

async fn verify_cluster(args: &VerifyArgs) -> Result<Report, Failure> {
    if let Some(file) = &args.history
        && fs::symlink_metadata(file).is_ok()
    {
        let file = file.display();
        return Err(Failure::Usage(format!("{file} already exists; choose another file")));
    }
    let requests = u64::from(args.rate).saturating_mul(args.lasts.as_secs());
    if requests > REQUESTS_MAX {
        let why = format!(
            "--rate and --for allow {requests} requests, but a run may have at most \
             {REQUESTS_MAX}, because it is checked in memory"
        );
        return Err(Failure::Usage(why));
    }
    let id = format!("{:012x}", Random::from_system().next_u64() >> 16);
    let prefix = format!("{}{id}/", args.prefix);
    let longest = format!("{prefix}1000-1000000");
    longest.parse::<Key>().map_err(|error| Failure::Usage(format!("--prefix: {error}")))?;
    let client = connect(&args.urls, args.timeout)?;
    let nodes = Nodes::find(&client).await?;
    let run = Run::new(&client, &nodes, args, prefix);
    faults::allowed(&run).await?;
    let (lasts, names, prefix) = (args.lasts.as_secs(), nodes.names(), &run.prefix);
    output::note(&format!("{lasts} s of traffic to {names}, with keys that begin with {prefix}"));
    let report = observe(&run, &id).await;
    if args.keep {
        output::note(&format!("the keys are kept: bitacora list {prefix}"));
    } else {
        collect::remove_keys(&run).await;
    }
    report
}

/// Sends the traffic, reads the state of the nodes, and checks both. Saves the history if
/// `--history` is set or if something is wrong.
async fn observe(run: &Run<'_>, id: &str) -> Result<Report, Failure> {
    let log_from = Some(collect::write(run).await?);
    run.history.borrow_mut().head = Head { run: id.to_owned(), log_from, ..Head::default() };
    let default = || PathBuf::from(format!("bitacora-verify-{id}.jsonl"));
    let played = async {
        let void = traffic::play(run).await?;
        collect::write(run).await?;
        output::note("reading the keys and the logs of the nodes");
        Ok((void, collect::look(run).await?))
    };
    let (mut void, notes) = match played.await {
        Ok(played) => played,
        Err(failure) => {
            let file = run.args.history.clone().unwrap_or_else(default);
            keep(&run.history.take(), &file)?;
            output::note(&format!("the history up to this error is in {}", file.display()));
            return Err(failure);
        }
    };
    let history = run.history.take();
    output::note(&format!("checking {} operations", history.operations.len()));
    let verdict = judge(&history);
    let counts = &verdict.counts;
    for (count, what) in
        [(counts.acknowledged, "acknowledged writes"), (counts.read, "completed reads")]
    {
        if count < ENOUGH {
            void.push(format!("too little traffic: {count} {what}, at least {ENOUGH} are needed"));
        }
    }
    let kept = run.args.history.clone().or_else(|| (!verdict.holds()).then(default));
    if let Some(file) = &kept {
        keep(&history, file)?;
    }
    Ok(Report { verdict, void, notes, events: history.events, kept })
}

fn keep(history: &History, file: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::machine(format!("cannot write {}", file.display()), error);
    let mut text = String::new();
    for line in history.to_lines() {
        text.push_str(&line.map_err(io::Error::from).map_err(failed)?);
        text.push('\n');
    }
    fs::write(file, text).map_err(failed)
}
