//! Decides when the head should move to the peer that does most of the writing, and finds out whether
//! every forwarder can follow it there (rules B13 and B14).

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{PeerId, mutant};

use super::Admission;
use crate::cover::cover;
use crate::shared::api::{ForwarderId, FromHead, MoveTiming, Notice, Roster, SharedCommand};
use crate::shared::guarded::Work;

/// A request counts once more for each such amount of data, which costs as much to forward.
const BYTES_PER_REQUEST: u64 = 64 << 10;

/// What one peer has sent to the head in one period.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    writes: u64,
    /// The reads and the writes together.
    total: u64,
}

/// A move to which not all forwarders have agreed yet.
#[derive(Clone, Debug)]
struct Announcement {
    to: PeerId,
    expires_us: u64,
    ready: BTreeSet<ForwarderId>,
}

/// The load on one head, by peer.
#[derive(Clone, Debug)]
pub(super) struct Migration {
    timing: MoveTiming,
    owner: Option<PeerId>,
    successors: Vec<PeerId>,
    period_began_us: u64,
    loads: BTreeMap<PeerId, Load>,
    /// The peer that did most of the writing in the last periods, and the number of those.
    lead: Option<(PeerId, u32)>,
    announced: Option<Announcement>,
}

impl Migration {
    pub fn new(roster: &Roster, timing: MoveTiming, now_us: u64) -> Self {
        Self {
            timing,
            owner: roster.owner,
            successors: roster.successors.clone(),
            period_began_us: now_us,
            loads: BTreeMap::new(),
            lead: None,
            announced: None,
        }
    }

    pub fn on_roster(&mut self, roster: &Roster) {
        self.successors.clone_from(&roster.successors);
    }

    /// Counts a request that `peer` has sent.
    pub fn count(&mut self, peer: PeerId, work: &Work) {
        let cost = 1 + work.data_bytes() / BYTES_PER_REQUEST;
        let load = self.loads.entry(peer).or_default();
        load.total += cost;
        if work.has_effect() {
            load.writes += cost;
        }
    }

    /// Ends the period if it is over. Returns the peer that has now led for `periods` in a row, if that
    /// may get the head.
    fn end_period(&mut self, periods: u32, now_us: u64) -> Option<PeerId> {
        let elapsed_us = now_us - self.period_began_us;
        if elapsed_us < self.timing.period_us {
            return None;
        }
        self.period_began_us = now_us;
        let writer = self.main_writer(elapsed_us);
        self.loads.clear();
        self.lead = match (writer, self.lead) {
            (Some(peer), Some((before, count))) if peer == before => Some((peer, count + 1)),
            _ => writer.map(|peer| (peer, 1)),
        };
        let (peer, count) = self.lead?;
        (count >= periods && self.successors.contains(&peer)).then_some(peer)
    }

    /// Returns the peer that has sent three quarters of the writes, if they were frequent, and if a move
    /// would spare it more requests than the head's own peer would have to forward.
    fn main_writer(&self, elapsed_us: u64) -> Option<PeerId> {
        let (&peer, load) = self.loads.iter().max_by_key(|(_, load)| load.writes)?;
        let all_writes: u64 = self.loads.values().map(|load| load.writes).sum();
        let own = self.owner.and_then(|owner| self.loads.get(&owner)).map_or(0, |own| own.total);
        let is_frequent = load.writes >= self.timing.writes_per_second * elapsed_us / 1_000_000;
        (is_frequent && 4 * load.writes >= 3 * all_writes && load.total > own).then_some(peer)
    }
}

impl Admission {
    /// Announces a move if another peer has done most of the writing for `periods` in a row.
    pub(in crate::shared) fn consider_move(&mut self, periods: u32) {
        let Some(to) = self.migration.end_period(periods, self.now_us) else { return };
        // Only this head can repeat the writes of a suspended forwarder (rule B12).
        if !self.is_open || !self.departures.is_empty() || self.links.len() < self.senders.len() {
            return;
        }
        cover!("move of a shared head announced");
        let expires_us = self.now_us + self.migration.timing.ready_us;
        self.migration.announced = Some(Announcement { to, expires_us, ready: BTreeSet::new() });
        for &link in self.links.keys() {
            self.out.push_back(SharedCommand::Reply { link, message: FromHead::Moving { to } });
        }
    }

    /// Handles a forwarder's agreement to a move, and reports the move once all have agreed (rule B14).
    pub(in crate::shared) fn on_ready(&mut self, link: u64, to: PeerId) {
        // The connection may have been replaced, or the answer may be late.
        let is_open = |one: &&mut Announcement| one.to == to && self.now_us < one.expires_us;
        let announced = self.migration.announced.as_mut().filter(is_open);
        let (Some(&id), Some(announced)) = (self.links.get(&link), announced) else { return };
        announced.ready.insert(id);
        let is_agreed = self.senders.keys().all(|id| announced.ready.contains(id));
        mutant!(MoveWithoutAgreement => let is_agreed = true);
        if is_agreed {
            self.migration.announced = None;
            let head_epoch = self.head_epoch;
            self.out.push_back(SharedCommand::Notify(Notice::MoveAgreed { head_epoch, to }));
        }
    }
}
