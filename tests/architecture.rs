//! Checks the structure of the source: which module may import which, where external libraries and
//! APIs are used, and sizes.
//!
//! The tests read `src/` and the Rust client as text. An import from a higher layer needs another
//! design. A new external library needs a row in [`DOORS`].

#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The modules that each module may import, besides itself. `main` and `lib` may import all
/// modules.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("types", &[]),
    // Judges what clients saw; knows nothing of how a node works.
    ("verify", &["types"]),
    ("command", &["types"]),
    ("config", &["types"]),
    ("os", &["types"]),
    ("security", &["types", "os"]),
    // `security` for the HTTP client of the trace exporter.
    ("telemetry", &["types", "config", "os", "security"]),
    ("faults", &["types", "os"]),
    // `os` for the processes of a simulation.
    ("tasks", &["types", "os", "telemetry"]),
    ("wal", &["types", "os", "telemetry"]),
    ("state", &["types", "command"]),
    ("peer", &["types", "os", "security", "telemetry", "faults", "tasks"]),
    (
        "consensus",
        &["types", "command", "config", "os", "telemetry", "tasks", "wal", "state", "peer"],
    ),
    ("store", &["types", "command", "config", "os", "telemetry", "tasks", "state", "consensus"]),
    // `os` for the clock, `peer` because messages between nodes come in over HTTP too.
    (
        "api",
        &[
            "types",
            "command",
            "config",
            "os",
            "security",
            "telemetry",
            "faults",
            "tasks",
            "peer",
            "store",
        ],
    ),
    (
        "node",
        &[
            "types",
            "command",
            "config",
            "os",
            "security",
            "telemetry",
            "faults",
            "tasks",
            "wal",
            "state",
            "peer",
            "consensus",
            "store",
            "api",
        ],
    ),
    (
        "cli",
        &[
            "types",
            "command",
            "config",
            "os",
            "security",
            "telemetry",
            "tasks",
            "wal",
            "state",
            "consensus",
            "store",
            "api",
            "node",
            "verify",
        ],
    ),
    // Not part of the product.
    ("fuzzing", &["wal", "consensus", "api"]),
];

/// The submodules of `consensus`, in order. Each may import only those before it.
const CONSENSUS_LAYERS: &[&str] = &[
    "identity",
    "status",
    "spans",
    "transcript",
    "context",
    "followers",
    "control",
    "raft",
    "disk_space",
    "leadership",
    "members",
    "archive",
];

/// The name under which the files of the Rust client appear here: their paths begin with `..`, seen
/// from `src/`. The client is a package of its own, so the compiler checks its imports.
const CLIENT: &str = "..";

/// External names, each with the path prefixes of the files that may use the name.
const DOORS: &[(&str, &[&str])] = &[
    ("openraft", &["consensus/raft/"]),
    ("axum", &["api/"]),
    ("hyper", &["api/server/listener.rs", "api/server/http2.rs", "cli/bench/"]),
    ("hyper_util", &["api/server/listener.rs", "api/server/http2.rs", "cli/bench/"]),
    ("prost", &["api/etcd/"]),
    ("bitacora_client", &["cli/"]),
    ("rustls", &["security/", "../clients/rust/src/access.rs"]),
    ("tokio_rustls", &["security/"]),
    ("rcgen", &["security/"]),
    ("ring::", &["security/", "../clients/rust/src/access.rs"]),
    ("reqwest", &["peer/", "telemetry/traces/otlp.rs", "../clients/rust/src/client.rs"]),
    (
        "std::fs",
        &["os/disk.rs", "os/process.rs", "config/load.rs", "cli/", "../clients/rust/src/access.rs"],
    ),
    ("std::env", &["config/load.rs", "cli/", "../clients/rust/src/access.rs"]),
    ("SystemTime::now", &["os/clock.rs"]),
    ("std::time::Instant", &[]),
    // `os/process.rs`: the fault lab's process that stands still.
    (
        "std::thread",
        &[
            "wal/",
            "telemetry/diagnostics.rs",
            "telemetry/traces/otlp.rs",
            "os/process.rs",
            "tasks/worker.rs",
        ],
    ),
    // `ring` has a module with this name.
    ("rand", &["os/", "security/"]),
    ("tokio::spawn", &["os/scope.rs"]),
    ("task::spawn_blocking", &[]),
    ("metrics_exporter_prometheus", &["telemetry/recorder.rs"]),
    // Our own module of this name is always reached through `super` or `crate`.
    ("use metrics::", &["telemetry/recorder.rs"]),
    ("opentelemetry", &["telemetry/context.rs", "telemetry/traces/"]),
    ("tracing_subscriber", &["telemetry/diagnostics.rs", "telemetry/traces/requests.rs"]),
    ("clap", &["cli/", "config/load.rs"]),
    ("clap_complete", &["cli/completions.rs"]),
    ("clap_mangen", &["cli/completions.rs"]),
    ("toml", &["config/load.rs"]),
    ("triomphe", &["types/value.rs"]),
    (
        "imbl",
        &[
            "state/kv.rs",
            "state/changes.rs",
            "state/leases.rs",
            "state/tokens.rs",
            "state/writes.rs",
        ],
    ),
];

