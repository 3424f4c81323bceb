//! Decides whether a panic may unwind, or must abort the process.
//!
//! A panic in the code of one request corrupts nothing else: its future is dropped, as if the
//! client had disconnected. Any other panic may leave shared data half changed. The panic hook of a
//! node (`telemetry::logging`) calls [`may_unwind`]. See `docs/adr/0028-panics.md`.
//!
//! # Invariants
//! - A panic may unwind only inside [`PanicPolicy::Unwind`], and only if the thread holds no
//!   lock.

use std::cell::Cell;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::{LockResult, PoisonError};

thread_local! {
    static POLICY: Cell<PanicPolicy> = const { Cell::new(PanicPolicy::Abort) };
    /// Number of [`AbortOnPanicGuard`] values on this thread.
    static LOCKS: Cell<u32> = const { Cell::new(0) };
}

/// Whether a panic on this thread may unwind now.
pub fn may_unwind() -> bool {
    POLICY.get() == PanicPolicy::Unwind && LOCKS.get() == 0
}

/// What a panic does. The innermost policy applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PanicPolicy {
    /// It aborts the process. This is the default.
    Abort,
    /// It unwinds, and the caller catches it.
    Unwind,
}

impl PanicPolicy {
    /// Calls `work` with this policy.
    pub fn call<T>(self, work: impl FnOnce() -> T) -> T {
        let _outer = RestorePolicyGuard(POLICY.replace(self));
        work()
    }

    /// Polls `future` with this policy.
    pub fn scope<F: Future + Unpin>(self, mut future: F) -> impl Future<Output = F::Output> {
        poll_fn(move |context| self.call(|| Pin::new(&mut future).poll(context)))
    }
}

struct RestorePolicyGuard(PanicPolicy);

impl Drop for RestorePolicyGuard {
    fn drop(&mut self) {
        POLICY.set(self.0);
    }
}

/// The guard of a `Mutex` or `RwLock`. While it exists, a panic on its thread aborts the process.
pub struct AbortOnPanicGuard<G>(G);

impl<G> AbortOnPanicGuard<G> {
    /// Ignores poisoning: a node aborts before a lock can be poisoned.
    pub fn new(result: LockResult<G>) -> Self {
        LOCKS.set(LOCKS.get().saturating_add(1));
        Self(result.unwrap_or_else(PoisonError::into_inner))
    }
}

impl<G> Drop for AbortOnPanicGuard<G> {
    fn drop(&mut self) {
        LOCKS.set(LOCKS.get().saturating_sub(1));
    }
}

impl<G: Deref> Deref for AbortOnPanicGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.0
    }
}

impl<G: DerefMut> DerefMut for AbortOnPanicGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, RwLock};

    use super::*;
    use crate::lock;

    #[test]
    fn a_panic_may_unwind_only_in_a_request_that_holds_no_lock() {
        assert!(!may_unwind());
        PanicPolicy::Unwind.call(|| {
            assert!(may_unwind());
            assert!(!PanicPolicy::Abort.call(may_unwind));
            let one = Mutex::new(());
            let other = RwLock::new(());
            let first = lock(&one);
            let second = AbortOnPanicGuard::new(other.read());
            drop(first);
            assert!(!may_unwind());
            drop(second);
            assert!(may_unwind());
        });
        assert!(
            std::panic::catch_unwind(|| PanicPolicy::Unwind.call(|| panic!("by design"))).is_err()
        );
        assert!(!may_unwind());
    }
}
