//! Options that are common to all commands that send requests to nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use bitacora_client::tools::{ResumableStream, StreamEvent, is_explicit_node_list};
use bitacora_client::{Client, Credentials, Error, Request, Response};
use bitacora_types::{Message, NodeUrl, ShellCommand, parse_duration};
use serde::de::DeserializeOwned;

use super::credentials::{named_urls, resolve_own_node, resolve_urls_and_credentials};
use super::curl::curl_command;
use super::error::CliError;
use super::exit::Exit;
use super::output::{self, OutputFormat};

/// The output format of a command that sends no request.
#[derive(Debug, Clone, clap::Args)]
pub struct OutputArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value = "table", global = true)]
    pub output: OutputFormat,
}

impl OutputArgs {
    /// Prints the document if the format is JSON, and otherwise calls `print_text`.
    pub fn print(&self, document: &serde_json::Value, print_text: impl FnOnce()) {
        match self.output {
            OutputFormat::Table => print_text(),
            OutputFormat::Json => {
                output::print_line(&document.to_string());
            }
        }
    }
}

/// The reason for a write.
#[derive(Debug, Clone, clap::Args)]
pub struct MessageArgs {
    /// Why you make this change: one line, which `bitacora log` shows
    #[arg(short, long, value_name = "TEXT")]
    message: Option<Message>,
}

impl MessageArgs {
    /// The message, if there is one.
    pub fn text(&self) -> Option<&str> {
        self.message.as_ref().map(Message::as_str)
    }

    /// Adds the message to a request.
    pub fn add_to(&self, request: Request) -> Request {
        request.header("Bitacora-Message", self.text())
    }

    /// Adds the message to a command that is printed.
    pub fn add_to_command(&self, command: ShellCommand) -> ShellCommand {
        match self.text() {
            Some(text) => command.option("--message", text),
            None => command,
        }
    }

    /// The same client, with the message in all its writes.
    pub fn add_to_client(&self, client: Client) -> Client {
        match self.text() {
            Some(text) => client.with_message(text),
            None => client,
        }
    }
}

/// A prefix as an argument, or as `--prefix` like in the commands whose argument is a key.
#[derive(Debug, Clone, clap::Args)]
pub struct PrefixArgs {
    /// Only keys with this prefix [default: all keys]
    prefix: Option<String>,
    /// The same as the argument
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    prefix_option: Option<String>,
}

impl PrefixArgs {
    /// The prefix, if there is one.
    pub fn get(&self) -> Option<&str> {
        self.prefix.as_deref().or(self.prefix_option.as_deref())
    }
}

/// The node URLs, the timeout and the output format.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Connection and output")]
pub struct ClientArgs {
    /// Comma-separated node URLs, tried in order [default: from `bitacora login`, else the nodes of
    /// `bitacora up`. A token needs a URL]
    #[arg(
        long = "url",
        env = "BITACORA_URL",
        value_name = "URL",
        value_delimiter = ','
    )]
    pub urls: Vec<String>,
    /// Request timeout, from 1ms to 60s
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    pub timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: OutputFormat,
    /// Print the request as a curl command instead of sending it
    #[arg(long)]
    pub curl: bool,
}

impl ClientArgs {
    /// Creates the client.
    ///
    /// # Errors
    /// Fails like [`build_client`].
    pub fn client(&self) -> Result<Client, Error> {
        build_client(&self.urls, self.timeout)
    }

    /// A command that is printed as the next step, like `undo 7`, for the nodes that the user has
    /// named. It repeats `BITACORA_URL`, which may have been set for this command only.
    pub fn command(&self, words: &str) -> ShellCommand {
        let command = ShellCommand::new(format!("bitacora {words}"));
        match named_urls(&self.urls).as_slice() {
            [] => command,
            urls => command.option("--url", urls.join(",")),
        }
    }

    /// Prints the command that reverts the record `index`.
    pub fn print_undo_hint(&self, index: u64) {
        let undo = self.command(&format!("undo {index}"));
        output::print_stderr(&format!("to undo: {undo}"));
    }

    /// A client for the first node only, unless the user listed several. For queries about one
    /// node, which must not fail over.
    ///
    /// # Errors
    /// Fails like [`build_client`].
    pub fn single_node_client(&self) -> Result<Client, Error> {
        let is_named = !named_urls(&self.urls).is_empty();
        // The login may be for nodes of other machines.
        let client = if is_named {
            self.client()?
        } else {
            connect(resolve_own_node()?, self.timeout)?
        };
        if is_explicit_node_list(client.urls()) {
            return Ok(client);
        }
        client.with_urls(client.urls().iter().take(1), self.timeout)
    }

    /// Prints the request as a curl command if `--curl` is set. `None`: the request must be sent.
    ///
    /// # Errors
    /// With `--curl`, fails like [`build_client`].
    pub fn print_curl_if_requested(&self, request: &Request) -> Result<Option<Exit>, Error> {
        if !self.curl {
            return Ok(None);
        }
        output::print_line(&curl_command(request, &self.client()?)?);
        Ok(Some(Exit::Ok))
    }

