//! Deliberate bugs in the choice of paths. `paths/tests` must detect each of them. They exist only in
//! this crate's unit tests, and are enabled per thread.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A silent connection starts no probes, so a failure is found only by the next periodic ones.
    SilenceIgnored,
    /// A path is marked down although no other path answers.
    DownWithoutComparison,
    /// A path is marked down by an answer that is older than its own probe.
    DownByOldAnswer,
    /// A path returns to use with its first answer.
    NoHoldDown,
    /// The hold-down time does not grow.
    HoldDownConstant,
    /// No relay is tried.
    NoRelay,
    /// A relay is tried for a peer whose host acknowledges the probes.
    RelayForSlowPeer,
    /// A relay stays in use after a direct path has returned.
    RelayKept,
    /// All connections use the first of the best paths.
    NoSpreading,
    /// A fallback network ranks with the replication networks.
    FallbackPreferred,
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
