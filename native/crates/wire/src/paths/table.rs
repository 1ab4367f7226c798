//! The paths from this process to all other peers. The table schedules their probes, and selects relays.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_types::PeerId;

use super::peer::PeerPaths;
use super::{Command, FaultyLinks, Member, Move, Networks, Outcome, Path, Report, Route, Traffic};

/// The interval between two probes of a path, in a small cluster.
const INTERVAL_US_MIN: u64 = 2_000_000;
/// The time that each path adds to the interval between probes, which limits a peer to four
/// periodic probes per second.
const INTERVAL_US_PER_PATH: u64 = 250_000;
/// The speed that is assumed for a port which reports none, in Mbit/s.
const SPEED_MBIT_DEFAULT: u32 = 1_000;

/// The network paths from this process to all other peers, with their state. After each call that
/// takes `&mut self`, its owner calls [`Self::tick`].
#[derive(Debug, Default)]
pub struct PathTable {
    members: Vec<Member>,
    networks: Networks,
    peers: BTreeMap<PeerId, PeerPaths>,
    commands: Vec<Command>,
}

/// The times between two rounds of probes. Unreachable peers have a budget of their own, because the
/// leader must soon learn that a link works again.
#[derive(Clone, Copy)]
struct Intervals {
    usual_us: u64,
    unreachable_us: u64,
}

impl Intervals {
    fn of(self, paths: &PeerPaths) -> u64 {
        if paths.is_unreachable() { self.unreachable_us } else { self.usual_us }
    }
}

impl PathTable {
    /// Replaces the list of the other peers. Returns whether it has changed.
    pub fn set_members(&mut self, members: Vec<Member>) -> bool {
        if members == self.members {
            return false;
        }
        let is_gone = |peer: &PeerId, _: &mut _| members.iter().all(|member| member.peer != *peer);
        for (_, mut paths) in self.peers.extract_if(.., is_gone) {
            paths.remove(|_| true, &mut self.commands);
        }
        for member in &members {
            let paths =
                self.peers.entry(member.peer).or_insert_with(|| PeerPaths::new(member.peer));
            paths.update(member, &mut self.commands);
            paths.classify(&self.networks, &mut self.commands);
        }
        self.members = members;
        true
    }

    /// Replaces the choice of networks.
    pub fn set_networks(&mut self, networks: Networks) {
        self.networks = networks;
        for paths in self.peers.values_mut() {
            paths.classify(&self.networks, &mut self.commands);
        }
    }

    /// Records the route of a direct path. A path that has lost its interface keeps the earlier route,
    /// which names the port to repair.
    pub fn set_route(&mut self, peer: PeerId, path: &Path, route: Route) {
        let Some(paths) = self.peers.get_mut(&peer) else { return };
        let Some(state) = paths.get_mut(path) else { return };
        let is_lost =
            |old: &Route| old.remote == route.remote && old.is_on_link && !route.is_on_link;
        if !state.route.as_ref().is_some_and(is_lost) {
            state.route = Some(route);
        }
        paths.classify(&self.networks, &mut self.commands);
    }

    /// Reports that a connection to `peer` is silent, which starts a round of probes.
    pub fn suspect(&mut self, peer: PeerId) {
        if let Some(paths) = self.peers.get_mut(&peer) {
            paths.suspect();
        }
    }

    /// Reports that `peer` has refused the dial of a forwarder. If that lasts, relays are tried.
    pub fn on_forwarder_refused(&mut self, now_us: u64, peer: PeerId) {
        if let Some(paths) = self.peers.get_mut(&peer) {
            paths.on_forwarder_refused(now_us);
        }
    }

    /// Starts a round of probes to every peer.
    pub fn suspect_all(&mut self) {
        self.peers.values_mut().for_each(PeerPaths::suspect);
    }

    /// Reports the result of a [`Command::Probe`]. It is ignored if the probe has timed out.
    pub fn on_outcome(&mut self, now_us: u64, peer: PeerId, path: &Path, outcome: Outcome) {
        if let Some(paths) = self.peers.get_mut(&peer) {
            paths.on_outcome(now_us, path, outcome, &mut self.commands);
        }
    }

    /// Adds a sample of a connection to the measurements of its path. It needs no [`Self::tick`].
    pub fn on_traffic(&mut self, now_us: u64, peer: PeerId, path: &Path, traffic: Traffic) {
        if let Some(state) = self.peers.get_mut(&peer).and_then(|paths| paths.get_mut(path)) {
            state.on_traffic(now_us, traffic);
        }
    }

