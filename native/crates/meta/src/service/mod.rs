//! What a runtime drives on every peer: proposals, reads, sessions and judgements, wherever the
//! leader is. Sans-IO: time comes with each call, messages and results go out as [`Output`].
//!
//! * A peer that votes (or learns) runs consensus; any other follows a voter.
//! * A proposal goes to the leader and is answered when it was applied *here*. Whoever asks again
//!   with the same id gets the same answer.
//! * What rests on leases or reachability is judged by the leader: [`MetaService::take_head`],
//!   [`MetaService::report`].
//! * One session lease per peer. A GRANT IS SENT ONLY AFTER A ROUND, BEGUN AFTER THE REQUEST CAME,
//!   CONFIRMED THE LEADER; a new leader waits out one full lease before it calls one over. A grant
//!   names the index that its holder must have applied before it relies on it, so that a holder
//!   which lost a head meanwhile knows.

mod api;
mod authority;
mod cut_off;
mod following;
mod guard;
mod hearing;
mod judgement;
mod lapsed;
mod lease_length;
mod levels;
mod message;
mod meta_service;
mod own_log;
mod pace;
mod proposals;
mod reads;
mod sessions;
mod silence;
mod slow_disks;
mod store_checks;
mod succession;
mod voting;

pub use api::{Now, Output, ServiceConfig, ServiceInit, SessionState, Unavailable};
pub use message::{ProposeRefused, ReportKind, ServiceMessage};
pub use meta_service::MetaService;
pub use pace::Pace;
pub use succession::Rival;

#[cfg(test)]
mod cut_off_tests;
#[cfg(test)]
mod following_tests;
#[cfg(test)]
mod lease_tests;
#[cfg(test)]
mod level_tests;
#[cfg(test)]
mod log_fault_tests;
#[cfg(test)]
mod promotion_tests;
#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod voting_tests;
#[cfg(test)]
mod world;