/// The packages that the project requires, each with a file in which it does its job.
const REQUIRED_PACKAGES: [(&str, &str); 9] = [
    ("axum", "api/server/routes.rs"),
    ("tokio", "tasks.rs"),
    ("reqwest", "peer/client.rs"),
    ("serde", "api/common/receipt.rs"),
    ("opentelemetry", "telemetry/traces/otlp.rs"),
    ("opentelemetry-otlp", "telemetry/traces/otlp.rs"),
    ("tracing-opentelemetry", "telemetry/traces/requests.rs"),
    ("metrics", "telemetry/recorder.rs"),
    ("metrics-exporter-prometheus", "telemetry/recorder.rs"),
];

/// Path prefixes, each with the words that must not appear in the files below it.
const BANNED: &[(&str, &[&str])] = &[
    (
        "state/",
        &[
            "async",
            "tokio",
            "tracing",
            "HashMap",
            "HashSet",
            "f32",
            "f64",
            "Instant",
            "SystemTime",
            "std::thread",
            "std::net",
            "rand",
        ],
    ),
    ("command", &["async", "tokio", "tracing", "HashMap", "HashSet", "serde"]),
    ("wal/", &["async", "tokio", "openraft", "Command", "Proposal"]),
    ("api/", &["openraft", "wal"]),
    ("api/common/", &["api::server", "api::http", "api::etcd"]),
    ("api/http/", &["api::server", "api::etcd"]),
    ("api/etcd/", &["api::server", "api::http"]),
    ("", &["todo!", "unimplemented!", "dbg!", "println!", "eprintln!"]),
    ("", &["std::process::exit", "task::spawn_local"]),
];

/// Marks of unfinished work, which are not allowed in comments either. Each mark is split in two,
/// so that this file contains none.
const MARKS: &[(&str, &str)] = &[("TO", "DO"), ("FIX", "ME"), ("XX", "X"), ("HA", "CK")];

const FUNCTION_LINES_MAX: usize = 70;
const FILE_LINES_MAX: usize = 500;
const COLUMNS_MAX: usize = 100;

struct Source {
    /// Path relative to `src/`.
    path: String,
    text: String,
    /// The text with comments, string literals and inline tests blanked out, line by line.
    code: String,
}

impl Source {
    /// The first part of the module path: `wal` for `wal/format.rs`, `tasks` for `tasks.rs`.
    fn module(&self) -> &str {
        self.path.split('/').next().unwrap_or_default().trim_end_matches(".rs")
    }

    /// Files that contain only tests are not part of the product.
    fn is_test(&self) -> bool {
        self.path.ends_with("/tests.rs") || self.path.contains("/tests/")
    }
}

fn sources() -> Vec<Source> {
    let mut paths = Vec::new();
    collect("", Path::new("clients/rust/src"), "rs", &mut paths);
    for path in &mut paths {
        *path = format!("{CLIENT}/{path}");
    }
    collect("src", Path::new("src"), "rs", &mut paths);
    paths.retain(|path| !path.contains("/generated/"));
    paths.sort();
    let read = |path: String| {
        let text = fs::read_to_string(format!("src/{path}")).unwrap();
        let code = without_inline_tests(&blanked(&text));
        Source { path, text, code }
    };
    paths.into_iter().map(read).collect()
}

