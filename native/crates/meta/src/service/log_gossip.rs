//! Spreads the committed log by gossip, so that the voters need not send each entry to every
//! follower (docs/internals/cluster-state.md). This module decides what the leader publishes, which deltas
//! a follower applies, and when it polls a voter instead. The control process only carries the bytes.
//!
//! A follower is *subscribed* while gossip delivers, and then does not poll. It polls again as soon
//! as it knows of a committed index that gossip has not delivered in time. Every lease grant names
//! such an index, so no safety rule and no lease depends on gossip.

use std::collections::{BTreeMap, BTreeSet};

use shoal_state::codec::encode;
use shoal_state::hex::PublicKey;

use crate::follow::FollowReply;
use crate::log_delta::{DELTA_BYTES_MAX, DeltaVerdict, LogDelta, Signature};
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::context::Context;
use crate::service::recovery::has_other_history;
use crate::service::{Arrivals, LogSource, MetaService, Now};

/// The most log entries that the leader publishes by gossip to catch up. If it is further behind,
/// it starts again with its newest entry.
const BACKLOG_MAX: u64 = 512;
/// The limit on the entry data in a delta. It leaves room for the headers of `BACKLOG_MAX` entries.
const ENTRY_BYTES_MAX: usize = DELTA_BYTES_MAX - (16 << 10);
/// The number of deltas that may wait for their predecessors.
const EARLY_MAX: usize = 64;
/// The number of deltas that are remembered as forwarded. Older ones are no longer forwarded.
const FORWARDED_MAX: usize = 256;
/// Gossip must deliver a committed entry within this fraction of a lease. Renewals are 0.4 leases
/// apart, so a grant that needs a poll still takes effect long before the previous one expires.
const WAIT_DIVISOR: u64 = 8;

/// How log entries have reached and left this peer, apart from Raft.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogTraffic {
    /// The polls that this peer has received from followers.
    pub polls_received: u64,
    /// The deltas that this peer has published as the leader.
    pub deltas_published: u64,
}

/// This peer's progress as a publisher and as a subscriber.
#[derive(Debug, Default)]
pub struct LogGossip {
    /// The last index that this peer has published.
    published: u64,
    is_subscribed: bool,
    /// The log index up to which this peer already had the entries. A gossip message that ends at
    /// or below it is no proof that gossip currently delivers.
    seen: u64,
    /// The last indexes of the newest deltas that this peer has accepted.
    forwarded: BTreeSet<u64>,
    /// The time until which local I/O may be waiting for an eviction.
    eviction_until_ms: u64,
    /// Authentic deltas that are ahead of the state, by their last index.
    early: BTreeMap<u64, LogDelta>,
    /// Committed indexes that the state lacks, each with the time at which polling resumes.
    overdue_at: BTreeMap<u64, u64>,
    pub(super) traffic: LogTraffic,
}

impl LogGossip {
    /// Creates the state of a peer that does not yet receive the log by gossip, and has applied it
    /// up to the index `applied`.
    pub fn new(applied: u64) -> Self {
        Self { seen: applied, ..Self::default() }
    }

    pub fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// Returns the time at which polling resumes unless gossip delivers first, or `u64::MAX`.
    pub fn due_ms(&self) -> u64 {
        self.overdue_at.values().copied().min().unwrap_or(u64::MAX)
    }

    fn expect(&mut self, index: u64, due_ms: u64) {
        if self.is_subscribed {
            self.overdue_at.entry(index).or_insert(due_ms);
        }
    }

    /// Records that a lease of `duration_ms` takes effect once the state has reached `index`.
    pub fn expect_for_grant<S: LogStore>(&mut self, cx: &Context<S>, index: u64, duration_ms: u64) {
        if index > cx.applied_index() {
            self.expect(index, cx.now_ms() + duration_ms / WAIT_DIVISOR);
        }
    }

    /// Records that this peer has reported a disk. Its I/O must not wait for any control process.
    pub fn await_eviction<S: LogStore>(&mut self, cx: &Context<S>) {
        self.eviction_until_ms = cx.now_ms() + cx.config.report_age_ms;
    }

    pub fn awaits_eviction(&self, now_ms: u64) -> bool {
        now_ms < self.eviction_until_ms
    }

    /// Returns whether the delta that ends at `last` is new to this peer, and remembers it. The state may
    /// have its entries from another source, but the neighbours in the mesh may still need them.
    fn mark_forwarded(&mut self, last: u64) -> bool {
        let is_new = self.forwarded.insert(last);
        let is_too_old =
            self.forwarded.len() > FORWARDED_MAX && self.forwarded.pop_first() == Some(last);
        is_new && !is_too_old
    }

    /// Returns whether gossip is delivering log entries in time. If it is not, this peer returns to
    /// polling.
    pub fn check_delivery<S: LogStore>(&mut self, cx: &Context<S>, lease_until_ms: u64) -> bool {
        let applied = cx.applied_index();
        let now_ms = cx.now_ms();
        self.overdue_at.retain(|index, _| *index > applied);
        // Without a lease, nothing would reveal that gossip has stopped.
        if lease_until_ms <= now_ms || self.due_ms() <= now_ms || cx.replica.node.is_some() {
            self.unsubscribe(applied);
        }
        self.is_subscribed
    }

