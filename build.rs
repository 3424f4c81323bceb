//! Links the options of jemalloc into the binary. The memory limits of a node rest on them.
//!
//! jemalloc reads them from a global variable before `main`. Rust can define that only with an
//! `unsafe` attribute, so C defines it. `.cargo/config.toml` is no place for them, because
//! `cargo install --git` does not read it.

#![expect(
    clippy::disallowed_methods,
    reason = "cargo passes its settings to build scripts in variables"
)]

use std::error::Error;
use std::path::Path;
use std::{env, fs};

const OPTIONS: [&str; 3] = [
    // Unused pages return to the system within a second, instead of ten.
    "dirty_decay_ms:1000",
    // All threads share one arena, so that each reuses the pages that another has freed.
    "narenas:1",
    // Small allocations may split a large free extent, so that a state which is loaded reuses the
    // pages of one that was dropped.
    "lg_extent_max_active_fit:32",
];

fn main() -> Result<(), Box<dyn Error>> {
    let source = Path::new(&env::var("OUT_DIR")?).join("malloc_conf.c");
    let options = OPTIONS.join(",");
    let definition = format!("const char *_rjem_malloc_conf = \"{options}\";\n");
    fs::write(&source, definition)?;
    // A linker would skip it in a library, because jemalloc has a weak definition of its own.
    for object in cc::Build::new().file(source).try_compile_intermediates()? {
        println!("cargo::rustc-link-arg={}", object.display());
    }
    println!("cargo::rerun-if-changed=build.rs");
    Ok(())
}
