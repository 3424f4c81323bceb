//! Options that are common to all commands that send requests to nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use bitacora_client::tools::{LOCAL_NODES, Line, Lines, are_chosen};
use bitacora_client::{Answer, Client, Error, Request};
use bitacora_types::{NodeUrl, parse_duration};
use serde::de::DeserializeOwned;

use super::curl::curl;
use super::exit::Exit;
use super::failure::Failure;
use super::login;
use super::output::{self, Format};

/// The node URLs, the timeout and the output format.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Connection and output")]
pub struct ClientArgs {
    /// Comma-separated node URLs, tried in order [default: from `bitacora login`, else the nodes of
    /// `bitacora up`]
    #[arg(long = "url", env = "BITACORA_URL", value_name = "URL", value_delimiter = ',')]
    pub urls: Vec<String>,
    /// Request timeout, from 1ms to 60s
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
    /// Print the request as a curl command instead of sending it
    #[arg(long)]
    pub curl: bool,
}

impl ClientArgs {
    /// Creates the client.
    pub fn client(&self) -> Result<Client, Error> {
        connect(&self.urls, self.timeout)
    }

    /// A client for the first node only, unless the user listed several. For queries about one
    /// node, which must not fail over.
    pub fn client_of_one(&self) -> Result<Client, Error> {
        let is_named = self.urls.iter().any(|url| !url.is_empty());
        // The login may be for nodes of other machines.
        let here = LOCAL_NODES.split(',').take(1).map(str::to_owned).collect();
        let named = if is_named { self.urls.clone() } else { here };
        let client = connect(&named, self.timeout)?;
        if are_chosen(client.urls()) {
            return Ok(client);
        }
        client.at(client.urls().iter().take(1), self.timeout)
    }

    /// Prints the request as a curl command if `--curl` is set. `None`: the request must be sent.
    pub fn printed_as_curl(&self, request: &Request) -> Result<Option<Exit>, Error> {
        if !self.curl {
            return Ok(None);
        }
        output::line(&curl(request, &self.client()?));
        Ok(Some(Exit::Ok))
    }

    /// Sends a request and prints the response, as JSON or formatted by the callback. Returns
    /// the parsed response; `None` if `--curl` is set.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        request: &Request,
        told: impl FnOnce(&T) -> String,
    ) -> Result<Option<T>, Failure> {
        if self.printed_as_curl(request)?.is_some() {
            return Ok(None);
        }
        let answer = self.client()?.send(request).await?;
        Ok(Some(show(&answer, self.output, told)?))
    }

    /// Follows a stream from an index until a permanent error. The callback prints a line, and
    /// returns `false` if stdout accepts no more output.
    pub async fn follow(
        &self,
        request: Request,
        from: Option<u64>,
        mut show: impl FnMut(Line) -> Result<bool, Error>,
    ) -> Result<Exit, Failure> {
        let mut lines = Lines::new(self.client()?, request, from);
        if let Some(exit) = self.printed_as_curl(&lines.request())? {
            return Ok(exit);
        }
        loop {
            match lines.next().await {
                Ok(line) => {
                    if !show(line)? {
                        return Ok(Exit::Ok);
                    }
                }
                // The client has printed why. The nodes may come back.
                Err(error) if error.may_pass() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The client for the nodes that the user has named, or else for those of the login.
pub fn connect(named: &[String], timeout: Duration) -> Result<Client, Error> {
    let (urls, access) = login::find(named)?;
    Ok(Client::with_access(urls, timeout, access)?.with_notes(output::note))
}

/// Prints a response, as JSON or formatted by the callback. Returns the parsed response.
pub fn show<T: DeserializeOwned>(
    answer: &Answer,
    format: Format,
    told: impl FnOnce(&T) -> String,
) -> Result<T, Error> {
    let parsed = answer.json()?;
    match format {
        Format::Json => output::line(answer.text().trim_end()),
        Format::Table => output::line(&told(&parsed)),
    };
    Ok(parsed)
}

/// Parses the URL that a node has for other nodes. `http://` may be left out.
pub fn parse_url(text: &str) -> Result<NodeUrl, String> {
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    full.parse().map_err(|error: bitacora_types::Invalid| error.to_string())
}

/// Parses a timeout within the limits of the server.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_within(text, Duration::from_millis(1)..=Duration::from_mins(1))
}

/// Parses a duration within limits.
pub fn parse_within(text: &str, limits: RangeInclusive<Duration>) -> Result<Duration, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    if limits.contains(&duration) {
        return Ok(duration);
    }
    Err(format!("expected {:?} to {:?}, found {text}", limits.start(), limits.end()))
}

/// Parses `--acks`.
pub fn parse_acks(text: &str) -> Result<String, String> {
    let number = text.parse::<u32>().is_ok_and(|number| number > 0);
    if number || matches!(text, "quorum" | "all") {
        return Ok(text.to_owned());
    }
    Err(format!("expected quorum, all or a number of nodes, found {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_leave_out_its_scheme() {
        assert_eq!(parse_url("localhost:5001").unwrap().as_str(), "http://localhost:5001");
        assert!(parse_url("https://localhost:5001").unwrap_err().contains("http://"));
    }

    #[test]
    fn a_timeout_is_one_that_the_server_accepts() {
        assert_eq!(parse_timeout("60s"), Ok(Duration::from_mins(1)));
        for wrong in ["0ms", "61s", "5"] {
            assert!(parse_timeout(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn acks_is_a_word_or_a_number_of_nodes() {
        for right in ["quorum", "all", "1", "3"] {
            assert_eq!(parse_acks(right).as_deref(), Ok(right));
        }
        for wrong in ["", "0", "-1", "most"] {
            assert!(parse_acks(wrong).is_err(), "{wrong}");
        }
    }
}
