//! The deliberate bugs of this crate, for mutation testing (see [`mutant!`](crate::mutant!)).
//!
//! The simulator enables them through `shoal_engine::mutants`. They exist only in builds with the
//! `mutants` feature.

/// A deliberate bug that a test can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A block's checksum omits the block's address.
    CrcWithoutAddress,
}

#[cfg(feature = "mutants")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Enables one mutant on the current thread, or disables all with `None`.
#[cfg(feature = "mutants")]
pub fn enable(mutant: Option<Mutant>) {
    ENABLED.set(mutant);
}

#[cfg(feature = "mutants")]
pub(crate) fn is_enabled(mutant: Mutant) -> bool {
    ENABLED.get() == Some(mutant)
}

#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub(crate) const fn is_enabled(_mutant: Mutant) -> bool {
    false
}
