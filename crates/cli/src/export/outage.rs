//! Says why `export --follow` does not follow: once for each kind of reason, and then each minute.

use std::time::Duration;

use bitacora_api_types::ErrorCode;
use bitacora_client::Error;
use tokio::time::Instant;

use crate::error::CliError;
use crate::output;

pub(super) const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// What must differ for a new report. The text of a request's error varies with each attempt.
#[derive(PartialEq, Eq)]
enum Reason {
    Unreachable,
    Tls,
    Refused(ErrorCode),
    Other(String),
}

/// The last report, while the files may be stale.
#[derive(Default)]
pub(super) struct Outage(Option<(Reason, Instant)>);

impl Outage {
    pub(super) fn report(&mut self, error: &CliError) {
        let reason = match error {
            CliError::Request(error) if error.is_tls_failure() => Reason::Tls,
            CliError::Request(Error::Refused { problem, .. }) => Reason::Refused(problem.code),
            CliError::Request(error) if error.is_transient() => Reason::Unreachable,
            other => Reason::Other(other.to_string()),
        };
        let last = self.0.as_ref();
        if last.is_some_and(|(last, at)| *last == reason && at.elapsed() < REMINDER_INTERVAL) {
            return;
        }
        self.0 = Some((reason, Instant::now()));
        output::print_stderr(&format!(
            "bitacora: the files stay as they are, and may become stale: {error}"
        ));
    }

    /// Returns whether there was one.
    pub(super) fn end(&mut self) -> bool {
        self.0.take().is_some()
    }
}
