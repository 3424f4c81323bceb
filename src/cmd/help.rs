//! The first page of the help. clap lists commands without groups, so this file lists them.

use std::fmt::Write;

use bitacora_cli::exit::EXIT_CODES_HELP;
use clap::Command;

/// Each heading, with its commands.
pub(super) const GROUPS: [(&str, &[&str]); 8] = [
    ("Run nodes", &["up", "serve", "cluster"]),
    (
        "Read and write keys",
        &[
            "put", "get", "edit", "del", "list", "write", "txn", "lease", "lock",
        ],
    ),
    (
        "Follow and undo changes",
        &["log", "undo", "rollback", "watch", "erase", "discard"],
    ),
    (
        "Diagnose",
        &["status", "doctor", "probe", "check", "version"],
    ),
    (
        "Back up and restore",
        &["backup", "restore", "export", "import"],
    ),
    ("Control access", &["login", "logout", "token", "secret"]),
    ("Test a cluster", &["demo", "bench", "fault"]),
    ("Set up the shell", &["completions", "man"]),
];

const EXAMPLES: &str = "\
Examples:
  bitacora up                                start three nodes on this machine
  bitacora demo                              watch a cluster survive two failures
  bitacora put colour blue                   set a key
  bitacora put colour red --if-match 7       only if its modify index is 7
  bitacora put photo --file photo.jpg        set it to the content of a file
  bitacora get colour                        print the value
  bitacora write '{\"from\":\"10\",\"to\":\"20\"}'   set two keys atomically
  bitacora list app/ --keys-only             list keys with the prefix app/
  bitacora rollback --prefix app/ --to 10m   put them back as they were 10 minutes ago
  bitacora log --follow                      stream who changes what
  bitacora watch app/                        stream key changes
  bitacora status                            show the leader and replication lag
  bitacora doctor                            diagnose problems and suggest fixes
  bitacora cluster remove node4 --dry-run    preview a membership change
  bitacora token create ci --write app/      grant write access to a prefix
  bitacora get colour --curl                 print the same request for curl";

/// `-h` shows the groups. `--help` adds the examples and the exit codes.
pub(super) fn with_groups(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let mut page = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    // Writing to a String cannot fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(page, "\n{header}{heading}:{header:#}");
        for name in names {
            let Some(subcommand) = command.find_subcommand(name) else {
                continue;
            };
            let name = subcommand.get_name();
            let about = subcommand.get_about().unwrap_or_default();
            let _ = writeln!(page, "  {literal}{name:12}{literal:#} {about}");
        }
    }
    let _ = write!(
        page,
        "\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command
        .help_template(page)
        .after_help("`bitacora help COMMAND` explains a command.")
        .after_long_help(format!("{EXAMPLES}\n\n{EXIT_CODES_HELP}"))
}
