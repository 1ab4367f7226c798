//! A cluster of services in one thread and in virtual time, with a network and disks that fail on
//! request.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::Probe;
use shoal_state::hex::{Hex, ProposalId};
use shoal_state::level;
use shoal_state::{
    Applied, Branch, ClusterState, Command, ConfChange, Genesis, Outcome, PgMembers, ReadMode,
    TableDelta, Via, fixture,
};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, MapEpoch, PeerId, PolicyId, VolumeId};

use crate::log_store::{DirLog, MemDir};
use crate::raft::{Fatal, bootstrap};
use crate::service::*;

pub type Service = MetaService<DirLog<MemDir>>;

pub const STEP_MS: u64 = 50;
const ANNOUNCE_INTERVAL_MS: u64 = 1_000;
pub const V: VolumeId = VolumeId(1);

pub struct TestCluster {
    pub random: SeededRng,
    pub services: BTreeMap<u64, Service>,
    pub dirs: BTreeMap<u64, MemDir>,
    /// The states that peers have cached outside their logs.
    pub known: BTreeMap<u64, ClusterState>,
    pub network: Vec<(u64, u64, u64, Vec<u8>)>,
    pub isolated: Vec<u64>,
    /// Peers that reach only one another.
    pub split_off: Vec<u64>,
    /// Disks whose stores are not serving although their peers are up.
    pub closed: BTreeSet<DiskId>,
    pub loss: u64,
    pub delay_ms: u64,
    pub now_ms: u64,
    /// The errors of the wall clocks, by peer.
    pub wall_offsets_ms: BTreeMap<u64, i64>,
    pub starts: u8,
    pub proposed: BTreeMap<ProposalId, Result<(u64, Outcome), Unavailable>>,
    pub barriers: BTreeMap<u64, Result<(), Unavailable>>,
    pub probes: Vec<DiskId>,
    /// Outstanding probes, as leader, disk and owner.
    unanswered: Vec<(u64, DiskId, u64)>,
    pub blamed: Vec<(u64, DiskId)>,
    /// Peers whose log failed.
    pub log_failures: Vec<u64>,
    pub expects_failed_commands: bool,
    pub next_id: u128,
    /// The authority key that each peer received.
    pub keys: BTreeMap<u64, Hex<32>>,
    /// Connections from a peer of an older incarnation to one of a newer.
    pub asked_newer: BTreeSet<(u64, u64)>,
    pub settings: Settings,
    pub tie_breaker: Storage,
}

/// What the peers are started with.
#[derive(Default)]
pub struct Settings {
    /// The stores that have not verified their replicas since their start.
    pub unverified: Vec<DiskId>,
    /// Overrides of the lease length, by peer.
    pub lease_ms: BTreeMap<u64, u64>,
    /// The highest level of the version that a peer runs, if that is not this one.
    pub levels: BTreeMap<u64, u32>,
    /// Overrides the number of entries after which a log is compacted.
    pub compact_entries: Option<u64>,
    /// Off by default, so that tests choose the voters.
    pub manages_voters: bool,
}

/// The storage of the tie-breaker.
#[derive(Default)]
pub struct Storage {
    /// The tie-breaker's record of each generation.
    pub winners: BTreeMap<u64, u64>,
    /// The newest generation that the voters have recorded as open.
    pub opened: u64,
    /// Peers whose claims do not reach the tie-breaker, and peers that receive no answer from it.
    pub claims_lost: Vec<u64>,
    pub answers_lost: Vec<u64>,
}

impl TestCluster {
    /// Creates peers `1..=n` with one disk each and peer 1 as the only voter, a policy with up to 3
    /// replicas, and a volume.
    pub fn new(seed: u64, n: u64) -> Self {
        Self::at_level(seed, n, level::NEWEST)
    }