    /// Refuses `--curl` for a command that is not one request. `what` is like "an import".
    ///
    /// # Errors
    /// Returns [`CliError::Usage`] if `--curl` is set.
    pub fn refuse_curl(&self, what: &str) -> Result<(), CliError> {
        if !self.curl {
            return Ok(());
        }
        Err(CliError::Usage(format!(
            "{what} takes many requests, so there is no curl command for it"
        )))
    }

    /// Sends a request and prints the response, as JSON or formatted by the callback. Returns
    /// the parsed response; `None` if `--curl` is set.
    ///
    /// # Errors
    /// Fails if the client cannot be built, if the request fails, or if the response is not the
    /// JSON of a `T`.
    pub async fn send_and_print<T: DeserializeOwned>(
        &self,
        request: &Request,
        render: impl FnOnce(&T) -> String,
    ) -> Result<Option<T>, CliError> {
        if self.print_curl_if_requested(request)?.is_some() {
            return Ok(None);
        }
        let response = self.client()?.send(request).await?;
        Ok(Some(print_response(&response, self.output, render)?))
    }

    /// Follows a stream from an index until a permanent error. The callback prints a line, and
    /// returns `false` if stdout accepts no more output.
    ///
    /// # Errors
    /// Returns the first error of the stream that is not transient, or the first error of the
    /// callback.
    pub async fn follow_stream(
        &self,
        mut lines: ResumableStream,
        mut on_event: impl FnMut(StreamEvent) -> Result<bool, Error>,
    ) -> Result<Exit, CliError> {
        if let Some(exit) = self.print_curl_if_requested(&lines.request())? {
            return Ok(exit);
        }
        loop {
            match lines.next().await {
                Ok(line) => {
                    if !on_event(line)? {
                        return Ok(Exit::Ok);
                    }
                }
                // The client has printed why. The nodes may come back.
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The client for the nodes that the user has named, or else for those of the login.
///
/// # Errors
/// Returns [`Error::NotSent`] if a URL is invalid, if the saved login is corrupt, or if the
/// credentials cannot be read or are invalid.
pub fn build_client(named: &[String], timeout: Duration) -> Result<Client, Error> {
    connect(resolve_urls_and_credentials(named)?, timeout)
}

pub(crate) fn connect(
    (urls, credentials): (Vec<String>, Credentials),
    timeout: Duration,
) -> Result<Client, Error> {
    Ok(Client::with_credentials(urls, timeout, credentials)?
        .with_warning_handler(output::print_stderr))
}

/// Prints a response, as JSON or formatted by the callback. Returns the parsed response.
///
/// # Errors
/// Returns [`Error::InvalidResponse`] if the body is not the JSON of a `T`. Nothing is printed
/// then.
pub fn print_response<T: DeserializeOwned>(
    response: &Response,
    format: OutputFormat,
    render: impl FnOnce(&T) -> String,
) -> Result<T, Error> {
    let parsed = response.json()?;
    match format {
        OutputFormat::Json => output::print_line(response.text().trim_end()),
        OutputFormat::Table => output::print_line(&render(&parsed)),
    };
    Ok(parsed)
}

/// Parses the URL that a node has for other nodes. `http://` may be left out.
///
/// # Errors
/// Fails if the text is not a valid [`NodeUrl`].
pub fn parse_url(text: &str) -> Result<NodeUrl, String> {
    let text = text.trim();
    let full = if text.contains("://") {
        text.to_owned()
    } else {
        format!("http://{text}")
    };
    full.parse()
        .map_err(|error: bitacora_types::ValidationError| error.to_string())
}

/// Parses a timeout within the limits of the server.
///
/// # Errors
/// Fails unless the text is a duration from 1 ms to 60 s.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_duration_within(text, Duration::from_millis(1)..=Duration::from_mins(1))
}

/// Parses a duration within limits.
///
/// # Errors
/// Fails if the text is not a duration, or is outside of `limits`.
pub fn parse_duration_within(
    text: &str,
    limits: RangeInclusive<Duration>,
) -> Result<Duration, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    if limits.contains(&duration) {
        return Ok(duration);
    }
    Err(format!(
        "expected {:?} to {:?}, found {text}",
        limits.start(),
        limits.end()
    ))
}

/// Parses `--acks`.
///
/// # Errors
/// Fails unless the text is `quorum`, `all` or a positive number.
pub fn parse_acks(text: &str) -> Result<String, String> {
    let word = text.trim().to_ascii_lowercase();
    let is_count = word.parse::<u32>().is_ok_and(|count| count > 0);
    if is_count || matches!(word.as_str(), "quorum" | "all") {
        return Ok(word);
    }
    Err(format!(
        "expected quorum, all or a number of nodes, found {text:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_leave_out_its_scheme() {
        assert_eq!(
            parse_url("localhost:5001").unwrap().as_str(),
            "http://localhost:5001"
        );
        assert_eq!(
            parse_url("https://localhost:5001"),
            parse_url("localhost:5001")
        );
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