/// Collects the files with this ending in a folder, as paths relative to `root`.
fn collect(root: &str, dir: &Path, ending: &str, paths: &mut Vec<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(root, &path, ending, paths);
        } else if path.extension().is_some_and(|extension| extension == ending) {
            paths.push(path.strip_prefix(root).unwrap().to_str().unwrap().to_owned());
        }
    }
}

fn check(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// The position after the string literal that begins at `start`.
fn end_of_quoted(text: &[char], start: usize) -> usize {
    let mut place = start + 1;
    while let Some(letter) = text.get(place) {
        match letter {
            '\\' => place += 2,
            '"' => return place + 1,
            _ => place += 1,
        }
    }
    text.len()
}

/// The position after the raw string literal, such as `r#"…"#`, that begins at `start`, if there is
/// one.
fn end_of_raw(text: &[char], start: usize) -> Option<usize> {
    let before = start.checked_sub(1).and_then(|before| text.get(before));
    if before.is_some_and(|letter| letter.is_alphanumeric() && *letter != 'b') {
        return None;
    }
    let hashes = text.get(start + 1..)?.iter().take_while(|letter| **letter == '#').count();
    let open = start + 1 + hashes;
    if text.get(start) != Some(&'r') || text.get(open) != Some(&'"') {
        return None;
    }
    let closing = |place: &usize| {
        let tail = text.get(place + 1..place + 1 + hashes);
        text.get(*place) == Some(&'"') && tail.is_some_and(|tail| tail.iter().all(|c| *c == '#'))
    };
    let close = (open + 1..text.len()).find(closing)?;
    Some(close + 1 + hashes)
}

/// The position after the character literal that begins at `start`. `None` for a lifetime.
fn end_of_letter(text: &[char], start: usize) -> Option<usize> {
    match (text.get(start + 1)?, text.get(start + 2)?) {
        ('\\', _) => {
            (start + 3..text.len()).find(|place| text.get(*place) == Some(&'\'')).map(|end| end + 1)
        }
        (_, '\'') => Some(start + 3),
        _ => None,
    }
}

/// Replaces comments and string literals with spaces. Line numbers stay the same.
fn blanked(text: &str) -> String {
    let text: Vec<char> = text.chars().collect();
    let mut out = String::new();
    let mut place = 0;
    while let Some(&letter) = text.get(place) {
        let line_end = || (place..text.len()).find(|at| text.get(*at) == Some(&'\n'));
        let end = match (letter, text.get(place + 1)) {
            ('/', Some('/')) => Some(line_end().unwrap_or(text.len())),
            ('"', _) => Some(end_of_quoted(&text, place)),
            ('r', Some('"' | '#')) => end_of_raw(&text, place),
            ('\'', _) => end_of_letter(&text, place),
            _ => None,
        };
        let end = end.unwrap_or(place + 1).min(text.len());
        let hidden = end > place + 1 || letter == '"';
        let kept = text.iter().take(end).skip(place);
        out.extend(kept.map(|&c| if hidden && c != '\n' { ' ' } else { c }));
        place = end;
    }
    out
}

/// The code before an inline test module (`#[cfg(test)] mod …`), which is always the last item in a
/// file.
fn without_inline_tests(code: &str) -> String {
    let mut kept: Vec<&str> = code.lines().collect();
    let is_mark = |line: &&str| line.trim_start().starts_with("#[cfg(test)]");
    let cut = kept.iter().enumerate().position(|(number, line)| {
        let next = kept.get(number + 1).is_some_and(|next| next.trim_start().starts_with("mod "));
        is_mark(line) && next
    });
    kept.truncate(cut.unwrap_or(kept.len()));
    kept.join("\n")
}

fn is_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Numbers of the lines (from 1) that contain `word` as a whole word or path.
fn lines_with(code: &str, word: &str) -> Vec<usize> {
    let stands_alone = |line: &str| {
        line.match_indices(word).any(|(start, _)| {
            let before = line.get(..start).and_then(|before| before.chars().next_back());
            let after = line.get(start + word.len()..).and_then(|after| after.chars().next());
            let glued_before = word.starts_with(is_word) && before.is_some_and(is_word);
            let glued_after = word.ends_with(is_word) && after.is_some_and(is_word);
            !glued_before && !glued_after
        })
    };
    let lines = code.lines().enumerate().filter(|(_, line)| stands_alone(line));
    lines.map(|(number, _)| number + 1).collect()
}

/// The names that follow each `from` (such as `crate::`), also inside braces, with their line
/// numbers.
fn imports(code: &str, from: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (start, mark) in code.match_indices(from) {
        if code.get(..start).unwrap_or_default().ends_with(is_word) {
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
    text.chars().take_while(|letter| is_word(*letter)).collect()
}

/// The first part of every path in `{a::b, c::{d, e}}`. `text` begins after the first brace.
fn names_in_braces(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut depth = 1_usize;
    let mut at_start = true;
    for (place, letter) in text.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 1 => break,
            '}' => depth -= 1,
            ',' if depth == 1 => at_start = true,
            letter if at_start && is_word(letter) => {
                names.push(leading_word(text.get(place..).unwrap_or_default()));
                at_start = false;
            }
            _ => {}
        }
    }
    names
}

#[test]
fn imports_go_downward_only() {
    let mut problems = Vec::new();
    for source in sources() {
        let module = source.module();
        if ["main", "lib", CLIENT].contains(&module) || source.is_test() {
            continue;
        }
        let Some((_, allowed)) = MAY_IMPORT.iter().find(|(name, _)| *name == module) else {
            problems.push(format!("src/{}: module {module} is not in MAY_IMPORT", source.path));
            continue;
        };
        for (line, name) in imports(&source.code, "crate::") {
            let known = MAY_IMPORT.iter().any(|(module, _)| *module == name);
            if known && name != module && !allowed.contains(&name.as_str()) {
                problems.push(format!(
                    "src/{}:{line}: {module} must not know {name}; it may know {}",
                    source.path,
                    allowed.join(", ")
                ));
            }
        }
    }
    check(&problems);
}

#[test]
fn the_import_table_has_no_cycle() {
    for (place, (module, allowed)) in MAY_IMPORT.iter().enumerate() {
        for name in *allowed {
            let below = MAY_IMPORT.iter().take(place).any(|(module, _)| module == name);
            assert!(below, "{module} may know {name}, which does not stand above it in the table");
        }
    }
}

#[test]
fn every_outside_thing_has_its_doors() {
    let mut problems = Vec::new();
    let mut unused: BTreeSet<_> =
        DOORS.iter().flat_map(|(name, doors)| doors.iter().map(move |door| (name, door))).collect();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (name, doors) in DOORS {
            if let Some(door) = doors.iter().find(|door| source.path.starts_with(**door)) {
                if !lines_with(&source.code, name).is_empty() {
                    unused.remove(&(name, door));
                }
                continue;
            }
            for line in lines_with(&source.code, name) {
                let doors = doors.join(", ");
                problems.push(format!("src/{}:{line}: {name} belongs in {doors}", source.path));
            }
        }
    }
    problems.extend(unused.iter().map(|(name, door)| format!("src/{door} does not use {name}")));
    check(&problems);
}

