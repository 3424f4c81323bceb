//! Errors of commands: their text, their JSON and their exit code.
//!
//! Every command returns a [`Failure`]. `cmd::run` prints it and ends the process.

use std::io;

use bitacora_client::answers::Outcome;
use bitacora_client::{Asked, Error};
use bitacora_os::disk;
use serde_json::{Map, Value as Json, json};

use super::exit::Exit;

/// Whether access was denied: TLS or a token is required, or the token lacks a right.
pub fn is_denied(error: &Error) -> bool {
    let Error::Refused { problem, .. } = error else { return false };
    ["tls_needed", "token_needed", "not_allowed"].contains(&problem.code.as_str())
}

/// The error of a command.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the texts of the variants show what their fields are")]
pub enum Failure {
    /// A request to the nodes has failed.
    #[error(transparent)]
    Request(#[from] Error),
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// A backup is corrupt.
    #[error("{file}: {why}: it cannot be restored; use another copy, or make a new backup")]
    Damaged { file: String, why: String },
    /// The operating system returned an error.
    #[error("{what}: {source}")]
    Machine { what: String, source: io::Error },
    /// `lock` has not run its command to the end.
    #[error("{0}")]
    NotRun(String),
    /// Any other error.
    #[error("{0}")]
    Failed(String),
}

impl Failure {
    /// Wraps an I/O error with a description of the failed operation.
    pub fn machine(what: impl Into<String>, source: io::Error) -> Self {
        Self::Machine { what: what.into(), source }
    }

    /// What is known about the write or the change that failed; `None` for any other error.
    fn outcome(&self) -> Option<Outcome> {
        let Self::Request(error) = self else { return None };
        match error {
            Error::Refused { asked, .. }
            | Error::Unreachable { asked, .. }
            | Error::Lost { asked, .. }
                if *asked != Asked::Read =>
            {
                Some(error.outcome())
            }
            _ => None,
        }
    }

    /// The error as JSON. If the server sent an error document, it is returned unchanged.
    pub fn json(&self) -> String {
        let code: &str = match self {
            Self::Request(error) => match error {
                Error::Refused { body, .. }
                    if serde_json::from_str::<Map<_, Json>>(body).is_ok() =>
                {
                    return body.trim_end().to_owned();
                }
                Error::Refused { problem, .. } => &problem.code,
                Error::Unreachable { .. } => "unreachable",
                Error::Lost { .. } => "no_answer",
                Error::BadAnswer { .. } => "bad_answer",
                Error::NotSent(_) => "usage",
                Error::LockLost(_) => "not_run",
            },
            Self::Usage(_) => "usage",
            Self::Damaged { .. } => "damaged",
            Self::Machine { .. } => "machine",
            Self::NotRun(_) => "not_run",
            Self::Failed(_) => "failed",
        };
        let mut document = json!({"code": code, "detail": self.to_string()});
        if let (Some(outcome), Some(fields)) = (self.outcome(), document.as_object_mut()) {
            fields.insert("outcome".to_owned(), json!(outcome));
        }
        document.to_string()
    }

    /// The exit code of the command.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Request(Error::Refused { problem, .. }) if problem.code == "key_not_found" => {
                Exit::NotFound
            }
            Self::Request(error) if is_denied(error) => Exit::Denied,
            Self::Usage(_) | Self::Request(Error::NotSent(_)) => Exit::Usage,
            Self::Damaged { .. } => Exit::Damaged,
            Self::NotRun(_) | Self::Request(Error::LockLost(_)) => Exit::NotRun,
            Self::Machine { source, .. } if disk::has_failed(source) => Exit::Disk,
            Self::Request(_) | Self::Machine { .. } | Self::Failed(_) => match self.outcome() {
                Some(Outcome::Unknown) => Exit::Unknown,
                Some(Outcome::Applied) => Exit::Partial,
                Some(Outcome::NotApplied) | None => Exit::Error,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_client::answers::Problem;

    use super::*;

    fn refused(status: u16, outcome: Option<Outcome>, asked: Asked, body: &str) -> Failure {
        let problem = Box::new(Problem { status, code: "x".into(), outcome, ..Problem::default() });
        let (url, body) = ("http://127.0.0.1:5000".into(), body.into());
        Error::Refused { url, problem, body, asked }.into()
    }

    fn lost(asked: Asked) -> Failure {
        Error::Lost { url: "http://127.0.0.1:5000".into(), why: "reset".into(), asked }.into()
    }

    #[test]
    fn the_exit_code_of_a_write_is_its_outcome() {
        let exit = |status, outcome| refused(status, Some(outcome), Asked::Write, "").exit();
        assert_eq!(exit(503, Outcome::NotApplied), Exit::Error);
        assert_eq!(exit(504, Outcome::Unknown), Exit::Unknown);
        assert_eq!(exit(504, Outcome::Applied), Exit::Partial);
        assert_eq!(lost(Asked::Change).exit(), Exit::Unknown);
    }

    #[test]
    fn a_read_has_no_outcome_but_a_missing_key_has_an_exit_code() {
        for failure in [refused(504, None, Asked::Read, ""), lost(Asked::Read)] {
            assert_eq!((failure.exit(), failure.outcome()), (Exit::Error, None));
        }
        let code = "key_not_found".to_owned();
        let problem = Box::new(Problem { status: 404, code, ..Problem::default() });
        let (url, body, asked) = (String::new(), String::new(), Asked::Read);
        let missing = Error::Refused { url, problem, body, asked };
        assert_eq!(Failure::from(missing).exit(), Exit::NotFound);
    }

    #[test]
    fn a_missing_right_has_an_exit_code_of_its_own() {
        for code in ["token_needed", "not_allowed"] {
            let problem = Problem { status: 403, code: code.into(), ..Problem::default() };
            let (url, body, asked) = (String::new(), String::new(), Asked::Write);
            let denied = Error::Refused { url, problem: Box::new(problem), body, asked };
            assert_eq!(Failure::from(denied).exit(), Exit::Denied);
        }
    }

    #[test]
    fn a_disk_that_fails_or_is_full_has_an_exit_code_of_its_own() {
        let of = |errno| Failure::machine("x", io::Error::from_raw_os_error(errno)).exit();
        // EIO, ENOSPC, ENOENT.
        assert_eq!([5, 28, 2].map(of), [Exit::Disk, Exit::Disk, Exit::Error]);
    }

    #[test]
    fn every_failure_is_json_for_programs() {
        let read = |failure: &Failure| serde_json::from_str::<Json>(&failure.json()).unwrap();
        let lost = lost(Asked::Write);
        assert_eq!(
            (&read(&lost)["code"], &read(&lost)["outcome"]),
            (&"no_answer".into(), &"unknown".into())
        );
        let usage = Failure::Usage("say which".into());
        assert_eq!(read(&usage), json!({"code": "usage", "detail": "say which"}));
        let page = |body| read(&refused(502, None, Asked::Read, body));
        assert_eq!(page("")["code"], "x");
        assert_eq!(page("<html>bad gateway</html>")["code"], "x");
        assert_eq!(page(r#"{"code":"no_leader"}"#), json!({"code": "no_leader"}));
    }
}
