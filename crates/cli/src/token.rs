//! `bitacora token`: creates, generates, lists, renews, rotates and revokes client tokens.

use bitacora_api_types::{CreatedToken, Token, TokenPrefix, Tokens};
use bitacora_client::{Method, Request, RequestKind};
use bitacora_os::Os;
use bitacora_security::token::TokenText;
use bitacora_types::{TokenId, TokenName};
use serde_json::{Value as Json, json};

use super::error::CliError;
use super::exit::Exit;
use super::options::{ClientArgs, MessageArgs};
use super::output::{self, OutputFormat, escape_and_truncate, or_dash};

/// The path of all tokens.
const PATH: &str = "/v1/tokens";
/// A longer prefix is truncated when it is shown.
const PREFIX_CHARS_SHOWN: usize = 60;

/// `bitacora token`.
#[derive(Debug, clap::Args)]
pub struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, clap::Subcommand)]
enum TokenCommand {
    /// Create a token and print it. It is shown only once
    ///
    /// Example: bitacora token create ci --read shared/ --write app/ --ttl 30d
    Create(CreateArgs),
    /// Print a random token for a credentials file. Needs no cluster
    ///
    /// It becomes valid when the nodes declare it with --credentials-file.
    ///
    /// Example: bitacora token generate > web.token
    Generate {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
    /// List tokens and their rights
    ///
    /// Example: bitacora token list
    List(ClientArgs),
    /// Extend the life of a token. Its clients need no change
    ///
    /// Example: bitacora token renew ci
    Renew(RenewArgs),
    /// Replace a token by one with the same name and rights, and print it
    ///
    /// The old token stays valid for the grace period, so that its clients can get the new one.
    ///
    /// Example: bitacora token rotate ci --grace 1h
    Rotate {
        #[command(flatten)]
        new: RenewArgs,
        /// How long the old token stays valid, unless it expires earlier [default: 24h]
        #[arg(long, value_name = "DURATION")]
        grace: Option<String>,
    },
    /// Accept a token that was made anonymously
    ///
    /// A node that requires tokens refuses those that a client without the right admin has made
    /// while the cluster was open. Keep only tokens that you know.
    ///
    /// Example: bitacora token keep ci
    Keep {
        /// The name of the token
        name: TokenName,
        #[command(flatten)]
        message: MessageArgs,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Revoke all tokens with this name immediately
    ///
    /// Example: bitacora token revoke ci
    Revoke {
        /// The name of the token
        name: TokenName,
        #[command(flatten)]
        message: MessageArgs,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show the current token and its rights
    ///
    /// Example: bitacora token whoami
    Whoami(ClientArgs),
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    /// Name of the token, recorded in the log with each write
    name: TokenName,
    #[command(flatten)]
    rights: RightsArgs,
    /// Lifetime of the token, e.g. 12h or 30d, at most 365 days [default: 90d]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, clap::Args)]
struct RenewArgs {
    /// The name of the token
    name: TokenName,
    /// Lifetime from now on, at most 365d [default: the lifetime that the token has got before]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct RightsArgs {
    /// Grant read access to keys with this prefix ('' for all keys). May be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_granted_prefix)]
    read: Vec<String>,
    /// Grant write access to keys with this prefix. Does not imply read access. May be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_granted_prefix)]
    write: Vec<String>,
    /// Grant access to metrics and cluster status
    #[arg(long)]
    metrics: bool,
    /// Grant all rights
    #[arg(long)]
    admin: bool,
}

/// Refuses a prefix in the form in which rights are displayed, because it would match no key.
fn parse_granted_prefix(prefix: &str) -> Result<String, String> {
    if prefix.ends_with('*') {
        let meant = prefix.trim_end_matches('*');
        return Err(format!("* is not a wildcard: write '{meant}'"));
    }
    Ok(prefix.to_owned())
}

/// Runs the chosen subcommand.
///
/// # Errors
/// Fails if a request fails, or if no random token can be generated.
pub async fn token(args: TokenArgs) -> Result<Exit, CliError> {
    match args.command {
        TokenCommand::Create(args) => create(args).await?,
        TokenCommand::Generate { output } => generate(output)?,
        TokenCommand::List(client) => {
            let request = Request::new(Method::GET, PATH).timeout(client.timeout);
            client
                .send_and_print(&request, |list: &Tokens| table(&list.tokens))
                .await?;
        }
        TokenCommand::Renew(args) => renew(args).await?,
        TokenCommand::Rotate { new, grace } => rotate(new, grace).await?,
        TokenCommand::Keep {
            name,
            message,
            client,
        } => {
            let request = post(&format!("{PATH}/{name}/keep"), &json!({}), &client);
            client
                .send_and_print(&message.add_to(request), describe)
                .await?;
        }
        TokenCommand::Revoke {
            name,
            message,
            client,
        } => revoke(&name, &message, &client).await?,
        TokenCommand::Whoami(client) => {
            client.send_and_print(&whoami_request(), describe).await?;
        }
    }
    Ok(Exit::Ok)
}

fn generate(format: OutputFormat) -> Result<(), CliError> {
    let id = TokenId::declared(Os::system().random.next_u64());
    let token =
        TokenText::generate(id.get()).map_err(|error| CliError::Other(error.to_string()))?;
    match format {
        OutputFormat::Json => output::print_line(&json!({"token": token.as_str()}).to_string()),
        OutputFormat::Table => output::print_line(token.as_str()),
    };
    Ok(())
}

/// The request for a description of the client's token.
pub(super) fn whoami_request() -> Request {
    Request::new(Method::GET, "/v1/token")
}

async fn create(args: CreateArgs) -> Result<(), CliError> {
    let RightsArgs {
        read,
        write,
        metrics,
        admin,
    } = args.rights;
    let body = json!({
        "name": args.name.as_str(), "read": read, "write": write, "metrics": metrics,
        "admin": admin, "ttl": args.ttl,
    });
    let request = args.message.add_to(post(PATH, &body, &args.client));
    issue(&request, &args.client).await
}

async fn renew(args: RenewArgs) -> Result<(), CliError> {
    let path = format!("{PATH}/{}/renew", args.name);
    let body = json!({"ttl": args.ttl});
    let request = args.message.add_to(post(&path, &body, &args.client));
    args.client.send_and_print(&request, describe).await?;
    Ok(())
}

async fn rotate(args: RenewArgs, grace: Option<String>) -> Result<(), CliError> {
    let client = &args.client;
    let path = format!("{PATH}/{}/rotate", args.name);
    let body = json!({"ttl": args.ttl, "grace": grace});
    let request = args.message.add_to(post(&path, &body, client));
    issue(&request, client).await?;
    if !client.curl && client.output == OutputFormat::Table {
        let list = client.command("token list");
        output::print_stderr(&format!("`{list}` shows when the old token expires"));
    }
    Ok(())
}

async fn revoke(
    name: &TokenName,
    message: &MessageArgs,
    client: &ClientArgs,
) -> Result<(), CliError> {
    let request = message
        .add_to(Request::new(Method::DELETE, format!("{PATH}/{name}")))
        .with_kind(RequestKind::Token)
        .timeout(client.timeout);
    client
        .send_and_print(&request, |_: &Token| format!("{name} revoked"))
        .await?;
    Ok(())
}

fn post(path: &str, body: &Json, client: &ClientArgs) -> Request {
    Request::new(Method::POST, path)
        .with_kind(RequestKind::Token)
        .header("Content-Type", Some("application/json"))
        .timeout(client.timeout)
        .body(body.to_string())
}

/// Sends a request whose response has a new token, and prints the token.
async fn issue(request: &Request, client: &ClientArgs) -> Result<(), CliError> {
    let created = client
        .send_and_print(request, |created: &CreatedToken| created.token.clone())
        .await?;
    if let Some(created) = created
        && client.output == OutputFormat::Table
    {
        output::print_stderr(&format!(
            "{}. The token is not shown again. Give it to a program as BITACORA_TOKEN, or to a \
             person for `bitacora login`",
            describe(&created.details)
        ));
    }
    Ok(())
}

/// The name, and what the token allows.
pub(super) fn describe(token: &Token) -> String {
    let Some(name) = &token.name else {
        return "these nodes need no token: everybody may do everything".to_owned();
    };
    let deadline = token
        .expires_ms
        .map(|ms| format!(" until {}", output::format_utc(ms)));
    format!(
        "{name} may {}{}",
        describe_rights(token),
        deadline.unwrap_or_default()
    )
}

/// The words that follow "may".
pub(super) fn describe_rights(token: &Token) -> String {
    if token.admin {
        return "do everything".to_owned();
    }
    let mut rights = Vec::new();
    for (verb, prefixes) in [("read", &token.read), ("change", &token.write)] {
        if let Some(prefixes @ [_, ..]) = prefixes.as_deref() {
            rights.push(format!("{verb} {}", format_prefixes(prefixes)));
        }
    }
    if token.metrics == Some(true) {
        rights.push("read metrics".to_owned());
    }
    if rights.is_empty() {
        return "do nothing".to_owned();
    }
    rights.join(", ")
}

fn row(token: &Token) -> Vec<String> {
    let mut flags = Vec::new();
    if token.metrics == Some(true) {
        flags.push("metrics");
    }
    if token.admin {
        flags.push("admin");
    }
    if token.suspended == Some(true) {
        flags.push("suspended");
    }
    let cell = |text: String| {
        if text.is_empty() {
            "-".to_owned()
        } else {
            text
        }
    };
    vec![
        or_dash(token.name.as_ref()),
        cell(format_prefixes(token.read.as_deref().unwrap_or_default())),
        cell(format_prefixes(token.write.as_deref().unwrap_or_default())),
        cell(flags.join(", ")),
        or_dash(token.expires_ms.map(output::format_utc)),
        match (&token.created_by, &token.kept_by) {
            (Some(maker), Some(keeper)) => format!("{maker}, kept by {keeper}"),
            (maker, _) => or_dash(maker.as_ref()),
        },
    ]
}

/// Prefixes with a star for the rest of the key.
fn format_prefixes(prefixes: &[TokenPrefix]) -> String {
    let text = |prefix: &TokenPrefix| {
        let text = match prefix {
            TokenPrefix::Text(text) => text.clone(),
            TokenPrefix::Bytes { .. } => json!(prefix).to_string(),
        };
        format!("{}*", escape_and_truncate(&text, PREFIX_CHARS_SHOWN))
    };
    prefixes.iter().map(text).collect::<Vec<_>>().join(", ")
}

fn table(tokens: &[Token]) -> String {
    let rows: Vec<_> = tokens.iter().map(row).collect();
    output::format_table(
        &["NAME", "READ", "WRITE", "ALSO", "EXPIRES", "MADE BY"],
        &rows,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_description_lists_rights() {
        let of = |json: Json| serde_json::from_value::<Token>(json).unwrap();
        let ci = of(json!({
            "name": "ci", "read": ["", {"base64": "/w=="}], "write": ["app/"], "metrics": true,
            "admin": false, "expires_ms": 0, "created_index": 7,
        }));
        assert_eq!(
            describe(&ci),
            "ci may read *, {\"base64\":\"/w==\"}*, change app/*, read metrics until \
             1970-01-01 00:00:00Z"
        );
        let admin = of(json!({"name": "admin", "admin": true}));
        assert_eq!(describe(&admin), "admin may do everything");
        assert!(describe(&of(json!({"name": null, "admin": true}))).contains("need no token"));
        assert_eq!(
            table(&[admin]),
            "NAME   READ  WRITE  ALSO   EXPIRES  MADE BY\nadmin  -     -      admin  -        -"
        );
    }
}
