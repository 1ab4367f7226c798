//! Status reports and metrics of this peer's stores and heads, for the control process.
//! [`Reporter`] only reads: it borrows the components and queries their threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use shoal_control::reply;
use shoal_control::reply::ServedDevice;
use shoal_engine::head::HeadStatus;
use shoal_engine::member::JoinPhase;
use shoal_meta::state::{Via, Volume};
use shoal_types::{DiskId, LayerId, PolicyId, VolumeId};

use crate::metrics::Exposition;
use crate::net::Standing;
use crate::os::clock;
use crate::ring::Sender;
use crate::supervisor::Context;
use crate::supervisor::disks::{Disks, StoreEntry, Stores};
use crate::supervisor::integrity::Integrity;
use crate::supervisor::volumes::{HeadEntry, Heads, serve_state};
use crate::threads::io::PortReport;
use crate::threads::io::volumes::PortKey;
use crate::threads::store::{RowSample, RunningJoin, StackQuery, StoreMessage, StoreReport};

/// The stores that have not replied within this time are left out, so that they cannot block the supervisor.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// By disk: the bytes of a volume before compression, and the state of its compression.
pub type VolumeOnDisks = BTreeMap<DiskId, (u64, reply::DiskCompression)>;
/// For each disk and volume: the stored bytes before compression, and those that compression saves
/// (see [`reply::VolumeUsages`]).
pub type VolumesOnDisks = BTreeMap<DiskId, BTreeMap<VolumeId, (u64, i64)>>;
/// By disk: the bytes of each policy before compression, and those that compression saves.
pub type PoliciesOnDisks = BTreeMap<DiskId, (BTreeMap<PolicyId, u64>, BTreeMap<PolicyId, i64>)>;

/// A read-only view of the supervisor's components, from which status replies are built.
pub struct Reporter<'a> {
    context: &'a Context,
    disks: &'a Disks,
    stores: &'a Stores,
    heads: &'a Heads,
    integrity: &'a Integrity,
}

impl<'a> Reporter<'a> {
    pub fn new(
        context: &'a Context,
        disks: &'a Disks,
        heads: &'a Heads,
        integrity: &'a Integrity,
    ) -> Self {
        Self { context, disks, stores: disks.stores(), heads, integrity }
    }

    /// Builds the reply to `disk.list`.
    pub fn disk_list(&self) -> Vec<reply::LocalDisk> {
        let mut reports = self.query_stores(&[]);
        let line = |(disk, entry): (DiskId, &StoreEntry)| {
            let report = reports.remove(&disk);
            let standing = self.context.open_stores.standing(disk);
            reply::LocalDisk {
                disk_id: disk,
                path: entry.path().to_owned(),
                state: entry.status(),
                reason: entry.failure_reason(),
                enlarged_size: entry.enlarged_bytes(),
                backup_outgrown: self.disks.is_backup_outgrown(disk).then_some(true),
                unverified: (standing == Some(Standing::Unverified)).then_some(true),
                drive_removed: entry.is_drive_removed().then_some(true),
                stats: report.as_ref().map(|one| store_stats(one, self.wanted_memory(disk, one))),
                scrub: report.as_ref().and_then(scrub_progress),
                scrubbed_ago_ms: self.integrity.scrubbed_ago_ms(disk),
                checks: self.integrity.pending_checks(disk),
                recovery: entry.figures().map(startup_stats),
            }
        };
        self.stores.iter().map(line).collect()
    }

    /// Returns what each local disk stores of the volume.
    pub fn volume_usage(&self, volume: VolumeId) -> VolumeOnDisks {
        let Some(layers) = self.layers_of(volume) else { return BTreeMap::new() };
        let usage = |(disk, report)| {
            let StoreReport { usage, savings, packed, has_unsettled_writes, .. } = report;
            let compression = reply::DiskCompression {
                saved_bytes: savings.iter().sum::<i64>() * 4096,
                finished_requests: packed.get(&volume).copied().unwrap_or(0),
                has_unsettled_writes,
            };
            (disk, (usage.iter().map(|(_, blocks)| blocks * 4096).sum(), compression))
        };
        self.query_stores(&layers).into_iter().map(usage).collect()
    }

