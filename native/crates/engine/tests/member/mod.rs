//! Tests of a member, driven event by event.

mod audit;
mod cluster_recovery;
mod disputes;
mod dropped_replicas;
mod harness;
mod history;
mod layers;
mod lost_cache;
mod repair;
mod requests;
mod resync;
mod shards;
mod unfit;
mod verification;
