//! The report of a run, as text or as JSON.

use std::path::PathBuf;

use bitacora_verify::{Event, Verdict};
use serde_json::json;

use crate::exit::Exit;
use crate::output::{self, Format};

const BROKEN: &str = "\
A GUARANTEE WAS VIOLATED. Keep the history and the data directories, and report this bug.";
const HOLDS: &str = "\
All checks passed: no acknowledged write is lost or duplicated, no read was older than allowed, no \
refused write happened, and the nodes agree.";

/// The result of a run or of a saved history.
pub(super) struct Report {
    pub verdict: Verdict,
    /// The reasons why it is inconclusive; empty if there are none.
    pub void: Vec<String>,
    /// Other remarks.
    pub notes: Vec<String>,
    pub events: Vec<Event>,
    /// The file with the history, if there is one.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// The exit code, the result in one word, and what it means. A violation counts even if the run
    /// was too short to prove anything else.
    fn result(&self) -> (Exit, &'static str, &'static str) {
        if !self.verdict.violations.is_empty() {
            (Exit::Unknown, "violated", BROKEN)
        } else if !self.void.is_empty() {
            (Exit::Error, "void", "This run is inconclusive, for the reason above.")
        } else if !self.verdict.holds() {
            let sentence = "No error was found, but not all checks were completed.";
            (Exit::Error, "not_proven", sentence)
        } else {
            (Exit::Ok, "holds", HOLDS)
        }
    }

    pub(super) fn exit(&self) -> Exit {
        self.result().0
    }

    pub(super) fn print(&self, format: Format) {
        let kept = self.kept.as_ref().map(|file| file.display().to_string());
        let (_, result, sentence) = self.result();
        if format == Format::Json {
            let document = json!({
                "result": result,
                "void": self.void,
                "notes": self.notes,
                "events": self.events,
                "history": kept,
                "verdict": self.verdict,
            });
            output::line(&document.to_string());
            return;
        }
        let mut lines = vec![self.verdict.to_string().trim_end().to_owned()];
        lines.extend(self.events.iter().map(|Event { at_ns, what }| {
            let seconds = at_ns / 1_000_000_000;
            format!("at {seconds:>3} s  {}", output::shown(what, 200))
        }));
        lines.extend(self.notes.iter().map(|note| format!("note      {note}")));
        lines.extend(self.void.iter().map(|why| format!("\nVOID: {why}")));
        lines.push(format!("\n{sentence}"));
        lines.extend(kept.map(|kept| {
            format!("The history is in {kept}; `bitacora verify --judge {kept}` checks it again.")
        }));
        output::say(&lines.join("\n"));
    }
}

#[cfg(test)]
mod tests {
    use bitacora_verify::{History, Rule, Violation, judge};

    use super::*;

    fn report() -> Report {
        let verdict = judge(&History::default());
        Report { verdict, void: Vec::new(), notes: Vec::new(), events: Vec::new(), kept: None }
    }

    #[test]
    fn the_exit_code_is_the_result_and_a_violation_counts_most() {
        let mut report = report();
        assert_eq!((report.result().1, report.exit()), ("holds", Exit::Ok));
        report.verdict.keys_given_up.push("k".to_owned());
        assert_eq!((report.result().1, report.exit()), ("not_proven", Exit::Error));
        report.void.push("too little".to_owned());
        assert_eq!((report.result().1, report.exit()), ("void", Exit::Error));
        report.verdict.violations.push(Violation::new(Rule::Lost, [], "x"));
        assert_eq!((report.result().1, report.exit().code()), ("violated", 2));
    }
}
