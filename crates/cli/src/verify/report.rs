//! The report of a run, as text or as JSON.

use std::path::PathBuf;

use bitacora_verify::{Event, Verdict};
use serde_json::json;

use crate::exit::Exit;
use crate::output::{self, OutputFormat};

const VIOLATION_MESSAGE: &str = "\
A GUARANTEE WAS VIOLATED. Keep the history and the data directories, and report this bug.";
const SUCCESS_MESSAGE: &str = "\
All checks passed: no acknowledged write is lost or duplicated, no read was older than allowed, no \
refused write happened, and the nodes agree.";

/// The result of a run or of a saved history.
pub(super) struct Report {
    pub verdict: Verdict,
    /// The reasons why it is inconclusive; empty if there are none.
    pub inconclusive: Vec<String>,
    /// Other remarks.
    pub notes: Vec<String>,
    pub events: Vec<Event>,
    /// The file with the history, if there is one.
    pub history_file: Option<PathBuf>,
}

impl Report {
    /// The exit code, the result in one word, and what it means. A violation counts even if the run
    /// was too short to prove anything else.
    fn result(&self) -> (Exit, &'static str, &'static str) {
        if !self.verdict.violations.is_empty() {
            (Exit::Unknown, "violated", VIOLATION_MESSAGE)
        } else if !self.inconclusive.is_empty() {
            (
                Exit::Error,
                "void",
                "This run is inconclusive, for the reason above.",
            )
        } else if !self.verdict.holds() {
            let message = "No error was found, but not all checks were completed.";
            (Exit::Error, "not_proven", message)
        } else {
            (Exit::Ok, "holds", SUCCESS_MESSAGE)
        }
    }

    pub(super) fn exit_code(&self) -> Exit {
        self.result().0
    }

    pub(super) fn print(&self, format: OutputFormat) {
        let history_file = self
            .history_file
            .as_ref()
            .map(|file| file.display().to_string());
        let (_, result, message) = self.result();
        if format == OutputFormat::Json {
            let document = json!({
                "result": result,
                "void": self.inconclusive,
                "notes": self.notes,
                "events": self.events,
                "history": history_file,
                "verdict": self.verdict,
            });
            output::print_line(&document.to_string());
            return;
        }
        let mut lines = vec![self.verdict.to_string().trim_end().to_owned()];
        lines.extend(self.events.iter().map(|Event { at_ns, what }| {
            let seconds = at_ns / 1_000_000_000;
            format!(
                "at {seconds:>3} s  {}",
                output::escape_and_truncate(what, 200)
            )
        }));
        lines.extend(self.notes.iter().map(|note| format!("note      {note}")));
        lines.extend(self.inconclusive.iter().map(|why| format!("\nVOID: {why}")));
        lines.push(format!("\n{message}"));
        lines.extend(history_file.map(|history_file| {
            format!(
                "The history is in {history_file}; `bitacora verify --check {history_file}` \
                     checks it again."
            )
        }));
        output::print_message(&lines.join("\n"));
    }
}

#[cfg(test)]
mod tests {
    use bitacora_verify::{History, Rule, Violation, check_history};

    use super::*;

    fn report() -> Report {
        let verdict = check_history(&History::default());
        Report {
            verdict,
            inconclusive: Vec::new(),
            notes: Vec::new(),
            events: Vec::new(),
            history_file: None,
        }
    }

    #[test]
    fn violation_takes_precedence_in_exit_code() {
        let mut report = report();
        assert_eq!((report.result().1, report.exit_code()), ("holds", Exit::Ok));
        report.verdict.keys_given_up.push("k".to_owned());
        assert_eq!(
            (report.result().1, report.exit_code()),
            ("not_proven", Exit::Error)
        );
        report.inconclusive.push("too little".to_owned());
        assert_eq!(
            (report.result().1, report.exit_code()),
            ("void", Exit::Error)
        );
        report
            .verdict
            .violations
            .push(Violation::new(Rule::Lost, [], "x"));
        assert_eq!(
            (report.result().1, report.exit_code().code()),
            ("violated", 2)
        );
    }
}
