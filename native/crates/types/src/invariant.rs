//! The [`invariant!`](crate::invariant!) macro, an assertion that only tests and simulators check.
//!
//! It stops a simulation at the step that breaks a rule, even if no checker would see the effect.

use std::cell::Cell;

thread_local! {
    static IS_SUSPENDED: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread checks invariants, which needs debug assertions or the simulator.
#[inline]
pub fn checks_invariants() -> bool {
    cfg!(any(debug_assertions, feature = "mutants")) && !IS_SUSPENDED.get()
}

/// Suspends or resumes the invariants on this thread. A mutant must get past them to test a checker.
pub fn suspend_invariants(is_suspended: bool) {
    IS_SUSPENDED.set(is_suspended);
}

/// States a condition that holds for any input from the network or a disk. The message says what
/// must hold.
///
/// A package does not evaluate the condition, so it must have no side effect.
///
/// ```text
/// invariant!(write.version <= watermark, "only a complete write is committed");
/// ```
///
/// # Panics
/// If [`checks_invariants`] is true and the condition is false.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $message:literal $(,)?) => {
        if $crate::checks_invariants() {
            assert!($condition, $message);
        }
    };
}