    /// Runs the timers, and returns the work that has become due.
    pub fn tick(&mut self, now_us: u64) -> Vec<Command> {
        let intervals = self.intervals();
        let mut cut_off = Vec::new();
        for (peer, paths) in &mut self.peers {
            paths.tick(now_us, intervals.of(paths), &mut self.commands);
            cut_off.extend(paths.needs_relays().then_some(*peer));
        }
        for peer in cut_off {
            let candidates = self.relay_candidates();
            let paths = self.peers.get_mut(&peer).expect("listed above");
            paths.try_relays(now_us, &candidates, &mut self.commands);
        }
        let changes = self.peers.values_mut().map(|paths| usize::from(paths.take_change()));
        if changes.sum::<usize>() > 0 {
            self.commands.push(Command::Review);
        }
        std::mem::take(&mut self.commands)
    }

    /// Returns the time at which [`Self::tick`] has work next.
    pub fn next_deadline_us(&self) -> Option<u64> {
        let intervals = self.intervals();
        self.peers.values().map(|paths| paths.next_deadline_us(intervals.of(paths))).min()
    }

    fn intervals(&self) -> Intervals {
        let among = |is_counted: fn(&PeerPaths) -> bool| {
            let peers = self.peers.values().filter(|paths| is_counted(paths));
            let paths: usize = peers.map(|paths| paths.allowed().count()).sum();
            INTERVAL_US_MIN.max(paths as u64 * INTERVAL_US_PER_PATH)
        };
        Intervals { usual_us: among(|_| true), unreachable_us: among(PeerPaths::is_unreachable) }
    }

    /// Returns the peers that can relay, the nearest first.
    fn relay_candidates(&self) -> Vec<PeerId> {
        let distance =
            |(peer, paths): (&PeerId, &PeerPaths)| Some((paths.relay_distance_us()?, *peer));
        let mut candidates: Vec<_> = self.peers.iter().filter_map(distance).collect();
        // Differences below a millisecond are noise, and would disturb the rotation.
        candidates.sort_by_key(|(distance_us, peer)| (distance_us / 1_000, *peer));
        candidates.into_iter().map(|(_, peer)| peer).collect()
    }

    /// Returns the paths on which to dial `peer`, the best first, or `None` if the peer is unknown.
    /// Connections with consecutive values of `slot` are spread over the paths that are equally good.
    pub fn dial_order(&self, peer: PeerId, slot: usize) -> Option<Vec<Path>> {
        Some(self.peers.get(&peer)?.dial_order(slot))
    }

    /// Decides whether a connection on `current` should move. Without a `slot`, it stays on any of the
    /// best paths.
    pub fn placement(&self, peer: PeerId, current: &Path, slot: Option<usize>) -> Option<Move> {
        self.peers.get(&peer)?.placement(current, slot)
    }

    /// Returns the direct path whose address is the source of a connection that `peer` has opened.
    pub fn path_from(&self, peer: PeerId, source: IpAddr) -> Option<Path> {
        let mut direct = self.peers.get(&peer)?.direct();
        let found = direct.find(|state| state.remote() == Some(source.to_canonical()))?;
        Some(found.path.clone())
    }

    /// Describes every path, ordered by peer.
    pub fn reports(&self, now_us: u64) -> Vec<Report> {
        let fastest_us = self.fastest_us();
        self.peers.values().flat_map(|paths| paths.reports(now_us, fastest_us)).collect()
    }

    /// Lists the peers to which no path is good.
    pub fn faulty_links(&self, now_us: u64) -> FaultyLinks {
        let mut links = FaultyLinks::default();
        let fastest_us = self.fastest_us();
        for (peer, paths) in &self.peers {
            if paths.is_unreachable() {
                links.unreachable.push(*peer);
            }
            if paths.is_impaired(now_us, fastest_us) {
                links.impaired.push(*peer);
            }
        }
        links
    }

    /// Returns the speed in Mbit/s of the slowest fallback network that stands in for a replication
    /// network, or `None` if none does.
    pub fn fallback_speed_mbit(&self) -> Option<u32> {
        let in_use = self.peers.values().filter_map(PeerPaths::fallback_in_use);
        let speeds = in_use.map(|state| state.route.as_ref().and_then(|route| route.speed_mbit));
        speeds.map(|speed| speed.unwrap_or(SPEED_MBIT_DEFAULT)).min()
    }

    /// Returns the shortest time of a large ping on any direct path.
    fn fastest_us(&self) -> u64 {
        let direct = self.peers.values().flat_map(PeerPaths::direct);
        direct.filter_map(|state| state.times.large_us()).min().unwrap_or(0)
    }
}