#[test]
fn banned_words_stay_out() {
    let mut problems = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        let rules = BANNED.iter().filter(|(place, _)| source.path.starts_with(place));
        for (place, word) in rules.flat_map(|(place, words)| words.iter().map(move |w| (place, w)))
        {
            for line in lines_with(&source.code, word) {
                problems.push(format!("src/{}:{line}: no {word} in {place}", source.path));
            }
        }
        for (one, other) in MARKS {
            let mark = format!("{one}{other}");
            for line in lines_with(&source.text, &mark) {
                problems.push(format!("src/{}:{line}: {mark}: do it or drop it", source.path));
            }
        }
    }
    check(&problems);
}

#[test]
fn a_file_begins_with_its_purpose_and_is_small_enough_to_read() {
    let mut problems = Vec::new();
    for source in sources() {
        let path = &source.path;
        if !source.text.starts_with("//! ") {
            problems.push(format!("src/{path}:1: expected //! and what the file is for"));
        }
        let lines = source.code.lines().filter(|line| !line.trim().is_empty()).count();
        if lines > FILE_LINES_MAX && !source.is_test() {
            problems.push(format!("src/{path}: {lines} lines of code, at most {FILE_LINES_MAX}"));
        }
        for (number, line) in source.text.lines().enumerate() {
            let columns = line.chars().count();
            if columns > COLUMNS_MAX {
                let line = number + 1;
                problems
                    .push(format!("src/{path}:{line}: {columns} columns, at most {COLUMNS_MAX}"));
            }
        }
    }
    check(&problems);
}

