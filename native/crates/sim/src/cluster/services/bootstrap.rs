//! Creates the cluster before any fault is injected. It founds the cluster on peer 0, adds the
//! other founders with their disks, and creates the policy and the volumes, all through ordinary
//! commands.

use shoal_meta::hex::{Hex, PublicKey};
use shoal_meta::log_store::DirLog;
use shoal_meta::raft::bootstrap;
use shoal_meta::state::{
    Address, AddressRole, ClusterState, Command, DiskClass, Domains, FailureDomain, Genesis,
    NewDisk, NewPeer, NewPolicy, PgMembers, ReadMode, Redundancy, Settings, TableDelta,
};
use shoal_types::{DiskId, Layout, PolicyId};

use super::sim_peer::Continuation;
use super::{CLUSTER, WALL_START_MS, id_of, uuid_of};
use crate::cluster::SimCluster;
use crate::plan::{Plan, PolicyPlan};

/// Timeout of each bootstrap step, in virtual time.
const STEP_US: u64 = 20_000_000;

impl SimCluster {
    pub fn bootstrap(&mut self) {
        let genesis = Genesis {
            cluster_id: CLUSTER,
            name: "sim".to_owned(),
            authority_key: key(99),
            time_ms: WALL_START_MS,
            peer: new_peer(0),
        };
        let state = ClusterState::genesis(genesis).expect("the genesis is valid");
        let dir = self.sim_peer(0).dir.clone();
        bootstrap(&mut DirLog::open(dir, CLUSTER, 1), &state).expect("an empty directory");
        let founders = self.plan.founders();
        for peer in 0..self.plan.peers {
            if peer < founders {
                self.start_service(peer)
            } else {
                self.peers[peer as usize].alive = false
            }
        }
        self.wait_for("a leader", |cluster| cluster.leader().is_some());
        for command in self.members() {
            self.settle_command(command);
        }
        let Plan { layout, replicas: width, min_in_sync, second_policy, .. } = self.plan;
        self.create_policy(PolicyId(1), PolicyPlan { layout, width, min_in_sync });
        second_policy.into_iter().for_each(|second| self.create_policy(PolicyId(2), second));
        if self.plan.has_keys {
            let command = self.new_cluster_key(0);
            self.settle_command(command);
        }
        for _ in 0..self.plan.volumes {
            let before = self.committed.volumes.len();
            self.propose_volume();
            self.wait_for("a volume", |cluster| cluster.committed.volumes.len() > before);
        }
        self.wait_for("voters", |cluster| cluster.voters().len() as u64 == wanted_voters(founders));
        (0..founders)
            .for_each(|p| self.plan.disks_of(p).into_iter().for_each(|d| self.open_disk(d)));
        self.wait_for("disks", |cluster| {
            let of = |disk: &DiskId| cluster.plan.peer_of(*disk) < founders;
            cluster.disks.iter().all(|(id, disk)| !of(id) || disk.member.is_some())
        });
        self.services().is_set_up = true;
    }

    fn members(&self) -> Vec<Command> {
        let settings = Settings { replace_voter_after_ms: 8_000, ..Settings::default() };
        let mut commands = vec![Command::SetSettings { settings }];
        for peer in 1..self.plan.founders() {
            commands.push(Command::AddPeer { peer: new_peer(peer) });
        }
        for peer in 0..self.plan.founders() {
            for disk in self.plan.disks_of(peer) {
                commands.push(Command::AddDisk { disk: new_disk(peer, disk) });
            }
        }
        commands
    }

    fn create_policy(&mut self, policy: PolicyId, plan: PolicyPlan) {
        self.settle_command(Command::CreatePolicy { policy: self.new_policy(policy, plan) });
        let expected_map_epoch =
            self.newest(ClusterState::map_epoch).expect("a leader has a state");
        let changes = self.first_table(policy, plan.width);
        self.settle_command(Command::SetPgTable {
            policy,
            expected_map_epoch,
            algorithm_version: 1,
            changes,
        });
    }

    fn new_policy(&self, id: PolicyId, plan: PolicyPlan) -> NewPolicy {
        NewPolicy {
            name: if id.0 == 1 { "default" } else { "second" }.to_owned(),
            redundancy: match plan.layout {
                Some(Layout { data, parity, .. }) => Redundancy::Erasure { data, parity },
                None => Redundancy::Replicas { copies: plan.width as u8 },
            },
            failure_domain: FailureDomain::Peer,
            class: None,
            min_in_sync: plan.min_in_sync as u8,
            reads: if self.plan.confirmed_reads { ReadMode::Confirmed } else { ReadMode::Lease },
            blocks_per_extent: self.plan.blocks_per_extent,
            pg_count: self.plan.pg_count,
            algorithm_version: 1,
        }
    }

    fn first_table(&self, policy: PolicyId, width: usize) -> TableDelta {
        let row = |index: u32| {
            let member = |i: usize| {
                let at = u64::from(index + policy.0 - 1) + i as u64;
                self.plan.disk_of(at % self.plan.founders(), at / self.plan.founders())
            };
            let members = (0..width).map(member).collect();
            PgMembers { index, members, leaving: Vec::new() }
        };
        TableDelta((0..self.plan.pg_count).map(row).collect())
    }

    fn settle_command(&mut self, command: Command) {
        let before = self.services().index;
        self.propose(0, command, Continuation::Nothing);
        self.wait_for("a command", |cluster| {
            let services = cluster.meta.services().expect("the run has metadata services");
            services.index > before && services.sim_peers[0].process.proposals.is_empty()
        });
    }

    fn wait_for(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let deadline = self.now_us + STEP_US;
        while !done(self) && self.failure.is_none() {
            if self.now_us > deadline {
                let shown = self.describe_services();
                let reason = format!("bootstrap timed out waiting for {what}{shown}");
                return self.fail(reason);
            }
            self.step();
        }
    }
}

/// Returns the number of voters that the metadata service aims for in a cluster of this size.
pub fn wanted_voters(peers: u64) -> u64 {
    match peers {
        0..=2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}

pub fn key(n: u64) -> PublicKey {
    let mut bytes = [0u8; 32];
    bytes[..8].copy_from_slice(&n.to_le_bytes());
    Hex(bytes)
}

pub fn new_peer(peer: u64) -> NewPeer {
    let address = Address { role: AddressRole::Data, address: format!("10.0.0.{}:1", peer + 1) };
    NewPeer {
        name: format!("p{}", peer + 1),
        public_key: key(peer + 1),
        addresses: vec![address],
        domains: Domains::default(),
        witness: false,
        client: false,
    }
}

pub fn new_disk(peer: u64, disk: DiskId) -> NewDisk {
    NewDisk {
        peer: id_of(peer),
        store: uuid_of(disk),
        path: format!("/disk{}", disk.0),
        size_bytes: 1 << 30,
        class: DiskClass::Ssd,
        weight: 1,
        reserve_bytes: 0,
        key: None,
    }
}
