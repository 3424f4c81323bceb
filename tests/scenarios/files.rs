//! The commands that work with files and terminals, while something changes or hangs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::process::{Process, Signal, command};
use support::{BITACORA, WAIT_TIMEOUT, eventually, secret};

/// `export --follow` of the prefix `app/` into the directory `out`.
struct Follower {
    process: Process,
    directory: PathBuf,
}

impl Follower {
    fn start(node: &Node, prepare: impl FnOnce(&mut Command)) -> Self {
        let directory = node.log_file.parent().unwrap().to_owned();
        let mut export = command(BITACORA);
        export
            .args(["export", "app/", "--dir", "out", "--follow"])
            .env("BITACORA_URL", node.url())
            .current_dir(&directory);
        prepare(&mut export);
        let process = Process::start(export, &directory.join("export.log"));
        Self { process, directory }
    }

    fn wait_for(&self, file: &str, text: &str) {
        eventually(text, WAIT_TIMEOUT, || {
            let found = fs::read_to_string(self.directory.join(file)).ok()?;
            found.contains(text).then_some(())
        });
    }
}

fn set(node: &Node, value: &str) {
    node.send(&put("/v1/kv/app/a", value)).expect_status(200);
}

#[test]
fn a_followed_export_reports_a_command_that_hangs_and_passes_sigterm_on() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    set(node, "1");
    let script = "trap 'echo stopped; exit' TERM; echo started; sleep 100 & wait";
    let mut export = Follower::start(node, |export| {
        export.args(["--", "sh", "-c", script]);
    });
    export.wait_for("export.log", "started");
    export.wait_for("export.log", "until sh ends");
    export.process.signal(Signal::TERM);
    assert_eq!(export.process.wait(WAIT_TIMEOUT).code(), Some(143));
    export.wait_for("export.log", "stopped");
}

#[test]
fn a_followed_export_keeps_its_files_while_the_prefix_is_empty() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    set(node, "first");
    let export = Follower::start(node, |_| {});
    export.wait_for("out/a", "first");
    node.shell("bitacora del --prefix app/", 0);
    export.wait_for("export.log", "--allow-empty");
    export.wait_for("out/a", "first");
    set(node, "second");
    export.wait_for("out/a", "second");
}

#[test]
fn a_followed_export_reads_its_token_and_its_ca_again() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let replace = |name: &str, text: &str| {
        let part = node.log_file.with_file_name("part");
        fs::write(&part, format!("\u{feff}{text}\r\n")).unwrap();
        fs::rename(&part, part.with_file_name(name)).unwrap();
    };
    let ca = |file: &str| node.shell(&format!("bitacora secret ca {file}"), 0).0;
    replace("other", &secret::new());
    replace("ca", &ca("other"));
    replace(
        "token",
        &secret::create_token(node, "old", r#""read":["app/"]"#),
    );
    set(node, "first");
    let export = Follower::start(node, |export| {
        export
            .env("BITACORA_URL", node.url().replace("http:", "https:"))
            .envs([("BITACORA_CA_FILE", "ca"), ("BITACORA_TOKEN_FILE", "token")]);
    });
    export.wait_for("export.log", "TLS error");

    replace(
        "ca",
        &ca(node.log_file.with_extension("secret").to_str().unwrap()),
    );
    export.wait_for("out/a", "first");
    replace(
        "token",
        &secret::create_token(node, "new", r#""read":["app/"]"#),
    );
    node.shell("bitacora token revoke old", 0);
    set(node, "second");
    export.wait_for("out/a", "second");
}

#[cfg(target_os = "linux")]
#[test]
fn a_replaced_file_keeps_its_acl_and_inherits_none() {
    use rustix::fs::{XattrFlags, getxattr, setxattr};

    const ACCESS: &str = "system.posix_acl_access";
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let export = |value: &str| {
        let keys = format!(r#"{{"app/with":"{value}","app/without":"{value}"}}"#);
        node.send(&post("/write", keys)).expect_status(200);
        node.shell("bitacora export app/ --dir out", 0);
    };
    // The owner, one more user, the group, the mask and all others.
    let acl = |user: u32| {
        let entries = [
            (1, 6, !0),
            (2, 4, user),
            (4, 0, !0),
            (16, 4, !0),
            (32, 0, !0),
        ];
        let words = entries.map(|(tag, rights, id)| [tag | (rights << 16), id]);
        let words = std::iter::once(2).chain(words.into_iter().flatten());
        words.flat_map(u32::to_le_bytes).collect::<Vec<_>>()
    };
    let out = node.log_file.with_file_name("out");
    export("1");
    setxattr(out.join("with"), ACCESS, &acl(4242), XattrFlags::empty()).unwrap();
    setxattr(
        &out,
        "system.posix_acl_default",
        &acl(7),
        XattrFlags::empty(),
    )
    .unwrap();
    export("2");

    let mut found = acl(0);
    getxattr(out.join("with"), ACCESS, &mut found[..]).unwrap();
    assert_eq!(found, acl(4242));
    assert!(getxattr(out.join("without"), ACCESS, &mut found[..]).is_err());
}

#[test]
fn an_import_refuses_a_directory_that_changes_while_it_is_read() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    // The lines about hidden files fill the pipe, so the import waits between `a` and `z`.
    let script = "mkdir -p in/m; echo 1 > in/a; echo 1 > in/z
        (cd in/m; seq -f '.%0200g' 2000 | xargs touch)
        bitacora import in --prefix app/ 2>&1 | { read -r line; echo 2 | tee in/a > in/z; tail -n 1; }";
    let (out, _) = node.shell(script, 0);
    assert!(out.contains("has changed while it was read"), "{out}");
    assert_eq!(node.send(&get("/v1/kv")).field("count"), 0);
}

#[test]
fn on_a_terminal_what_destroys_much_needs_a_yes() {
    const ANSWER: &str = "
import os, pty, subprocess, sys
keyboard, terminal = pty.openpty()
os.write(keyboard, sys.argv[1].encode() + bytes([10]))
sys.exit(subprocess.call(sys.argv[2:], stdin=terminal))";
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let typed = |answer: &str, words: &str, code| {
        let script = format!("python3 -c '{ANSWER}' {answer} bitacora {words}");
        node.shell(&script, code).1
    };
    for delete in ["del --all", "del --prefix app/"] {
        set(node, "1");
        assert!(typed("n", delete, 1).contains("Delete 1 key"));
        node.send(&get("/v1/kv/app/a")).expect_status(200);
        typed("y", delete, 0);
        node.send(&get("/v1/kv/app/a")).expect_status(404);
    }

    let index = node.send(&put("/v1/kv/b", "1")).field("index");
    let last = node.send(&put("/v1/kv/b", "2")).field("index");
    let old = get(format!("/v1/kv/b?at={index}"));
    typed("n", &format!("discard --until {last}"), 1);
    node.send(&old).expect_status(200);
    typed("n", &format!("discard --until {last} --yes"), 0);
    node.send(&old).expect_status(410);
}
