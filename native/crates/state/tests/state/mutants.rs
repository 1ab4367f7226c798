//! Runs a check with and without a mutant.

use shoal_engine::mutants::{Mutant, enable};

/// Returns whether `holds` is true, and false with the mutant.
pub(super) fn needs_rule(mutant: Mutant, holds: impl Fn() -> bool) -> bool {
    enable(Some(mutant));
    let mutated = holds();
    enable(None);
    holds() && !mutated
}
