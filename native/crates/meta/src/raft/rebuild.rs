//! Builds the raft-rs node from the durable log, at startup and after the library has panicked.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft::eraftpb::{MessageType, SnapshotMetadata};
use raft::{Config, RawNode, ReadOnlyOption, SnapshotStatus};
use shoal_state::{ClusterState, Voters};
use slog::{Discard, Logger, o};

use super::config::RaftConfig;
use super::log_cache::LogCache;
use super::node::{Fatal, RaftNode};
use crate::log_store::{LogStore, Recovered};

/// The limit on the entry data in one message.
const MESSAGE_ENTRIES_BYTES_MAX: u64 = 1 << 20;
/// The limit on the entry data that awaits a quorum.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
const INFLIGHT_MESSAGES_MAX: usize = 64;
/// The number of election timeouts after which an unacknowledged snapshot is sent again.
const SNAPSHOT_RETRY_ELECTIONS: u64 = 4;

/// Builds the library's node. `state` is already applied, so the library starts at its index and
/// with its membership.
pub fn library(
    config: &RaftConfig,
    recovered: &Recovered,
    state: Option<&ClusterState>,
) -> Result<RawNode<LogCache>, Fatal> {
    let voters = state.map_or_else(Voters::default, |state| state.voters().clone());
    let applied = state.map_or(0, ClusterState::index);
    let mut hard_state = recovered.hard_state;
    hard_state.commit = hard_state.commit.max(applied);
    let cache = LogCache::new(hard_state, voters, recovered.start, &recovered.entries);
    if cache.last() < applied {
        return Err(Fatal::Library("the log ends before the applied index".into()));
    }
    let settings = Config {
        election_tick: config.election_ticks,
        max_election_tick: 2 * config.election_ticks + config.grace_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        applied,
        max_size_per_msg: MESSAGE_ENTRIES_BYTES_MAX,
        max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
        check_quorum: true,
        pre_vote: true,
        read_only_option: ReadOnlyOption::Safe,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: MESSAGE_ENTRIES_BYTES_MAX,
        ..Config::new(config.peer.0)
    };
    let logger = Logger::root(Discard, o!());
    let built = catch_unwind(AssertUnwindSafe(|| RawNode::new(&settings, cache, &logger)));
    match built {
        Ok(Ok(raw)) => Ok(raw),
        Ok(Err(error)) => Err(Fatal::Library(error.to_string())),
        Err(_) => Err(Fatal::Library("the library panicked on the stored log".into())),
    }
}

impl<S: LogStore> RaftNode<S> {
    /// Calls the library. If it panics, its in-memory state is discarded and rebuilt from the
    /// durable log, and the result is `None`. The cluster state is not affected.
    pub(super) fn call<T>(
        &mut self,
        act: impl FnOnce(&mut RawNode<LogCache>) -> T,
    ) -> Result<Option<T>, Fatal> {
        let done = catch_unwind(AssertUnwindSafe(|| act(&mut self.raw)));
        if done.is_err() {
            self.panics += 1;
            let recovered = self.durable()?;
            self.raw = library(&self.config, &recovered, self.state())?;
            self.snapshots_sent.clear();
        }
        self.set_election_timeout();
        Ok(done.ok())
    }

    /// Reports overdue snapshots as failed. The library would otherwise wait forever for a lost
    /// one.
    pub(super) fn retry_snapshots(&mut self) -> Result<(), Fatal> {
        let timeout = SNAPSHOT_RETRY_ELECTIONS * self.config.election_ticks as u64;
        let now = self.ticks;
        let (late, waiting): (Vec<_>, Vec<_>) =
            self.snapshots_sent.iter().partition(|(_, sent)| now - sent >= timeout);
        self.snapshots_sent = waiting;
        for (peer, _) in late {
            self.call(|raw| raw.report_snapshot(peer, SnapshotStatus::Failure))?;
        }
        Ok(())
    }

    pub(super) fn note_snapshot_sent(&mut self, kind: MessageType, to: u64) {
        if kind == MessageType::MsgSnapshot {
            self.snapshots_sent.retain(|(peer, _)| *peer != to);
            self.snapshots_sent.push((to, self.ticks));
        }
    }
}

/// Returns whether the metadata describes a snapshot. The library uses index 0 for none.
pub fn is_present(metadata: &SnapshotMetadata) -> bool {
    metadata.index != 0
}
