//! Passes the version and the profile of the compiler to the binary. Works without git: the
//! revision comes from the variable `BITACORA_REVISION`, if it is set.

#![expect(
    clippy::disallowed_methods,
    reason = "cargo passes its settings to build scripts in variables"
)]

use std::env::var;
use std::process::Command;

fn main() {
    let unknown = || "unknown".to_owned();
    let rustc = var("RUSTC").unwrap_or_else(|_| "rustc".to_owned());
    let version = Command::new(rustc).arg("--version").output().ok();
    // The output is like `rustc 1.95.0 (59807616e 2026-04-14)`. Take the second word.
    let version = version.and_then(|output| String::from_utf8(output.stdout).ok());
    let version = version.and_then(|text| Some(text.split_whitespace().nth(1)?.to_owned()));
    println!(
        "cargo::rustc-env=BITACORA_RUSTC={}",
        version.unwrap_or_else(unknown)
    );
    println!(
        "cargo::rustc-env=BITACORA_PROFILE={}",
        var("PROFILE").unwrap_or_else(|_| unknown())
    );
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=RUSTC");
}
