//! Linearizable reads (Raft ReadIndex). The leader confirms its leadership with a round of
//! heartbeats, and the reader then waits until it has applied the leader's index. Lease grants use
//! the same rounds.

use std::collections::BTreeMap;

use shoal_types::PeerId;

use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::{MetaService, Output, ServiceMessage, Unavailable};
use crate::state::ClusterState;

/// The number of concurrent rounds on a leader.
const ROUNDS_MAX: usize = 4_096;

/// What to do when a round has confirmed the leadership.
#[derive(Debug)]
pub enum Purpose {
    Barrier { request: u64 },
    Remote { peer: PeerId, request: u64 },
    Renewals(Vec<(PeerId, u64)>),
}

#[derive(Debug)]
struct Barrier {
    token: u64,
    deadline_ms: u64,
    retry_ms: u64,
    /// The index to wait for, once the leader has replied.
    index: Option<u64>,
}

/// The leader's confirmation rounds and this peer's pending barriers.
#[derive(Debug, Default)]
pub struct Reads {
    rounds: BTreeMap<u64, (u64, Purpose)>,
    next_round: u64,
    barriers: BTreeMap<u64, Barrier>,
    next_request: u64,
}

impl Reads {
    /// Drops all rounds after a change of leadership. The requesters retry.
    pub fn clear_rounds(&mut self) {
        self.rounds.clear();
    }

    pub fn has_renewal_round(&self) -> bool {
        self.rounds.values().any(|(_, purpose)| matches!(purpose, Purpose::Renewals(_)))
    }

    pub fn is_empty(&self) -> bool {
        self.rounds.is_empty() && self.barriers.is_empty()
    }

    /// Returns whether a barrier waits for entries after `applied`.
    pub fn awaits_index(&self, applied: u64) -> bool {
        self.barriers.values().any(|barrier| barrier.index.is_some_and(|index| index > applied))
    }

    #[cfg(test)]
    pub fn rounds_begun(&self) -> u64 {
        self.next_round
    }

    pub fn answered(&mut self, request: u64, index: u64) {
        if let Some(barrier) = self.barriers.get_mut(&request) {
            barrier.index = Some(index);
        }
    }
}

impl<S: LogStore> MetaService<S> {
    pub(super) fn add_barrier(&mut self, token: u64) -> Result<(), Fatal> {
        self.reads.next_request += 1;
        let request = self.reads.next_request;
        let deadline_ms = self.now.boot_ms + self.config.deadline_ms;
        let barrier = Barrier { token, deadline_ms, retry_ms: 0, index: None };
        self.reads.barriers.insert(request, barrier);
        self.request_read_index(request)
    }

    pub(super) fn drive_reads(&mut self) -> Result<(), Fatal> {
        let now = self.now.boot_ms;
        let timeout_ms = self.config.deadline_ms;
        // Expire rounds, because the library may drop one silently.
        self.reads.rounds.retain(|_, (begun, _)| *begun + timeout_ms.min(1_000) > now);
        let late: Vec<u64> = self
            .reads
            .barriers
            .iter()
            .filter_map(|(request, b)| (b.deadline_ms <= now).then_some(*request))
            .collect();
        for request in late {
            let barrier = self.reads.barriers.remove(&request).expect("just found");
            let result = Err(Unavailable::NoLeader);
            self.outputs.push(Output::Barrier { token: barrier.token, result });
        }
        let due = |(request, b): (&u64, &Barrier)| {
            (b.index.is_none() && b.retry_ms <= now).then_some(*request)
        };
        let due: Vec<u64> = self.reads.barriers.iter().filter_map(due).collect();
        due.into_iter().try_for_each(|request| self.request_read_index(request))
    }

    fn request_read_index(&mut self, request: u64) -> Result<(), Fatal> {
        let retry_ms = self.now.boot_ms + self.config.retry_ms;
        if let Some(barrier) = self.reads.barriers.get_mut(&request) {
            barrier.retry_ms = retry_ms;
        }
        match self.request_target() {
            Some(leader) if leader == self.config.peer => {
                self.begin_round(Purpose::Barrier { request })
            }
            Some(leader) => {
                self.send(leader, ServiceMessage::Read { request });
                Ok(())
            }
            None => Ok(()),
        }
    }

    pub(super) fn on_read(&mut self, from: PeerId, request: u64) -> Result<(), Fatal> {
        if !self.is_leader() {
            let leader = self.leader().map_or(0, |leader| leader.0);
            self.send(from, ServiceMessage::NotLeader { leader });
            return Ok(());
        }
        self.begin_round(Purpose::Remote { peer: from, request })
    }

    pub(super) fn begin_round(&mut self, purpose: Purpose) -> Result<(), Fatal> {
        let can_start = self.is_leader() && self.reads.rounds.len() < ROUNDS_MAX;
        if !can_start {
            return Ok(());
        }
        let Some(node) = self.node.as_mut() else { return Ok(()) };
        self.reads.next_round += 1;
        let round = self.reads.next_round;
        if node.read_index(round)?.is_ok() {
            self.reads.rounds.insert(round, (self.now.boot_ms, purpose));
        }
        Ok(())
    }

    pub(super) fn on_read_confirmed(&mut self, round: u64) -> Result<(), Fatal> {
        let Some((_, purpose)) = self.reads.rounds.remove(&round) else { return Ok(()) };
        let index = self.state().map_or(0, ClusterState::index);
        match purpose {
            Purpose::Barrier { request } => self.reads.answered(request, index),
            Purpose::Remote { peer, request } => {
                self.send(peer, ServiceMessage::ReadAnswer { request, index });
            }
            Purpose::Renewals(renewals) => self.grant(renewals),
        }
        Ok(())
    }

    pub(super) fn finish_reads(&mut self) {
        let applied = self.state().map_or(0, ClusterState::index);
        let is_applied = |b: &Barrier| b.index.is_some_and(|index| index <= applied);
        let done: Vec<u64> =
            self.reads.barriers.iter().filter(|(_, b)| is_applied(b)).map(|(r, _)| *r).collect();
        for request in done {
            let barrier = self.reads.barriers.remove(&request).expect("just found");
            self.outputs.push(Output::Barrier { token: barrier.token, result: Ok(()) });
        }
    }
}
