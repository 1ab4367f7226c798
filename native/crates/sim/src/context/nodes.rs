//! The production `MetaService` of each peer with its files, and the cluster states that they hold.
//! The voters run Raft over a simulated directory.

use shoal_meta::hex::{ClusterId, Hex, ProcessNonce};
use shoal_meta::log_store::{DirLog, MemDir};
use shoal_meta::raft::{Fatal, bootstrap_recovered};
use shoal_meta::service::{MetaService, Now, ServiceConfig, ServiceInit};
use shoal_meta::state::{Branch, ClusterState};
use shoal_types::rng::SeededRng;
use shoal_wire::hello::{Continuations, find_rival};

use super::Context;
use super::peers::{id_of, number_of};

/// The ID of every simulated cluster.
pub const CLUSTER: ClusterId = Hex([7; 16]);
/// The wall-clock time at the start of a run, in milliseconds since the Unix epoch.
pub const WALL_START_MS: u64 = 1_700_000_000_000;

pub type Service = MetaService<DirLog<MemDir>>;

/// A peer's metadata service, and the files from which it starts.
pub struct Node {
    /// The directory of the Raft log.
    pub dir: MemDir,
    /// The encoded cluster state that a non-voter caches beside the log. It is replaced atomically.
    pub cached_state: Option<Vec<u8>>,
    pub cached_at_ms: u64,
    /// The cluster incarnation recorded in this peer's `cluster.json`.
    pub config_incarnation: u32,
    pub wall_clock: WallClock,
    /// `None` while the peer is down.
    pub service: Option<Service>,
    pub nonce: ProcessNonce,
    pub handshake: Handshake,
}

impl Node {
    pub fn new(rng: &mut SeededRng) -> Self {
        Self {
            dir: MemDir::new(),
            cached_state: None,
            cached_at_ms: 0,
            config_incarnation: 1,
            wall_clock: WallClock::default(),
            service: None,
            nonce: new_nonce(rng),
            handshake: Handshake::from_config(1),
        }
    }

    /// Ends the service. Unsynced writes may be lost, as in a power failure.
    pub fn crash(&mut self, rng: &mut SeededRng) {
        self.service = None;
        self.nonce = new_nonce(rng);
        self.handshake = Handshake::from_config(self.config_incarnation);
        self.dir.crash(|bound| rng.below(bound));
    }

    /// Writes the files from which the stopped `peer` starts the incarnation of the recovered `state`.
    /// `term` is its last Raft term.
    pub fn install_recovered_state(&mut self, peer: u64, state: &ClusterState, term: u64) {
        self.config_incarnation = state.incarnation();
        self.handshake = Handshake::from_config(state.incarnation());
        let mut log = DirLog::open(self.dir.clone(), CLUSTER, id_of(peer).0);
        bootstrap_recovered(&mut log, state, term).expect("the next incarnation can be written");
    }

    /// Returns the cluster state that this peer has applied.
    pub fn state(&self) -> Option<&ClusterState> {
        self.service.as_ref()?.state()
    }

    pub fn is_leader(&self) -> bool {
        self.service.as_ref().is_some_and(MetaService::is_leader)
    }
}

/// The incarnation and branch that a process presents in its handshakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handshake {
    pub incarnation: u32,
    pub branch: Branch,
    continuations: Continuations,
}

impl Handshake {
    /// Returns the handshake that `cluster.json` implies, which is used until the state is loaded.
    pub fn from_config(incarnation: u32) -> Self {
        Self { incarnation, branch: Branch::default(), continuations: Continuations::default() }
    }

    pub fn of(state: &ClusterState) -> Self {
        let continuations = state.maintenance().continuations.to_array();
        Self { incarnation: state.incarnation(), branch: state.branch(), continuations }
    }

    pub fn is_rival(self, other: Self) -> bool {
        self.rival_branch(other).is_some()
    }

    /// Returns the branch with which this process refuses `other`.
    pub fn rival_branch(self, other: Self) -> Option<Branch> {
        if self.incarnation != other.incarnation {
            return None;
        }
        let are_known = ![self.branch, other.branch].contains(&Branch::default());
        if are_known && self.branch != other.branch {
            return Some(self.branch);
        }
        find_rival(&self.continuations, &other.continuations).map(Branch)
    }
}

