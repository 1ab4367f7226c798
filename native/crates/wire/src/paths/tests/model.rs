//! A model of one process: its monitor, two busy connections to [`PEER`], and the network around it.
//! Peers 2 and 3 can relay, and peer 4 is a witness.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use shoal_types::PeerId;
use shoal_types::rng::SeededRng;

use crate::paths::*;

pub const MS: u64 = 1_000;
pub const S: u64 = 1_000 * MS;
pub const PEER: PeerId = PeerId(1);
/// The time until a [`Watch`] reports silence, and the timeout of a dial.
const SILENCE_US: u64 = 110 * MS;
const CONNECT_TIMEOUT_US: u64 = 1_500 * MS;

/// Returns the path to `peer` in the subnet 10.0.`network`.0/24.
pub fn address(network: usize, peer: PeerId) -> Path {
    Path::Direct(format!("10.0.{network}.{}:7440", peer.0).into())
}

/// The state of [`PEER`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Host {
    Running,
    /// The remote peer answers each probe after 1 to 3 s.
    Overloaded,
    /// The remote peer's kernel acknowledges packets, but the process does not run.
    Paused,
    Refusing,
    /// The remote peer runs, but a firewall refuses all direct connections to it.
    Filtered,
    Dead,
}

enum Event {
    Outcome(PeerId, Path, Outcome),
    Silence,
    Moved(usize, Path),
}

pub struct Model {
    pub table: PathTable,
    pub now_us: u64,
    pub host: Host,
    /// A path that is outside of the local subnets.
    pub routed: Option<Path>,
    /// A path with the round-trip times of its small and its large ping.
    pub timings: Option<(Path, u64, u64)>,
    pub moves: usize,
    pub relay_probes: usize,
    networks: usize,
    rng: SeededRng,
    cuts: BTreeSet<Path>,
    /// The paths whose probing connection is open.
    open: BTreeSet<(PeerId, Path)>,
    /// The path of the connection in each slot.
    conns: [Path; 2],
    /// The pending events, by time and serial number.
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
}

impl Model {
    /// Returns a settled model in which every peer has an address in each of `networks`.
    pub fn new(seed: u64, networks: usize) -> Self {
        let mut model = Self::unstarted(seed, networks);
        let phase_us = model.rng.below(4 * S);
        model.run(6 * S + phase_us);
        model
    }

    pub fn unstarted(seed: u64, networks: usize) -> Self {
        let member = |id| Member {
            peer: PeerId(id),
            addresses: (0..networks).map(|network| format!("10.0.{network}.{id}:7440")).collect(),
            may_relay: id != 4,
        };
        let mut table = PathTable::default();
        table.set_members((1..=4).map(member).collect());
        Self {
            table,
            now_us: S,
            host: Host::Running,
            routed: None,
            timings: None,
            moves: 0,
            relay_probes: 0,
            networks,
            rng: SeededRng::new(seed),
            cuts: BTreeSet::new(),
            open: BTreeSet::new(),
            conns: [address(0, PEER), address(0, PEER)],
            events: BTreeMap::new(),
            serial: 0,
        }
    }

    pub fn set_networks(&mut self, networks: Networks) {
        self.table.set_networks(networks);
        self.run(5 * S);
    }

    /// Drops all packets on a path to [`PEER`].
    pub fn cut(&mut self, path: &Path) {
        self.cuts.insert(path.clone());
        if self.conns.contains(path) {
            self.schedule(SILENCE_US, Event::Silence);
        }
    }

    pub fn repair(&mut self) {
        self.cuts.clear();
    }

    fn all_paths(&self) -> Vec<Path> {
        let direct = (0..self.networks).map(|network| address(network, PEER));
        direct.chain([2, 3].map(|relay| Path::Relay(PeerId(relay)))).collect()
    }

    pub fn change_at_random(&mut self) {
        let paths = self.all_paths();
        let path = &paths[self.rng.below(paths.len() as u64) as usize];
        if !self.cuts.remove(path) {
            self.cut(path);
        }
        let pause_us = self.rng.below(3 * S);
        self.run(pause_us);
    }

    pub fn is_served_if_possible(&self) -> bool {
        let works = |path: &Path| !self.cuts.contains(path);
        self.conns.iter().all(works) || !self.all_paths().iter().any(works)
    }

    pub fn used(&self) -> [Path; 2] {
        self.conns.clone()
    }

