//! Request errors, with the outcome of the write and a hint for the user.

use std::fmt::Display;

use bitacora_api_types::{ErrorCode, Outcome, Problem};

/// What kind of request it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// It changes nothing, or nothing whose outcome an error has to report.
    Read,
    /// It changes keys.
    Write,
    /// It changes keys, and has this `Idempotency-Key`: 32 hexadecimal digits.
    WriteWithId(u128),
    /// It resets the TTL of a lease.
    KeepAlive,
    /// It changes the members or the leader.
    ClusterChange,
    /// It changes a token.
    Token,
}

impl RequestKind {
    const fn noun(self) -> &'static str {
        match self {
            Self::Read => "request",
            Self::Write | Self::WriteWithId(_) => "write",
            Self::KeepAlive => "keep-alive",
            Self::ClusterChange | Self::Token => "change",
        }
    }
}

/// Why there is no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransportError {
    /// Whether a node may have received the request.
    pub sent: bool,
    /// How TLS has failed, if it has. Then something listens there.
    pub tls_failure: Option<TlsFailure>,
    /// The cause.
    pub reason: String,
}

/// Why a TLS connection to a node has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFailure {
    /// The client does not trust the node's certificate.
    UntrustedCertificate,
    /// Any other reason, such as a node that speaks plain HTTP.
    Other,
}

impl TransportError {
    /// A failure before any node has received the request.
    pub fn not_sent(reason: impl Into<String>) -> Self {
        Self {
            sent: false,
            tls_failure: None,
            reason: reason.into(),
        }
    }

    /// A failure after a node may have received the request.
    pub fn no_response(reason: impl Into<String>) -> Self {
        Self {
            sent: true,
            ..Self::not_sent(reason)
        }
    }
}

/// Why a request failed. The message has a hint; [`Error::outcome`] returns the outcome of a write.
#[derive(Debug, thiserror::Error)]
#[expect(
    missing_docs,
    reason = "the texts of the variants show what their fields are"
)]
pub enum Error {
    /// A node returned an error.
    #[error("{}", format_refused(url, problem, *kind))]
    Refused {
        url: String,
        problem: Box<Problem>,
        /// The body of the response.
        body: String,
        kind: RequestKind,
    },
    /// No node responded. A write was not sent to any of them.
    #[error("{}", format_unreachable(attempts, *kind))]
    Unreachable {
        attempts: Vec<(String, TransportError)>,
        kind: RequestKind,
    },
    /// The connection failed after the request may have been sent.
    #[error("{}", format_connection_lost(url, reason, *kind))]
    ConnectionLost {
        url: String,
        reason: String,
        kind: RequestKind,
    },
    /// A successful response does not have the format that docs/reference/api.md describes.
    #[error("{url} sent a response that this version of bitacora does not understand: {reason}")]
    InvalidResponse { url: String, reason: String },
    /// Nothing was sent, because the request or a URL is invalid.
    #[error("{0}")]
    NotSent(String),
    /// The lock was lost before the protected work finished.
    #[error(
        "the lock was lost before the work ended: {0}\nanother client may have had the lock since \
         then; check what both have changed"
    )]
    LockLost(String),
}

