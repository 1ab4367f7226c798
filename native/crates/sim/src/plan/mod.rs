//! The plan of a run: cluster size, workload, latencies and fault rates, all derived from the seed.
//! This module draws the base plan, and `scenario` specializes it for some seeds. The other modules
//! each derive the plans of one workload.

mod erasure;
mod keys;
mod packing;
mod pair;
mod paths;
mod recovery;
mod reversals;
mod scenario;
mod shared;
mod sites;
mod snapshots;
mod splits;

use std::collections::BTreeMap;

use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, LayerId, Layout, VolumeId};

use crate::features::{Features, Workload};
use scenario::Scenario;

pub use erasure::PolicyPlan;
pub use paths::{PathPlan, Trial};
pub use shared::{RestrictedPlan, SharedPlan};
pub use sites::{Site, SitePlan};
pub use snapshots::SnapshotPlan;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub peers: u64,
    /// Replicas or shards per PG.
    pub replicas: usize,
    /// Set if the PGs are erasure-coded.
    pub layout: Option<Layout>,
    /// Set if the operator moves volumes between two policies.
    pub second_policy: Option<PolicyPlan>,
    pub min_in_sync: u32,
    pub volumes: u64,
    pub pg_count: u32,
    /// Initial number of blocks that clients use in each volume.
    pub blocks: u64,
    /// Distance between two used blocks. With a large stride, a resync takes many messages.
    pub stride: u64,
    pub blocks_per_extent: u32,
    /// Whether a tenth of the clients' reads are `Allocation` requests.
    pub few_allocations: bool,
    /// Whether half of the clients' reads are `Allocation` requests. No seed enables it by itself.
    pub allocations: bool,
    /// Clients per volume.
    pub clients: u64,
    pub confirmed_reads: bool,
    /// Faults are injected until this time; then the cluster is healed.
    pub faults_until_us: u64,
    /// Mean time between two faults.
    pub fault_every_us: u64,
    /// Maximum pause of a client between two requests.
    pub think_us: u64,
    /// Maximum ordinary network latency.
    pub delay_us_max: u64,
    /// Maximum extra latency of a resync read, which models throttling.
    pub resync_delay_us_max: u64,
    /// Messages per thousand that are delayed by 50 to 900 ms.
    pub late_permille: u64,
    pub duplicate_permille: u64,
    /// Maximum ordinary disk latency.
    pub commit_us_max: u64,
    pub lease_ms: u64,
    /// Interval between two reconciliation passes.
    pub reconcile_interval_us: u64,
    /// Capacity of a model store, in data blocks.
    pub capacity: usize,
    /// Whether disks run the production store instead of the model.
    pub production_store: bool,
    /// Whether disks may corrupt data or fail reads.
    pub corruption: bool,
    /// Whether members compare their replicas after a start (rule 34). Only the feature
    /// `no-verification` clears it.
    pub verify_replicas: bool,
    /// Whether members compare chunks as a scrub does. Only the feature `audits` sets it.
    pub audits: bool,
    /// The addition `lifecycle`, in a run with metadata services.
    pub has_full_lifecycle: bool,
    /// The addition `passing-faults`, in a run with metadata services.
    pub reopens_stores: bool,
    /// The addition `partial-passes`.
    pub has_partial_passes: bool,
    /// The addition `read-leases`.
    pub has_read_leases: bool,
    /// The addition `virtual-peers`.
    pub has_virtual_peers: bool,
    /// The addition `store-upgrade`.
    pub upgrades_stores: bool,
    /// The addition `fills`, in a run whose checks allow a request to wait for a restore.
    pub has_fills: bool,
    /// The addition `batches`.
    pub batches_installs: bool,
    /// The addition `shortcuts`.
    pub takes_shortcuts: bool,
    /// The present peer of each disk that the operator has moved.
    pub moved_disks: BTreeMap<DiskId, u64>,
    /// Relative weight of the fault that restores a whole peer from a snapshot.
    pub peer_rollback_weight: u64,
    /// Relative weights of the kinds of faults.
    pub weights: Weights,
    pub scenario: Scenario,
    /// Set if the operator takes snapshots.
    pub snapshots: Option<SnapshotPlan>,
    /// Set if the operator shares the volumes.
    pub shared: Option<SharedPlan>,
    /// Set by the feature `restricted`.
    pub restricted: Option<RestrictedPlan>,
    /// Whether recoveries may start on an outdated peer or from the disks alone, and lost voters return.
    pub has_hard_recoveries: bool,
    /// Set by the feature `aimed-losses`, if the scenario loses voters.
    pub aims_losses: bool,
    /// The peers have read caches.
    pub has_caches: bool,
    /// Whether the stores write the cluster state ahead (rule 37). Only a recovery reads it, and only
    /// calm periods check for delays, so other runs omit it.
    pub writes_state_ahead: bool,
    /// Relative weight of the operator's splits of PGs among the faults.
    pub split_weight: u64,
    /// Whether most volumes are encrypted, and reads avoid loaded replicas.
    pub has_keys: bool,
    /// Whether the operator makes volumes thick.
    pub has_thick_volumes: bool,
    /// Whether clients write zeros as data instead of discarding.
    pub writes_zeros: bool,
    /// The largest window of the stores' schedulers, in runs with limits, weights and the recycle bin.
    pub scheduler_window: Option<u64>,
    /// Whether the production stores are on encrypted disks.
    pub encrypts_disks: bool,
    /// How often a store is asked to pack its volumes at once, in percent of its rounds of I/O. At 0,
    /// no volume is compressed.
    pub pack_percent: u64,
    /// Set by the feature `paths`.
    pub paths: Option<PathPlan>,
    /// Set by the feature `sites`.
    pub sites: Option<SitePlan>,
    /// Set by the feature `tie-breaker`.
    pub has_tie_breaker: bool,
}

