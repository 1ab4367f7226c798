//! Scenarios: plans that target conditions which the base plans rarely reach. The seed modulo 32
//! selects the scenario. Scenarios draw from a separate random stream, so adding one does not
//! change the other seeds.

use shoal_types::rng::SeededRng;

use super::{Plan, Weights};

/// The parameters that only scenarios change. The default is that of a base plan.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub disks_per_peer: u64,
    /// Size of a disk with the production store.
    pub device_bytes: u64,
    /// Probability, in percent, that the oracle sends a changed view to a given peer.
    pub view_delivery_percent: u64,
    /// Probability, in percent, that a reconciliation pass resends a random view to a given peer.
    pub view_resend_percent: u64,
    /// The addition `busy-threads`.
    pub has_busy_threads: bool,
    /// Whether production metadata services keep the cluster state instead of the oracle.
    pub services: bool,
    /// The addition `rebuilt-logs`.
    pub rebuilds_logs: bool,
    /// Whether an only voter waits for the other servers after a start, which is part of the addition `restores`.
    pub confirms_only_voter: bool,
    /// Whether the operator leaves fenced devices in place during healing.
    pub keep_fenced_devices: bool,
    /// If set, PGs move between disks, and a disk that is down for this long is rebuilt elsewhere.
    pub rebuild_after_us: Option<u64>,
    /// Whether the cluster can lose its voters and be recovered from a survivor.
    pub recovers: bool,
    /// Number of peers that join during the run.
    pub late_peers: u64,
    pub weights: ScenarioWeights,
}

/// Weights of the faults that only scenarios use, on the same scale as [`Weights`].
#[derive(Clone, Debug, Default)]
pub struct ScenarioWeights {
    pub clogged_link: u64,
    /// Messages from the oracle to a head's peer are delayed, and then the peer is partitioned.
    pub cut_off: u64,
    /// Several peers take over a volume at once.
    pub concurrent_takeover: u64,
    /// A volume is enlarged.
    pub resize: u64,
    /// A volume is deleted, and another is created later.
    pub delete: u64,
    pub leader_crash: u64,
    /// The leader is partitioned from all or most other peers.
    pub leader_isolation: u64,
    pub voters_crash: u64,
    /// All messages between metadata services are dropped.
    pub meta_outage: u64,
    pub lost_log: u64,
    pub wall_clock: u64,
    /// The control plane stops, so it neither marks peers down nor starts joins.
    pub control_outage: u64,
    /// A head's peer is partitioned or paused while its volume is taken over.
    pub forced_takeover: u64,
    /// A volume is reattached to a peer whose previous device is fenced.
    pub reattach: u64,
    /// A voter loses its log while another voter has missed the entries that it acknowledged.
    pub lost_vote: u64,
    /// A resync is interrupted while its PG changes.
    pub interrupted_join: u64,
    /// The last good replica of a block is on a disk that is temporarily down.
    pub last_replica_down: u64,
    pub graceful_shutdown: u64,
    /// A disk is drained, or a draining disk is put back in service.
    pub drain: u64,
    /// A disk that is down never returns.
    pub dead_disk: u64,
    /// A majority of the voters permanently lose their logs.
    pub lost_voters: u64,
    /// A new peer joins the cluster.
    pub add_peer: u64,
    /// A peer is permanently removed.
    pub decommission: u64,
    /// Two blocks of a read reply are swapped, together with their checksums.
    pub swapped_blocks: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Many peers and disks; volumes are created, resized and deleted.
    Large,
    /// Lease reads, with heads that do not learn that they were deposed.
    CutOff,
    /// Confirmed reads, with heads that rarely receive a new view.
    StaleViews,
    /// Model stores that are nearly full.
    NearlyFull,
    /// Production stores that are nearly full.
    NearlyFullProduction,
    /// Members return blocks in the wrong order.
    SwappedBlocks,
    /// Production metadata services keep the cluster state.
    Services,
    /// Metadata services, with faults that target the leader and the head.
    ForcedTakeovers,
    /// Metadata services, with faults that force resyncs to restart.
    InterruptedResyncs,
    /// Two replicas, of which the good one is down.
    LastReplicaDown,
    /// Metadata services, with PGs that move, graceful shutdowns and dead disks.
    Rebalancing,
    /// As `Rebalancing`, while peers join and are decommissioned.
    Growing,
    /// Metadata services that lose their voters and are recovered from a survivor.
    ClusterRecovery,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            disks_per_peer: 1,
            device_bytes: 16 << 20,
            view_delivery_percent: 80,
            view_resend_percent: 25,
            has_busy_threads: false,
            services: false,
            rebuilds_logs: false,
            confirms_only_voter: false,
            keep_fenced_devices: false,
            rebuild_after_us: None,
            recovers: false,
            late_peers: 0,
            weights: ScenarioWeights::default(),
        }
    }
}