    /// The same, founded by a version whose highest level is `level`.
    pub fn at_level(seed: u64, n: u64, level: u32) -> Self {
        let mut cluster = Self {
            random: SeededRng::new(seed),
            services: BTreeMap::new(),
            dirs: BTreeMap::new(),
            known: BTreeMap::new(),
            network: vec![],
            isolated: vec![],
            split_off: vec![],
            closed: BTreeSet::new(),
            loss: 0,
            delay_ms: 0,
            now_ms: 1_000_000,
            wall_offsets_ms: BTreeMap::new(),
            starts: 0,
            proposed: BTreeMap::new(),
            barriers: BTreeMap::new(),
            probes: vec![],
            unanswered: vec![],
            blamed: vec![],
            log_failures: vec![],
            expects_failed_commands: false,
            next_id: 0,
            keys: BTreeMap::new(),
            asked_newer: BTreeSet::new(),
            settings: Settings::default(),
            tie_breaker: Storage::default(),
        };
        level::act_as(level);
        let genesis = Genesis { time_ms: cluster.now().wall_ms, ..fixture::genesis() };
        let state = ClusterState::genesis(genesis).unwrap();
        let dir = MemDir::new();
        bootstrap(&mut DirLog::open(dir.clone(), state.cluster_id(), 1), &state).unwrap();
        cluster.dirs.insert(1, dir);
        cluster.start(1);
        for peer in 2..=n {
            cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(peer) });
            cluster.dirs.insert(peer, MemDir::new());
            cluster.start(peer);
        }
        for peer in 1..=n {
            cluster.ok(peer, Command::AddDisk { disk: fixture::new_disk(peer, peer) });
        }
        cluster.place(n.min(3));
        cluster
    }

    pub fn place(&mut self, replicas: u64) {
        let policy = fixture::new_policy("default", replicas as u8, 4);
        self.ok(1, Command::CreatePolicy { policy });
        let expected_map_epoch: MapEpoch = self.state(1).map_epoch();
        let members: Vec<DiskId> = (1..=replicas).map(DiskId).collect();
        let row = |index| PgMembers { index, members: members.clone(), leaving: vec![] };
        self.ok(
            1,
            Command::SetPgTable {
                policy: PolicyId(1),
                expected_map_epoch,
                algorithm_version: 1,
                changes: TableDelta((0..4).map(row).collect()),
            },
        );
        let name = "vol".to_owned();
        let policy = PolicyId(1);
        self.ok(
            1,
            Command::CreateVolume {
                name,
                size_bytes: 1 << 30,
                block_size: 512,
                policy,
                labels: [].into(),
                shared: false,
                key: None,
            },
        );
    }

    pub fn now(&self) -> Now {
        Now { boot_ms: self.now_ms, wall_ms: self.now_ms + 1_600_000_000_000 }
    }

    /// Makes the following calls behave like the version that a peer runs.
    pub fn act_as(&self, id: u64) {
        level::act_as(self.settings.levels.get(&id).copied().unwrap_or(level::NEWEST));
    }

    /// Returns the time by the clocks of one peer.
    pub fn now_of(&self, id: u64) -> Now {
        let now = self.now();
        let offset_ms = self.wall_offsets_ms.get(&id).copied().unwrap_or(0);
        Now { wall_ms: now.wall_ms.saturating_add_signed(offset_ms), ..now }
    }

    pub fn start(&mut self, id: u64) {
        self.try_start(id).unwrap();
    }

    pub fn try_start(&mut self, id: u64) -> Result<(), Fatal> {
        self.act_as(id);
        self.starts = self.starts.wrapping_add(1);
        let mut config = ServiceConfig::new(PeerId(id), Hex([self.starts; 16]), 3);
        config.manages_voters = self.settings.manages_voters;
        config.lease_ms = self.settings.lease_ms.get(&id).copied().unwrap_or(config.lease_ms);
        config.raft.compact_entries =
            self.settings.compact_entries.unwrap_or(config.raft.compact_entries);
        config.raft.keep_entries = config.raft.keep_entries.min(config.raft.compact_entries / 2);
        let mut log = DirLog::open(self.dirs[&id].clone(), fixture::genesis().cluster_id, id);
        let has_log = log.exists();
        let state = self.known.get(&id).cloned();
        // The founder has no initial contacts.
        let contacts = if id == 1 { vec![] } else { vec![PeerId(1), PeerId(2)] };
        let init = ServiceInit { log, has_log, state, contacts };
        let service = Service::open(config, init, self.now_of(id))?;
        self.services.insert(id, service);
        Ok(())
    }

    pub fn vouch(&mut self, id: u64) -> bool {
        let now = self.now_of(id);
        self.services.get_mut(&id).unwrap().vouch(now)
    }

    pub fn stop(&mut self, id: u64) {
        self.services.remove(&id);
        let random = &mut self.random;
        self.dirs[&id].crash(|bound| random.below(bound));
    }

    pub fn state(&self, id: u64) -> &ClusterState {
        self.services[&id].state().expect("has a state")
    }

    pub fn fresh_id(&mut self) -> ProposalId {
        self.next_id += 1;
        Hex::from_u128(self.next_id)
    }

    pub fn step(&mut self) {
        self.now_ms += STEP_MS;
        let now_ms = self.now_ms;
        let (due, later) = self.network.drain(..).partition(|(at, ..)| *at <= now_ms);
        self.network = later;
        let due: Vec<(u64, u64, u64, Vec<u8>)> = due;
        for (_, from, to, bytes) in due {
            let crosses_split = self.split_off.contains(&from) != self.split_off.contains(&to);
            if crosses_split || self.isolated.contains(&from) || self.isolated.contains(&to) {
                continue;
            }
            self.act_as(to);
            let now = self.now_of(to);
            let state_of = |id| self.services.get(&id).and_then(Service::state);
            let sender_incarnation = state_of(from).map(ClusterState::incarnation);
            if let Some(branch) = state_of(to).zip(state_of(from)).and_then(rival_branch) {
                let dialler = self.services.get_mut(&from).expect("the sender is running");
                dialler.report_rival(PeerId(to), branch, now).unwrap();
                self.collect(from);
                continue;
            }
            if let Some(service) = self.services.get_mut(&to) {
                // As in the real handshake, an older incarnation may connect to a newer one, which
                // can only reply.
                let own = service.state().map(|s| s.incarnation());
                match sender_incarnation.cmp(&own) {
                    _ if own.is_none() || sender_incarnation.is_none() => {
                        service.receive(PeerId(from), &bytes, now).unwrap();
                    }
                    Ordering::Less => {
                        self.asked_newer.insert((from, to));
                        service.receive_from_old_incarnation(PeerId(from), &bytes, now).unwrap();
                    }
                    Ordering::Greater if !self.asked_newer.contains(&(to, from)) => {}
                    _ => service.receive(PeerId(from), &bytes, now).unwrap(),
                }
                self.collect(to);
            }
        }
        self.answer_probes();
        let ids: Vec<u64> = self.services.keys().copied().collect();
        for id in ids {
            self.act_as(id);
            let now = self.now_of(id);
            let service = self.services.get_mut(&id).unwrap();
            service.tick(now).unwrap();
            if self.now_ms.is_multiple_of(ANNOUNCE_INTERVAL_MS) {
                service.announce_incarnation(now);
            }
            self.collect(id);
        }
        self.check_leases();
    }

    /// Answers probes as the stores would. Tests answer the probes of reported disks themselves.
    fn answer_probes(&mut self) {
        for (leader, disk, peer) in std::mem::take(&mut self.unanswered) {
            let is_there = self.services.contains_key(&peer) && !self.isolated.contains(&peer);
            let probe = if is_there && !self.closed.contains(&disk) {
                Probe::Reached
            } else {
                Probe::Refused
            };
            self.act_as(leader);
            let now = self.now_of(leader);
            let service = self.services.get_mut(&leader);
            if let Some(service) =
                service.filter(|service| !service.leadership.eviction.is_reported(disk))
            {
                if probe == Probe::Reached && self.settings.unverified.contains(&disk) {
                    service.record_unverified_store(disk, now).unwrap();
                } else {
                    service.record_probe(disk, probe, now).unwrap();
                }
                self.collect(leader);
            }
        }
    }

    pub fn collect(&mut self, id: u64) {
        for output in self.services.get_mut(&id).unwrap().take_outputs() {
            match output {
                Output::Send { to, bytes } => {
                    assert_eq!(ServiceMessage::decode(&bytes).unwrap().encode(), bytes);
                    if !self.random.percent(self.loss) {
                        let at = self.now_ms + 1 + self.random.below(self.delay_ms + 1);
                        self.network.push((at, id, to.0, bytes));
                    }
                }
                Output::Proposed { id, result } => {
                    // All peers report a failed command under one ID.
                    let is_first = self.proposed.insert(id, result).is_none();
                    assert!(is_first || self.expects_failed_commands, "answered once");
                }
                Output::Barrier { token, result } => drop(self.barriers.insert(token, result)),
                Output::Probe { disk, peer } => {
                    self.probes.push(disk);
                    self.unanswered.push((id, disk, peer.0));
                }
                Output::Claim { claim } => self.claim(id, *claim),
                Output::KeyWanted { from } => {
                    let now = self.now();
                    let seed = Hex([id as u8; 32]);
                    self.services.get_mut(&id).unwrap().send_key(from, seed, now).unwrap();
                    self.collect(id);
                }
                Output::Key { seed } => drop(self.keys.insert(id, seed)),
                Output::Blamed { disk } => self.blamed.push((id, disk)),
                Output::SteppedDown | Output::ProbeLinks | Output::ProbePeer { .. } => {}
                Output::CommandFailed { failure } => {
                    assert!(self.expects_failed_commands, "{}", failure.message());
                }
                Output::LogFailed { .. } => self.log_failures.push(id),
                Output::StateChanged { index, map_epoch } => {
                    let state = self.state(id);
                    assert!(state.index() >= index && state.map_epoch() >= map_epoch);
                }
            }
        }
    }

    fn claim(&mut self, id: u64, claim: Claim<shoal_state::TieBreaker>) {
        if self.tie_breaker.claims_lost.contains(&id) {
            return;
        }
        let state = self.state(id);
        let generation = state.tie_break().map(|tie_break| tie_break.generation);
        let is_holder = generation
            .is_some_and(|one| one.number == claim.generation && one.holder == Some(PeerId(id)));
        let winner = if !is_holder {
            *self.tie_breaker.winners.entry(claim.generation).or_insert(id)
        } else if self.tie_breaker.opened > state.index() {
            3 - id
        } else {
            id
        };
        if !self.tie_breaker.answers_lost.contains(&id) {
            let now = self.now_of(id);
            self.services.get_mut(&id).unwrap().record_claim(claim, PeerId(winner), now);
        }
    }

    /// Asserts that every peer with a valid lease really owns the heads that its state assigns to
    /// it.
    pub fn check_leases(&self) {
        // The view of a restricted client has the same index as a whole state, and fewer volumes.
        let states = self.services.values().filter_map(Service::state);
        let newest = states.max_by_key(|state| (state.index(), state.disks().len()));
        let newest = newest.expect("some peer has a state");
        for (id, service) in &self.services {
            let Some(state) = service.state() else { continue };
            if self.now_ms >= service.read_lease_until_ms() {
                continue;
            }
            for volume in state.volumes().values() {
                let by_lease = state.head_reads(volume.id) == ReadMode::Lease;
                let owner = volume.head.owner.filter(|owner| owner.peer.0 == *id && by_lease);
                let Some(head) = newest.volumes().get(&volume.id).map(|one| &one.head) else {
                    continue;
                };
                let current = head.epoch;
                // A peer that retakes its own head stopped the previous one before it asked.
                let own = head.owner.is_some_and(|owner| owner.peer.0 == *id);
                assert!(
                    owner.is_none() || own || current == volume.head.epoch,
                    "peer {id} serves reads of {} under {:?}, deposed by {current:?}",
                    volume.id,
                    volume.head.epoch
                );
            }
        }
    }

    pub fn run_ms(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.step();
        }
    }

    pub fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..1_200 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("timed out waiting for: {what}");
    }

    pub fn propose(&mut self, on: u64, command: Command) -> ProposalId {
        self.act_as(on);
        let id = self.fresh_id();
        let now = self.now_of(on);
        self.services.get_mut(&on).unwrap().propose(id, command, now).unwrap();
        self.collect(on);
        id
    }

    pub fn answer(&mut self, id: ProposalId) -> Result<(u64, Outcome), Unavailable> {
        self.run_until("an answer", |c| c.proposed.contains_key(&id));
        self.proposed[&id].clone()
    }

    /// Proposes a command, and asserts that it succeeds and that the proposer's state reflects it.
    pub fn ok(&mut self, on: u64, command: Command) -> Applied {
        let id = self.propose(on, command.clone());
        let (index, outcome) = self.answer(id).expect("a leader");
        assert!(self.state(on).index() >= index);
        outcome.unwrap_or_else(|rejection| panic!("{command:?}: {rejection}"))
    }

    pub fn attach(&mut self, peer: u64, takeover: Option<u64>) -> u64 {
        let via = Via::Ublk;
        let read_only = false;
        let queues = 1;
        let peer_id = PeerId(peer);
        let command = Command::Attach {
            volume: V,
            peer: peer_id,
            via,
            read_only,
            queues,
            takeover,
            options: Default::default(),
        };
        match self.ok(peer, command) {
            Applied::Attached { generation } => generation,
            other => panic!("{other:?}"),
        }
    }

    pub fn take(&mut self, peer: u64, generation: u64) -> Outcome {
        let expected = self.state(peer).volumes()[&V].head.epoch;
        let id = self.fresh_id();
        let now = self.now();
        let service = self.services.get_mut(&peer).unwrap();
        service.take_head(id, V, generation, expected, now).unwrap();
        self.collect(peer);
        self.answer(id).expect("a leader").1
    }

    pub fn add_voter(&mut self, id: u64) {
        let peer = PeerId(id);
        for change in [ConfChange::AddLearner { peer }, ConfChange::AddVoter { peer }] {
            self.run_until("a leader", |c| c.leader().is_some());
            let promotes = change == ConfChange::AddVoter { peer };
            self.run_until("caught up", |c| {
                let leader = c.leader().and_then(|id| c.services[&id].node());
                leader.is_some_and(|node| !promotes || node.has_caught_up(peer))
            });
            let leader = self.leader().unwrap();
            let now = self.now();
            let service = self.services.get_mut(&leader).unwrap();
            service.change_voters(change, now).unwrap().unwrap();
            self.collect(leader);
            self.run_until("a member", |c| {
                c.services[&id].node().is_some_and(|node| node.state().is_some())
            });
            self.run_ms(500);
        }
    }

    pub fn leader(&self) -> Option<u64> {
        self.services.iter().find_map(|(id, service)| service.is_leader().then_some(*id))
    }

    pub fn compare(&mut self) {
        self.run_until("agreement", |c| {
            let index = |s: &Service| s.state().map(|s| s.index());
            let mut all = c.services.values().map(index);
            let first = all.next().unwrap();
            first.is_some() && all.all(|other| other == first)
        });
        let states: Vec<_> = self.services.values().map(|s| s.state().unwrap().encode()).collect();
        assert!(states.windows(2).all(|pair| pair[0] == pair[1]));
    }
}

/// Returns the branch with which the handshake of `own` refuses that of `dialler`.
fn rival_branch((own, dialler): (&ClusterState, &ClusterState)) -> Option<Branch> {
    if own.incarnation() != dialler.incarnation() {
        return None;
    }
    if own.branch() != dialler.branch() {
        return Some(own.branch());
    }
    let mut branches = dialler.maintenance().continuations.to_array().into_iter();
    branches.find_map(|branch| own.maintenance().continuations.rival_of(Branch(branch)))
}
