//! Runs the fuzz targets of bitacora with libFuzzer. The variable `FUZZ_TARGET` selects one.
//!
//! The targets are in `src/fuzzing/mod.rs` of bitacora. This file limits the memory that an input may
//! use.

#![no_main]

use std::alloc::System;
use std::sync::OnceLock;

use bitacora::fuzzing::{TARGETS, Target};
use cap::Cap;

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// Memory that any input may use: for the files of a log and the buffers around them, and for the
/// fixed tables of parsers.
const BASE_BYTES: usize = 4 << 20;
/// In addition, an input may use this many times its own length.
const FACTOR: usize = 64;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let target = target();
    let room = bytes
        .len()
        .saturating_mul(FACTOR)
        .saturating_add(BASE_BYTES);
    ALLOCATOR
        .set_limit(ALLOCATOR.allocated().saturating_add(room))
        .expect("a limit above");
    target(bytes);
    ALLOCATOR.set_limit(usize::MAX).expect("no limit");
});

fn target() -> Target {
    static TARGET: OnceLock<Target> = OnceLock::new();
    *TARGET.get_or_init(|| {
        // Reporting a panic needs more memory than the input may use.
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            ALLOCATOR.set_limit(usize::MAX).expect("no limit");
            before(panic);
        }));
        let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
        let found = TARGETS.iter().find(|(known, _)| *known == name);
        let known: Vec<_> = TARGETS.iter().map(|(known, _)| *known).collect();
        found
            .unwrap_or_else(|| panic!("FUZZ_TARGET is one of {known:?}, found {name:?}"))
            .1
    })
}