#[test]
fn a_function_fits_on_a_screen() {
    let mut problems = Vec::new();
    for source in sources() {
        let lines: Vec<&str> = source.code.lines().collect();
        for (start, line) in lines.iter().enumerate() {
            let indent = line.len() - line.trim_start().len();
            let head = line.trim_start();
            if !head.starts_with("fn ") && !head.contains(" fn ") {
                continue;
            }
            let body = lines.iter().skip(start).find(|line| line.contains(['{', ';']));
            if body.is_none_or(|line| !line.contains('{')) {
                continue; // Declared in a trait, without a body.
            }
            // rustfmt aligns the closing brace of a function with the start of its signature.
            let end = lines.iter().skip(start).position(|line| {
                line.trim_end().ends_with('}') && line.len() - line.trim_start().len() == indent
            });
            let length = end.map_or(0, |end| end + 1);
            if length > FUNCTION_LINES_MAX {
                let (path, line) = (&source.path, start + 1);
                problems.push(format!(
                    "src/{path}:{line}: a function of {length} lines, at most {FUNCTION_LINES_MAX}"
                ));
            }
        }
    }
    check(&problems);
}

#[test]
fn the_layers_of_consensus_import_downward_only() {
    let place = |name: &str| CONSENSUS_LAYERS.iter().position(|layer| *layer == name);
    let mut problems = Vec::new();
    for source in sources() {
        let Some(path) = source.path.strip_prefix("consensus/") else { continue };
        let layer = path.split('/').next().unwrap_or_default().trim_end_matches(".rs");
        let Some(mine) = place(layer).filter(|_| !path.ends_with("fuzzing.rs")) else { continue };
        for (line, name) in imports(&source.code, "crate::consensus::") {
            if place(&name).is_none_or(|other| other > mine) {
                let path = &source.path;
                problems.push(format!("src/{path}:{line}: {layer} must not know {name}"));
            }
        }
    }
    check(&problems);
}

#[test]
fn the_files_of_api_import_each_other_in_no_circle() {
    let sources = sources();
    let files = sources.iter().filter_map(|source| {
        let file = source.path.strip_prefix("api/")?.strip_suffix(".rs")?;
        Some((file, source.code.as_str()))
    });
    let files: BTreeMap<&str, &str> = files.collect();
    let folder_of = |file: &str| file.rfind('/').map_or("", |end| &file[..=end]).to_owned();
    let folders: BTreeSet<_> = files.keys().map(|file| folder_of(file)).collect();
    let mut imported = BTreeMap::new();
    for (file, code) in &files {
        let (own, mut names) = (folder_of(file), BTreeSet::new());
        for folder in &folders {
            let relative = folder.strip_prefix(&own).map(|below| format!("super/{below}"));
            for path in relative.into_iter().chain([format!("crate/api/{folder}")]) {
                let found = imports(code, &path.replace('/', "::")).into_iter();
                names.extend(found.map(|(_, name)| format!("{folder}{name}")));
            }
        }
        // `api/mod.rs` exports it.
        names.extend(names.contains("App").then(|| "common/app".to_owned()));
        imported.insert((*file).to_owned(), names);
    }
    // Removes the files that import none of the others, until only circles are left.
    loop {
        let left: BTreeSet<_> = imported.keys().cloned().collect();
        imported.retain(|_, names| !names.is_disjoint(&left));
        if imported.len() == left.len() {
            break;
        }
    }
    let problem = |(file, names)| format!("src/api/{file}.rs: in a circle with some of {names:?}");
    check(&imported.into_iter().map(problem).collect::<Vec<_>>());
}

