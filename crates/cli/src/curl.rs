//! `--curl`: the curl command that sends the same request.

use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use bitacora_client::{Client, Method, Request};
use bitacora_os::disk::read_whole;
use bytes::Bytes;

use super::failure::Failure;
use super::output;

/// The source of a request body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// These bytes.
    Inline(Bytes),
    /// The content of a file.
    File(PathBuf),
    /// Everything from stdin.
    Stdin,
}

impl Body {
    /// Parses a value argument: `-` is stdin, `@FILE` is a file, anything else is the value itself.
    pub fn parse(text: &str) -> Self {
        match text.strip_prefix('@') {
            Some(path) => Self::File(PathBuf::from(path)),
            None if text == "-" => Self::Stdin,
            None => Self::Inline(Bytes::copy_from_slice(text.as_bytes())),
        }
    }

    /// Reads the body.
    pub fn read(self) -> Result<Bytes, Failure> {
        match self {
            Self::Inline(bytes) => Ok(bytes),
            Self::File(path) => read_whole(&path).map(Bytes::from).map_err(|error| {
                Failure::machine(format!("cannot read {}", path.display()), error)
            }),
            Self::Stdin => {
                if std::io::stdin().is_terminal() {
                    output::note("reading from stdin; press Ctrl-D on an empty line to finish");
                }
                let mut bytes = Vec::new();
                std::io::stdin()
                    .read_to_end(&mut bytes)
                    .map_err(|error| Failure::machine("cannot read stdin", error))?;
                Ok(bytes.into())
            }
        }
    }
}

/// The command for a request to the first node of a client.
pub fn curl(request: &Request, client: &Client) -> String {
    let body = request.body.clone().map(Body::Inline);
    curl_with(request, body.as_ref(), client)
}

/// The command for a request. A body in a file or on stdin is named and not read. Variables stand
/// for the token and the CA. Other users see the arguments of a process, but curl hides this one.
pub fn curl_with(request: &Request, body: Option<&Body>, client: &Client) -> String {
    let mut words = vec!["curl".to_owned()];
    let node = client.urls().first().map_or("", String::as_str);
    if client.access().ca.is_some() && node.starts_with("https://") {
        words.push(r#"--cacert "$BITACORA_CA_FILE""#.to_owned());
    }
    if client.access().token.is_some() {
        words.push(r#"--oauth2-bearer "$BITACORA_TOKEN""#.to_owned());
    }
    // Event streams are endless, so curl must not buffer them.
    if request.headers.iter().any(|(_, value)| value == "text/event-stream") {
        words.push("-N".to_owned());
    }
    if request.method != Method::GET {
        words.push(format!("-X {}", request.method.as_str()));
    }
    for (name, value) in &request.headers {
        words.push(format!("-H {}", quoted(&format!("{name}: {value}"))));
    }
    words.extend(body.map(|body| match body {
        Body::Inline(bytes) => {
            format!("--data-raw {}", quoted(&String::from_utf8_lossy(bytes)))
        }
        Body::File(path) => {
            format!("--data-binary {}", quoted(&format!("@{}", path.display())))
        }
        Body::Stdin => "--data-binary @-".to_owned(),
    }));
    words.push(quoted(&format!("{node}{}", request.target())));
    words.join(" ")
}

/// Quotes a word for a POSIX shell.
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@=%+,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bitacora_client::Access;

    use super::*;

    fn node() -> Client {
        Client::new(["127.0.0.1:5000"], Duration::from_secs(1)).unwrap()
    }

    #[test]
    fn a_body_comes_from_the_command_line_a_file_or_stdin() {
        assert_eq!(Body::parse("-"), Body::Stdin);
        assert_eq!(Body::parse("@notes.txt"), Body::File("notes.txt".into()));
        assert_eq!(Body::parse("-5"), Body::Inline(Bytes::from_static(b"-5")));
        assert_eq!(Body::parse(""), Body::Inline(Bytes::new()));
    }

    #[test]
    fn the_curl_line_is_the_request_that_would_be_sent() {
        let put = Request::new(Method::PUT, "/v1/kv/colour")
            .query("acks", Some("all"))
            .query("ttl", None::<&str>)
            .header("If-None-Match", Some("*"))
            .body("it's @blue");
        assert_eq!(
            curl(&put, &node()),
            "curl -X PUT -H 'If-None-Match: *' --data-raw 'it'\\''s @blue' \
             'http://127.0.0.1:5000/v1/kv/colour?acks=all'"
        );
    }

    #[test]
    fn a_token_is_not_printed() {
        let access = Access { token: Some("bita_0".to_owned()), ca: None };
        let node = Client::with_access(["127.0.0.1:5000"], Duration::from_secs(1), access);
        let line = curl(&Request::new(Method::GET, "/v1/kv"), &node.unwrap());
        let shown = r#"--oauth2-bearer "$BITACORA_TOKEN""#;
        assert_eq!(line, format!("curl {shown} http://127.0.0.1:5000/v1/kv"));
    }

    #[test]
    fn a_body_from_a_file_or_stdin_is_not_read_to_print_it() {
        let request = Request::new(Method::PUT, "/v1/kv/k");
        let line = |body| curl_with(&request, Some(&body), &node());
        assert!(line(Body::File("a b".into())).contains("--data-binary '@a b'"));
        assert!(line(Body::Stdin).contains("--data-binary @-"));
    }
}
