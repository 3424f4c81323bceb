//! Checks the rules that neither the compiler nor clippy can: imports inside a crate, the files
//! that may use a library, and links in the documents. The tests read the source as text.

#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::fs;
use std::path::Path;

/// The modules in `src/`, in order. Each may import only those before it.
const NODE_LAYERS: &[&str] = &["store", "doctor", "api", "node", "cmd"];

/// The modules in `src/api/`, in order. Each may import only those before it.
const API_LAYERS: &[&str] = &[
    "common", "app", "auth", "forward", "service", "etcd", "http", "server",
];

/// The submodules of `consensus`, in order. Each may import only those before it.
const CONSENSUS_LAYERS: &[&str] = &[
    "identity",
    "status",
    "spans",
    "transcript",
    "divergence",
    "integrity",
    "context",
    "followers",
    "control",
    "raft",
    "lease_handover",
    "disk_space",
    "health",
    "log_cleaning",
    "poll",
    "leadership",
    "members",
    "archive",
];

/// The modules of `state`, in order. Each may import only those before it.
const STATE_LAYERS: &[&str] = &[
    "format",
    "key_range",
    "retention",
    "record",
    "tables",
    "erasures",
    "values",
    "entry_codec",
    "ancestry",
    "key_snapshot",
    "command",
    "owner",
    "changes",
    "write_clock",
    "dedup",
    "leases",
    "tokens",
    "entry_times",
    "pasts",
    "recent_lives",
    "kv",
    "view",
    "record_codec",
    "entry",
    "lost",
    "cutoff",
    "erase",
    "visibility",
    "stored_history",
    "record_scan",
    "history",
    "times",
    "integrity",
    "unchanged",
    "txn",
    "cost",
    "preload",
    "machine",
    "snapshot",
];

/// External names, each with the path prefixes of the files that may use the name. They keep Raft
/// behind its adapter, and disk, time and tasks where the simulator can replace them.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("openraft::", &["crates/consensus/src/raft/"]),
    ("axum", &["src/api/"]),
    (
        "std::fs",
        &[
            "crates/os/src/disk.rs",
            "crates/os/src/file_access.rs",
            "crates/os/src/process.rs",
            "crates/config/src/load.rs",
            "crates/backups/src/restore/source.rs",
            "crates/cli/src/",
            "src/cmd/",
            "tools/",
            "clients/rust/src/credentials.rs",
        ],
    ),
    (
        "SystemTime::now",
        &["crates/os/src/clock.rs", "clients/rust/src/client.rs"],
    ),
    ("std::time::Instant", &[]),
    // `os/process.rs`: the injected fault that pauses the process.
    (
        "std::thread",
        &[
            "crates/wal/src/",
            "crates/telemetry/src/logging.rs",
            "crates/telemetry/src/traces/otlp.rs",
            "crates/os/src/process.rs",
            "crates/tasks/src/worker.rs",
        ],
    ),
    ("tokio::spawn", &["crates/os/src/scope.rs"]),
    ("task::spawn_blocking", &[]),
];

/// The packages that the project requires, each with a file in which it does its job.
const REQUIRED_PACKAGES: [(&str, &str); 9] = [
    ("axum", "src/api/server/routes.rs"),
    ("tokio", "crates/tasks/src/lib.rs"),
    ("reqwest", "crates/peer/src/client.rs"),
    ("serde", "crates/api-types/src/receipt.rs"),
    ("opentelemetry", "crates/telemetry/src/traces/otlp.rs"),
    ("opentelemetry-otlp", "crates/telemetry/src/traces/otlp.rs"),
    (
        "tracing-opentelemetry",
        "crates/telemetry/src/traces/requests.rs",
    ),
    ("metrics", "crates/telemetry/src/recorder.rs"),
    (
        "metrics-exporter-prometheus",
        "crates/telemetry/src/recorder.rs",
    ),
];

