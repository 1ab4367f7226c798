//! Models the connection handshake of `shoal_wire::hello`, which decides which peers can
//! communicate after a cluster recovery. A peer that missed the recovery may only request the
//! state. A peer of a newer incarnation cannot connect to one of an older incarnation.

use std::collections::BTreeMap;

use shoal_meta::state::{Branch, ClusterState};
use shoal_types::PeerId;

use crate::cluster::SimCluster;
use crate::cluster::services::{ServiceEvent, id_of, number_of};

/// The incarnation and branch that a process presents in its handshakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handshake {
    pub incarnation: u32,
    branch: Branch,
}

/// Open metadata connections by pair of peers, each with the incarnation of the peer that dialled.
pub type Connections = BTreeMap<(u64, u64), u32>;

/// Attempts per lease duration in which a leader contacts absent peers, as in production.
const CALLS_PER_LEASE: u64 = 4;

impl Handshake {
    /// Returns the handshake that `cluster.json` implies, which is used until the state is loaded.
    pub fn from_config(incarnation: u32) -> Self {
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
    fn handshake(&self, peer: u64) -> Option<Handshake> {
        Some(self.meta.services()?.sim_peers[peer as usize].process.handshake)
    }

    /// Returns whether a data connection can be opened, which requires equal incarnations and no
    /// rival branch. Existing connections are not affected.
    pub fn handshake_succeeds(&self, from: u64, to: u64) -> bool {
        let (own, other) = (self.handshake(from), self.handshake(to));
        let is_rival = own.zip(other).is_some_and(|(own, other)| own.is_rival(other));
        own.map(|own| own.incarnation) == other.map(|other| other.incarnation) && !is_rival
    }

    /// Delivers a metadata message over the existing connection, or a new one if the handshake
    /// allows it.
    pub fn receive_message(&mut self, peer: u64, from: PeerId, bytes: &[u8]) {
        let Some(incarnation) = self.connection_from(number_of(from), peer) else { return };
        if !self.admits_process(peer, number_of(from)) {
            return;
        }
        self.drive(peer, |service, now| {
            let own = service.state().map_or(0, ClusterState::incarnation);
            if incarnation < own {
                service.receive_from_old_incarnation(from, bytes, now)
            } else {
                service.receive(from, bytes, now)
            }
        });
    }

    fn connection_from(&mut self, sender: u64, peer: u64) -> Option<u32> {
        if let Some(incarnation) = self.services().connections.get(&pair(sender, peer)) {
            return Some(*incarnation);
        }
        let (own, other) = (self.handshake(sender)?, self.handshake(peer)?);
        if own.is_rival(other) {
            let (to, branch) = (id_of(peer), other.branch);
            self.drive(sender, |service, now| service.report_rival(to, branch, now));
            return None;
        }
        let may = own.incarnation <= other.incarnation;
        may.then(|| self.services().connections.insert(pair(sender, peer), own.incarnation));
        may.then_some(own.incarnation)
    }

    pub fn close_connections(&mut self, peer: u64) {
        self.services().connections.retain(|(a, b), _| *a != peer && *b != peer);
    }

    /// Adopts the incarnation and branch of a newer state, and closes all metadata connections so
    /// that they repeat the handshake.
    pub fn sync_incarnation(&mut self, peer: u64) {
        let Some(new) = self.read(peer, Handshake::of) else { return };
        let known = self.process(peer).handshake;
        if known.incarnation > new.incarnation || known == new {
            return;
        }
        self.process(peer).handshake = new;
        let involves_peer = |(a, b): &(u64, u64)| *a == peer || *b == peer;
        let connections: Vec<(u64, u64)> =
            self.services().connections.keys().copied().filter(|w| involves_peer(w)).collect();
        self.close_connections(peer);
        for (a, b) in connections {
            let (other, here) = (if a == peer { b } else { a }, id_of(peer));
            self.schedule_service_event(other, 0, ServiceEvent::Disconnected { from: here });
            self.drive(peer, |service, now| service.disconnected(id_of(other), now));
        }
    }

    /// Lets the leader contact absent peers. Runs without recoveries skip it, since peers would
    /// ignore it.
    pub fn call_absent(&mut self, peer: u64) {
        let now_ms = self.now_of(peer).boot_ms;
        let every_ms = self.plan.lease_ms / CALLS_PER_LEASE;
        let process = self.process(peer);
        let leads = process.service.as_ref().is_some_and(|service| service.is_leader());
        if self.plan.scenario.recovers && leads && now_ms >= self.process(peer).call_at_ms {
            self.process(peer).call_at_ms = now_ms + every_ms;
            self.drive(peer, |service, now| {
                service.announce_incarnation(now);
                Ok(())
            });
        }
    }

    /// Returns whether every peer has the newest incarnation and branch.
    pub fn has_one_incarnation(&self) -> bool {
        let Some(services) = self.meta.services() else { return true };
        let newest = self.newest(Handshake::of);
        services.sim_peers.iter().all(|sim_peer| sim_peer.state().map(Handshake::of) == newest)
    }

    /// Returns whether all peers have adopted the last recovery and all disks serve again.
    pub fn is_recovered(&self) -> bool {
        let is_open = self.disks.values().all(|disk| disk.member.is_some());
        let is_finished = || self.newest(|state| state.review().is_none()) == Some(true);
        !self.plan.scenario.recovers || is_open && self.has_one_incarnation() && is_finished()
    }
}
