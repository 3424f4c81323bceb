//! `bitacora erase`: removes the former values of one key from the history.

use std::io::{self, IsTerminal};
use std::time::Duration;

use bitacora_api_types::{Cluster, ClusterMember, ErasurePlan, Page, Receipt};
use bitacora_client::{Client, Error, Method, Request};
use bitacora_types::Key;
use itertools::Itertools;
use tokio::time::{Instant, sleep};

use super::confirm::confirm;
use super::error::CliError;
use super::exit::Exit;
use super::kv::WriteArgs;
use super::log::{history_path, last_change};
use super::output::{self, escape};

/// Longer than a node keeps its log for a backup folder that fails.
const WAIT_MAX: Duration = Duration::from_secs(90);
/// After this time, nodes that are down are no longer waited for, and the wait is explained.
const PATIENCE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `bitacora erase`.
#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    /// The key, which need not exist any more
    key: Key,
    /// Do not ask. Required without a terminal
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    write: WriteArgs,
}

/// Erases the former values of a key, after a confirmation, and waits for the files of the nodes.
/// It also erases an unknown key, whose values may still be in files, but then ends with
/// [`Exit::NotFound`].
///
/// # Errors
/// Fails if it cannot ask for confirmation or the user declines, or if a request fails, for example
/// because the token lacks the right `admin`.
pub async fn erase(EraseArgs { key, yes, write }: EraseArgs) -> Result<Exit, CliError> {
    let name = key.to_string_lossy();
    let request = Request::new(Method::DELETE, history_path(&key)?);
    if write.client.curl {
        write.send(request, None, |_| None).await?;
        return Ok(Exit::Ok);
    }
    if !yes && !io::stdin().is_terminal() {
        let reason = "there is no terminal to ask on: pass --yes. An erasure cannot be undone";
        return Err(CliError::Usage(reason.to_owned()));
    }

    let client = write.client.client()?;
    let exit = print_limits(&key, &write).await?;
    let dry_run = request.clone().query("dry_run", Some(true));
    print_equal_keys(&client, &dry_run.timeout(write.client.timeout)).await?;
    if !yes {
        confirm(&format!("Erase the former values of {name:?} for ever?"))?;
    }
    let effect = |_: &Receipt| match exit {
        Exit::NotFound => Some(format!(
            "an erasure of the unknown key {name:?} is recorded"
        )),
        _ => Some(format!("the former values of {name:?} are erased")),
    };
    if let Some(receipt) = write.send(request, None, effect).await? {
        match wait_for_nodes(&client, receipt.index).await {
            Ok(cluster) => print_progress(&cluster, receipt.index),
            Err(error) => output::print_stderr(&format!(
                "bitacora: cannot tell which nodes have finished: {error}. Each logs values_erased \
                 when it has"
            )),
        }
    }
    Ok(exit)
}

/// Says what the erasure leaves alone, and returns the status with which the command should end.
async fn print_limits(key: &Key, write: &WriteArgs) -> Result<Exit, CliError> {
    let name = key.to_string_lossy();
    let request = Request::new(Method::GET, "/v1/kv")
        .query("key", Some(&name))
        .timeout(write.client.timeout);
    let page: Page = write.client.client()?.send(&request).await?.json()?;
    if !page.items.is_empty() {
        output::print_stderr(&format!(
            "the current value stays. To erase it too, overwrite it or delete it first: {}",
            write.client.command("del").operands(&[key.as_bytes()])
        ));
    } else if last_change(key, &write.client).await?.is_none() {
        output::print_stderr(&format!(
            "bitacora: {name:?} does not exist, and the history shows no change of it. Check the \
             name: erase takes one key, not a prefix"
        ));
        return Ok(Exit::NotFound);
    }
    Ok(Exit::Ok)
}

async fn print_equal_keys(client: &Client, dry_run: &Request) -> Result<(), Error> {
    let plan: ErasurePlan = match client.send(dry_run).await {
        Ok(response) => response.json()?,
        // A slow or damaged disk must not keep a secret from being erased.
        Err(Error::Refused { problem, .. }) if problem.status >= 500 => {
            let reason = &problem.detail;
            output::print_stderr(&format!(
                "bitacora: cannot tell whether other keys have these values: {reason}"
            ));
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    if plan.equal_keys.is_empty() {
        return Ok(());
    }
    let keys = plan
        .equal_keys
        .iter()
        .map(|key| format!("{key:?}"))
        .join(", ");
    let more = match plan.more_equal_keys {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    output::print_stderr_verbatim(&format!(
        "bitacora: one of these values is also the current value of {keys}{more}, and stays there"
    ));
    Ok(())
}

fn has_finished(member: &ClusterMember, index: u64) -> bool {
    let progress = member.erasure.as_ref();
    progress.is_some_and(|progress| progress.index >= index)
}

/// The cluster when the files of its nodes follow the erasure at `index`, or when the wait ends.
async fn wait_for_nodes(client: &Client, index: u64) -> Result<Cluster, Error> {
    let started = Instant::now();
    let mut is_explained = false;
    loop {
        let response = client.send(&Request::new(Method::GET, "/v1/cluster")).await;
        let cluster: Cluster = match response {
            // Nodes that restart go on.
            Err(error)
                if !matches!(error, Error::Refused { .. }) && started.elapsed() < WAIT_MAX =>
            {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            response => response?.json()?,
        };
        let is_late = started.elapsed() >= PATIENCE;
        let is_awaited = |member: &&ClusterMember| {
            let is_down = is_late && member.reachable == Some(false);
            !is_down && !has_finished(member, index)
        };
        let awaited = cluster.members.iter().filter(is_awaited);
        let names = awaited.map(|member| escape(&member.name)).join(", ");
        if names.is_empty() || started.elapsed() >= WAIT_MAX {
            return Ok(cluster);
        }
        if is_late && !is_explained {
            is_explained = true;
            output::print_stderr(&format!(
                "waiting up to {} s for the files of {names}. The nodes go on without this command",
                WAIT_MAX.as_secs()
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn print_progress(cluster: &Cluster, index: u64) {
    let members = cluster.members.iter();
    let (finished, unfinished): (Vec<_>, Vec<_>) =
        members.partition(|member| has_finished(member, index));
    let names = |members: &[&ClusterMember]| members.iter().map(|it| escape(&it.name)).join(", ");
    if !finished.is_empty() {
        output::print_stderr(&format!("gone from the files of {}", names(&finished)));
    }
    if !unfinished.is_empty() {
        output::print_stderr(&format!(
            "bitacora: not finished: {}. A node goes on when it runs, and then logs values_erased",
            names(&unfinished)
        ));
    }
    for member in finished {
        for file in member.erasure.iter().flat_map(|it| &it.unerased_files) {
            output::print_stderr_verbatim(&escape(&format!(
                "bitacora: on {}, {file} may still have the values. Delete it",
                member.name
            )));
        }
    }
    match cluster.generations_before_erasure {
        None => output::print_stderr("backups from before now keep the values"),
        Some(0) => {}
        Some(count) => output::print_stderr(&format!(
            "{} in the backup folder may still have the values. `bitacora backup erase FOLDER` \
             deletes them, once the leader has written the next full backup",
            output::count(count, "generation")
        )),
    }
}