/// Path prefixes, each with the words that must not appear in the files below it.
const BANNED: &[(&str, &[&str])] = &[
    (
        "crates/state/src/",
        &[
            "async",
            "HashMap",
            "HashSet",
            "f32",
            "f64",
            "Instant",
            "SystemTime",
            "std::thread",
            "std::net",
        ],
    ),
    ("src/api/", &["bitacora_consensus", "bitacora_wal"]),
    ("src/api/http/", &["api::etcd"]),
    ("", &["std::process::exit", "task::spawn_local"]),
];

struct Source {
    /// Path relative to the workspace.
    path: String,
    text: String,
    /// The text without comments and inline tests. Line numbers stay the same.
    code: String,
}

impl Source {
    /// Files that contain only tests are not part of the product.
    fn is_test(&self) -> bool {
        self.path.ends_with("/tests.rs") || self.path.contains("/tests/")
    }
}

fn sources() -> Vec<Source> {
    let mut paths = Vec::new();
    for dir in ["src", "crates", "clients/rust/src", "tools"] {
        collect_files(Path::new(dir), "rs", &mut paths);
    }
    paths.retain(|path| path.contains("src/"));
    paths.sort();
    let read = |path: String| {
        let text = fs::read_to_string(&path).unwrap();
        let code = shipped_code(&text);
        Source { path, text, code }
    };
    paths.into_iter().map(read).collect()
}

/// Collects the files with this extension in a directory.
fn collect_files(dir: &Path, wanted_extension: &str, paths: &mut Vec<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_files(&path, wanted_extension, paths);
        } else if path
            .extension()
            .is_some_and(|extension| extension == wanted_extension)
        {
            paths.push(path.to_str().unwrap().to_owned());
        }
    }
}

fn assert_no_problems(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// The code before an inline test module (`#[cfg(test)] mod …`), which is always the last item in a
/// file.
fn shipped_code(text: &str) -> String {
    let mut kept: Vec<&str> = text
        .lines()
        .map(|line| line.split("//").next().unwrap())
        .collect();
    let is_mark = |line: &&str| line.trim_start().starts_with("#[cfg(test)]");
    let cut = kept.iter().enumerate().position(|(number, line)| {
        let next = kept.get(number + 1).is_some_and(|next| {
            next.trim_start()
                .trim_start_matches("pub(crate) ")
                .starts_with("mod ")
        });
        is_mark(line) && next
    });
    kept.truncate(cut.unwrap_or(kept.len()));
    kept.join("\n")
}

fn is_word_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Numbers of the lines (from 1) that contain `word` as a whole word or path.
fn lines_with(code: &str, word: &str) -> Vec<usize> {
    let has_whole_word = |line: &str| {
        line.match_indices(word).any(|(start, _)| {
            let before = line
                .get(..start)
                .and_then(|before| before.chars().next_back());
            let after = line
                .get(start + word.len()..)
                .and_then(|after| after.chars().next());
            let glued_before = word.starts_with(is_word_char) && before.is_some_and(is_word_char);
            let glued_after = word.ends_with(is_word_char) && after.is_some_and(is_word_char);
            !glued_before && !glued_after
        })
    };
    let lines = code
        .lines()
        .enumerate()
        .filter(|(_, line)| has_whole_word(line));
    lines.map(|(number, _)| number + 1).collect()
}

/// The names that follow each `from` (such as `crate::`), also inside braces, with their line
/// numbers.
fn imports(code: &str, from: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (start, mark) in code.match_indices(from) {
        if code
            .get(..start)
            .unwrap_or_default()
            .ends_with(is_word_char)
        {
            continue;
        }
        let line = code.get(..start).unwrap_or_default().matches('\n').count() + 1;
        let rest = code.get(start + mark.len()..).unwrap_or_default();
        match rest.strip_prefix('{') {
            Some(braces) => found.extend(names_in_braces(braces).into_iter().map(|n| (line, n))),
            None => found.push((line, leading_word(rest))),
        }
    }
    found
}

fn leading_word(text: &str) -> String {
    text.chars()
        .take_while(|character| is_word_char(*character))
        .collect()
}

/// The first part of every path in `{a::b, c::{d, e}}`. `text` begins after the first brace.
fn names_in_braces(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut depth = 1_usize;
    let mut at_start = true;
    for (offset, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 1 => break,
            '}' => depth -= 1,
            ',' if depth == 1 => at_start = true,
            character if at_start && is_word_char(character) => {
                names.push(leading_word(text.get(offset..).unwrap_or_default()));
                at_start = false;
            }
            _ => {}
        }
    }
    names
}

