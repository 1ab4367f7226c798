//! Tests of whole services, and the in-memory cluster that they run on.

mod basics;
mod clock;
mod cluster;
mod cut_off;
mod dead_peers;
mod exclusions;
mod failed_commands;
mod following;
mod last_replica;
mod leases;
mod levels;
mod log_faults;
mod log_gossip;
mod mixed_versions;
mod old_files;
mod pair;
mod reconnect;
mod recovery;
mod restricted;
mod timelines;
mod transitions;
mod voters;
