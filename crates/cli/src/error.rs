//! Errors of commands: their text, their JSON and their exit code.
//!
//! Every command returns a [`CliError`]. [`crate::entry::run`] prints it and ends the process.

use std::io;

use bitacora_api_types::{ErrorCode, Outcome};
use bitacora_client::{Error, RequestKind};
use bitacora_os::disk;
use bitacora_types::Key;
use serde_json::{Map, Value as Json, json};

use super::exit::Exit;

/// Whether access was denied: TLS or a token is required, or the token lacks a right.
pub fn is_denied(error: &Error) -> bool {
    let Error::Refused { problem, .. } = error else {
        return false;
    };
    matches!(
        problem.code,
        ErrorCode::TlsRequired | ErrorCode::Unauthenticated | ErrorCode::PermissionDenied
    )
}

/// The error of a command.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// A request to the nodes has failed.
    #[error(transparent)]
    Request(#[from] Error),
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// A backup is corrupt.
    #[error("{file}: {reason}: it cannot be restored; use another copy, or make a new backup")]
    CorruptBackup { file: String, reason: String },
    /// A segment of a backup is missing or damaged.
    #[error("{0}")]
    IncompleteBackup(String),
    /// The operating system returned an error.
    #[error("{context}: {source}")]
    Io { context: String, source: io::Error },
    /// `lock` has not run its command to the end.
    #[error("{0}")]
    NotRun(String),
    /// Another client has changed what a write depends on.
    #[error("{0}")]
    Conflict(String),
    /// What the command names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// Any other error.
    #[error("{0}")]
    Other(String),
}

impl CliError {
    /// Wraps an I/O error with a description of the failed operation.
    pub fn io(context: impl Into<String>, source: io::Error) -> Self {
        Self::Io {
            context: context.into(),
            source,
        }
    }

    /// Names the key in the first line of a refusal. Its JSON stays that of the server.
    #[must_use]
    pub fn about_key(mut self, key: &Key) -> Self {
        if let Self::Request(Error::Refused { problem, .. }) = &mut self {
            if problem.detail.eq_ignore_ascii_case(&problem.title) {
                problem.detail.clear();
            }
            problem.title = format!("{}: {:?}", problem.title, key.to_string_lossy());
        }
        self
    }

    /// What is known about the write or the change that failed; `None` for any other error.
    fn outcome(&self) -> Option<Outcome> {
        let Self::Request(error) = self else {
            return None;
        };
        match error {
            Error::Refused { kind, .. }
            | Error::Unreachable { kind, .. }
            | Error::ConnectionLost { kind, .. }
                if *kind != RequestKind::Read =>
            {
                Some(error.outcome())
            }
            _ => None,
        }
    }

    /// The error as JSON. If the server sent an error document, it is returned unchanged.
    pub fn to_json(&self) -> String {
        let code: &str = match self {
            Self::Request(error) => match error {
                Error::Refused { body, .. }
                    if serde_json::from_str::<Map<_, Json>>(body).is_ok() =>
                {
                    return body.trim_end().to_owned();
                }
                Error::Refused { problem, .. } => problem.code.as_str(),
                Error::Unreachable { .. } => "unreachable",
                Error::ConnectionLost { .. } => "no_response",
                Error::InvalidResponse { .. } => "bad_response",
                Error::NotSent(_) => "usage",
                Error::LockLost(_) => "not_run",
            },
            Self::Usage(_) => "usage",
            Self::CorruptBackup { .. } | Self::IncompleteBackup(_) => "corrupt",
            Self::Io { .. } => "machine",
            Self::NotRun(_) => "not_run",
            Self::Conflict(_) => "precondition_failed",
            Self::NotFound(_) => "key_not_found",
            Self::Other(_) => "failed",
        };
        let mut document = json!({"code": code, "detail": self.to_string()});
        if let Some(outcome) = self.outcome()
            && let Some(fields) = document.as_object_mut()
        {
            fields.insert("outcome".to_owned(), json!(outcome));
        }
        document.to_string()
    }