    /// Returns what each local disk stores of the volumes, with one request to each store.
    pub fn volume_usages(&self, volumes: &[VolumeId]) -> VolumesOnDisks {
        let owned = |&id| self.layers_of(id).into_iter().flatten().map(move |layer| (layer, id));
        let (layers, owners): (Vec<LayerId>, Vec<VolumeId>) =
            volumes.iter().flat_map(owned).unzip();
        let usage = |(disk, StoreReport { usage, savings, .. })| {
            let mut sums = BTreeMap::<VolumeId, (u64, i64)>::new();
            for ((volume, (_, blocks)), cells) in owners.iter().zip(usage).zip(savings) {
                if blocks != 0 || cells != 0 {
                    let (bytes, saved) = sums.entry(*volume).or_default();
                    *bytes += blocks * 4096;
                    *saved += cells * 4096;
                }
            }
            (disk, sums)
        };
        self.query_stores(&layers).into_iter().map(usage).collect()
    }

    /// Counts the rows that the local replicas of a volume would occupy under `policy`. The disks work
    /// in parallel, and one that takes too long is left out.
    pub fn count_rows(&self, volume: VolumeId, policy: PolicyId) -> reply::RowCount {
        let start = |(disk, entry): (DiskId, &StoreEntry)| {
            let (pgs, layout) = self.context.meta.read(|state| {
                let records = state.table(state.volumes().get(&volume)?.policy)?.records();
                let held = records.filter(|record| record.is_in_sync(disk)).map(|record| record.pg);
                Some((held.collect(), state.policies().get(&policy)?.layout()?))
            })??;
            let (answer, count) = sync_channel(1);
            entry.sender()?.send(StoreMessage::CountRows(RowSample {
                volume,
                pgs,
                layout,
                answer,
            }));
            Some((disk, count))
        };
        let counts: Vec<_> = self.stores.iter().filter_map(start).collect();
        receive_in_time(counts).map(|(_, count)| count).sum()
    }

    /// Starts to count, on the local disks, the blocks that are visible in each stack of the
    /// volume's layers. `done` receives the sum, on the thread of the store that finishes last.
    pub fn count_stacks(
        &self,
        volume: VolumeId,
        stacks: Vec<Vec<LayerId>>,
        done: impl FnOnce(reply::StackCounts) + Send + 'static,
    ) {
        let query = Arc::new(StackQuery::new(stacks, done));
        for (disk, entry) in self.stores.iter() {
            let pgs = self.context.meta.read(|state| {
                let records = state.table(state.volumes().get(&volume)?.policy)?.records();
                let held = records.filter(|record| record.is_in_sync(disk));
                Some(held.map(|record| record.pg).collect())
            });
            if let (Some(pgs), Some(store)) = (pgs.flatten(), entry.sender()) {
                store.send(StoreMessage::CountStacks(query.clone(), pgs));
            }
        }
    }

    fn layers_of(&self, volume: VolumeId) -> Option<Vec<LayerId>> {
        self.context.meta.read(|state| {
            Some(state.volumes().get(&volume)?.layers_in_use().map(|(layer, _)| layer).collect())
        })?
    }

    /// Returns the root size of each local store, and the bytes that it stores of each layer of
    /// `volume`. The result is empty if this peer does not know that volume.
    pub fn store_usage(&self, volume: Option<VolumeId>) -> BTreeMap<DiskId, reply::StoreUsage> {
        let layers = volume.map_or(Some(Vec::new()), |volume| self.layers_of(volume));
        let Some(layers) = layers else { return BTreeMap::new() };
        let usage = |(disk, report)| {
            let StoreReport { usage, stats, .. } = report;
            let used = usage.into_iter().filter(|(_, blocks)| *blocks > 0);
            let layer_bytes = used.map(|(layer, blocks)| (layer, blocks * 4096)).collect();
            let root_bytes = stats.root_bytes;
            let root_bytes_max = stats.root_bytes_max;
            let usage = reply::StoreUsage {
                layer_bytes,
                root_bytes,
                root_bytes_max,
                reserved_bytes: stats.cells_reserved * 4096,
                overcommitted_bytes: stats.cells_overcommitted * 4096,
                reservations_index: self.disks.reservations_index(),
            };
            (disk, usage)
        };
        self.query_stores(&layers).into_iter().map(usage).collect()
    }