/// Relative weights of the faults that every scenario can use. A weight of 0 disables the fault.
#[derive(Clone, Debug)]
pub struct Weights {
    pub crash: u64,
    pub head_crash: u64,
    pub partition: u64,
    pub pause: u64,
    pub break_connection: u64,
    pub wipe: u64,
    pub takeover: u64,
    pub removal: u64,
    pub disk_error: u64,
    pub slow_disk: u64,
    pub stalled_disk: u64,
    pub old_image: u64,
    pub swapped_disks: u64,
    pub clock_jump: u64,
    /// A stopped clock violates the assumption of leases, so it requires confirmed reads.
    pub clock_stop: u64,
    pub read_error: u64,
    pub rot: u64,
    pub lost_write: u64,
    pub torn_write: u64,
    pub misdirected_write: u64,
}

impl Plan {
    /// Derives the plan of `seed`.
    pub fn with_features(features: Features, seed: u64) -> Self {
        let mut plan = Self::new(features.workload(), seed);
        if features.paths {
            plan = plan.with_paths(features.workload().generator_seed(seed));
        }
        if (features.sites || features.tie_breaker)
            && let Some(sites) = Self::with_sites(features, seed)
        {
            plan = if features.tie_breaker {
                sites.with_tie_breaker(features.sites, seed)
            } else {
                sites
            };
        }
        if features.restricted {
            plan.add_restricted_client(seed);
        }
        plan.add_shared_features(features, seed);
        plan.audits = features.audits;
        plan.has_caches = features.cache;
        plan.writes_state_ahead =
            plan.scenario.recovers || (plan.scenario.services && features.calm);
        plan.has_partial_passes = features.partial_passes;
        plan.has_read_leases = features.read_leases;
        plan.scenario.has_busy_threads = features.busy_threads;
        plan.scenario.rebuilds_logs = features.rebuilt_logs;
        plan.scenario.confirms_only_voter = features.restores;
        plan.has_virtual_peers = features.virtual_peers && plan.shared.is_some();
        plan.upgrades_stores = features.store_upgrade;
        let has_deadlines =
            features.calm || features.paths || features.sites || features.tie_breaker;
        plan.has_fills =
            features.fills && plan.scenario.services && !has_deadlines && !plan.can_run_full();
        plan.batches_installs = features.batches;
        plan.takes_shortcuts = features.shortcuts;
        plan.aims_losses = features.aimed_losses && plan.scenario.weights.lost_voters > 0;
        plan.has_full_lifecycle = features.lifecycle && plan.scenario.services;
        plan.scenario.weights.graceful_shutdown += 2 * u64::from(plan.has_full_lifecycle);
        plan.reopens_stores = features.passing_faults && plan.scenario.services;
        plan.allocations |= features.block_status;
        plan.writes_zeros = features.zeros;
        if features.no_verification {
            plan.verify_replicas = false;
            plan.peer_rollback_weight = 0;
        }
        plan
    }

