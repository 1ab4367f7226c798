//! Shortens the pause after a restart or an election. Heartbeats and retries have fixed intervals, which a
//! client would otherwise wait out one after the other. This module only sends those messages earlier, so
//! a driver need not call it.

use shoal_types::PeerId;

use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::context::Context;
use crate::service::{MetaService, Now};

/// The leader for which the waiting requests were last repeated.
#[derive(Debug, Default)]
pub struct LeaderWatch {
    leader: Option<PeerId>,
    /// Two peers may redirect to each other, so the requests are repeated at most once per tick.
    next_ms: u64,
}

impl LeaderWatch {
    /// Returns whether a leader has become able to answer since the last call.
    fn has_new_leader<S: LogStore>(&mut self, cx: &Context<S>) -> bool {
        let leader = match &cx.replica.node {
            Some(node) => node.established_leader(),
            None => cx.leader_hint,
        };
        if leader == self.leader || cx.now_ms() < self.next_ms {
            return false;
        }
        self.leader = leader;
        if leader.is_some() {
            self.next_ms = cx.now_ms() + cx.config.raft_tick_ms;
        }
        leader.is_some()
    }
}

impl<S: LogStore> MetaService<S> {
    /// Returns the other voters if this peer is a voter that knows no leader. Such a peer sends nothing
    /// until its election timeout, so the driver should connect to them.
    pub fn voters_to_call(&self) -> Vec<PeerId> {
        let me = self.cx.config.peer;
        match self.state() {
            Some(state) if self.cx.is_voter(me) && self.cx.leader().is_none() => {
                state.voters().voters.iter().copied().filter(|voter| *voter != me).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Reports that `peer` has opened a connection. If it is a voter, a leader sends a heartbeat at once.
    pub fn connected(&mut self, peer: PeerId, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if self.cx.is_voter(peer)
            && let Some(node) = &mut self.cx.replica.node
        {
            node.send_heartbeats()?;
        }
        self.settle()
    }

    /// Repeats the waiting proposals and barriers if a leader has become known. Call it after messages.
    pub fn retry_with_new_leader(&mut self, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if !self.leader_watch.has_new_leader(&self.cx) {
            return Ok(());
        }
        self.proposals.make_due();
        self.reads.make_due();
        self.tick(now)
    }
}