    fn reports(&self) -> impl Iterator<Item = Report> {
        self.table.reports(self.now_us).into_iter().filter(|report| report.peer == PEER)
    }

    pub fn faults(&self) -> Vec<(Path, Fault)> {
        self.reports().filter_map(|report| Some((report.path, report.fault?))).collect()
    }

    pub fn statuses(&self) -> Vec<Status> {
        self.reports().map(|report| report.status).collect()
    }

    pub fn has_relays(&self) -> bool {
        self.reports().any(|report| matches!(report.path, Path::Relay(_)))
    }

    pub fn run(&mut self, duration_us: u64) {
        let end_us = self.now_us + duration_us;
        loop {
            self.table.tick(self.now_us).into_iter().for_each(|command| self.execute(command));
            let timer_us = self.table.next_deadline_us().unwrap();
            assert!(timer_us > self.now_us, "the monitor would spin");
            let event_us = self.events.keys().next().map_or(u64::MAX, |(at_us, _)| *at_us);
            self.now_us = timer_us.min(event_us).min(end_us);
            if self.now_us == event_us {
                let (_, event) = self.events.pop_first().unwrap();
                self.on_event(event);
            } else if self.now_us == end_us {
                return;
            }
        }
    }

    fn schedule(&mut self, delay_us: u64, event: Event) {
        self.serial += 1;
        let jitter_us = self.rng.below(5 * MS);
        self.events.insert((self.now_us + delay_us + jitter_us, self.serial), event);
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Outcome(peer, path, outcome) => {
                if matches!(outcome, Outcome::Answered(_)) {
                    self.open.insert((peer, path.clone()));
                }
                self.table.on_outcome(self.now_us, peer, &path, outcome);
            }
            Event::Silence => self.table.suspect(PEER),
            Event::Moved(slot, path) => {
                self.moves += usize::from(self.conns[slot] != path);
                self.conns[slot] = path;
                self.review();
            }
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Probe(peer, path) => self.probe(peer, path),
            Command::Close(peer, path) => {
                self.events.retain(|_, event| {
                    !matches!(event, Event::Outcome(to, on, _) if (*to, &*on) == (peer, &path))
                });
                self.open.remove(&(peer, path));
            }
            Command::Review => self.review(),
        }
    }

    fn review(&mut self) {
        for slot in 0..self.conns.len() {
            let is_moving =
                |event: &Event| matches!(event, Event::Moved(moving, _) if *moving == slot);
            let wanted = self.table.placement(PEER, &self.conns[slot], Some(slot));
            if let Some(Move { to, .. }) = wanted
                && !self.events.values().any(is_moving)
            {
                // A dial on a dead path fails, and the connection stays where it is.
                if self.cuts.contains(&to) {
                    self.schedule(CONNECT_TIMEOUT_US, Event::Moved(slot, self.conns[slot].clone()));
                } else {
                    self.schedule(MS, Event::Moved(slot, to));
                }
            }
        }
    }

    fn probe(&mut self, peer: PeerId, path: Path) {
        let is_open = self.open.contains(&(peer, path.clone()));
        match &path {
            Path::Direct(address) if !is_open => {
                let remote = address.parse::<SocketAddr>().unwrap().ip();
                let is_on_link = self.routed.as_ref() != Some(&path);
                let route =
                    Route { remote, local: None, interface: None, is_on_link, speed_mbit: None };
                self.table.set_route(peer, &path, route);
            }
            Path::Direct(_) => {}
            Path::Relay(_) => self.relay_probes += 1,
        }
        let (small_us, large_us) = match &self.timings {
            Some((timed, small_us, large_us)) if *timed == path => (*small_us, *large_us),
            _ => (100, 200),
        };
        let answered = Outcome::Answered(Answer { small_us, large_us });
        let host = if peer == PEER { self.host } else { Host::Running };
        let (delay_us, outcome) = match host {
            _ if host == Host::Dead || (peer == PEER && self.cuts.contains(&path)) => {
                (if is_open { SILENCE_US } else { CONNECT_TIMEOUT_US }, Outcome::Silent)
            }
            Host::Filtered if matches!(path, Path::Direct(_)) => (0, Outcome::Failed),
            Host::Running | Host::Filtered => (small_us + large_us, answered),
            Host::Overloaded => (S + self.rng.below(2 * S), answered),
            Host::Refusing => (0, Outcome::Failed),
            Host::Paused | Host::Dead => return,
        };
        self.schedule(delay_us, Event::Outcome(peer, path, outcome));
    }
}
