//! Deliberate bugs, each of which omits one rule. `exploration` must detect all of them. They exist
//! only in this crate's unit tests, and are enabled per thread.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A generation stays open when the voters change, and so is used again.
    GenerationReused,
    /// A generation begins while a change of the voters is not applied.
    BeginDuringChange,
    /// The former only voter may still continue alone after there have been three.
    HolderOutlivesPair,
    /// A generation that is closed and has no holder can be claimed.
    ClosedGenerationClaimed,
    /// Only the applied generation is claimed.
    UnappliedGenerationIgnored,
    /// Only the newest generation in the log is claimed.
    AppliedGenerationSkipped,
    /// A peer claims although its log adds a third voter.
    UnappliedVoterIgnored,
    /// A peer claims although its log removes it.
    UnappliedRemovalIgnored,
    /// A peer claims although its log has its concession.
    UnappliedConcessionIgnored,
    /// Any answer of the tie-breaker counts as a win.
    LoserProceeds,
    /// The win of one generation counts for the later ones.
    WinReused,
}

#[cfg(test)]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Enables one mutant on the current thread, or disables all with `None`.
#[cfg(test)]
pub fn enable(mutant: Option<Mutant>) {
    ENABLED.set(mutant);
}

#[cfg(test)]
pub fn is_enabled(mutant: Mutant) -> bool {
    ENABLED.get() == Some(mutant)
}

#[cfg(not(test))]
pub const fn is_enabled(_mutant: Mutant) -> bool {
    false
}