    fn new(workload: Workload, seed: u64) -> Self {
        let seed = workload.generator_seed(seed);
        match workload {
            Workload::Plain => Self::without_snapshots(seed),
            Workload::Snapshots => Self::with_snapshots(seed),
            Workload::Erasure => Self::with_erasure_coding(seed),
            Workload::Reversals => Self::with_reversals(seed),
            Workload::Shared => Self::with_shared_volumes(seed),
            Workload::Recovery => Self::with_hard_recoveries(seed),
            Workload::Compression => Self::with_packing(seed),
            Workload::Splits => Self::with_splits(seed),
            Workload::Keys => Self::with_keys(seed),
            Workload::Thick => Self::with_thick_volumes(seed),
            Workload::Options => Self::with_all_options(seed),
        }
    }

    /// Even seeds start from a wide plan with many blocks and PGs. Odd seeds start from a narrow
    /// plan, in which requests and faults concentrate on a few blocks.
    fn without_snapshots(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let wide = Self::wide(&mut rng);
        if seed.is_multiple_of(2) {
            let production_store = seed % 16 == 6;
            return Self { production_store, few_allocations: seed % 8 == 4, ..wide }
                .with_scenario(seed)
                .with_peer_rollback(seed)
                .normalize();
        }
        let is_production = seed % 8 == 7;
        let narrow = Self::narrow(&mut rng, wide);
        // Small extents let a discard find extents that hold no data.
        let is_dense = is_production && narrow.stride == 1;
        let blocks_per_extent = if is_dense { 2 } else { narrow.blocks_per_extent };
        Self {
            production_store: is_production,
            few_allocations: is_production,
            blocks_per_extent,
            ..narrow
        }
        .with_scenario(seed)
        .with_peer_rollback(seed)
        .normalize()
    }

    /// Enables the restore of whole peers in a third of the runs. A cluster recovery trusts what
    /// the stores report, so the two are not combined.
    fn with_peer_rollback(mut self, seed: u64) -> Self {
        let mut rng = SeededRng::new(!seed);
        if self.scenario.weights.lost_voters == 0 && rng.percent(33) {
            self.peer_rollback_weight = rng.range(4, 30);
        }
        self
    }

    /// Disables the faults that this plan cannot tolerate, and makes sure that crashes are enabled.
    fn normalize(mut self) -> Self {
        if !self.corruption {
            self.weights.disable_corruption();
        }
        if !self.confirmed_reads {
            self.weights.clock_stop = 0;
        }
        self.weights.crash = self.weights.crash.max(1);
        self
    }

    fn narrow(rng: &mut SeededRng, wide: Self) -> Self {
        let peers = rng.range(3, 5);
        let blocks = rng.range(2, 6);
        Self {
            peers,
            replicas: 3,
            min_in_sync: rng.range(1, 3) as u32,
            volumes: 1,
            pg_count: 1,
            stride: [1, 40][rng.below(2) as usize],
            blocks_per_extent: 8,
            resync_delay_us_max: [1, 200_000, 800_000][rng.below(3) as usize],
            blocks,
            clients: rng.range(3, 7),
            fault_every_us: rng.range(15_000, 250_000),
            think_us: rng.range(500, 10_000),
            delay_us_max: [2_000, 20_000, 60_000][rng.below(3) as usize],
            late_permille: [0, 10, 50][rng.below(3) as usize],
            lease_ms: rng.range(100, 600),
            reconcile_interval_us: rng.range(5_000, 60_000),
            capacity: 10 * blocks as usize + 100,
            weights: Weights::narrow(rng),
            ..wide
        }
    }

