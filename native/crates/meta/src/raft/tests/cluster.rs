//! A Raft cluster in one thread and in virtual time, with a network and disks that fail on request.

use std::collections::BTreeMap;

use shoal_state::hex::{Hex, ProposalId};
use shoal_state::{ClusterState, Command, ConfChange, Outcome, Proposal, fixture};
use shoal_types::PeerId;
use shoal_types::rng::SeededRng;

use crate::log_store::{DirLog, MemDir};
use crate::raft::*;

pub type Node = RaftNode<DirLog<MemDir>>;

/// Network faults. `loss` and `duplicate` are percentages per message.
#[derive(Clone, Copy, Default)]
pub struct Faults {
    pub loss: u64,
    pub duplicate: u64,
    /// The maximum delay in ticks.
    pub delay: u64,
}

pub struct TestCluster {
    pub random: SeededRng,
    pub nodes: BTreeMap<u64, Node>,
    pub dirs: BTreeMap<u64, MemDir>,
    pub faults: Faults,
    /// Peers that can neither send nor receive.
    pub isolated: Vec<u64>,
    /// Peers that can reach only each other.
    pub apart: Vec<u64>,
    /// Whether a node takes all messages of a tick before it writes its log, as a busy peer does.
    pub batches: bool,
    /// The number of messages from which a node has concluded that a log was rolled back.
    pub rollbacks_seen: u64,
    pub now: u64,
    pub seed: u64,
    pub compact_entries: u64,
    network: Vec<(u64, u64, u64, Vec<u8>)>,
    /// The leader of each term.
    pub leaders: BTreeMap<u64, u64>,
    /// The result at each index, as first applied by any peer.
    pub history: BTreeMap<u64, (ProposalId, Outcome)>,
    pub reads: Vec<(u64, u64)>,
    pub trace: u64,
    next_proposal: u128,
}

impl TestCluster {
    /// Creates a cluster with peers `1..=peers`, of which peer 1 is the only voter.
    pub fn new(seed: u64, peers: u64) -> Self {
        let mut cluster = Self {
            random: SeededRng::new(seed),
            nodes: BTreeMap::new(),
            dirs: BTreeMap::new(),
            faults: Faults::default(),
            isolated: vec![],
            apart: vec![],
            batches: false,
            rollbacks_seen: 0,
            now: 0,
            seed,
            compact_entries: 40,
            network: vec![],
            leaders: BTreeMap::new(),
            history: BTreeMap::new(),
            reads: vec![],
            trace: 0,
            next_proposal: 0,
        };
        let state = ClusterState::genesis(fixture::genesis()).unwrap();
        let dir = MemDir::new();
        bootstrap(&mut DirLog::open(dir.clone(), state.cluster_id(), 1), &state).unwrap();
        cluster.dirs.insert(1, dir);
        cluster.start(1);
        cluster.run_until("a leader", |c| c.leader() == Some(1));
        for n in 2..=peers {
            cluster.propose_on(1, Command::AddPeer { peer: fixture::new_peer(n) });
            cluster.dirs.insert(n, MemDir::new());
            cluster.run(2);
            cluster.start(n);
        }
        cluster
    }

    pub fn start(&mut self, id: u64) {
        let mut config = RaftConfig::new(PeerId(id), self.seed);
        config.compact_entries = self.compact_entries;
        config.keep_entries = self.compact_entries / 4;
        let log = DirLog::open(self.dirs[&id].clone(), fixture::genesis().cluster_id, id);
        let node = RaftNode::open(config, log).expect("opens after any crash");
        self.nodes.insert(id, node);
    }

    pub fn crash(&mut self, id: u64) {
        self.nodes.remove(&id);
        let random = &mut self.random;
        self.dirs[&id].crash(|bound| random.below(bound));
    }

    pub fn leader(&self) -> Option<u64> {
        let leads = |(id, node): (&u64, &Node)| node.is_leader().then_some((node.term(), *id));
        self.nodes.iter().filter_map(leads).max().map(|(_, id)| id)
    }

    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    pub fn state(&self, id: u64) -> &ClusterState {
        self.nodes[&id].state().expect("has a state")
    }

    pub fn propose_on(&mut self, id: u64, command: Command) -> Option<ProposalId> {
        self.next_proposal += 1;
        let proposal =
            Proposal { id: Hex::from_u128(self.next_proposal), time_ms: self.now, command };
        let node = self.nodes.get_mut(&id)?;
        let proposed = node.propose(&proposal).unwrap();
        self.pump(id);
        proposed.ok().map(|()| proposal.id)
    }

    pub fn change(&mut self, change: ConfChange) -> bool {
        let Some(leader) = self.leader() else { return false };
        let node = self.nodes.get_mut(&leader).unwrap();
        let proposed = node.propose_conf_change(change).unwrap();
        self.pump(leader);
        proposed.is_ok()
    }

