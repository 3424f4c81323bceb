//! Request errors, with the outcome of the write and a hint for the user.

use std::fmt::Display;

use crate::access::TLS_FAILED;
use crate::answers::{Outcome, Problem};

/// What kind of request it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// It changes nothing.
    Read,
    /// It changes keys.
    Write,
    /// It changes keys, and has this `Idempotency-Key`: 32 hexadecimal digits.
    WriteWithId(u128),
    /// It resets the TTL of a lease.
    KeepAlive,
    /// It changes the members or the leader.
    Change,
    /// It creates or revokes a token.
    Token,
}

impl Asked {
    const fn noun(self) -> &'static str {
        match self {
            Self::Read => "request",
            Self::Write | Self::WriteWithId(_) => "write",
            Self::KeepAlive => "keep-alive",
            Self::Change | Self::Token => "change",
        }
    }
}

/// Why there is no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoReply {
    /// Whether a node may have received the request.
    pub sent: bool,
    /// The cause.
    pub why: String,
}

/// Why a request failed. The message has a hint; [`Error::outcome`] returns the outcome of a write.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts of the variants show what their fields are")]
pub enum Error {
    /// A node returned an error.
    #[error("{}", refused_text(url, problem, *asked))]
    Refused {
        url: String,
        problem: Box<Problem>,
        /// The body of the response.
        body: String,
        asked: Asked,
    },
    /// No node responded. A write was not sent to any of them.
    #[error("{}", unreachable_text(tries, *asked))]
    Unreachable { tries: Vec<(String, NoReply)>, asked: Asked },
    /// The connection failed after the request may have been sent.
    #[error("{}", lost_text(url, why, *asked))]
    Lost { url: String, why: String, asked: Asked },
    /// A successful response does not have the format that docs/api.md describes.
    #[error("{url} sent a response that this version of bitacora does not understand: {why}")]
    BadAnswer { url: String, why: String },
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
    /// changed nothing: not applied. After a [`BadAnswer`](Self::BadAnswer), it is always unknown.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Refused { asked: Asked::Read, .. }
            | Self::Lost { asked: Asked::Read, .. }
            | Self::Unreachable { .. }
            | Self::NotSent(_) => Outcome::NotApplied,
            Self::Refused { problem, .. } => outcome_of(problem),
            Self::Lost { .. } | Self::BadAnswer { .. } | Self::LockLost(_) => Outcome::Unknown,
        }
    }

    /// Whether the error is transient, so that a retry may succeed.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Refused { problem, .. } => problem.status >= 500,
            Self::Unreachable { .. } | Self::Lost { .. } => true,
            Self::BadAnswer { .. } | Self::NotSent(_) | Self::LockLost(_) => false,
        }
    }

    /// The error in one line, for a list that already names the node: no URL and no advice.
    pub fn brief(&self) -> String {
        match self {
            Self::Unreachable { tries, .. } => {
                let why = |(_, NoReply { sent, why }): &(String, NoReply)| {
                    if *sent { why.clone() } else { format!("cannot connect: {why}") }
                };
                by_cause(tries.iter().cloned()).iter().map(why).collect::<Vec<_>>().join("; ")
            }
            error => error.to_string(),
        }
    }
}

/// Whether a response to a write with an `Idempotency-Key` comes from the log, so that each leader
/// gives the same one. Any other response proves nothing about an earlier attempt.
pub(crate) const fn is_decided(status: u16) -> bool {
    matches!(status, 200..300 | 404 | 409 | 412 | 422)
}

/// Whether the token is missing or does not allow the request. Another node would say the same.
pub(crate) const fn is_denied(status: u16) -> bool {
    matches!(status, 401 | 403)
}

/// The outcome that the server reported. Without one, a status from 400 to 499 proves that nothing
/// happened.
pub(crate) fn outcome_of(problem: &Problem) -> Outcome {
    let is_refused = (400..500).contains(&problem.status);
    problem.outcome.unwrap_or(if is_refused { Outcome::NotApplied } else { Outcome::Unknown })
}

/// Groups the node URLs by the cause of their failure.
pub fn by_cause<T: PartialEq>(
    tries: impl IntoIterator<Item = (impl Display, T)>,
) -> Vec<(String, T)> {
    let mut causes: Vec<(String, T)> = Vec::new();
    for (url, why) in tries {
        match causes.iter_mut().find(|(_, known)| *known == why) {
            Some((urls, _)) => *urls = format!("{urls}, {url}"),
            None => causes.push((url.to_string(), why)),
        }
    }
    causes
}

