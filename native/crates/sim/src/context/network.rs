//! The links between the peers, and the faults that block or delay them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::service::ServiceMessage;
use shoal_types::VolumeId;

use super::paths::{Paths, Via};
use crate::plan::Plan;

/// A message size above that of an acknowledgement and below that of a state update.
const LONG_BYTES: usize = 128;
const LEVEL_WITHOUT_TIMELINES: u32 = 4;
/// Extra latency of a long message.
const LONG_MESSAGE_DELAY_US: u64 = 1_500_000;

#[derive(Default)]
pub struct Network {
    /// Directed links (from, to) that drop all traffic.
    blocked: BTreeSet<(u64, u64)>,
    /// Peers that are cut off from all others, whatever `blocked` has.
    pub isolated: BTreeSet<u64>,
    /// Directed links with extra latency, as (from, to) to (end time, extra latency) in
    /// microseconds.
    clogged: BTreeMap<(u64, u64), (u64, u64)>,
    /// The time at which the last message arrives on each directed link, while the links keep their order.
    last_arrivals_us: Option<BTreeMap<(u64, u64), u64>>,
    /// The pseudo peer number of the oracle, which follows the real peers.
    pub voters: u64,
    /// Until this time, all messages between metadata services are dropped.
    pub meta_outage_until_us: u64,
    pub forced_takeover: Option<ForcedTakeover>,
    /// The paths of which each link consists. Without the feature `paths`, there are no networks.
    pub paths: Paths,
}

impl Network {
    pub fn new(plan: &Plan) -> Self {
        Self { voters: plan.peers, paths: Paths::new(plan), ..Self::default() }
    }

    /// Sets whether the messages between two metadata services arrive in order, as on one TCP connection.
    pub fn keep_order(&mut self, is_kept: bool) {
        self.last_arrivals_us = is_kept.then(BTreeMap::new);
    }

    /// Returns when a message between metadata services arrives, if it could do so at `earliest_us`.
    pub fn arrival_us(&mut self, from: u64, to: u64, earliest_us: u64) -> u64 {
        let Some(arrivals) = &mut self.last_arrivals_us else { return earliest_us };
        let last_us = arrivals.entry((from, to)).or_default();
        *last_us = earliest_us.max(*last_us + 1);
        *last_us
    }

    pub fn block(&mut self, from: u64, to: u64) {
        if from != to {
            self.blocked.insert((from, to));
        }
    }

    pub fn unblock(&mut self, from: u64, to: u64) {
        self.blocked.remove(&(from, to));
    }

    pub fn clog(&mut self, from: u64, to: u64, until_us: u64, extra_us: u64) {
        self.clogged.insert((from, to), (until_us, extra_us));
    }

    pub fn unblock_all(&mut self) {
        self.clogged.clear();
        self.blocked.clear();
        self.paths.cuts.clear();
        self.paths.do_relays_refuse = false;
    }

    /// Returns whether no fault blocks the link as a whole.
    pub fn is_open(&self, from: u64, to: u64) -> bool {
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        from == to || !is_isolated && !self.blocked.contains(&(from, to))
    }

    /// Returns whether a message passes on the path that the peers' common connection takes.
    pub fn carries(&self, from: u64, to: u64) -> bool {
        self.carries_on(from, to, self.paths.route(from, to))
    }

    /// Returns whether a message passes on a path, or on the link if that has no paths.
    pub fn carries_on(&self, from: u64, to: u64, via: Option<Via>) -> bool {
        match via {
            None => self.is_open(from, to),
            Some(Via::Network(network)) => {
                self.is_open(from, to) && !self.paths.cuts.contains(&(from, to, network))
            }
            Some(Via::Relay(relay)) => {
                self.paths.is_relaying(relay)
                    && self.has_direct_path(from, relay)
                    && self.has_direct_path(relay, to)
            }
        }
    }

    /// Returns whether a path carries both directions, as TCP needs.
    pub fn works(&self, a: u64, b: u64, via: Option<Via>) -> bool {
        self.carries_on(a, b, via) && self.carries_on(b, a, via)
    }

    pub fn has_direct_path(&self, a: u64, b: u64) -> bool {
        (0..self.paths.networks).any(|network| self.works(a, b, Some(Via::Network(network))))
    }

    /// Returns the path on which a dial succeeds, if the link has paths and the table offers one.
    pub fn dial(&self, from: u64, to: u64, slot: usize) -> Option<Via> {
        let order = self.paths.dial_order(from, to, slot);
        order.into_iter().find(|via| self.works(from, to, Some(*via)))
    }

    /// Returns whether `a` can open a connection to `b`.
    pub fn is_connected(&self, a: u64, b: u64) -> bool {
        if self.paths.exist_between(a, b) {
            self.dial(a, b, 0).is_some()
        } else {
            self.works(a, b, None)
        }
    }

    /// Returns the extra latency of a message that is sent now over a clogged link.
    pub fn extra_latency_us(&self, from: u64, to: u64, now_us: u64) -> u64 {
        let clogged = self.clogged.get(&(from, to));
        clogged.filter(|(until, _)| *until > now_us).map_or(0, |(_, extra)| *extra)
    }

    /// Returns the extra latency of a metadata message to peer `to`.
    pub fn long_message_delay_us(&self, to: u64, message: &[u8]) -> u64 {
        let is_hit = |one: &ForcedTakeover| one.partial_heal_us.is_some() && one.side.contains(&to);
        let is_delayed = self.forced_takeover.as_ref().is_some_and(is_hit) && is_long(message);
        if is_delayed { LONG_MESSAGE_DELAY_US } else { 0 }
    }

    /// Returns whether metadata messages already cross the partition, which data messages do not
    /// yet.
    pub fn is_partially_healed(&self, from: u64, to: u64, now_us: u64) -> bool {
        self.forced_takeover.as_ref().is_some_and(|one| {
            let involves_side = one.side.contains(&from) || one.side.contains(&to);
            let since = one.partial_heal_us.is_some_and(|from_us| from_us <= now_us);
            involves_side && since && one.until_us > now_us
        })
    }
}

/// The partition of a head's peer, during which its volume is taken over elsewhere.
#[derive(Clone, Debug)]
pub struct ForcedTakeover {
    pub volume: VolumeId,
    /// The partitioned peers.
    pub side: BTreeSet<u64>,
    pub until_us: u64,
    /// From this time metadata messages cross the partition again. If set, long messages to the
    /// partitioned peers are delayed, also after the partition ends.
    pub partial_heal_us: Option<u64>,
}

/// Returns whether a metadata message is long. Its timeline does not count, so that a grant overtakes entries.
fn is_long(bytes: &[u8]) -> bool {
    let message = ServiceMessage::decode(bytes).ok().filter(|one| one.timeline().is_some());
    let without_timeline = message.map(|one| one.encode_for(LEVEL_WITHOUT_TIMELINES).len());
    without_timeline.unwrap_or(bytes.len()) > LONG_BYTES
}
