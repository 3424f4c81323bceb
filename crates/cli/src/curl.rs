//! `--curl`: the curl command that sends the same request.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use bitacora_client::{Client, Method, Request};
use bitacora_types::BODY_MAX_BYTES;
use bytes::Bytes;

use super::error::CliError;
use super::output::{self, shell_quote};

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
    /// Fails if the file or stdin cannot be read, or has more bytes than a node accepts.
    pub fn read(self) -> Result<Bytes, CliError> {
        match self {
            Self::Inline(bytes) => Ok(bytes),
            Self::File(path) => read_body(File::open(&path), &path.display().to_string()),
            Self::Stdin => {
                if std::io::stdin().is_terminal() {
                    output::print_stderr(
                        "reading from stdin; press Ctrl-D on an empty line to finish",
                    );
                }
                read_body(Ok(std::io::stdin()), "stdin")
            }
        }
    }
}

fn read_body(source: std::io::Result<impl Read>, name: &str) -> Result<Bytes, CliError> {
    let mut bytes = Vec::new();
    source
        .and_then(|source| source.take(BODY_MAX_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| CliError::io(format!("cannot read {name}"), error))?;
    if bytes.len() as u64 > BODY_MAX_BYTES {
        let reason = format!("{name} has more than {BODY_MAX_BYTES} bytes, which no node accepts");
        return Err(CliError::Other(reason));
    }
    Ok(bytes.into())
}

/// The command for a request to the first node of a client.
pub fn curl_command(request: &Request, client: &Client) -> String {
    let body = request.body.clone().map(BodySource::Inline);
    curl_command_with_body(request, body.as_ref(), client)
}

/// The command for a request. A body in a file or on stdin is named and not read.
///
/// Variables stand for the token and the CA. Other users can see the arguments of a process, but
/// curl hides that of `--oauth2-bearer`.
pub fn curl_command_with_body(
    request: &Request,
    body: Option<&BodySource>,
    client: &Client,
) -> String {
    let mut words = vec!["curl".to_owned()];
    let node = client.urls().first().map_or("", String::as_str);
    if client.credentials().ca.is_some() && node.starts_with("https://") {
        words.push(r#"--cacert "$BITACORA_CA_FILE""#.to_owned());
    }
    if client.credentials().token.is_some() {
        words.push(r#"--oauth2-bearer "$BITACORA_TOKEN""#.to_owned());
    }
    // Event streams are endless, so curl must not buffer them.
    let is_event_stream = request
        .headers
        .iter()
        .any(|(_, value)| value == "text/event-stream");
    if is_event_stream {
        words.push("-N".to_owned());
    }
    if request.method != Method::GET {
        words.push(format!("-X {}", request.method.as_str()));
    }
    for (name, value) in &request.headers {
        words.push(format!("-H {}", shell_quote(&format!("{name}: {value}"))));
    }
    words.extend(body.map(body_option));
    words.push(shell_quote(&format!("{node}{}", request.target())));
    words.join(" ")
}

/// The option with which curl sends this body.
fn body_option(body: &BodySource) -> String {
    match body {
        BodySource::Inline(bytes) => {
            let text = String::from_utf8_lossy(bytes);
            format!("--data-raw {}", shell_quote(&text))
        }
        BodySource::File(path) => {
            let reference = format!("@{}", path.display());
            format!("--data-binary {}", shell_quote(&reference))
        }
        BodySource::Stdin => "--data-binary @-".to_owned(),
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
            curl_command(&put, &node()),
            "curl -X PUT -H 'If-None-Match: *' --data-raw 'it'\\''s @blue' \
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
            line,
            format!("curl {auth_flag} http://127.0.0.1:5000/v1/kv")
        );
    }

    #[test]
    fn a_body_from_a_file_or_stdin_is_not_read_to_print_it() {
        let request = Request::new(Method::PUT, "/v1/kv/k");
        let line = |body| curl_command_with_body(&request, Some(&body), &node());
        assert!(line(BodySource::File("a b".into())).contains("--data-binary '@a b'"));
        assert!(line(BodySource::Stdin).contains("--data-binary @-"));
    }
}