    /// Returns to polling, from the log index `applied`.
    pub fn unsubscribe(&mut self, applied: u64) {
        if std::mem::take(&mut self.is_subscribed) {
            self.seen = self.seen.max(applied);
            self.overdue_at.clear();
        }
    }
}

impl<S: LogStore> MetaService<S> {
    /// Returns the next delta to sign and publish, if this peer leads a cluster with any
    /// follower and has applied entries since the previous call.
    pub fn take_delta(&mut self) -> Option<LogDelta> {
        let node = self.cx.replica.established_leader()?;
        let state = node.state()?;
        let published = self.gossip.published;
        let has_followers = state.peers().len() > state.voters().voters.len();
        if !has_followers || published == state.index() {
            self.gossip.published = state.index();
            return None;
        }
        let is_recent = state.index().checked_sub(published).is_some_and(|n| n <= BACKLOG_MAX);
        let after = if is_recent { published } else { state.index() - 1 };
        let mut entries = node.applied_after(after, ENTRY_BYTES_MAX).unwrap_or_default();
        let last = entries.last().map_or(state.index(), |entry| entry.index);
        // The first entry is included whatever its size. Followers must then fetch it.
        if entries.len() == 1 && encode(&entries).len() > ENTRY_BYTES_MAX {
            entries.clear();
        }
        let timeline = node.timeline_from(after);
        let cluster_id = state.cluster_id();
        let incarnation = state.incarnation();
        let branch = state.branch();
        let signer = self.cx.config.peer;
        self.gossip.published = last;
        self.gossip.traffic.deltas_published += 1;
        Some(LogDelta { cluster_id, incarnation, branch, signer, last, entries, timeline })
    }

    /// Processes bytes from gossip, which are not trusted. See [`LogDelta::open`] for `verify`.
    pub fn offer_delta(
        &mut self,
        bytes: &[u8],
        verify: impl FnOnce(PublicKey, &[u8], &Signature) -> bool,
        now: Now,
    ) -> Result<DeltaVerdict, Fatal> {
        self.cx.set_time(now);
        if self.recovery.is_superseded(&self.cx) || self.recovery.has_withdrawn() {
            return Ok(DeltaVerdict::Ignore);
        }
        let Some(state) = self.state() else {
            return Ok(DeltaVerdict::Ignore);
        };
        let delta = match LogDelta::open(bytes, state, verify) {
            Ok(delta) => delta,
            Err(verdict) => return Ok(verdict),
        };
        let last = delta.last;
        let is_follower = self.cx.replica.node.is_none();
        let is_needed = is_follower && last > state.index();
        let is_waiting = self.gossip.early.contains_key(&last);
        let is_new = self.gossip.mark_forwarded(last);
        if last <= self.gossip.seen && (!is_needed || is_waiting) {
            return Ok(if is_new { DeltaVerdict::Accept } else { DeltaVerdict::Ignore });
        }
        self.gossip.seen = self.gossip.seen.max(last);
        self.gossip.is_subscribed = is_follower;
        if is_needed {
            let wait_ms = if delta.entries.is_empty() { 0 } else { self.cx.config.lease_ms };
            self.gossip.expect(last, self.cx.now_ms() + wait_ms / WAIT_DIVISOR);
            self.gossip.early.insert(last, delta);
            if self.gossip.early.len() > EARLY_MAX {
                self.gossip.early.pop_last();
            }
            self.apply_early_deltas()?;
        }
        self.poll_if_needed();
        self.settle()?;
        Ok(DeltaVerdict::Accept)
    }

    /// Returns the counters of the log's distribution since the service was opened.
    pub fn log_traffic(&self) -> LogTraffic {
        self.gossip.traffic
    }

    /// Returns how the changes of the state have reached this peer.
    pub fn arrivals(&self) -> Arrivals {
        self.arrivals
    }

    /// Applies the waiting deltas that continue the followed state.
    pub(super) fn apply_early_deltas(&mut self) -> Result<(), Fatal> {
        while let Some(state) = self.cx.replica.follower.state()
            && let Some(next) = self.gossip.early.first_entry()
        {
            let applied = state.index();
            let continues = next.get().entries.first().is_some_and(|e| e.index <= applied + 1);
            if *next.key() > applied && !continues {
                break;
            }
            let delta = next.remove();
            // The voters or the incarnation may have changed while the delta waited.
            if delta.last <= applied
                || delta.voter_key(state).is_none()
                || self.recovery.is_superseded(&self.cx)
            {
                continue;
            }
            if has_other_history(&self.cx, delta.signer, &delta.timeline) {
                self.recovery.withdraw_from(delta.signer, &mut self.lease, &mut self.cx.outbox);
                break;
            }
            let followed = self
                .cx
                .replica
                .follower
                .receive(FollowReply::Entries { entries: delta.entries })?;
            for entry in followed.map(|followed| followed.applied).unwrap_or_default() {
                self.on_applied(entry);
            }
            self.arrivals.record(LogSource::Gossip, &self.cx, &self.clock);
        }
        Ok(())
    }
}
