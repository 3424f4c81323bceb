//! `bitacora lease`: grants, renews, revokes and lists leases.

use bitacora_api_types::Leases;
use bitacora_client::lease::{Lease, PATH, grant, keep_alive, revoke};
use bitacora_client::{Method, Request};
use bitacora_types::LeaseId;

use super::error::CliError;
use super::exit::Exit;
use super::options::ClientArgs;
use super::output::{self, OutputFormat};

/// `bitacora lease`.
#[derive(Debug, clap::Args)]
pub struct LeaseArgs {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(Debug, clap::Subcommand)]
enum LeaseCommand {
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

/// Runs the chosen subcommand.
///
/// # Errors
/// Fails if a request fails, for example because the lease has expired.
pub async fn lease(args: LeaseArgs) -> Result<Exit, CliError> {
    let (request, client) = match args.command {
        LeaseCommand::Grant { ttl, client } => (grant(&ttl), client),
        LeaseCommand::Keep { lease, client } => (keep_alive(&lease.to_string()), client),
        LeaseCommand::Revoke { lease, client } => (revoke(&lease.to_string()), client),
        LeaseCommand::List(client) => return list(client).await,
    };
    let request = request.timeout(client.timeout);
    client
        .send_and_print(&request, |lease: &Lease| lease.id.clone())
        .await?;
    Ok(Exit::Ok)
}

async fn list(client: ClientArgs) -> Result<Exit, CliError> {
    let http = client.client()?;
    let mut cursor = None;
    let mut rows = Vec::new();
    loop {
        let request = Request::new(Method::GET, PATH).query("cursor", cursor);
        let request = request.timeout(client.timeout);
        if let Some(exit) = client.print_curl_if_requested(&request)? {
            return Ok(exit);
        }
        let response = http.send(&request).await?;
        let page: Leases = response.json()?;
        if client.output == OutputFormat::Json {
            output::print_line(response.text().trim_end());
        }
        let row = |lease: Lease| {
            vec![
                lease.id,
                format_seconds(lease.ttl_ms),
                format_seconds(lease.remaining_ms),
            ]
        };
        rows.extend(page.leases.into_iter().map(row));
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    if client.output == OutputFormat::Table {
        output::print_line(&output::format_table(&["LEASE", "TTL", "REMAINING"], &rows));
    }
    Ok(Exit::Ok)
}

fn format_seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}
