//! `--curl`: the curl command that sends the same request.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use bitacora_client::{Client, Error, Method, Request};
use bitacora_types::{ShellCommand, read_bytes};
use bytes::Bytes;

use super::error::CliError;
use super::output;

/// The source of a request body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BodySource {
    /// These bytes.
    Inline(Bytes),
    /// The content of a file.
    File(PathBuf),
    /// Everything from stdin.
    Stdin,
}

impl BodySource {
    /// Reads the body.
    ///
    /// # Errors
    /// Fails if the file or stdin cannot be read, or has more than `max_bytes`.
    pub fn read(self, max_bytes: u64) -> Result<Bytes, CliError> {
        match self {
            Self::Inline(bytes) => Ok(bytes),
            Self::File(path) => {
                read_body(File::open(&path), &path.display().to_string(), max_bytes)
            }
            Self::Stdin => {
                if std::io::stdin().is_terminal() {
                    output::print_stderr(
                        "reading from stdin; press Ctrl-D on an empty line to finish",
                    );
                }
                read_body(Ok(std::io::stdin()), "stdin", max_bytes)
            }
        }
    }
}

fn read_body(
    source: std::io::Result<impl Read>,
    name: &str,
    max_bytes: u64,
) -> Result<Bytes, CliError> {
    let bytes = source.and_then(|source| read_bytes(source, max_bytes));
    let bytes = bytes.map_err(|error| CliError::io(format!("cannot read {name}"), error))?;
    Ok(bytes.into())
}

/// The command for a request to the first node of a client.
///
/// # Errors
/// Fails like [`curl_command_with_body`].
pub fn curl_command(request: &Request, client: &Client) -> Result<String, Error> {
    let body = request.body.clone().map(BodySource::Inline);
    curl_command_with_body(request, body.as_ref(), client)
}

/// The command for a request. A body in a file or on stdin is named and not read.
///
/// Variables stand for the token and the CA. Other users can see the arguments of a process, but
/// curl hides that of `--oauth2-bearer`.
///
/// # Errors
/// Returns [`Error::NotSent`] if a shell cannot pass one of the arguments.
pub fn curl_command_with_body(
    request: &Request,
    body: Option<&BodySource>,
    client: &Client,
) -> Result<String, Error> {
    let mut curl = ShellCommand::new("curl");
    let node = client.urls().first().map_or("", String::as_str);
    if client.credentials().ca.is_some() && node.starts_with("https://") {
        curl = curl.words(r#"--cacert "$BITACORA_CA_FILE""#);
    }
    if client.credentials().token.is_some() {
        curl = curl.words(r#"--oauth2-bearer "$BITACORA_TOKEN""#);
    }
    // Event streams are endless, so curl must not buffer them.
    let is_event_stream = request
        .headers
        .iter()
        .any(|(_, value)| value == "text/event-stream");
    if is_event_stream {
        curl = curl.words("-N");
    }
    if request.method != Method::GET {
        curl = curl.words("-X").words(request.method.as_str());
    }
    for (name, value) in &request.headers {
        curl = curl.words("-H").arg(format!("{name}: {value}"));
    }
    if let Some(body) = body {
        curl = add_body(curl, body);
    }
    let curl = curl.arg(format!("{node}{}", request.target()));
    let line = curl.line().map(str::to_owned);
    line.ok_or_else(|| Error::NotSent(curl.to_string()))
}

fn add_body(curl: ShellCommand, body: &BodySource) -> ShellCommand {
    match body {
        BodySource::Inline(bytes) if ShellCommand::is_visible(bytes) => {
            curl.words("--data-raw").arg(bytes)
        }
        BodySource::Inline(bytes) => curl.words("--data-binary @-").with_stdin(bytes),
        BodySource::File(path) if path.as_os_str() == "-" => curl.words("--data-binary @./-"),
        BodySource::File(path) => {
            let reference = [b"@", path.as_os_str().as_encoded_bytes()].concat();
            curl.words("--data-binary").arg(reference)
        }
        BodySource::Stdin => curl.words("--data-binary @-"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bitacora_client::Credentials;

    use super::*;

    fn node() -> Client {
        Client::new(["127.0.0.1:5000"], Duration::from_secs(1)).unwrap()
    }

    #[test]
    fn the_curl_line_is_the_request_that_would_be_sent() {
        let put = Request::new(Method::PUT, "/v1/kv/colour")
            .query("acks", Some("all"))
            .query("ttl", None::<&str>)
            .header("If-None-Match", Some("*"))
            .body("it's @blue");
        assert_eq!(
            curl_command(&put, &node()).unwrap(),
            "curl -X PUT -H 'If-None-Match: *' --data-raw \"it's @blue\" \
             'http://127.0.0.1:5000/v1/kv/colour?acks=all'"
        );
    }

    #[test]
    fn a_token_is_not_printed() {
        let access = Credentials {
            token: Some("bita_0".to_owned()),
            ca: None,
        };
        let node = Client::with_credentials(["127.0.0.1:5000"], Duration::from_secs(1), access);
        let line = curl_command(&Request::new(Method::GET, "/v1/kv"), &node.unwrap());
        let auth_flag = r#"--oauth2-bearer "$BITACORA_TOKEN""#;
        assert_eq!(
            line.unwrap(),
            format!("curl {auth_flag} http://127.0.0.1:5000/v1/kv")
        );
    }

    #[test]
    fn a_body_from_a_file_or_stdin_is_not_read_to_print_it() {
        let request = Request::new(Method::PUT, "/v1/kv/k");
        let line = |body| curl_command_with_body(&request, Some(&body), &node()).unwrap();
        assert!(line(BodySource::File("a b".into())).contains("--data-binary '@a b'"));
        assert!(line(BodySource::Stdin).contains("--data-binary @-"));
    }
}