fn sentence(outcome: Outcome, asked: Asked) -> String {
    let noun = asked.noun();
    match outcome {
        Outcome::NotApplied => format!("the {noun} did not happen"),
        Outcome::Unknown => format!("it is not known whether the {noun} happened"),
        Outcome::Applied => format!(
            "the {noun} happened: a majority has it on disk, but fewer nodes than `acks` asked for"
        ),
    }
}

fn refused_text(url: &str, problem: &Problem, asked: Asked) -> String {
    let mut lines = vec![format!("{} ({}, HTTP {})", problem.title, problem.code, problem.status)];
    // For a missing key, the detail is the title.
    let is_title = problem.detail.eq_ignore_ascii_case(&problem.title);
    // The detail of an unknown write says that the same request can be sent again. But the same
    // call or command would be another write.
    let is_for_same_request = matches!(asked, Asked::WriteWithId(_)) && problem.code == "timeout";
    if !problem.detail.is_empty() && !is_title && !is_for_same_request {
        lines.push(problem.detail.clone());
    }
    if let Some(ms) = problem.retry_after_ms {
        lines.push(format!("try again after {ms} ms"));
    }
    if asked != Asked::Read && problem.code != "key_not_found" {
        lines.push(match outcome_of(problem) {
            Outcome::Unknown => unknown_text(url, asked),
            known => sentence(known, asked),
        });
    }
    lines.join("\n")
}

fn unreachable_text(tries: &[(String, NoReply)], asked: Asked) -> String {
    let text = |(urls, NoReply { sent, why }): &(String, NoReply)| {
        let what = if *sent { "no response from" } else { "cannot connect to" };
        format!("{what} {urls}: {why}")
    };
    let mut lines: Vec<String> = by_cause(tries.iter().cloned()).iter().map(text).collect();
    // Something that does not speak TLS, or has the wrong certificate, runs there.
    if tries.iter().all(|(_, no)| !no.sent && !no.why.starts_with(TLS_FAILED)) {
        lines.push(
            "is a node running there? `bitacora up` starts three nodes on this machine; \
             BITACORA_URL names other nodes"
                .to_owned(),
        );
    }
    if asked != Asked::Read {
        lines.push(sentence(Outcome::NotApplied, asked));
    }
    lines.join("\n")
}

fn lost_text(url: &str, why: &str, asked: Asked) -> String {
    let text = format!("no response from {url}: {why}");
    if asked == Asked::Read { text } else { format!("{text}\n{}", unknown_text(url, asked)) }
}