/// The error of one peer's wall clock.
#[derive(Default)]
pub struct WallClock {
    pub error_ms: i64,
    /// An additional error, which ends at `excursion_until_us`.
    pub excursion_ms: i64,
    pub excursion_until_us: u64,
}

impl WallClock {
    /// Returns what the clock shows, in ms since the Unix epoch.
    pub fn read_ms(&self, now_us: u64) -> u64 {
        let excursion_ms = if now_us < self.excursion_until_us { self.excursion_ms } else { 0 };
        (WALL_START_MS + now_us / 1000).saturating_add_signed(self.error_ms + excursion_ms)
    }
}

impl Context {
    /// Reads the cluster state as this peer has applied it. Returns `None` if it has none.
    pub fn read<R>(&self, peer: u64, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        self.nodes.get(peer)?.state().map(read)
    }

    /// Reads the newest state that any running peer has applied.
    pub fn newest<R>(&self, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        let trusted = self.nodes.iter().take(self.plan.peers as usize);
        trusted.filter_map(Node::state).max_by_key(|state| state.index()).map(read)
    }

    pub fn leader(&self) -> Option<u64> {
        self.nodes.iter().position(Node::is_leader).map(|peer| peer as u64)
    }

    pub fn voters(&self) -> Vec<u64> {
        let of =
            |state: &ClusterState| state.voters().voters.iter().copied().map(number_of).collect();
        self.newest(of).unwrap_or_default()
    }

    pub fn now_of(&self, peer: u64) -> Now {
        let wall_ms = self.nodes[peer].wall_clock.read_ms(self.now_us);
        Now { boot_ms: self.local_us(peer) / 1000, wall_ms }
    }

    /// Returns whether a data connection can be opened, which requires equal incarnations and no
    /// rival branch. Existing connections are not affected.
    pub fn handshake_succeeds(&self, from: u64, to: u64) -> bool {
        self.nodes.get(from).zip(self.nodes.get(to)).is_none_or(|(from, to)| {
            let own = from.handshake;
            let other = to.handshake;
            own.incarnation == other.incarnation && !own.is_rival(other)
        })
    }

    /// Returns whether every peer has the newest incarnation and branch.
    pub fn has_one_incarnation(&self) -> bool {
        let newest = self.newest(Handshake::of);
        self.nodes.iter().all(|node| node.state().map(Handshake::of) == newest)
    }

    /// Opens a service of `peer` from the log in `dir`. `seed` determines its election timeouts.
    pub fn open_service(
        &self,
        peer: u64,
        dir: MemDir,
        nonce: ProcessNonce,
        seed: u64,
    ) -> Result<Service, Fatal> {
        let config = self.service_config(peer, nonce, seed);
        let now = self.now_of(peer);
        let contacts = (0..self.plan.peers).map(id_of).filter(|p| *p != config.peer).collect();
        let mut log = DirLog::open(dir, CLUSTER, config.peer.0);
        let state = self.nodes[peer].cached_state.as_deref().map(ClusterState::decode);
        let state = state.map(|state| state.expect("the cached state is written atomically"));
        let has_log = log.exists();
        MetaService::open(config, ServiceInit { log, has_log, state, contacts }, now)
    }

    fn service_config(&self, peer: u64, nonce: ProcessNonce, seed: u64) -> ServiceConfig {
        let lease_ms = self.plan.lease_ms;
        let mut config = ServiceConfig::new(id_of(peer), nonce, seed);
        // The timeouts keep their production ratios to the lease duration.
        config.lease_ms = lease_ms;
        config.rebuilds_lost_log = self.plan.scenario.rebuilds_logs;
        config.confirms_only_voter = self.plan.scenario.confirms_only_voter;
        config.has_read_leases = self.plan.has_read_leases;
        if !self.plan.has_read_leases {
            // The recorded seeds without read leases depend on the plain election timeout.
            config.raft.grace_ticks = 0;
        }
        config.raft_tick_ms = (lease_ms / 40).max(5);
        config.retry_ms = lease_ms / 8;
        config.deadline_ms = lease_ms * 5 / 2;
        config.follow_hold_ms = lease_ms * 5 / 4;
        config.report_age_ms = lease_ms * 5 / 4;
        config.raft.compact_entries = 96;
        config.raft.keep_entries = 24;
        config
    }
}

fn new_nonce(rng: &mut SeededRng) -> ProcessNonce {
    Hex::from_u128(u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()))
}
