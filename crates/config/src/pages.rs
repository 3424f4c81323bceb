//! Generates `bitacora.example.toml` and the option table in `docs/configuration.md`.

use std::fmt::Write as _;

use super::options::{Kind, OPTIONS, OptionRow};

/// The content of `bitacora.example.toml`: every option with its default, commented out.
pub fn example() -> String {
    let mut out = String::from(
        "# All options of bitacora with their defaults. Remove the # before an option to set it.\n\
         # Start a node with: bitacora serve --config bitacora.toml\n\
         # Environment variables override this file, and flags override both.\n\
         # Generated from src/config by: UPDATE_GENERATED=1 cargo test --test config\n",
    );
    for row in OPTIONS {
        let (name, default, doc) = (row.name, row.default, wrapped(row.doc));
        // Writing to a String does not fail.
        let _ = write!(out, "\n{doc}# ({})\n#{name} = {default}\n", values(row));
    }
    out
}

/// The rows of the table of options in `docs/configuration.md`.
pub fn table() -> String {
    let mut out = String::new();
    for row in OPTIONS {
        let mut value = values(row);
        if !matches!(row.kind, Kind::Number(..)) {
            value = format!("`{}`", value.replace('|', "\\|"));
        }
        let (name, default, doc) = (row.name, row.default, row.doc);
        let _ = writeln!(out, "| `{name}` | `{default}` | {value} | {doc} |");
    }
    out
}

/// The format of the value, and the limits of a number.
fn values(row: &OptionRow) -> String {
    let shape = row.shape;
    match row.kind {
        Kind::Number(min, u64::MAX, _) => format!("{shape}, at least {min}"),
        Kind::Number(min, max, _) => format!("{shape}, {min} to {max}"),
        Kind::Text(_) | Kind::Switch(_) => shape.to_owned(),
    }
}

/// Formats a text as comment lines of at most 100 columns.
fn wrapped(text: &str) -> String {
    let mut lines = String::from("#");
    let mut columns = 1;
    for word in text.split_whitespace() {
        columns += 1 + word.len();
        if columns > 100 {
            lines.push_str("\n#");
            columns = 2 + word.len();
        }
        lines.extend([" ", word]);
    }
    lines + "\n"
}
