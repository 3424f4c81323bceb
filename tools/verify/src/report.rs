//! The report of a run, as text or as JSON.

use std::path::PathBuf;

use bitacora_checker::{Event, Verdict};
use bitacora_cli::exit::Exit;
use bitacora_cli::output::{self, OutputFormat};
use serde_json::json;

/// A longer description of an event is truncated.
const EVENT_CHARS_SHOWN: usize = 200;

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

/// What a report amounts to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Conclusion {
    Violated,
    Inconclusive,
    NotProven,
    Holds,
}

impl Conclusion {
    /// The name in the JSON report.
    const fn as_str(self) -> &'static str {
        match self {
            Self::Violated => "violated",
            Self::Inconclusive => "void",
            Self::NotProven => "not_proven",
            Self::Holds => "holds",
        }
    }

    /// The explanation in the text report.
    const fn message(self) -> &'static str {
        match self {
            Self::Violated => VIOLATION_MESSAGE,
            Self::Inconclusive => "This run is inconclusive, for the reason above.",
            Self::NotProven => "No error was found, but not all checks were completed.",
            Self::Holds => SUCCESS_MESSAGE,
        }
    }
}

impl Report {
    fn conclusion(&self) -> Conclusion {
        // A violation counts even if the run was too short to prove anything else.
        if !self.verdict.violations.is_empty() {
            Conclusion::Violated
        } else if !self.inconclusive.is_empty() {
            Conclusion::Inconclusive
        } else if !self.verdict.holds() {
            Conclusion::NotProven
        } else {
            Conclusion::Holds
        }
    }

    pub(super) fn exit_code(&self) -> Exit {
        match self.conclusion() {
            Conclusion::Violated => Exit::Unknown,
            Conclusion::Inconclusive | Conclusion::NotProven => Exit::Error,
            Conclusion::Holds => Exit::Ok,
        }
    }

    pub(super) fn print(&self, format: OutputFormat) {
        match format {
            OutputFormat::Json => output::print_line(&self.to_json()),
            OutputFormat::Table => output::print_message(&self.to_text()),
        };
    }

    fn to_json(&self) -> String {
        let history_file = self
            .history_file
            .as_ref()
            .map(|file| file.display().to_string());
        let document = json!({
            "result": self.conclusion().as_str(),
            "void": self.inconclusive,
            "notes": self.notes,
            "events": self.events,
            "history": history_file,
            "verdict": self.verdict,
        });
        document.to_string()
    }

    fn to_text(&self) -> String {
        let mut lines = vec![self.verdict.to_string().trim_end().to_owned()];
        for event in &self.events {
            let seconds = event.at_ns / 1_000_000_000;
            let text = output::escape_and_truncate(&event.what, EVENT_CHARS_SHOWN);
            lines.push(format!("at {seconds:>3} s  {text}"));
        }
        for note in &self.notes {
            lines.push(format!("note      {note}"));
        }
        for reason in &self.inconclusive {
            lines.push(format!("\nVOID: {reason}"));
        }
        lines.push(format!("\n{}", self.conclusion().message()));
        if let Some(file) = &self.history_file {
            let file = file.display();
            lines.push(format!(
                "The history is in {file}; `bitacora-verify --check {file}` checks it again."
            ));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use bitacora_checker::{History, Rule, Violation, check_history};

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
        assert_eq!(
            (report.conclusion().as_str(), report.exit_code()),
            ("holds", Exit::Ok)
        );
        report.verdict.keys_given_up.push("k".to_owned());
        assert_eq!(
            (report.conclusion().as_str(), report.exit_code()),
            ("not_proven", Exit::Error)
        );
        report.inconclusive.push("too little".to_owned());
        assert_eq!(
            (report.conclusion().as_str(), report.exit_code()),
            ("void", Exit::Error)
        );
        report
            .verdict
            .violations
            .push(Violation::new(Rule::Lost, [], "x"));
        assert_eq!(
            (report.conclusion().as_str(), report.exit_code().code()),
            ("violated", 2)
        );
    }
}