impl Error {
    /// What is known about the write, or about the work that needs a lock. A read that failed has
    /// changed nothing: not applied. After a [`InvalidResponse`](Self::InvalidResponse), it is
    /// always unknown.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Refused {
                kind: RequestKind::Read,
                ..
            }
            | Self::ConnectionLost {
                kind: RequestKind::Read,
                ..
            }
            | Self::Unreachable { .. }
            | Self::NotSent(_) => Outcome::NotApplied,
            Self::Refused { problem, .. } => problem.attempt_outcome(),
            Self::ConnectionLost { .. } | Self::InvalidResponse { .. } | Self::LockLost(_) => {
                Outcome::Unknown
            }
        }
    }

    /// Whether the error is transient, so that a retry may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused { problem, .. } => problem.status >= 500,
            Self::Unreachable { .. } | Self::ConnectionLost { .. } => true,
            Self::InvalidResponse { .. } | Self::NotSent(_) | Self::LockLost(_) => false,
        }
    }

    /// Whether a node was reached, but the client does not trust its certificate.
    pub fn is_untrusted_certificate(&self) -> bool {
        let Self::Unreachable { attempts, .. } = self else {
            return false;
        };
        attempts
            .iter()
            .any(|(_, cause)| cause.tls_failure == Some(TlsFailure::UntrustedCertificate))
    }

    /// Whether a node was reached, but TLS has failed. A retry does not help then.
    pub fn is_tls_failure(&self) -> bool {
        matches!(self, Self::Unreachable { attempts, .. }
            if attempts.iter().any(|(_, cause)| cause.tls_failure.is_some()))
    }

    /// The error in one line, for a list that already names the node: no URL and no advice.
    pub fn summary(&self) -> String {
        match self {
            Self::Unreachable { attempts, .. } => {
                let mut reasons = Vec::new();
                for (_, cause) in group_by_cause(attempts.iter().cloned()) {
                    reasons.push(if cause.sent {
                        cause.reason
                    } else {
                        format!("cannot connect: {}", cause.reason)
                    });
                }
                reasons.join("; ")
            }
            error => error.to_string(),
        }
    }
}

/// Whether the token is missing or does not allow the request. Another node would say the same.
pub(crate) const fn is_denied(status: u16) -> bool {
    matches!(status, 401 | 403)
}

/// Groups the node URLs by the cause of their failure. Returns the comma-separated URLs of each
/// group, and its cause.
pub fn group_by_cause<T: PartialEq>(
    attempts: impl IntoIterator<Item = (impl Display, T)>,
) -> Vec<(String, T)> {
    let mut causes: Vec<(String, T)> = Vec::new();
    for (url, reason) in attempts {
        match causes.iter_mut().find(|(_, known)| *known == reason) {
            Some((urls, _)) => *urls = format!("{urls}, {url}"),
            None => causes.push((url.to_string(), reason)),
        }
    }
    causes
}

fn describe_outcome(outcome: Outcome, kind: RequestKind) -> String {
    let noun = kind.noun();
    match outcome {
        Outcome::NotApplied => format!("the {noun} did not happen"),
        Outcome::Unknown => format!("it is not known whether the {noun} happened"),
        Outcome::Applied => format!(
            "the {noun} happened: a majority has it on disk, but fewer nodes than `acks` asked for"
        ),
    }
}

fn format_refused(url: &str, problem: &Problem, kind: RequestKind) -> String {
    let mut lines = vec![format!(
        "{} ({}, HTTP {})",
        problem.title, problem.code, problem.status
    )];
    // For a missing key, the detail is the title.
    let is_title = problem.detail.eq_ignore_ascii_case(&problem.title);
    // The detail of an unknown write says that the same request can be sent again. But the same
    // call or command would be another write.
    let is_for_same_request =
        matches!(kind, RequestKind::WriteWithId(_)) && problem.code == ErrorCode::Timeout;
    if !problem.detail.is_empty() && !is_title && !is_for_same_request {
        lines.push(problem.detail.clone());
    }
    if let Some(ms) = problem.retry_after_ms {
        lines.push(format!("try again after {ms} ms"));
    }
    if kind != RequestKind::Read && problem.code != ErrorCode::KeyNotFound {
        lines.push(match problem.attempt_outcome() {
            // A look-up of the key would not know more.
            _ if problem.code == ErrorCode::IdempotencyKeyEvicted => {
                format_unknown_outcome(url, RequestKind::Write)
            }
            Outcome::Unknown => format_unknown_outcome(url, kind),
            known => describe_outcome(known, kind),
        });
    }
    lines.join("\n")
}

