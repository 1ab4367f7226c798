//! The [`mutant!`](crate::mutant!) macro, which marks a deliberate bug for mutation testing.
//!
//! A test enables one mutant and expects a checker to catch it. This shows that the checker would
//! also catch a real violation of the same rule. Release builds contain no mutants.

/// Injects a deliberate bug while a test has enabled the named mutant.
///
/// Always write it as a statement of its own, next to the rule that it breaks, so that the rule
/// reads correctly when the line is ignored. There are two forms:
///
/// ```text
/// mutant!(AckWithoutAll => return true);      // runs the statement
/// mutant!(LeaseIgnored => let valid = true);  // shadows the existing binding `valid`
/// ```
///
/// The calling crate must have a `mutants` module at its root, with an enum `Mutant` and a function
/// `is_enabled(Mutant) -> bool` that is constantly `false` outside of test builds.
#[macro_export]
#[allow(clippy::crate_in_macro_def)] // Each crate has its own list of mutants.
macro_rules! mutant {
    ($name:ident => let $binding:ident = $value:expr) => {
        let $binding = if crate::mutants::is_enabled(crate::mutants::Mutant::$name) {
            $value
        } else {
            $binding
        };
    };
    ($name:ident => $action:expr) => {
        if crate::mutants::is_enabled(crate::mutants::Mutant::$name) {
            $action;
        }
    };
}