/// Describes an unknown outcome and how to look it up.
fn unknown_text(url: &str, asked: Asked) -> String {
    let shows = match asked {
        Asked::Read | Asked::Write => "`bitacora log` or a read".to_owned(),
        Asked::WriteWithId(id) => {
            format!("`curl {url}/v1/writes/{id:032x}`, with the URL of any node,")
        }
        Asked::KeepAlive => "`bitacora lease list`".to_owned(),
        Asked::Change => "`bitacora cluster members`".to_owned(),
        Asked::Token => "`bitacora token list`".to_owned(),
    };
    format!("{}; {shows} shows it", sentence(Outcome::Unknown, asked))
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://127.0.0.1:5000";

    fn refused(status: u16, code: &str, outcome: Option<&str>, asked: Asked) -> Error {
        let problem = Problem {
            title: "No leader".into(),
            status,
            detail: "Start more nodes.".into(),
            code: code.into(),
            outcome: outcome.map(|word| serde_json::from_value(word.into()).unwrap()),
            ..Problem::default()
        };
        Error::Refused { url: URL.into(), problem: Box::new(problem), body: String::new(), asked }
    }

    fn lost(asked: Asked) -> Error {
        Error::Lost { url: URL.into(), why: "reset".into(), asked }
    }

    #[test]
    fn a_write_that_the_server_says_nothing_about_is_unknown_unless_its_status_proves_more() {
        let outcome = |status, said| refused(status, "x", said, Asked::Write).outcome();
        assert_eq!(outcome(503, Some("not_applied")), Outcome::NotApplied);
        assert_eq!(outcome(504, Some("applied")), Outcome::Applied);
        assert_eq!(outcome(502, None), Outcome::Unknown);
        assert_eq!(outcome(413, None), Outcome::NotApplied);
        assert_eq!(outcome(400, Some("a word of a later version")), Outcome::Unknown);
    }

    #[test]
    fn a_read_never_has_an_unknown_outcome() {
        for error in [refused(504, "timeout", None, Asked::Read), lost(Asked::Read)] {
            assert_eq!(error.outcome(), Outcome::NotApplied);
            assert!(!error.to_string().contains("write"), "{error}");
        }
    }

    #[test]
    fn a_refusal_shows_title_detail_and_outcome() {
        let text = refused(503, "no_leader", Some("not_applied"), Asked::Write).to_string();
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
            code: "key_not_found".into(),
            ..Problem::default()
        };
        let text = refused_text(URL, &problem, Asked::Read);
        assert_eq!(text, "There is no such key (key_not_found, HTTP 404)");
    }

    #[test]
    fn a_lost_connection_leaves_a_write_unknown_and_a_failed_one_proves_that_it_did_not_happen() {
        let lost = lost(Asked::Write);
        assert_eq!(lost.outcome(), Outcome::Unknown);
        assert!(lost.to_string().contains("it is not known whether the write happened"));
        let refused = NoReply { sent: false, why: "connection refused".into() };
        let tries = vec![(URL.to_owned(), refused)];
        let unreachable = Error::Unreachable { tries, asked: Asked::Write };
        assert_eq!(unreachable.outcome(), Outcome::NotApplied);
        let text = unreachable.to_string();
        assert!(text.starts_with("cannot connect to http://127.0.0.1:5000: connection refused"));
        assert!(text.ends_with("the write did not happen"));
        assert_eq!(unreachable.brief(), "cannot connect: connection refused");
    }

    #[test]
    fn nodes_that_fail_for_the_same_reason_share_a_line() {
        let failed = |port: u16, sent, why: &str| {
            (format!("http://n:{port}"), NoReply { sent, why: why.to_owned() })
        };
        let tries =
            vec![failed(1, false, "refused"), failed(2, true, "late"), failed(3, false, "refused")];
        let unreachable = Error::Unreachable { tries, asked: Asked::Read };
        let expected =
            "cannot connect to http://n:1, http://n:3: refused\nno response from http://n:2: late";
        assert_eq!(unreachable.to_string(), expected);
        assert_eq!(unreachable.brief(), "cannot connect: refused; late");
    }

    #[test]
    fn after_a_failure_of_tls_nobody_is_asked_to_start_a_node() {
        let text = |why: &str| {
            let tries = vec![(URL.to_owned(), NoReply { sent: false, why: why.to_owned() })];
            Error::Unreachable { tries, asked: Asked::Read }.to_string()
        };
        assert!(text("refused").contains("is a node running there?"));
        assert!(!text(&format!("{TLS_FAILED}x")).contains("is a node running there?"));
    }

    #[test]
    fn an_unknown_outcome_comes_with_the_command_that_shows_it() {
        let asked = Asked::WriteWithId(0xab);
        for error in [lost(asked), refused(504, "timeout", Some("unknown"), asked)] {
            let text = error.to_string();
            let path = "/v1/writes/000000000000000000000000000000ab";
            let command = format!("`curl {URL}{path}`, with the URL of any node,");
            assert!(text.contains(&command), "{text}");
        }
    }

    #[test]
    fn after_an_unknown_write_nobody_is_told_to_repeat_the_command() {
        let unknown = refused(504, "timeout", Some("unknown"), Asked::WriteWithId(0xab));
        // The node says here that it is safe to send the request again.
        assert!(!unknown.to_string().contains("Start more nodes."), "{unknown}");
        let page = refused(502, "no_problem_document", None, Asked::WriteWithId(0xab));
        assert!(page.to_string().contains("Start more nodes."), "{page}");
    }

    #[test]
    fn a_change_of_the_members_is_not_called_a_write() {
        let refused = refused(503, "no_leader", Some("not_applied"), Asked::Change);
        assert!(refused.to_string().ends_with("the change did not happen"), "{refused}");
        let lost = lost(Asked::Change);
        assert!(!lost.to_string().contains("write"), "{lost}");
        assert!(lost.to_string().contains("`bitacora cluster members` shows it"), "{lost}");
        assert_eq!(lost.outcome(), Outcome::Unknown);
    }
}