    /// Returns the bytes that each local store holds under each policy.
    pub fn policy_usage(&self) -> PoliciesOnDisks {
        let policies = self.context.meta.read(|state| {
            let volumes = state.volumes().values().filter(|volume| !volume.is_tombstone());
            volumes.flat_map(Volume::layers_in_use).collect::<BTreeMap<LayerId, PolicyId>>()
        });
        let Some(policies) = policies else { return BTreeMap::new() };
        let layers: Vec<LayerId> = policies.keys().copied().collect();
        let usage = |(disk, report)| {
            let StoreReport { usage, savings, .. } = report;
            let mut bytes = BTreeMap::new();
            let mut saved = BTreeMap::new();
            for ((layer, blocks), cells) in usage.into_iter().zip(savings) {
                *bytes.entry(policies[&layer]).or_default() += blocks * 4096;
                *saved.entry(policies[&layer]).or_default() += cells * 4096;
            }
            (disk, (bytes, saved))
        };
        self.query_stores(&layers).into_iter().map(usage).collect()
    }

    /// Returns one status line per wanted head that serves clients.
    pub fn head_lines(&self, is_wanted: impl Fn(VolumeId) -> bool) -> Vec<ServedDevice> {
        let wanted: Vec<_> =
            self.heads.iter().filter(|(id, entry)| !entry.is_job && is_wanted(*id)).collect();
        if wanted.is_empty() {
            return Vec::new();
        }
        let reports = self.heads.reports();
        let socket = &self.context.config.nbd_socket;
        let line = |(volume, entry): (VolumeId, &HeadEntry)| {
            let report = reports.get(&volume);
            let exported = self.context.exports.has(PortKey(entry.key));
            ServedDevice {
                volume_id: volume,
                volume: entry.name.clone(),
                path: Some(socket.clone()),
                exported,
                kind: Via::Export,
                state: serve_state(&entry.state),
                head_epoch: report.map(|r| r.status.head_epoch),
                generation: entry.generation,
                reason: entry.state.reason().map(str::to_owned),
                clients: report.map_or(0, |r| r.clients),
                read_only: None,
                size_bytes: None,
                resize_error: None,
                held: report.and_then(|report| {
                    let for_writer = self.context.exports.tls.writers.lock().longest_wait(volume);
                    super::holds::of(report, entry.is_shared(), for_writer, clock::now_us())
                }),
                head: reply::HeadStats {
                    pgs: Some(report.map(|r| r.status.pgs)),
                    pgs_active: Some(report.map(|r| r.status.pgs_active)),
                    pgs_below_min: Some(report.map(|r| r.status.pgs_below_min)),
                    ops_in_flight: Some(report.map(|r| ops_pending(&r.status))),
                },
            }
        };
        wanted.into_iter().map(line).collect()
    }

    /// Returns the joining members on this peer's disks.
    pub fn running_joins(&self) -> Vec<(DiskId, RunningJoin)> {
        let joins_of = |(disk, report): (DiskId, StoreReport)| {
            report.joins.into_iter().map(move |join| (disk, join))
        };
        self.query_stores(&[]).into_iter().flat_map(joins_of).collect()
    }

    /// Builds this peer's part of the reply to `status.get`.
    pub fn status(&self) -> reply::DataStatus {
        let joins = self.running_joins();
        let joins = joins.iter().map(|(disk, join)| join_progress(*disk, join)).collect();
        let bytes = self.stores.memory_bytes();
        let wanted_bytes = self.stores.wanted_memory_bytes();
        reply::DataStatus {
            stores: self.disk_list(),
            sessions: self.sessions(),
            joins,
            budget: reply::MemoryBudget { bytes, wanted_bytes },
        }
    }

    /// Returns the counters from which `shoal top` derives its rates.
    pub fn io_counters(&self) -> reply::IoCounters {
        let volumes = self.heads.reports().into_iter().filter_map(|(volume, report)| {
            let entry = self.heads.get(volume)?;
            Some(reply::VolumeCounters {
                in_flight: u64::from(ops_pending(&report.status)),
                io_thread: self.context.io_thread_of(volume) as u32,
                lanes: report.status.lanes,
                ..self.heads.metrics().get(entry.key)?.counters(entry.key, &entry.name)
            })
        });
        let volumes: Vec<_> = volumes.collect();
        let listed: BTreeSet<_> = volumes.iter().map(|one| one.head).collect();
        let others = self.heads.metrics().others(|key| listed.contains(&key), clock::now_ms());
        let reports = self.query_stores(&[]);
        let disks = reports.iter().map(|(disk, report)| disk_counters(*disk, report));
        reply::IoCounters { volumes, others, disks: disks.collect() }
    }

