//! Who hears whom after a recovery: what peers greet each other with, as `shoal_wire::hello` judges it. A peer
//! that missed a recovery may ask for the state, and for nothing else; a newer one cannot greet an older one.

use std::collections::BTreeMap;

use shoal_meta::state::{Branch, ClusterState};
use shoal_types::PeerId;

use crate::cluster::SimCluster;
use crate::cluster::services::{RecordEvent, id_of, number_of};

/// Of the state by which a process goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Greeting {
    pub incarnation: u32,
    branch: Branch,
}

/// Connections for the record's messages, by pair of peers, each with the incarnation in which it was dialled.
pub type Ways = BTreeMap<(u64, u64), u32>;

/// How often a leader calls those that do not answer to it: four times in a lease, as in production.
const CALLS_PER_LEASE: u64 = 4;

impl Greeting {
    /// As `cluster.json` says it, until the state is looked at.
    pub fn signed(incarnation: u32) -> Self {
        Self { incarnation, branch: Branch::default() }
    }

    fn of(state: &ClusterState) -> Self {
        Self { incarnation: state.incarnation(), branch: state.branch() }
    }

    fn is_rival(self, other: Self) -> bool {
        let branches = [self.branch, other.branch];
        let are_known = branches.iter().all(|branch| *branch != Branch::default());
        self.incarnation == other.incarnation && are_known && self.branch != other.branch
    }
}

fn pair(a: u64, b: u64) -> (u64, u64) {
    (a.min(b), a.max(b))
}

impl SimCluster {
    fn greeting(&self, peer: u64) -> Option<Greeting> {
        Some(self.record.services()?.stations[peer as usize].process.greets)
    }

    /// For anything but the record's messages both must be of one incarnation. What is connected stays so.
    pub fn may_greet(&self, from: u64, to: u64) -> bool {
        let (own, other) = (self.greeting(from), self.greeting(to));
        let is_rival = own.zip(other).is_some_and(|(own, other)| own.is_rival(other));
        own.map(|own| own.incarnation) == other.map(|other| other.incarnation) && !is_rival
    }

    /// A message came over the connection that there is, or over a new one if its sender may make it.
    pub fn hear(&mut self, peer: u64, from: PeerId, bytes: &[u8]) {
        let Some(incarnation) = self.way_from(number_of(from), peer) else { return };
        self.drive(peer, |service, now| {
            let own = service.state().map_or(0, ClusterState::incarnation);
            match incarnation < own {
                true => service.receive_from_old_incarnation(from, bytes, now),
                false => service.receive(from, bytes, now),
            }
        });
    }

    fn way_from(&mut self, sender: u64, peer: u64) -> Option<u32> {
        if let Some(incarnation) = self.services().ways.get(&pair(sender, peer)) {
            return Some(*incarnation);
        }
        let (own, other) = (self.greeting(sender)?, self.greeting(peer)?);
        if own.is_rival(other) {
            let (to, branch) = (id_of(peer), other.branch);
            self.drive(sender, |service, now| service.report_rival(to, branch, now));
            return None;
        }
        let may = own.incarnation <= other.incarnation;
        may.then(|| self.services().ways.insert(pair(sender, peer), own.incarnation));
        may.then_some(own.incarnation)
    }

    pub fn end_ways(&mut self, peer: u64) {
        self.services().ways.retain(|(a, b), _| *a != peer && *b != peer);
    }

    /// The state is of a newer incarnation than this process greets with: greet anew, everywhere.
    pub fn sync_incarnation(&mut self, peer: u64) {
        let Some(new) = self.read(peer, Greeting::of) else { return };
        let known = self.process(peer).greets;
        if known.incarnation > new.incarnation || known == new {
            return;
        }
        self.process(peer).greets = new;
        let is_of = |(a, b): &(u64, u64)| *a == peer || *b == peer;
        let ways: Vec<(u64, u64)> =
            self.services().ways.keys().copied().filter(|w| is_of(w)).collect();
        self.end_ways(peer);
        for (a, b) in ways {
            let (other, here) = (if a == peer { b } else { a }, id_of(peer));
            self.record_soon(other, 0, RecordEvent::Disconnected { from: here });
            self.drive(peer, |service, now| service.disconnected(id_of(other), now));
        }
    }

    /// Where no recovery is to come everybody would pass it over.
    pub fn call_absent(&mut self, peer: u64) {
        let now_ms = self.now_of(peer).boot_ms;
        let every_ms = self.plan.lease_ms / CALLS_PER_LEASE;
        let process = self.process(peer);
        let leads = process.service.as_ref().is_some_and(|service| service.is_leader());
        if self.plan.growth.recovers && leads && now_ms >= self.process(peer).call_at_ms {
            self.process(peer).call_at_ms = now_ms + every_ms;
            self.drive(peer, |service, now| {
                service.announce_incarnation(now);
                Ok(())
            });
        }
    }

    /// Every peer goes by the newest incarnation.
    pub fn is_one_cluster(&self) -> bool {
        let Some(services) = self.record.services() else { return true };
        let newest = self.newest(Greeting::of);
        services.stations.iter().all(|station| station.state().map(Greeting::of) == newest)
    }

    /// All follow the recovery, with all that they have.
    pub fn is_recovered(&self) -> bool {
        let is_open = self.disks.values().all(|disk| disk.member.is_some());
        !self.plan.growth.recovers || is_open && self.is_one_cluster()
    }
}