#[test]
fn the_pages_for_developers_name_files_that_exist() {
    let mut paths = Vec::new();
    for root in ["src", "tests"] {
        collect(root, Path::new(root), "rs", &mut paths);
    }
    let mut problems = Vec::new();
    for page in ["ARCHITECTURE.md", "CONTRIBUTING.md"] {
        let text = fs::read_to_string(page).unwrap();
        let is_rust = |word: &str| Path::new(word).extension().is_some_and(|end| end == "rs");
        let named = text.split('`').filter(|word| is_rust(word) && !word.contains(' '));
        for name in named {
            let name = name.trim_start_matches("src/").trim_start_matches("tests/");
            if !paths.iter().any(|path| *path == name || path.ends_with(&format!("/{name}"))) {
                problems.push(format!("{page} names {name}, which does not exist"));
            }
        }
    }
    check(&problems);
}

#[test]
fn every_link_between_pages_leads_to_a_file() {
    let mut pages = Vec::new();
    collect("", Path::new("docs"), "md", &mut pages);
    let top = ["README", "ARCHITECTURE", "CONTRIBUTING", "SECURITY", "CHANGELOG"];
    pages.extend(top.map(|name| format!("{name}.md")));
    let mut problems = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let files =
            links.filter(|link| !link.contains(':')).filter_map(|link| link.split('#').next());
        let is_gone = |file: &&str| !Path::new(page).with_file_name(file).exists();
        let gone = files.filter(|file| !file.is_empty()).filter(is_gone);
        problems.extend(gone.map(|file| format!("{page} links to {file}, which does not exist")));
    }
    check(&problems);
}

/// Cargo builds one program for all tests. If the package's dev-dependencies enable a feature of
/// bitacora, this program gets the feature too.
#[test]
fn the_program_that_tests_start_has_the_features_that_people_get() {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let is_ours = |line: &&str| line.starts_with("bitacora ") || line.starts_with("bitacora=");
    let itself = manifest.lines().find(is_ours);
    assert_eq!(itself, None, "this switches features on for the program of the tests too");
    let is_fuzzed = cfg!(feature = "fuzzing");
    assert!(!is_fuzzed, "built with --features or --all-features");
}

/// Cargo ignores `panic` in tests, and nothing else would notice a lower `opt-level`.
#[test]
fn the_release_build_is_optimised_and_unwinds() {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let is_release = |table: &&str| table.starts_with("profile.release");
    for table in manifest.split("\n[").filter(is_release) {
        assert!(!table.contains("opt-level") && !table.contains("panic"), "{table}");
    }
}

#[test]
fn every_required_package_is_a_dependency_and_is_used() {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let dependencies = manifest.split("\n[").find(|it| it.starts_with("dependencies]")).unwrap();
    let (contributing, sources) = (fs::read_to_string("CONTRIBUTING.md").unwrap(), sources());
    for (package, used_in) in REQUIRED_PACKAGES {
        assert!(dependencies.contains(&format!("\n{package} = ")), "{package} is no dependency");
        assert!(contributing.contains(&format!("`{package}`")), "{package}: CONTRIBUTING.md");
        let import = format!("use {}::", package.replace('-', "_"));
        let source = sources.iter().find(|source| source.path == used_in).unwrap();
        assert!(source.code.contains(&import), "src/{used_in} does not use {package}");
    }
}

#[test]
fn this_test_sees_what_it_should_see() {
    let code = "use crate::{wal::{A, b::C}, state as s};\nlet x = crate::peer::y();\n// crate::no";
    let names: Vec<_> =
        imports(&blanked(code), "crate::").into_iter().map(|(_, name)| name).collect();
    assert_eq!(names, ["wal", "state", "peer"]);
    let hidden =
        "let s = \"tokio \\\" tokio\"; // tokio\nlet r = r#\"tokio\"#; let c = '\"'; tokio::x";
    assert_eq!(lines_with(&blanked(hidden), "tokio"), [2]);
    assert_eq!(blanked("let c: &'a str = 'x';").trim(), "let c: &'a str =    ;");
    assert_eq!(lines_with("operand\nrand::x\nuse rand;", "rand"), [2, 3]);
    let tested = "fn a() {}\n#[cfg(test)]\nmod tests {\n tokio\n}";
    assert_eq!(without_inline_tests(tested), "fn a() {}");
    let problem = std::panic::catch_unwind(|| check(&["a: b".to_owned()])).unwrap_err();
    assert!(problem.downcast_ref::<String>().unwrap_or_else(|| panic!("a text")).contains("a: b"));
}