    /// Returns the metrics of the data process in the Prometheus text format.
    pub fn metrics_text(&self) -> String {
        let mut out = Exposition::default();
        // A job head serves no client, and that of a retained volume may share its name with another.
        for (_, entry) in self.heads.iter().filter(|(_, entry)| !entry.is_job) {
            if let Some(metrics) = self.heads.metrics().get(entry.key) {
                metrics.render(&mut out, &entry.name);
            }
        }
        for (volume, report) in self.heads.reports() {
            if let Some(entry) = self.heads.get(volume).filter(|entry| !entry.is_job) {
                head_metrics(&mut out, &entry.name, &report, self.context.io_thread_of(volume));
            }
        }
        for (disk, report) in self.query_stores(&[]) {
            store_metrics(&mut out, disk, &report);
            compression_metrics(&mut out, disk, &report.stats);
            memory_metrics(&mut out, disk, &report.stats, self.wanted_memory(disk, &report));
        }
        for (disk, entry) in self.stores.iter() {
            let help = "1 if the store has failed.";
            let labels = format!("disk=\"{}\"", disk.0);
            out.add("shoal_store_fenced", help, &labels, u64::from(entry.is_fenced()));
        }
        self.disks.cache().render_metrics(&mut out);
        super::network::render_metrics(self.context, &mut out);
        self.context.link_threads.render(&mut out);
        self.context.targets.render(&mut out);
        self.context.exports.tls.render(&mut out);
        super::log_deltas::render_metrics(self.context, &mut out);
        out.text()
    }

    /// Returns the lease sessions on the leader, and `None` on other peers.
    fn sessions(&self) -> Option<Vec<reply::PeerSession>> {
        let session = |(peer, state, left_ms)| reply::PeerSession { peer, state, left_ms };
        Some(self.context.meta.sessions()?.into_iter().map(session).collect())
    }

    /// Returns the reports of the running stores, with the usage of `layers`. They share one timeout.
    fn query_stores(&self, layers: &[LayerId]) -> BTreeMap<DiskId, StoreReport> {
        let ask = |(disk, store): (DiskId, &Sender<StoreMessage>)| {
            let (answer, report) = sync_channel(1);
            store.send(StoreMessage::Report { layers: layers.to_vec(), answer });
            (disk, report)
        };
        receive_in_time(self.stores.running().map(ask).collect()).collect()
    }

    fn wanted_memory(&self, disk: DiskId, report: &StoreReport) -> u64 {
        self.stores.budget_for(disk, report.stats.memory_for_all_metadata)
    }
}

fn receive_in_time<T>(pending: Vec<(DiskId, Receiver<T>)>) -> impl Iterator<Item = (DiskId, T)> {
    let started_us = clock::now_us();
    pending.into_iter().filter_map(move |(disk, answer)| {
        let waited = Duration::from_micros(clock::now_us() - started_us);
        Some((disk, answer.recv_timeout(REPORT_TIMEOUT.saturating_sub(waited)).ok()?))
    })
}

pub(super) fn join_progress(disk: DiskId, join: &RunningJoin) -> reply::JoinProgress {
    let RunningJoin { progress: join, running_ms } = join;
    reply::JoinProgress {
        policy: join.pg.policy,
        index: join.pg.index,
        disk,
        done: join.bytes_copied,
        total: join.blocks_listed * 4096,
        lists_more: join.lists_more,
        running_ms: *running_ms,
        join_at: join.join_at,
        source: join.source,
        phase: match join.phase {
            JoinPhase::Opening => reply::JoinStage::Opening,
            JoinPhase::Listing => reply::JoinStage::Listing,
            JoinPhase::Cleaning => reply::JoinStage::Cleaning,
            JoinPhase::Copying => reply::JoinStage::Copying,
            JoinPhase::Done => reply::JoinStage::Done,
        },
    }
}

fn scrub_progress(report: &StoreReport) -> Option<reply::ScrubProgress> {
    let scrub = report.scrub?;
    Some(reply::ScrubProgress {
        order: scrub.request_id,
        done: scrub.bytes_done(),
        total: scrub.bytes_total(),
        bad_blocks: scrub.figures.bad_blocks,
        eta_s: scrub.eta_s,
    })
}

