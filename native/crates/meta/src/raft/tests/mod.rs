//! Tests of the Raft wrapper, and the in-memory cluster that they run on.

mod chaos;
mod churn;
pub mod cluster;
mod directed;
mod hostile;