    /// The exit code of the command.
    pub fn exit_code(&self) -> Exit {
        match self {
            Self::Request(Error::Refused { problem, .. })
                if matches!(
                    problem.code,
                    ErrorCode::KeyNotFound | ErrorCode::RecordNotFound
                ) =>
            {
                Exit::NotFound
            }
            Self::Request(Error::Refused { problem, .. })
                if matches!(
                    problem.code,
                    ErrorCode::PreconditionFailed | ErrorCode::UndoRefused
                ) =>
            {
                Exit::ConditionFailed
            }
            Self::Request(error) if is_denied(error) => Exit::Denied,
            Self::Usage(_) | Self::Request(Error::NotSent(_)) => Exit::Usage,
            Self::Conflict(_) => Exit::ConditionFailed,
            Self::NotFound(_) => Exit::NotFound,
            Self::CorruptBackup { .. } | Self::IncompleteBackup(_) => Exit::Corrupt,
            Self::NotRun(_) | Self::Request(Error::LockLost(_)) => Exit::NotRun,
            Self::Io { source, .. } if disk::is_disk_failure(source) => Exit::Disk,
            Self::Request(_) | Self::Io { .. } | Self::Other(_) => match self.outcome() {
                Some(Outcome::Unknown) => Exit::Unknown,
                Some(Outcome::Applied) => Exit::Partial,
                Some(Outcome::NotApplied) | None => Exit::Error,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_api_types::Problem;

    use super::*;

    fn refused(status: u16, outcome: Option<Outcome>, kind: RequestKind, body: &str) -> CliError {
        let problem = Box::new(Problem {
            status,
            outcome,
            ..Problem::default()
        });
        let url = "http://127.0.0.1:5000".into();
        let body = body.into();
        Error::Refused {
            url,
            problem,
            body,
            kind,
        }
        .into()
    }

    fn lost(kind: RequestKind) -> CliError {
        Error::ConnectionLost {
            url: "http://127.0.0.1:5000".into(),
            reason: "reset".into(),
            kind,
        }
        .into()
    }

    #[test]
    fn the_exit_code_of_a_write_is_its_outcome() {
        let exit =
            |status, outcome| refused(status, Some(outcome), RequestKind::Write, "").exit_code();
        assert_eq!(exit(503, Outcome::NotApplied), Exit::Error);
        assert_eq!(exit(504, Outcome::Unknown), Exit::Unknown);
        assert_eq!(exit(504, Outcome::Applied), Exit::Partial);
        assert_eq!(lost(RequestKind::ClusterChange).exit_code(), Exit::Unknown);
    }

    #[test]
    fn a_read_has_no_outcome_but_a_missing_key_has_an_exit_code() {
        for failure in [
            refused(504, None, RequestKind::Read, ""),
            lost(RequestKind::Read),
        ] {
            assert_eq!(
                (failure.exit_code(), failure.outcome()),
                (Exit::Error, None)
            );
        }
        let code = ErrorCode::KeyNotFound;
        let problem = Box::new(Problem {
            status: 404,
            code,
            ..Problem::default()
        });
        let url = String::new();
        let body = String::new();
        let kind = RequestKind::Read;
        let missing = Error::Refused {
            url,
            problem,
            body,
            kind,
        };
        assert_eq!(CliError::from(missing).exit_code(), Exit::NotFound);
    }

    #[test]
    fn a_missing_right_has_an_exit_code_of_its_own() {
        for code in ["unauthenticated", "permission_denied"] {
            let problem = Problem {
                status: 403,
                code: ErrorCode::from_name(code).unwrap(),
                ..Problem::default()
            };
            let url = String::new();
            let body = String::new();
            let kind = RequestKind::Write;
            let denied = Error::Refused {
                url,
                problem: Box::new(problem),
                body,
                kind,
            };
            assert_eq!(CliError::from(denied).exit_code(), Exit::Denied);
        }
    }

    #[test]
    fn a_disk_that_fails_or_is_full_has_an_exit_code_of_its_own() {
        let of = |errno| CliError::io("x", io::Error::from_raw_os_error(errno)).exit_code();
        // EIO, ENOSPC, ENOENT.
        assert_eq!([5, 28, 2].map(of), [Exit::Disk, Exit::Disk, Exit::Error]);
    }

    #[test]
    fn every_failure_is_json_for_programs() {
        let read = |failure: &CliError| serde_json::from_str::<Json>(&failure.to_json()).unwrap();
        let lost = lost(RequestKind::Write);
        assert_eq!(
            (&read(&lost)["code"], &read(&lost)["outcome"]),
            (&"no_response".into(), &"unknown".into())
        );
        let usage = CliError::Usage("say which".into());
        assert_eq!(
            read(&usage),
            json!({"code": "usage", "detail": "say which"})
        );
        let page = |body| read(&refused(502, None, RequestKind::Read, body));
        assert_eq!(page("")["code"], "unknown");
        assert_eq!(page("<html>bad gateway</html>")["code"], "unknown");
        assert_eq!(
            page(r#"{"code":"no_leader"}"#),
            json!({"code": "no_leader"})
        );
    }
}
