//! The [`invariant!`](crate::invariant!) macro, an assertion that only tests and simulators check.
//!
//! It stops a simulation at the step that breaks a rule, even if no checker would see the effect.

/// Whether this build checks invariants: it has debug assertions, or is the optimized simulator.
pub const CHECKS_INVARIANTS: bool = cfg!(any(debug_assertions, feature = "mutants"));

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
/// If [`CHECKS_INVARIANTS`] is set and the condition is false.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $message:literal $(,)?) => {
        if $crate::CHECKS_INVARIANTS {
            assert!($condition, $message);
        }
    };
}