    fn wide(rng: &mut SeededRng) -> Self {
        let peers = [1, 2, 3, 3, 3, 4, 5][rng.below(7) as usize];
        let replicas = peers.min(rng.range(2, 4)).max(1) as usize;
        let blocks = rng.range(4, 25);
        let volumes = rng.range(1, 4);
        let nearly_full = rng.percent(15);
        let all = (blocks * volumes) as usize;
        Self {
            peers,
            replicas,
            // A full disk may never finish its resync, so this must not depend on it.
            min_in_sync: if replicas > 1 && rng.percent(60) && !nearly_full { 2 } else { 1 },
            volumes,
            pg_count: 1 << rng.below(3),
            blocks,
            blocks_per_extent: [2, 4, 8][rng.below(3) as usize],
            clients: rng.range(2, 6),
            confirmed_reads: rng.percent(40),
            faults_until_us: 60_000_000,
            fault_every_us: rng.range(200_000, 2_500_000),
            think_us: rng.range(2_000, 120_000),
            delay_us_max: [300, 2_000, 20_000][rng.below(3) as usize],
            late_permille: [0, 2, 30][rng.below(3) as usize],
            duplicate_permille: [0, 5, 60][rng.below(3) as usize],
            commit_us_max: [200, 3_000, 20_000][rng.below(3) as usize],
            lease_ms: rng.range(300, 1_500),
            production_store: false,
            few_allocations: false,
            allocations: false,
            corruption: rng.percent(50),
            capacity: if nearly_full { all * 3 / 4 } else { all * 10 + 100 },
            reconcile_interval_us: 60_000,
            stride: 1,
            resync_delay_us_max: 1,
            verify_replicas: true,
            audits: false,
            has_full_lifecycle: false,
            reopens_stores: false,
            has_read_leases: false,
            has_virtual_peers: false,
            upgrades_stores: false,
            has_fills: false,
            has_partial_passes: false,
            batches_installs: false,
            takes_shortcuts: false,
            moved_disks: BTreeMap::new(),
            peer_rollback_weight: 0,
            weights: Weights::wide(rng),
            scenario: Scenario::default(),
            snapshots: None,
            shared: None,
            restricted: None,
            has_hard_recoveries: false,
            aims_losses: false,
            has_caches: false,
            writes_state_ahead: false,
            split_weight: 0,
            has_keys: false,
            has_thick_volumes: false,
            writes_zeros: false,
            scheduler_window: None,
            encrypts_disks: false,
            pack_percent: 0,
            paths: None,
            sites: None,
            has_tie_breaker: false,
            layout: None,
            second_policy: None,
        }
    }
}

impl Plan {
    /// Returns the size, in blocks, of a volume in which `used` blocks are used.
    pub fn blocks_spanned(&self, used: u64) -> u64 {
        (used - 1) * self.stride + 1
    }

    /// Returns the only layer of `volume` in a run without snapshots. The metadata service gives
    /// both the same number.
    pub fn layer_of(&self, volume: VolumeId) -> LayerId {
        LayerId(volume.0 * self.layer_id_stride())
    }

    pub fn volume_of(&self, layer: LayerId) -> VolumeId {
        VolumeId(layer.0 / self.layer_id_stride())
    }

    fn layer_id_stride(&self) -> u64 {
        if self.scenario.services { 1 } else { 10 }
    }

    /// Returns the number of peers that are members from the start.
    pub fn founders(&self) -> u64 {
        self.peers - self.scenario.late_peers
    }