    /// Delivers the messages that are due, and ticks every node.
    pub fn tick(&mut self) {
        self.now += 1;
        let due: Vec<_> = {
            let now = self.now;
            let (due, later) = self.network.drain(..).partition(|(at, ..)| *at <= now);
            self.network = later;
            due
        };
        for (_, from, to, bytes) in due {
            self.deliver(from, to, &bytes);
        }
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            self.nodes.get_mut(&id).unwrap().tick().unwrap();
            self.pump(id);
        }
    }

    pub fn deliver(&mut self, from: u64, to: u64, bytes: &[u8]) {
        let is_cut = self.apart.contains(&from) != self.apart.contains(&to);
        if is_cut || self.isolated.contains(&from) || self.isolated.contains(&to) {
            return;
        }
        if let Some(node) = self.nodes.get_mut(&to) {
            let refused = node.step(PeerId(from), bytes).unwrap().err();
            if matches!(refused, Some(Refused::LogRolledBack | Refused::LeaderRolledBack)) {
                self.rollbacks_seen += 1;
            }
            if !self.batches {
                self.pump(to);
            }
        }
    }

    pub fn pump(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let effects = node.ready().unwrap();
        if node.is_leader() {
            let first = *self.leaders.entry(node.term()).or_insert(id);
            assert_eq!(first, id, "two leaders in term {}", node.term());
        }
        for (to, bytes) in effects.send {
            self.send(id, to.0, bytes);
        }
        for applied in effects.applied {
            let fact = (applied.proposal, applied.outcome);
            let index = applied.index;
            let known = self.history.entry(index).or_insert_with(|| fact.clone());
            assert_eq!(*known, fact, "peer {id} diverges at {index}");
            self.add_to_trace(id ^ index << 8);
        }
        self.reads.extend(effects.reads.into_iter().map(|context| (id, context)));
    }

    fn send(&mut self, from: u64, to: u64, bytes: Vec<u8>) {
        self.add_to_trace(u64::from(shoal_types::checksum::crc32c(&bytes)) ^ to << 32);
        let Faults { loss, duplicate, delay } = self.faults;
        if self.random.percent(loss) {
            return;
        }
        let copies = 1 + u64::from(self.random.percent(duplicate));
        for _ in 0..copies {
            let at = self.now + 1 + self.random.below(delay + 1);
            self.network.push((at, from, to, bytes.clone()));
        }
    }

    fn add_to_trace(&mut self, fact: u64) {
        self.trace = (self.trace ^ fact).wrapping_mul(0x100_0000_01b3).rotate_left(17);
    }

    pub fn in_flight(&self) -> Vec<(u64, u64, Vec<u8>)> {
        self.network.iter().map(|(_, from, to, bytes)| (*from, *to, bytes.clone())).collect()
    }

    pub fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.tick();
        }
    }

    pub fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..2_000 {
            if done(self) {
                return;
            }
            self.tick();
        }
        panic!("timed out waiting for: {what} (seed {})", self.seed);
    }

    /// Adds the peer as a learner, and promotes it once it has caught up.
    pub fn add_voter(&mut self, id: u64) {
        let peer = PeerId(id);
        self.run_until("a learner", |c| c.leader().is_some());
        self.change(ConfChange::AddLearner { peer });
        self.run_until("caught up", |c| {
            c.leader().is_some_and(|l| c.node(l).lag_of(peer) == Some(0))
        });
        self.change(ConfChange::AddVoter { peer });
        self.run_until("a voter", |c| {
            c.leader().is_some_and(|l| c.state(l).voters().voters.contains(&peer))
        });
    }

    /// Clears the faults, starts every peer, and asserts that all members reach identical states.
    pub fn heal_and_compare(&mut self) {
        self.faults = Faults::default();
        self.isolated.clear();
        let ids: Vec<u64> = self.dirs.keys().copied().collect();
        for id in ids {
            if !self.nodes.contains_key(&id) {
                self.start(id);
            }
        }
        self.run_until("a leader after healing", |c| c.leader().is_some());
        self.run(60);
        let leader = self.leader().unwrap();
        self.propose_on(leader, Command::RaiseIncarnation { expected: 0 }).expect("a leader");
        self.run_until("agreement", |c| c.agrees());
        let voters = self.state(leader).voters().clone();
        let of = |id: u64| (voters.contains(PeerId(id))).then(|| self.state(id).encode());
        let states: Vec<_> = self.nodes.keys().filter_map(|id| of(*id)).collect();
        assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "seed {}", self.seed);
    }

    fn agrees(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let voters = self.state(leader).voters().clone();
        let member = |id: &u64| voters.contains(PeerId(*id));
        let index = self.state(leader).index();
        let caught_up = |id: u64| self.node(id).state().is_some_and(|s| s.index() == index);
        self.nodes.keys().filter(|id| member(id)).all(|id| caught_up(*id))
    }
}
