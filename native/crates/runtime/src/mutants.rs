//! The deliberate bugs of this crate (see [`shoal_types::mutant!`]). Only its own tests enable them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The client of an export that has ended is admitted to the next one (rule C2).
    EndedExportIgnored,
    /// A restart of the data process forgets which local processes have opened exports, so none of
    /// them is fenced (rule C1).
    TicketsForgotten,
    /// A client whose connection breaks is forgotten as if it had closed the export in an orderly
    /// way, so it is never fenced (rule C1).
    BreakReturnsTicket,
    /// A client that is ahead of this peer's cluster state is fenced (rule C2).
    NewerTicketFenced,
    /// A second process may write while the first has lost its connection (rule C5).
    DisconnectedWriterIgnored,
    /// A gateway answers a login before the cluster state has it (rule C4).
    LoginAnsweredUnrecorded,
    /// A logout deletes the record of a later login on another gateway (rule C4).
    LogoutDeletesLaterLogin,
    /// A host whose connection breaks stops being the writer (rule C5).
    BreakFreesVolume,
    /// One of several hosts writes before the cluster state names it (rule C5).
    WriterUnrecorded,
    /// A waiting host becomes the writer although the previous one has written meanwhile (rule C5).
    OvertakenWriterWaits,
    /// A connection has no right to write once the process that opened it has exited (rule C5).
    HandedConnectionIgnored,
    /// All connections of the writer's host may write (rule C5).
    SecondConnectionWrites,
    /// A session that has read before the last write of a crashed writer succeeds it (rule C5).
    OutdatedReaderSucceeds,
    /// A request is served beside the writes of a connection that has ended (rule C6).
    SuccessorServedAtOnce,
    /// A write stays in its queue although its connection has ended (rule C6).
    AbandonedWriteKept,
    /// A new client does not make the thread look for connections that have closed (rule C6).
    PredecessorUnchecked,
    /// A thread that was paused performs what it finds in its sockets and queues (rule C6).
    PauseUnnoticed,
    /// A writer whose connection is lost keeps its right until the operator acts (rule C7).
    LostWriterAwaited,
    /// The host of a writer that has been displaced may write again (rule C7).
    DisplacedHostTrusted,
    /// A restart forgets that a host runs a client whose writes were refused (rule C7).
    RefusalUnrecorded,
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