    pub fn disks(&self) -> u64 {
        (self.peers - u64::from(self.is_witness(self.peers - 1))) * self.scenario.disks_per_peer
    }

    /// Returns disk number `at` of `peer`, wrapping around. Disk IDs start at 1 and follow peer
    /// order.
    pub fn disk_of(&self, peer: u64, at: u64) -> DiskId {
        let each = self.scenario.disks_per_peer;
        DiskId(peer * each + at % each + 1)
    }

    pub fn disks_of(&self, peer: u64) -> Vec<DiskId> {
        if self.is_witness(peer) || self.is_restricted(peer) {
            return Vec::new();
        }
        let own = (0..self.scenario.disks_per_peer).map(|at| self.disk_of(peer, at));
        let unmoved = own.filter(|disk| !self.moved_disks.contains_key(disk));
        let moved = self.moved_disks.iter().filter(|(_, owner)| **owner == peer);
        unmoved.chain(moved.map(|(disk, _)| *disk)).collect()
    }

    pub fn peer_of(&self, disk: DiskId) -> u64 {
        let first = (disk.0 - 1) / self.scenario.disks_per_peer;
        self.moved_disks.get(&disk).copied().unwrap_or(first)
    }

    /// Returns whether disks can run out of space.
    pub fn can_run_full(&self) -> bool {
        self.capacity < (self.blocks * self.volumes) as usize
    }
}

impl Weights {
    /// Draws weights that favour short faults, which hit requests in flight.
    fn narrow(rng: &mut SeededRng) -> Self {
        let mut weight = |max: u64| if rng.percent(30) { 0 } else { rng.range(1, max + 1) };
        Self {
            crash: weight(4),
            head_crash: weight(10),
            partition: weight(4),
            pause: weight(1),
            break_connection: weight(12),
            wipe: weight(1),
            takeover: weight(8),
            removal: weight(12),
            disk_error: weight(2),
            slow_disk: weight(1),
            stalled_disk: weight(1),
            old_image: weight(2),
            swapped_disks: weight(1),
            clock_jump: weight(2),
            clock_stop: weight(2),
            read_error: weight(3),
            rot: weight(3),
            lost_write: weight(3),
            torn_write: weight(2),
            misdirected_write: weight(2),
        }
    }

    fn wide(rng: &mut SeededRng) -> Self {
        // Each seed disables some faults, because a frequent fault can mask bugs that need another.
        let mut weight = |max: u64| if rng.percent(25) { 0 } else { rng.range(1, max + 1) };
        Self {
            crash: weight(8),
            head_crash: weight(6),
            partition: weight(8),
            pause: weight(4),
            break_connection: weight(8),
            wipe: weight(3),
            takeover: weight(6),
            removal: weight(4),
            disk_error: weight(4),
            slow_disk: weight(2),
            stalled_disk: weight(2),
            old_image: weight(3),
            swapped_disks: weight(2),
            clock_jump: weight(3),
            clock_stop: weight(3),
            read_error: weight(4),
            rot: weight(4),
            lost_write: weight(4),
            torn_write: weight(4),
            misdirected_write: weight(3),
        }
    }

    pub fn none() -> Self {
        Self {
            crash: 0,
            head_crash: 0,
            partition: 0,
            pause: 0,
            break_connection: 0,
            wipe: 0,
            takeover: 0,
            removal: 0,
            disk_error: 0,
            slow_disk: 0,
            stalled_disk: 0,
            old_image: 0,
            swapped_disks: 0,
            clock_jump: 0,
            clock_stop: 0,
            read_error: 0,
            rot: 0,
            lost_write: 0,
            torn_write: 0,
            misdirected_write: 0,
        }
    }

    fn disable_corruption(&mut self) {
        let corruption = [
            &mut self.read_error,
            &mut self.rot,
            &mut self.lost_write,
            &mut self.torn_write,
            &mut self.misdirected_write,
        ];
        corruption.into_iter().for_each(|weight| *weight = 0);
    }
}
