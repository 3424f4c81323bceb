//! bitacora: a replicated logbook and key-value store that shows what happened to every write.
//!
//! ```text
//!  client ── HTTP ──►  api ──►  store ──►  consensus ──►  peer ── HTTP ──► other nodes
//!                       ▲         ▲          │      │       (peer ► consensus ► wal ► state)
//!                       │         │          ▼      ▼
//!                       │         │         wal    state
//!                       └─ response ◄── outcome ◄───┘
//! ```
//! `ARCHITECTURE.md` follows one write through these modules and the libraries in `crates/`. This
//! library exists for the binary and its tests, and has no stable API.

pub mod api;
pub mod cmd;
pub mod doctor;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod node;
pub mod store;