fn kind_of(seed: u64) -> Option<Kind> {
    match seed % 32 {
        8 | 12 => Some(Kind::Large),
        18 => Some(Kind::CutOff),
        24 => Some(Kind::StaleViews),
        26 if seed % 128 == 90 => Some(Kind::NearlyFullProduction),
        26 => Some(Kind::NearlyFull),
        16 if seed % 128 == 80 => Some(Kind::SwappedBlocks),
        11 | 20 | 27 => Some(Kind::Services),
        1 | 14 => Some(Kind::ForcedTakeovers),
        29 => Some(Kind::InterruptedResyncs),
        30 => Some(Kind::LastReplicaDown),
        9 | 13 | 19 => Some(Kind::Rebalancing),
        22 => Some(Kind::Growing),
        4 | 17 => Some(Kind::ClusterRecovery),
        _ => None,
    }
}

impl Plan {
    /// Applies the scenario of `seed`, if it has one.
    pub fn with_scenario(self, seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x6720_7720_7468_0001);
        match kind_of(seed) {
            None => self,
            Some(Kind::Large) => self.large(&mut rng),
            Some(Kind::CutOff) => self.cut_off(&mut rng),
            Some(Kind::StaleViews) => self.stale_views(&mut rng),
            Some(Kind::NearlyFull) => self.nearly_full(&mut rng),
            Some(Kind::NearlyFullProduction) => self.nearly_full(&mut rng).on_production_stores(),
            Some(Kind::SwappedBlocks) => self.swapped_blocks(),
            Some(Kind::Services) => self.services(&mut rng),
            Some(Kind::ForcedTakeovers) => self.forced_takeovers(&mut rng),
            Some(Kind::InterruptedResyncs) => self.interrupted_resyncs(&mut rng),
            Some(Kind::LastReplicaDown) => self.last_replica_down(&mut rng),
            Some(Kind::Rebalancing) => self.rebalancing(&mut rng),
            Some(Kind::Growing) => self.growing(&mut rng),
            Some(Kind::ClusterRecovery) => self.cluster_recovery(&mut rng),
        }
    }

    fn large(self, rng: &mut SeededRng) -> Self {
        let peers = rng.range(1, 10);
        let replicas = peers.min(rng.range(2, 5)) as usize;
        let mut weight = |max: u64| rng.below(max + 1);
        let weights = ScenarioWeights {
            clogged_link: weight(3),
            cut_off: weight(1),
            concurrent_takeover: weight(3),
            resize: 1 + weight(3),
            delete: 1 + weight(2),
            ..ScenarioWeights::default()
        };
        let scenario = Scenario { disks_per_peer: rng.range(1, 4), weights, ..Scenario::default() };
        let volumes = rng.range(1, 5);
        let blocks = rng.range(4, 16);
        Self {
            peers,
            replicas,
            min_in_sync: if replicas > 1 { rng.range(1, 3) as u32 } else { 1 },
            volumes,
            blocks,
            pg_count: 1 << rng.range(1, 5),
            blocks_per_extent: 2,
            clients: rng.range(1, 4),
            production_store: rng.percent(15),
            // Leaves room for volumes that grow, and for deleted ones that are not purged yet.
            capacity: 100_000,
            scenario,
            ..self
        }
    }

    fn cut_off(self, rng: &mut SeededRng) -> Self {
        let scenario =
            ScenarioWeights { clogged_link: 2, cut_off: 20, ..ScenarioWeights::default() };
        Self {
            peers: rng.range(3, 6),
            replicas: 3,
            min_in_sync: rng.range(1, 3) as u32,
            confirmed_reads: false,
            pg_count: 1,
            volumes: 1,
            stride: 1,
            blocks: rng.range(2, 6),
            clients: rng.range(4, 8),
            think_us: rng.range(2_000, 10_000),
            lease_ms: rng.range(400, 2_000),
            fault_every_us: rng.range(500_000, 2_000_000),
            corruption: false,
            weights: Weights { crash: 1, removal: 2, partition: 4, ..Weights::none() },
            scenario: Scenario { weights: scenario, ..Scenario::default() },
            ..self
        }
    }

    fn services(self, rng: &mut SeededRng) -> Self {
        let peers = [1, 2, 3, 3, 3, 4, 5, 5, 6][rng.below(9) as usize];
        let replicas = peers.min(3) as usize;
        let mut weight = |max: u64| if rng.percent(25) { 0 } else { rng.range(1, max + 1) };
        let weights = ScenarioWeights {
            clogged_link: weight(3),
            cut_off: 0,
            concurrent_takeover: weight(5),
            resize: weight(3),
            delete: weight(2),
            leader_crash: weight(5),
            leader_isolation: weight(5),
            voters_crash: weight(2),
            meta_outage: weight(3),
            lost_log: weight(2),
            wall_clock: weight(2),
            control_outage: weight(2),
            ..ScenarioWeights::default()
        };
        let disks_per_peer = rng.range(1, 3);
        let blocks = rng.range(2, 9);
        let scenario = Scenario { disks_per_peer, services: true, weights, ..Scenario::default() };
        let mut plan = Self {
            peers,
            replicas,
            min_in_sync: if replicas > 1 { rng.range(1, 3) as u32 } else { 1 },
            volumes: rng.range(1, 3),
            blocks,
            pg_count: 1 << rng.below(3),
            // The minimum that a policy allows. Only a large stride reaches several PGs.
            blocks_per_extent: 32,
            stride: [1, 12, 40][rng.below(3) as usize],
            clients: rng.range(2, 6),
            think_us: rng.range(2_000, 40_000),
            fault_every_us: rng.range(150_000, 1_500_000),
            delay_us_max: [300, 2_000, 20_000][rng.below(3) as usize],
            resync_delay_us_max: [1, 1, 200_000][rng.below(3) as usize],
            lease_ms: rng.range(800, 2_500),
            reconcile_interval_us: 60_000,
            production_store: rng.percent(15),
            capacity: 100_000,
            scenario,
            ..self
        };
        // As in production, a head cannot crash without its peer, and CLOCK_BOOTTIME does not jump.
        plan.weights.head_crash = 0;
        if !plan.confirmed_reads {
            plan.weights.clock_jump = 0;
        }
        plan
    }

    fn stale_views(self, rng: &mut SeededRng) -> Self {
        let scenario = ScenarioWeights {
            clogged_link: 2,
            concurrent_takeover: 6,
            ..ScenarioWeights::default()
        };
        Self {
            peers: 3,
            replicas: 3,
            min_in_sync: 1,
            confirmed_reads: true,
            pg_count: 1,
            volumes: 1,
            stride: 1,
            blocks: rng.range(1, 4),
            clients: rng.range(4, 9),
            think_us: rng.range(500, 5_000),
            reconcile_interval_us: rng.range(5_000, 30_000),
            fault_every_us: rng.range(10_000, 60_000),
            // The only good replica is then often on a member that the head does not know is in
            // sync.
            corruption: rng.percent(50),
            weights: Weights {
                crash: 1,
                takeover: 4,
                removal: 20,
                head_crash: 2,
                break_connection: 4,
                partition: 1,
                rot: 20,
                ..Weights::none()
            },
            scenario: Scenario {
                view_delivery_percent: 10,
                view_resend_percent: 2,
                weights: scenario,
                ..Scenario::default()
            },
            ..self
        }
    }

    fn swapped_blocks(self) -> Self {
        let weights = ScenarioWeights { swapped_blocks: 20, ..ScenarioWeights::default() };
        Self { corruption: true, scenario: Scenario { weights, ..Scenario::default() }, ..self }
    }

    /// Makes the volumes about twice as large as the capacity of the smallest production store.
    fn on_production_stores(self) -> Self {
        let blocks = 3_000 / self.volumes;
        let scenario = Scenario { device_bytes: 8 << 20, ..self.scenario };
        Self {
            production_store: true,
            blocks,
            blocks_per_extent: 64,
            think_us: 15_000,
            commit_us_max: 1_000,
            scenario,
            ..self
        }
    }

    fn nearly_full(self, rng: &mut SeededRng) -> Self {
        let volumes = rng.range(2, 4);
        let blocks = rng.range(6, 16);
        let scenario = ScenarioWeights { concurrent_takeover: 3, ..ScenarioWeights::default() };
        Self {
            peers: 3,
            replicas: 3,
            min_in_sync: 1,
            volumes,
            blocks,
            stride: 1,
            pg_count: 2,
            clients: rng.range(3, 6),
            think_us: rng.range(500, 5_000),
            commit_us_max: 20_000,
            capacity: (blocks * volumes) as usize * 6 / 10,
            fault_every_us: rng.range(300_000, 2_000_000),
            corruption: false,
            weights: Weights {
                crash: 2,
                takeover: 4,
                removal: 2,
                head_crash: 2,
                ..Weights::none()
            },
            scenario: Scenario { weights: scenario, ..Scenario::default() },
            ..self
        }
    }

    /// Leaders and heads are partitioned or paused while their volumes are taken over. Volumes are
    /// reattached where they were fenced, and voters lose their logs.
    fn forced_takeovers(self, rng: &mut SeededRng) -> Self {
        let peers = [3, 3, 4, 5, 5][rng.below(5) as usize];
        let weights = ScenarioWeights {
            concurrent_takeover: rng.below(3),
            leader_crash: rng.below(2),
            clogged_link: rng.below(2),
            forced_takeover: 6,
            reattach: 2,
            lost_vote: 1,
            ..ScenarioWeights::default()
        };
        let scenario =
            Scenario { services: true, keep_fenced_devices: true, weights, ..Scenario::default() };
        let faults = Weights {
            crash: 1,
            takeover: rng.range(1, 4),
            removal: rng.below(2),
            ..Weights::none()
        };
        Self {
            clients: rng.range(4, 8),
            think_us: rng.range(2_000, 15_000),
            fault_every_us: rng.range(800_000, 2_500_000),
            confirmed_reads: false,
            lease_ms: rng.range(1_500, 2_500),
            ..self.small(peers, rng).with(faults, scenario)
        }
    }

    /// Slow resyncs are repeatedly interrupted just when their PG changes.
    fn interrupted_resyncs(self, rng: &mut SeededRng) -> Self {
        let weights = ScenarioWeights { interrupted_join: 10, ..ScenarioWeights::default() };
        let scenario = Scenario { services: true, weights, ..Scenario::default() };
        let faults = Weights { removal: 10, break_connection: 2, ..Weights::none() };
        Self {
            // With this stride, each block is copied by a separate message.
            stride: 40,
            blocks: rng.range(3, 8),
            clients: rng.range(2, 4),
            think_us: rng.range(10_000, 60_000),
            resync_delay_us_max: [200_000, 800_000][rng.below(2) as usize],
            fault_every_us: rng.range(100_000, 600_000),
            lease_ms: rng.range(800, 2_500),
            ..self.small(3, rng).with(faults, scenario)
        }
    }

    /// One disk cannot read a block while the other disk, which can, is down. Connections break
    /// when it returns, and few peers receive new views.
    fn last_replica_down(self, rng: &mut SeededRng) -> Self {
        let weights = ScenarioWeights { last_replica_down: 10, ..ScenarioWeights::default() };
        let view_delivery_percent = rng.range(10, 60);
        let view_resend_percent = rng.range(2, 20);
        let scenario =
            Scenario { view_delivery_percent, view_resend_percent, weights, ..Scenario::default() };
        let faults = Weights {
            crash: 2,
            head_crash: rng.below(4),
            takeover: rng.below(4),
            break_connection: rng.range(2, 12),
            partition: rng.below(6),
            ..Weights::none()
        };
        Self {
            replicas: 2,
            min_in_sync: 1,
            blocks: rng.range(2, 8),
            clients: rng.range(2, 5),
            fault_every_us: rng.range(100_000, 1_000_000),
            corruption: true,
            ..self.small(2, rng).with(faults, scenario)
        }
    }

    /// There are more disks than replicas. PGs move, peers shut down gracefully, and disks that
    /// stay down are rebuilt elsewhere.
    fn rebalancing(self, rng: &mut SeededRng) -> Self {
        let replicas = rng.range(2, 4);
        let peers = replicas + rng.range(1, 3);
        let mut weight = |max: u64| if rng.percent(25) { 0 } else { rng.range(1, max + 1) };
        let weights = ScenarioWeights {
            graceful_shutdown: weight(6),
            drain: weight(4),
            dead_disk: weight(8),
            concurrent_takeover: weight(1),
            leader_crash: weight(2),
            control_outage: weight(1),
            clogged_link: weight(1),
            delete: weight(1),
            ..ScenarioWeights::default()
        };
        let faults = Weights {
            crash: 1 + weight(3),
            partition: weight(2),
            pause: weight(1),
            break_connection: weight(3),
            disk_error: weight(1),
            stalled_disk: weight(1),
            wipe: weight(1),
            old_image: weight(1),
            ..Weights::none()
        };
        let rebuild_after_us = Some(rng.range(1_000_000, 5_000_000));
        let disks_per_peer = rng.range(1, 3);
        let scenario = Scenario {
            disks_per_peer,
            services: true,
            rebuild_after_us,
            weights,
            ..Scenario::default()
        };
        Self {
            replicas: replicas as usize,
            min_in_sync: rng.range(1, 3) as u32,
            pg_count: 1 << rng.below(3),
            volumes: rng.range(1, 3),
            blocks: rng.range(2, 7),
            stride: [1, 12, 40][rng.below(3) as usize],
            clients: rng.range(2, 5),
            think_us: rng.range(5_000, 40_000),
            resync_delay_us_max: [1, 1, 200_000][rng.below(3) as usize],
            fault_every_us: rng.range(150_000, 900_000),
            lease_ms: rng.range(800, 2_500),
            ..self.small(peers, rng).with(faults, scenario)
        }
    }

    /// The cluster starts with as many peers as replicas, and the other peers join later.
    fn growing(self, rng: &mut SeededRng) -> Self {
        let mut plan = self.rebalancing(rng);
        plan.peers += rng.below(3);
        plan.scenario.late_peers = plan.peers - plan.replicas as u64;
        plan.scenario.weights.add_peer = rng.range(1, 5);
        plan.scenario.weights.decommission = rng.below(4);
        plan
    }

    /// Returns a plan with one volume and one PG, whose replicas are on the first three peers.
    fn small(self, peers: u64, rng: &mut SeededRng) -> Self {
        Self {
            peers,
            replicas: 3,
            min_in_sync: rng.range(1, 3) as u32,
            volumes: 1,
            blocks: rng.range(1, 4),
            stride: 1,
            pg_count: 1,
            // The minimum that a policy allows.
            blocks_per_extent: 32,
            delay_us_max: [300, 2_000, 20_000][rng.below(3) as usize],
            resync_delay_us_max: 1,
            reconcile_interval_us: 60_000,
            production_store: false,
            capacity: 100_000,
            corruption: false,
            ..self
        }
    }

    fn with(self, weights: Weights, scenario: Scenario) -> Self {
        Self { weights, scenario, ..self }
    }

    /// A majority of the voters lose their logs, and the operator recovers the cluster. Only
    /// cluster state is lost: a disk is wiped only if another disk has its data.
    fn cluster_recovery(self, rng: &mut SeededRng) -> Self {
        let plan = self.services(rng);
        let peers = [2, 3, 3, 3, 4, 4, 5, 6][rng.below(8) as usize];
        let replicas = peers.min(3) as usize;
        let weights = ScenarioWeights {
            concurrent_takeover: rng.below(4),
            leader_crash: rng.below(2),
            leader_isolation: rng.below(3),
            clogged_link: rng.below(3),
            meta_outage: rng.below(2),
            wall_clock: rng.below(2),
            control_outage: rng.below(2),
            lost_voters: rng.range(4, 10),
            resize: rng.below(2),
            ..ScenarioWeights::default()
        };
        let faults = Weights {
            crash: rng.range(1, 5),
            partition: rng.below(5),
            pause: rng.below(3),
            break_connection: rng.below(6),
            takeover: rng.below(6),
            removal: rng.range(1, 8),
            slow_disk: rng.below(2),
            stalled_disk: rng.below(2),
            wipe: rng.below(3),
            ..Weights::none()
        };
        Self {
            peers,
            replicas,
            min_in_sync: rng.range(1, replicas.min(2) as u64 + 1) as u32,
            corruption: false,
            weights: faults,
            scenario: Scenario { weights, recovers: true, ..plan.scenario },
            ..plan
        }
    }
}
