//! The deliberate bugs of this crate (see [`shoal_types::mutant!`]). Only its own tests enable them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A request is not recorded in the in-flight region (rule V5).
    RequestUnrecorded,
    /// A reconnection ignores a completion that was interrupted (rule V5).
    CompletionUnrepaired,
    /// The region of an earlier attachment is accepted (rule V6).
    AttachmentUnchecked,
    /// A queue stops while it has open requests (rule V8).
    StopWithoutDrain,
    /// Written pages are not marked during a migration (rule V9).
    PagesUnmarked,
}

#[cfg(test)]
thread_local! {
    pub static ENABLED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub fn is_enabled(mutant: Mutant) -> bool {
    ENABLED.get() == Some(mutant)
}

#[cfg(not(test))]
#[inline(always)]
pub const fn is_enabled(_mutant: Mutant) -> bool {
    false
}