fn store_stats(report: &StoreReport, wanted_memory: u64) -> reply::StoreStats {
    let stats = &report.stats;
    let memory = &stats.memory;
    reply::StoreStats {
        cells_total: stats.cells_total,
        cells_free: stats.cells_free,
        free_bytes: report.free_blocks * 4096,
        used_bytes: stats.blocks_used * 4096,
        read_us: report.latency.read_us,
        write_us: report.latency.write_us,
        data_log_bytes: stats.data_log_bytes,
        data_log_used: stats.data_log_used,
        meta_log_bytes: stats.meta_log_bytes,
        meta_log_used: stats.meta_log_used,
        log_device_bytes: stats.log_device_bytes,
        log_device_free_bytes: stats.log_device_free_bytes,
        index_bytes: stats.index_bytes,
        index_reads: stats.index_reads,
        reads: stats.reads,
        index_misses: stats.index_misses,
        checksum_misses: stats.crc_misses,
        memory_for_all_metadata: wanted_memory,
        lost_index_pages: stats.lost_ranges,
        discarded_bytes: stats.discarded_bytes,
        queued_ops: stats.queued_ops,
        mean_queue: report.mean_queue,
        commits: stats.commits,
        committed_bytes: stats.committed_bytes,
        folds: stats.folds,
        fold_bytes: stats.fold_bytes,
        checkpoints: stats.checkpoints,
        checkpoint_bytes: stats.checkpoint_bytes,
        direct_bytes: stats.direct_bytes,
        bad_blocks: stats.bad_blocks,
        bad_metadata: stats.bad_metadata,
        read_errors: stats.read_errors,
        repaired_blocks: stats.repaired_blocks,
        refused_no_space: stats.refused_no_space,
        writable_bytes: stats.blocks_writable * 4096,
        kept_free_bytes: stats.cells_kept_free * 4096,
        reserved_bytes: stats.cells_reserved * 4096,
        overcommitted_bytes: stats.cells_overcommitted * 4096,
        root_bytes: stats.root_bytes,
        root_bytes_max: stats.root_bytes_max,
        tables_full: u64::from(stats.tables_full),
        memory_index: memory.index,
        memory_index_cache: memory.index_cache,
        memory_dirty: memory.dirty,
        memory_crc_overlay: memory.crc_overlay,
        memory_crc_cache: memory.crc_cache,
        memory_free_map: memory.free_map,
        memory_tables: memory.tables,
    }
}

/// Reports what the store's recovery read, which is its root and its logs.
fn startup_stats(figures: shoal_store::RecoveryStats) -> reply::StartupStats {
    reply::StartupStats {
        root_bytes: figures.root_bytes,
        meta_log_bytes: figures.meta_log_bytes,
        data_log_bytes: figures.data_log_bytes,
        index_pages: figures.index_pages,
        replayed_batches: figures.replayed_batches,
        dirty_blocks: figures.dirty_blocks,
    }
}

/// Returns the requests for which clients are waiting.
fn ops_pending(status: &HeadStatus) -> u32 {
    status.ops_in_flight + status.ops_throttled
}

fn head_metrics(out: &mut Exposition, volume: &str, report: &PortReport, thread: usize) {
    let labels = format!("volume=\"{volume}\"");
    let status = report.status;
    let gauges = [
        ("shoal_volume_pgs", "Placement groups that the head has used.", status.pgs),
        ("shoal_volume_pgs_active", "Used PGs that accept writes.", status.pgs_active),
        (
            "shoal_volume_pgs_below_min_in_sync",
            "Used PGs with too few in-sync replicas to accept writes.",
            status.pgs_below_min,
        ),
        ("shoal_volume_ops_in_flight", "Operations in flight.", ops_pending(&status)),
        ("shoal_volume_nbd_clients", "NBD and vhost-user connections.", report.clients),
        ("shoal_volume_io_thread", "The index of the volume's I/O thread.", thread as u32),
        ("shoal_volume_lanes", "Lanes of the volume; 0 unless it is divided.", status.lanes.into()),
    ];
    for (name, help, value) in gauges {
        out.add(name, help, &labels, value);
    }
}

fn disk_counters(id: DiskId, report: &StoreReport) -> reply::DiskCounters {
    let stats = &report.stats;
    reply::DiskCounters {
        id,
        written_bytes: stats.committed_bytes
            + stats.direct_bytes
            + stats.fold_bytes
            + stats.pack_written_bytes
            + stats.checkpoint_bytes,
        commits: stats.commits,
        queued: stats.queued_ops,
        read_us: report.latency.read_us,
        write_us: report.latency.write_us,
    }
}