fn format_unreachable(attempts: &[(String, TransportError)], kind: RequestKind) -> String {
    let mut lines = Vec::new();
    for (urls, cause) in group_by_cause(attempts.iter().cloned()) {
        let failure = if cause.sent {
            "no response from"
        } else {
            "cannot connect to"
        };
        lines.push(format!("{failure} {urls}: {}", cause.reason));
    }
    let nothing_listens = attempts
        .iter()
        .all(|(_, cause)| !cause.sent && cause.tls_failure.is_none());
    if nothing_listens {
        lines.push(
            "is a node running there? `bitacora up` starts three nodes on this machine; \
             BITACORA_URL names other nodes"
                .to_owned(),
        );
    }
    if kind != RequestKind::Read {
        lines.push(describe_outcome(Outcome::NotApplied, kind));
    }
    lines.join("\n")
}

fn format_connection_lost(url: &str, reason: &str, kind: RequestKind) -> String {
    let text = format!("no response from {url}: {reason}");
    if kind == RequestKind::Read {
        text
    } else {
        format!("{text}\n{}", format_unknown_outcome(url, kind))
    }
}

/// Describes an unknown outcome and how to look it up.
fn format_unknown_outcome(url: &str, kind: RequestKind) -> String {
    let command = match kind {
        RequestKind::Read | RequestKind::Write => "`bitacora log` or a read".to_owned(),
        RequestKind::WriteWithId(id) => {
            let credentials = r#" --cacert "$BITACORA_CA_FILE" --oauth2-bearer "$BITACORA_TOKEN""#;
            let options = if url.starts_with("https:") {
                credentials
            } else {
                ""
            };
            format!("`curl{options} {url}/v1/writes/{id:032x}`, with the URL of any node,")
        }
        RequestKind::KeepAlive => "`bitacora lease list`".to_owned(),
        RequestKind::ClusterChange => "`bitacora cluster members`".to_owned(),
        RequestKind::Token => "`bitacora token list`".to_owned(),
    };
    format!(
        "{}; {command} shows it",
        describe_outcome(Outcome::Unknown, kind)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://127.0.0.1:5000";

    fn refused(status: u16, code: &str, outcome: Option<&str>, kind: RequestKind) -> Error {
        let problem = Problem {
            title: "No leader".into(),
            status,
            detail: "Start more nodes.".into(),
            code: ErrorCode::from_name(code).unwrap_or_default(),
            outcome: outcome.map(|word| serde_json::from_value(word.into()).unwrap()),
            ..Problem::default()
        };
        Error::Refused {
            url: URL.into(),
            problem: Box::new(problem),
            body: String::new(),
            kind,
        }
    }

    fn lost(kind: RequestKind) -> Error {
        Error::ConnectionLost {
            url: URL.into(),
            reason: "reset".into(),
            kind,
        }
    }

    #[test]
    fn missing_outcome_is_inferred_from_status() {
        let outcome =
            |status, reported| refused(status, "x", reported, RequestKind::Write).outcome();
        assert_eq!(outcome(503, Some("not_applied")), Outcome::NotApplied);
        assert_eq!(outcome(504, Some("applied")), Outcome::Applied);
        assert_eq!(outcome(502, None), Outcome::Unknown);
        assert_eq!(outcome(413, None), Outcome::NotApplied);
        assert_eq!(
            outcome(400, Some("a word of a later version")),
            Outcome::Unknown
        );
    }

    #[test]
    fn a_read_never_has_an_unknown_outcome() {
        for error in [
            refused(504, "timeout", None, RequestKind::Read),
            lost(RequestKind::Read),
        ] {
            assert_eq!(error.outcome(), Outcome::NotApplied);
            assert!(!error.to_string().contains("write"), "{error}");
        }
    }

    #[test]
    fn a_refusal_shows_title_detail_and_outcome() {
        let text = refused(503, "no_leader", Some("not_applied"), RequestKind::Write).to_string();
        let expected =
            "No leader (no_leader, HTTP 503)\nStart more nodes.\nthe write did not happen";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_detail_that_repeats_the_title_is_left_out() {
        let problem = Problem {
            title: "There is no such key".into(),
            status: 404,
            detail: "there is no such key".into(),
            code: ErrorCode::KeyNotFound,
            ..Problem::default()
        };
        let text = format_refused(URL, &problem, RequestKind::Read);
        assert_eq!(text, "There is no such key (key_not_found, HTTP 404)");
    }

    #[test]
    fn lost_connection_is_unknown_and_failed_connect_is_not_applied() {
        let lost = lost(RequestKind::Write);
        assert_eq!(lost.outcome(), Outcome::Unknown);
        assert!(
            lost.to_string()
                .contains("it is not known whether the write happened")
        );
        let refused = TransportError::not_sent("connection refused");
        let attempts = vec![(URL.to_owned(), refused)];
        let unreachable = Error::Unreachable {
            attempts,
            kind: RequestKind::Write,
        };
        assert_eq!(unreachable.outcome(), Outcome::NotApplied);
        let text = unreachable.to_string();
        assert!(text.starts_with("cannot connect to http://127.0.0.1:5000: connection refused"));
        assert!(text.ends_with("the write did not happen"));
        assert_eq!(unreachable.summary(), "cannot connect: connection refused");
    }

    #[test]
    fn nodes_that_fail_for_the_same_reason_share_a_line() {
        let failed = |port: u16, sent, reason: &str| {
            (
                format!("http://n:{port}"),
                TransportError {
                    sent,
                    ..TransportError::not_sent(reason)
                },
            )
        };
        let attempts = vec![
            failed(1, false, "refused"),
            failed(2, true, "late"),
            failed(3, false, "refused"),
        ];
        let unreachable = Error::Unreachable {
            attempts,
            kind: RequestKind::Read,
        };
        let expected =
            "cannot connect to http://n:1, http://n:3: refused\nno response from http://n:2: late";
        assert_eq!(unreachable.to_string(), expected);
        assert_eq!(unreachable.summary(), "cannot connect: refused; late");
    }

    #[test]
    fn tls_error_does_not_suggest_starting_a_node() {
        let text = |tls_failure| {
            let attempts = vec![(
                URL.to_owned(),
                TransportError {
                    tls_failure,
                    ..TransportError::not_sent("x")
                },
            )];
            Error::Unreachable {
                attempts,
                kind: RequestKind::Read,
            }
            .to_string()
        };
        assert!(text(None).contains("is a node running there?"));
        assert!(!text(Some(TlsFailure::Other)).contains("is a node running there?"));
    }

    #[test]
    fn an_unknown_outcome_comes_with_the_command_that_shows_it() {
        let kind = RequestKind::WriteWithId(0xab);
        for error in [lost(kind), refused(504, "timeout", Some("unknown"), kind)] {
            let text = error.to_string();
            let path = "/v1/writes/000000000000000000000000000000ab";
            let command = format!("`curl {URL}{path}`, with the URL of any node,");
            assert!(text.contains(&command), "{text}");
        }
    }

    #[test]
    fn a_write_whose_key_may_be_evicted_is_not_looked_up() {
        let kind = RequestKind::WriteWithId(0xab);
        let text = refused(410, "idempotency_key_evicted", Some("unknown"), kind).to_string();
        assert!(
            text.ends_with("`bitacora log` or a read shows it"),
            "{text}"
        );
    }

    #[test]
    fn unknown_write_does_not_suggest_retry() {
        let unknown = refused(
            504,
            "timeout",
            Some("unknown"),
            RequestKind::WriteWithId(0xab),
        );
        // The node says here that it is safe to send the request again.
        assert!(
            !unknown.to_string().contains("Start more nodes."),
            "{unknown}"
        );
        let page = refused(502, "unknown", None, RequestKind::WriteWithId(0xab));
        assert!(page.to_string().contains("Start more nodes."), "{page}");
    }

    #[test]
    fn membership_change_is_not_called_a_write() {
        let refused = refused(
            503,
            "no_leader",
            Some("not_applied"),
            RequestKind::ClusterChange,
        );
        assert!(
            refused.to_string().ends_with("the change did not happen"),
            "{refused}"
        );
        let lost = lost(RequestKind::ClusterChange);
        assert!(!lost.to_string().contains("write"), "{lost}");
        assert!(
            lost.to_string()
                .contains("`bitacora cluster members` shows it"),
            "{lost}"
        );
        assert_eq!(lost.outcome(), Outcome::Unknown);
    }
}
