//! Decides which peers should vote, and the next membership change towards that set. These are pure
//! functions of the cluster state and of peer liveness, which the leader's service calls.
//!
//! A cluster has one voter with 1–2 peers, three with 3–4, and five with 5 or more. With a
//! tie-breaker, two peers both vote, and so does one peer of each of two zones. A lost zone
//! does not count. Voters are spread over failure domains, with as few changes as
//! possible.

mod choice;
mod step;

pub use choice::{Liveness, VOTERS_WANTED_MAX, wanted_voters};
pub use step::{Reliability, Step, next_step};

#[cfg(test)]
mod tests;
