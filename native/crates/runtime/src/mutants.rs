//! The deliberate bugs of this crate (see [`shoal_types::mutant!`]). Only its own tests enable them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The client of an export that has ended is admitted to the next one (rule C2).
    EndedExportIgnored,
    /// A restart of the data process forgets which local processes have opened exports, so none of
    /// them is fenced (rule C1).
    TicketsForgotten,
    /// A client whose connection breaks is forgotten as if it had closed the export in an orderly
    /// way, so it is never fenced (rule C3).
    BreakReturnsTicket,
    /// A client that is ahead of this peer's cluster state is fenced (rule C4).
    NewerTicketFenced,
    /// A second process may write while the first has lost its connection (rule C9).
    DisconnectedWriterIgnored,
    /// A gateway answers a login before the cluster state has it (rule C10).
    LoginAnsweredUnrecorded,
    /// A logout deletes the record of a later login on another gateway (rule C10).
    LogoutDeletesLaterLogin,
    /// A host whose connection breaks stops being the writer (rule C11).
    BreakFreesVolume,
    /// One of several hosts writes before the cluster state names it (rule C11).
    WriterUnrecorded,
    /// A waiting host becomes the writer although the previous one has written meanwhile (rule C11).
    OvertakenWriterWaits,
    /// A lane may copy from or to a client's memory after its request has ended (rule L10).
    LoanNotRecalled,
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