#[test]
fn libraries_and_system_apis_are_used_only_in_their_files() {
    let mut problems = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (name, allowed) in RESTRICTED {
            if allowed.iter().any(|prefix| source.path.starts_with(prefix)) {
                continue;
            }
            for line in lines_with(&source.code, name) {
                let allowed = allowed.join(", ");
                problems.push(format!(
                    "{}:{line}: {name} belongs in {allowed}",
                    source.path
                ));
            }
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn banned_words_are_not_used() {
    let mut problems = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        let rules = BANNED
            .iter()
            .filter(|(prefix, _)| source.path.starts_with(prefix));
        for (prefix, word) in
            rules.flat_map(|(prefix, words)| words.iter().map(move |w| (prefix, w)))
        {
            for line in lines_with(&source.code, word) {
                problems.push(format!("{}:{line}: no {word} in {prefix}", source.path));
            }
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn every_file_has_a_module_doc() {
    let mut problems = Vec::new();
    for source in sources() {
        let path = &source.path;
        if !source.text.starts_with("//! ") {
            problems.push(format!("{path}:1: expected //! and what the file is for"));
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn modules_import_only_lower_layers() {
    let mut problems = Vec::new();
    for source in sources()
        .iter()
        .filter(|source| !source.path.ends_with("fuzzing.rs"))
    {
        for (root, prefix, layers) in [
            ("src/", "crate::", NODE_LAYERS),
            ("src/api/", "crate::api::", API_LAYERS),
            ("crates/consensus/src/", "crate::", CONSENSUS_LAYERS),
            ("crates/state/src/", "crate::", STATE_LAYERS),
        ] {
            let level = |name: &str| layers.iter().position(|layer| *layer == name);
            let file = source.path.strip_prefix(root).unwrap_or_default();
            let module = leading_word(file);
            let Some(own) = level(&module) else { continue };
            let mut imported = imports(&source.code, prefix);
            // In a file next to `lib.rs`, `super` is the crate too.
            if !file.contains('/') {
                imported.extend(imports(&source.code, "super::"));
            }
            for (line, name) in imported {
                if level(&name).is_none_or(|other| other > own) {
                    problems.push(format!(
                        "{}:{line}: {module} must not import {name}",
                        source.path
                    ));
                }
            }
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn developer_docs_reference_only_existing_files() {
    let mut paths = Vec::new();
    for root in ["src", "crates", "tests"] {
        collect_files(Path::new(root), "rs", &mut paths);
    }
    let mut problems = Vec::new();
    for page in ["ARCHITECTURE.md", "CONTRIBUTING.md"] {
        let text = fs::read_to_string(page).unwrap();
        let is_rust = |word: &str| Path::new(word).extension().is_some_and(|end| end == "rs");
        let named = text
            .split('`')
            .filter(|word| is_rust(word) && !word.contains(' '));
        for name in named {
            if !paths
                .iter()
                .any(|path| *path == name || path.ends_with(&format!("/{name}")))
            {
                problems.push(format!("{page} names {name}, which does not exist"));
            }
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn docs_have_no_broken_relative_links() {
    let mut pages = Vec::new();
    collect_files(Path::new("docs"), "md", &mut pages);
    collect_files(Path::new("tools"), "md", &mut pages);
    let top = [
        "README",
        "ARCHITECTURE",
        "CONTRIBUTING",
        "SECURITY",
        "CHANGELOG",
    ];
    pages.extend(top.map(|name| format!("{name}.md")));
    let mut problems = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        let files = links
            .filter(|link| !link.contains(':'))
            .filter_map(|link| link.split('#').next());
        let is_missing = |file: &&str| !Path::new(page).with_file_name(file).exists();
        let missing = files.filter(|file| !file.is_empty()).filter(is_missing);
        problems
            .extend(missing.map(|file| format!("{page} links to {file}, which does not exist")));
    }
    assert_no_problems(&problems);
}

#[test]
fn the_index_has_every_decision() {
    let index = fs::read_to_string("docs/adr/README.md").unwrap();
    let mut pages = Vec::new();
    collect_files(Path::new("docs/adr"), "md", &mut pages);
    let names = pages
        .iter()
        .map(|page| page.trim_start_matches("docs/adr/"));
    let missing = names.filter(|name| *name != "README.md" && !index.contains(name));
    assert_eq!(missing.collect::<Vec<_>>(), [] as [&str; 0]);
}

/// Cargo builds one binary for all tests. If the package's dev-dependencies enable a feature of
/// bitacora, this binary gets the feature too.
#[test]
fn the_tested_binary_has_the_same_features_as_the_released_one() {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let is_ours = |line: &&str| line.starts_with("bitacora ") || line.starts_with("bitacora=");
    let itself = manifest.lines().find(is_ours);
    assert_eq!(
        itself, None,
        "this also enables features in the tested binary"
    );
    let is_fuzzed = cfg!(feature = "fuzzing");
    assert!(!is_fuzzed, "built with --features or --all-features");
}

/// Cargo ignores `panic` in tests, and nothing else would notice a lower `opt-level`.
#[test]
fn the_release_build_is_optimised_and_unwinds() {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let profile = manifest
        .split("\n[")
        .find(|table| table.starts_with("profile.release]"))
        .unwrap();
    assert!(
        !profile.contains("opt-level") && !profile.contains("panic"),
        "{profile}"
    );
    assert!(
        !manifest.contains("[profile.release.package."),
        "list packages in the one table"
    );
    let packages = manifest
        .split("\n[")
        .find(|table| table.starts_with("profile.release.package]"));
    let lines = packages.unwrap().lines();
    let reduced: Vec<_> = lines
        .filter_map(|line| Some(line.split_once(".opt-level")?.0))
        .collect();
    let ours: Vec<_> = reduced
        .iter()
        .filter_map(|name| name.strip_prefix("bitacora"))
        .collect();
    assert_eq!(
        ours,
        ["-cli", "-client", "-checker", "-config", "-backups"],
        "the others serve requests"
    );
}

#[test]
fn every_required_package_is_a_dependency_and_is_used() {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let dependencies = manifest
        .split("\n[")
        .find(|section| section.starts_with("workspace.dependencies]"))
        .unwrap();
    let contributing = fs::read_to_string("CONTRIBUTING.md").unwrap();
    let sources = sources();
    for (package, used_in) in REQUIRED_PACKAGES {
        assert!(
            dependencies.contains(&format!("\n{package} = ")),
            "{package} is no dependency"
        );
        assert!(
            contributing.contains(&format!("`{package}`")),
            "{package}: CONTRIBUTING.md"
        );
        let import = format!("use {}::", package.replace('-', "_"));
        let source = sources
            .iter()
            .find(|source| source.path == used_in)
            .unwrap();
        assert!(
            source.code.contains(&import),
            "{used_in} does not use {package}"
        );
    }
}

#[test]
fn the_source_scanner_finds_imports_and_skips_comments_and_tests() {
    let code = "use crate::{wal::{A, b::C}, state as s};\nlet x = crate::peer::y();\n// crate::no";
    let names: Vec<_> = imports(&shipped_code(code), "crate::")
        .into_iter()
        .map(|(_, name)| name)
        .collect();
    assert_eq!(names, ["wal", "state", "peer"]);
    assert_eq!(lines_with("operand\nrand::x\nuse rand;", "rand"), [2, 3]);
    assert_eq!(
        shipped_code("fn a() {}\n#[cfg(test)]\nmod tests {\n tokio\n}"),
        "fn a() {}"
    );
}
