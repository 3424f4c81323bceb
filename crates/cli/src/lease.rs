//! `bitacora lease`: grants, renews, revokes and lists leases.

use bitacora_client::lease::{Lease, PATH, grant, keep, revoke};
use bitacora_client::{Method, Request};
use bitacora_types::LeaseId;
use serde::Deserialize;

use super::exit::Exit;
use super::failure::Failure;
use super::options::ClientArgs;
use super::output::{self, Format};

/// `bitacora lease`.
#[derive(Debug, clap::Args)]
pub struct LeaseArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Grant a lease and print its id
    ///
    /// Example: bitacora lease grant 30s
    Grant {
        /// Time to live without a keep-alive: 1s to 365 days
        ttl: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Renew a lease, resetting its TTL
    Keep {
        /// The id of the lease
        lease: LeaseId,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// The id of the lease
        lease: LeaseId,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List leases and their remaining TTL
    List(ClientArgs),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Leases {
    leases: Vec<Lease>,
    next_cursor: Option<String>,
}

/// Runs the chosen subcommand.
pub async fn lease(args: LeaseArgs) -> Result<Exit, Failure> {
    let (request, client) = match args.verb {
        Verb::Grant { ttl, client } => (grant(&ttl), client),
        Verb::Keep { lease, client } => (keep(&lease.to_string()), client),
        Verb::Revoke { lease, client } => (revoke(&lease.to_string()), client),
        Verb::List(client) => return list(client).await,
    };
    let request = request.timeout(client.timeout);
    client.ask(&request, |lease: &Lease| lease.id.clone()).await?;
    Ok(Exit::Ok)
}

async fn list(client: ClientArgs) -> Result<Exit, Failure> {
    let (asked, mut cursor, mut rows) = (client.client()?, None, Vec::new());
    loop {
        let request = Request::new(Method::GET, PATH).query("cursor", cursor);
        let request = request.timeout(client.timeout);
        if let Some(exit) = client.printed_as_curl(&request)? {
            return Ok(exit);
        }
        let answer = asked.send(&request).await?;
        let page: Leases = answer.json()?;
        if client.output == Format::Json {
            output::line(answer.text().trim_end());
        }
        let row = |it: Lease| vec![it.id, seconds(it.ttl_ms), seconds(it.left_ms)];
        rows.extend(page.leases.into_iter().map(row));
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    if client.output == Format::Table {
        output::line(&output::table(&["LEASE", "TTL", "LEFT"], &rows));
    }
    Ok(Exit::Ok)
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}
