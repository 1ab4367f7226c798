//! In-sync sets, as the cluster state records them (rules 1, 18, 19, 26, 30, 32).
//!
//! All functions are pure. The cluster state machine calls them while it applies a command, so
//! equal inputs must give equal results on every voter. Each change of a [`PgRecord`] is a
//! compare-and-set that increments its epoch.

mod compare;
mod eviction;
mod record;
mod redundancy;

pub use compare::{CompareOutcome, ReplicaState};
pub use eviction::{
    Evidence, ISOLATION_TIMEOUT_MS, Probe, RemovalReason, Report, Verdict, decide_removal,
    isolated_reporter,
};
pub use record::{
    InsyncError, JoiningRecord, MemberRecord, PgRecord, RECOVERY_JUMP, predates_recovery,
};

#[cfg(test)]
mod tests;
