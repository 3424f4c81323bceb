//! Generates `bitacora.example.toml` and the option table in `docs/reference/options.md`.

use std::fmt::Write as _;

use super::options::{OPTIONS, OptionKind};

/// The content of `bitacora.example.toml`: every option with its default, commented out.
pub fn example_toml() -> String {
    let mut out = String::from(
        "# All options of bitacora with their defaults. Remove the # before an option to set it.\n\
         # Start a node with: bitacora serve --config bitacora.toml\n\
         # Environment variables override this file, and flags override both.\n\
         # Generated from crates/config by: UPDATE_GENERATED=1 cargo test --test config\n",
    );
    for row in OPTIONS {
        let name = row.name;
        let default = row.default;
        let doc = wrap_as_comment(row.help);
        // Writing to a String does not fail.
        let _ = write!(
            out,
            "\n{doc}# ({})\n#{name} = {default}\n",
            row.describe_values()
        );
    }
    out
}

/// The rows of the table of options in `docs/reference/options.md`.
pub fn markdown_table() -> String {
    let mut out = String::new();
    for row in OPTIONS {
        let mut value = row.describe_values();
        if matches!(
            row.kind,
            OptionKind::Text(_) | OptionKind::Path(_) | OptionKind::Switch(_)
        ) {
            value = format!("`{}`", value.replace('|', "\\|"));
        }
        let name = row.name;
        let default = row.default;
        let doc = row.help;
        let _ = writeln!(out, "| `{name}` | `{default}` | {value} | {doc} |");
    }
    out
}

/// Formats a text as comment lines of at most 100 columns.
fn wrap_as_comment(text: &str) -> String {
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
