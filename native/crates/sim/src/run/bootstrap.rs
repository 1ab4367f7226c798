//! Creates the cluster before any fault is injected. It founds the cluster on peer 0, adds the
//! other founders with their disks, and creates the policy and the volumes, all through ordinary
//! commands.

use shoal_meta::log_store::DirLog;
use shoal_meta::raft::bootstrap;
use shoal_meta::state::{
    ClusterState, Command, FailureDomain, Genesis, NewPolicy, PgMembers, ReadMode, Redundancy,
    Settings, TableDelta,
};
use shoal_types::{DiskId, Layout, PolicyId};

use super::Simulation;
use crate::cluster::storage_record;
use crate::context::{CLUSTER, Context, WALL_START_MS};
use crate::operator::{backup_target, client_admission, key, new_disk, new_peer, wanted_voters};
use crate::plan::{Plan, PolicyPlan};

/// Timeout of each bootstrap step, in virtual time.
const STEP_US: u64 = 20_000_000;

impl Simulation {
    pub fn bootstrap(&mut self, cx: &mut Context) {
        let genesis = Genesis {
            cluster_id: CLUSTER,
            name: "sim".to_owned(),
            authority_key: key(99),
            time_ms: WALL_START_MS,
            peer: new_peer(0, &cx.plan),
        };
        let state = ClusterState::genesis(genesis).expect("the genesis is valid");
        let dir = cx.nodes[0].dir.clone();
        bootstrap(&mut DirLog::open(dir, CLUSTER, 1), &state).expect("an empty directory");
        let founders = cx.plan.founders();
        for peer in 0..cx.plan.peers {
            if peer < founders {
                self.cluster.start_service(peer, cx)
            } else {
                cx.peers[peer].alive = false
            }
        }
        self.wait_for("a leader", cx, |_, cx| cx.leader().is_some());
        for command in founding_commands(cx) {
            self.settle_command(command, cx);
        }
        if let Some(client) = cx.plan.restricted {
            self.cluster.start_service(client.peer, cx);
        }
        let Plan { layout, replicas: width, min_in_sync, second_policy, .. } = cx.plan;
        self.create_policy(PolicyId(1), PolicyPlan { layout, width, min_in_sync }, cx);
        second_policy.into_iter().for_each(|second| self.create_policy(PolicyId(2), second, cx));
        if cx.plan.has_keys {
            let command = self.cluster.checks.keys.new_cluster_key(0, cx);
            self.settle_command(command, cx);
        }
        for _ in 0..cx.plan.volumes {
            let before = cx.committed.volumes.len();
            self.operator.propose_volume(&mut self.cluster, cx);
            self.wait_for("a volume", cx, |_, cx| cx.committed.volumes.len() > before);
        }
        let voters = if cx.plan.has_tie_breaker { 2 } else { wanted_voters(founders) };
        self.wait_for("voters", cx, |_, cx| cx.voters().len() as u64 == voters);
        (0..founders).for_each(|p| {
            cx.plan.disks_of(p).into_iter().for_each(|d| self.cluster.open_disk(d, cx))
        });
        self.wait_for("disks", cx, |_, cx| {
            let of = |disk: &DiskId| cx.plan.peer_of(*disk) < founders;
            cx.disks.iter().all(|(id, disk)| !of(id) || disk.member.is_some())
        });
        cx.is_set_up = true;
    }

    fn create_policy(&mut self, policy: PolicyId, plan: PolicyPlan, cx: &mut Context) {
        self.settle_command(Command::CreatePolicy { policy: new_policy(policy, plan, cx) }, cx);
        let expected_map_epoch = cx.newest(ClusterState::map_epoch).expect("a leader has a state");
        let changes = first_table(policy, plan.width, cx);
        self.settle_command(
            Command::SetPgTable { policy, expected_map_epoch, algorithm_version: 1, changes },
            cx,
        );
    }

    fn settle_command(&mut self, command: Command, cx: &mut Context) {
        let before = cx.committed.index;
        self.cluster.propose(0, command, cx);
        self.wait_for("a command", cx, |sim, cx| {
            cx.committed.index > before && sim.cluster.meta.is_idle(0)
        });
    }

    fn wait_for(&mut self, what: &str, cx: &mut Context, done: impl Fn(&Self, &Context) -> bool) {
        let deadline = cx.now_us + STEP_US;
        while !done(self, cx) && cx.failure().is_none() {
            if cx.now_us > deadline {
                let shown = self.cluster.describe_services(cx);
                let reason = format!("bootstrap timed out waiting for {what}{shown}");
                return cx.fail(reason);
            }
            self.step(cx);
        }
    }
}

fn founding_commands(cx: &Context) -> Vec<Command> {
    let settings = Settings { replace_voter_after_ms: 8_000, ..Settings::default() };
    let mut commands = vec![Command::SetSettings { settings }];
    for peer in 1..cx.plan.founders() {
        commands.push(Command::AddPeer { peer: new_peer(peer, &cx.plan) });
    }
    for peer in 0..cx.plan.founders() {
        for disk in cx.plan.disks_of(peer) {
            commands.push(Command::AddDisk { disk: new_disk(peer, disk) });
        }
    }
    if let Some(site) = cx.plan.sites.and_then(|sites| sites.preferred) {
        commands.push(Command::SetPreferredZone { zone: Some(site.zone()) });
    }
    if cx.plan.has_tie_breaker {
        commands.push(Command::SetTieBreaker { breaker: Some(storage_record()), expected: 0 });
    }
    commands.extend(client_admission(&cx.plan));
    commands.extend(cx.plan.has_fills.then(backup_target));
    commands
}

fn new_policy(id: PolicyId, plan: PolicyPlan, cx: &Context) -> NewPolicy {
    NewPolicy {
        name: if id.0 == 1 { "default" } else { "second" }.to_owned(),
        redundancy: match plan.layout {
            Some(Layout { data, parity, .. }) => Redundancy::Erasure { data, parity },
            None => Redundancy::Replicas { copies: plan.width as u8 },
        },
        failure_domain: FailureDomain::Peer,
        class: None,
        min_in_sync: plan.min_in_sync as u8,
        reads: if cx.plan.confirmed_reads { ReadMode::Confirmed } else { ReadMode::Lease },
        blocks_per_extent: cx.plan.blocks_per_extent,
        pg_count: cx.plan.pg_count,
        algorithm_version: 1,
    }
}

fn first_table(policy: PolicyId, width: usize, cx: &Context) -> TableDelta {
    let row = |index: u32| {
        let member = |i: usize| {
            if let Some(sites) = cx.plan.sites {
                return cx.plan.disk_of(sites.row(index.into())[i], index.into());
            }
            let at = u64::from(index + policy.0 - 1) + i as u64;
            cx.plan.disk_of(at % cx.plan.founders(), at / cx.plan.founders())
        };
        let members = (0..width).map(member).collect();
        PgMembers { index, members, leaving: Vec::new() }
    };
    TableDelta((0..cx.plan.pg_count).map(row).collect())
}