fn compression_metrics(out: &mut Exposition, disk: DiskId, stats: &shoal_store::Stats) {
    let labels = format!("disk=\"{}\"", disk.0);
    let logical = stats.blocks_logical * 4096;
    let read = stats.pack_read_bytes;
    let written = stats.pack_written_bytes;
    out.add(
        "shoal_store_logical_bytes",
        "Size of the blocks before compression.",
        &labels,
        logical,
    );
    out.add("shoal_store_pack_read_bytes_total", "Bytes read for compression.", &labels, read);
    out.add("shoal_store_pack_written_bytes_total", "Bytes that replaced them.", &labels, written);
}

fn memory_metrics(out: &mut Exposition, disk: DiskId, stats: &shoal_store::Stats, wanted: u64) {
    let labels = format!("disk=\"{}\"", disk.0);
    let figures = [
        ("shoal_store_reads_total", "Reads of blocks.", stats.reads),
        (
            "shoal_store_index_misses_total",
            "Reads that waited for an index page.",
            stats.index_misses,
        ),
        (
            "shoal_store_checksum_misses_total",
            "Reads whose checksums were not cached.",
            stats.crc_misses,
        ),
        ("shoal_store_memory_bytes", "Memory in use.", stats.memory.total()),
        (
            "shoal_store_memory_wanted_bytes",
            "The value of data.memory with which this disk would cache all of its metadata.",
            wanted,
        ),
    ];
    for (name, help, value) in figures {
        out.add(name, help, &labels, value);
    }
}

fn store_metrics(out: &mut Exposition, disk: DiskId, report: &StoreReport) {
    let stats = &report.stats;
    let seconds = |us: u64| us as f64 / 1e6;
    let labels = format!("disk=\"{}\"", disk.0);
    let read = seconds(report.latency.read_us);
    let write = seconds(report.latency.write_us);
    out.add("shoal_store_read_median_seconds", "Median small-read latency.", &labels, read);
    out.add("shoal_store_write_median_seconds", "Median small-write latency.", &labels, write);
    let figures = [
        (
            "shoal_store_reserved_bytes",
            "Space that thick volumes may still need.",
            stats.cells_reserved * 4096,
        ),
        (
            "shoal_store_overcommitted_bytes",
            "Reserved space that is not free.",
            stats.cells_overcommitted * 4096,
        ),
        ("shoal_store_free_bytes", "Space for new blocks.", report.free_blocks * 4096),
        ("shoal_store_used_bytes", "Space used by blocks.", stats.blocks_used * 4096),
        ("shoal_store_data_log_bytes", "Size of the data log.", stats.data_log_bytes),
        ("shoal_store_data_log_used_bytes", "Data log not yet folded.", stats.data_log_used),
        (
            "shoal_store_meta_log_used_bytes",
            "Metadata log not yet checkpointed.",
            stats.meta_log_used,
        ),
        (
            "shoal_store_queued_ops",
            "Operations waiting for a commit, log space or a fold.",
            stats.queued_ops,
        ),
        ("shoal_store_commits_total", "Group commits.", stats.commits),
        ("shoal_store_committed_bytes_total", "Bytes written to the logs.", stats.committed_bytes),
        ("shoal_store_folds_total", "Times the data log was folded.", stats.folds),
        ("shoal_store_fold_bytes_total", "Bytes written by folds.", stats.fold_bytes),
        (
            "shoal_store_checkpoint_bytes_total",
            "Bytes written by checkpoints.",
            stats.checkpoint_bytes,
        ),
        ("shoal_store_direct_bytes_total", "Bytes that bypassed the log.", stats.direct_bytes),
        ("shoal_store_bad_blocks_total", "Blocks that failed their checksum.", stats.bad_blocks),
        ("shoal_store_bad_metadata_total", "Corrupt metadata pages.", stats.bad_metadata),
        ("shoal_store_read_errors_total", "Failed disk reads.", stats.read_errors),
        (
            "shoal_store_repaired_blocks_total",
            "Blocks repaired from another replica.",
            stats.repaired_blocks,
        ),
        (
            "shoal_store_refused_no_space_total",
            "Writes refused for lack of space.",
            stats.refused_no_space,
        ),
        ("shoal_store_resyncs", "Resyncs in progress.", report.joins.len() as u64),
        ("shoal_store_connections", "Connections of other peers.", report.connections as u64),
    ];
    for (name, help, value) in figures {
        out.add(name, help, &labels, value);
    }
}
