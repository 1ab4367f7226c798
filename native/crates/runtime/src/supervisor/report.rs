//! What control is told of stores, heads and their work.

use std::collections::HashMap;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_types::{DiskId, LayerId, VolumeId};

use super::Supervisor;
use super::stores::{StoreEntry, StoreState};
use crate::metrics::Exposition;
use crate::ring::Sender;
use crate::threads::io::{HeadKey, HeadReport, IoMessage};
use crate::threads::store::{RunningJoin, StoreMessage, StoreReport};

/// A thread that does not answer in time is left out: a report never stops the supervisor.
const ANSWER_MAX: Duration = Duration::from_millis(500);

impl Supervisor {
    fn store_report(&self, entry: &StoreEntry, layers: &[LayerId]) -> Option<StoreReport> {
        let (answer, report) = sync_channel(1);
        let layers = layers.to_vec();
        entry.sender.as_ref()?.send(StoreMessage::Report { layers, answer });
        report.recv_timeout(ANSWER_MAX).ok()
    }

    fn head_reports(&self) -> HashMap<VolumeId, HeadReport> {
        let mut reports = HashMap::new();
        for thread in &self.context.io_threads {
            for report in reports_of(thread).unwrap_or_default() {
                reports.insert(report.volume, report);
            }
        }
        reports
    }

    /// NBD clients of the volume on this peer. None: its I/O thread did not answer in time, and THERE
    /// MAY BE SOME.
    pub(super) fn clients_of(&self, volume: VolumeId) -> Option<u32> {
        let Some(entry) = self.heads.get(&volume) else { return Some(0) };
        clients_at(&self.context.io_threads[entry.thread], entry.key)
    }

    pub(super) fn disk_list(&self) -> Value {
        let line = |(disk, entry): (&DiskId, &StoreEntry)| {
            let report = self.store_report(entry, &[]);
            json!({
                "disk_id": disk.0,
                "path": entry.path,
                "state": entry.state_name(),
                "reason": match &entry.state {
                    StoreState::Failed { reason, .. } => Some(reason),
                    _ => None,
                },
                "stats": report.as_ref().map_or_else(|| json!({}), stats_json),
                "scrub": report.as_ref().and_then(|r| r.scrub).map(|scrub| json!({
                    "order": scrub.request_id,
                    "done": scrub.bytes_done(),
                    "total": scrub.bytes_total(),
                    "bad_blocks": scrub.figures.bad_blocks,
                    "eta_s": scrub.eta_s,
                })),
                "checks": self.scrubs.checks_of(*disk),
                "recovery": entry.figures.map(figures_json),
            })
        };
        Value::Array(self.stores.iter().map(line).collect())
    }

    /// Of the volume, by disk of this peer.
    pub(super) fn written_bytes(&self, volume: VolumeId) -> Value {
        let layers = self.context.meta.read(|s| s.volumes().get(&volume).map(|v| v.layers.clone()));
        let mut disks = serde_json::Map::new();
        let Some(Some(layers)) = layers else { return Value::Object(disks) };
        for (disk, entry) in &self.stores {
            if let Some(report) = self.store_report(entry, &layers) {
                let blocks: u64 = report.usage.iter().map(|(_, blocks)| blocks).sum();
                disks.insert(disk.0.to_string(), json!(blocks * 4096));
            }
        }
        Value::Object(disks)
    }

    /// One line per head.
    pub(super) fn head_lines(&self) -> Vec<Value> {
        let reports = self.head_reports();
        let socket = &self.context.config.nbd_socket;
        let line = |(volume, entry): (&VolumeId, &super::heads::HeadEntry)| {
            let report = reports.get(volume);
            let exported = self.context.directory.has(entry.key);
            json!({
                "volume_id": volume.0,
                "volume": entry.name,
                "path": socket,
                "exported": exported,
                "kind": "export",
                "state": entry.state.name(),
                "head_epoch": report.map(|r| r.status.head_epoch.0),
                "generation": entry.generation,
                "reason": entry.state.reason(),
                "clients": report.map_or(0, |r| r.nbd_clients),
                "pgs": report.map(|r| r.status.pgs),
                "pgs_active": report.map(|r| r.status.pgs_active),
                "pgs_below_min": report.map(|r| r.status.pgs_below_min),
                "ops_in_flight": report.map(|r| r.status.ops_in_flight),
            })
        };
        self.heads.iter().map(line).collect()
    }

    /// Members on disks of this peer that fill up.
    pub(super) fn running_joins(&self) -> Vec<(DiskId, RunningJoin)> {
        let of = |(disk, entry): (&DiskId, &StoreEntry)| {
            let joins = self.store_report(entry, &[]).map(|report| report.joins);
            joins.into_iter().flatten().map(|join| (*disk, join)).collect::<Vec<_>>()
        };
        self.stores.iter().flat_map(of).collect()
    }

    pub(super) fn status(&self) -> Value {
        let joins = self.running_joins();
        let joins: Vec<Value> = joins.iter().map(|(disk, join)| join_json(*disk, join)).collect();
        json!({
            "stores": self.disk_list(),
            "heads": self.head_lines(),
            "sessions": self.sessions(),
            "joins": joins,
            "budget": { "bytes": self.memory(), "wanted_bytes": self.memory_wanted() },
        })
    }

    /// Prometheus exposition of the data plane.
    pub(super) fn metrics_text(&self) -> String {
        let mut out = Exposition::default();
        for entry in self.heads.values() {
            entry.metrics.render(&mut out, &entry.name);
        }
        for (volume, report) in self.head_reports() {
            if let Some(entry) = self.heads.get(&volume) {
                head_metrics(&mut out, &entry.name, &report);
            }
        }
        for (disk, entry) in &self.stores {
            if let Some(report) = self.store_report(entry, &[]) {
                store_metrics(&mut out, *disk, &report);
            }
        }
        out.text()
    }
}

/// None: it did not answer in time.
fn reports_of(thread: &Sender<IoMessage>) -> Option<Vec<HeadReport>> {
    let (answer, list) = sync_channel(1);
    thread.send(IoMessage::Status(answer));
    list.recv_timeout(ANSWER_MAX).ok()
}

fn clients_at(thread: &Sender<IoMessage>, head: HeadKey) -> Option<u32> {
    let reports = reports_of(thread)?;
    let own = reports.iter().find(|report| report.key == head);
    Some(own.map_or(0, |report| report.nbd_clients))
}

pub(super) fn join_json(disk: DiskId, join: &RunningJoin) -> Value {
    let RunningJoin { progress: join, running_ms } = join;
    json!({
        "policy": join.pg.policy.0,
        "index": join.pg.index,
        "disk": disk.0,
        "done": join.bytes_copied,
        "total": join.blocks_listed * 4096,
        "lists_more": join.lists_more,
        "running_ms": running_ms,
        "join_at": join.join_at.0,
        "source": join.source.0,
        "phase": format!("{:?}", join.phase).to_lowercase(),
    })
}

fn stats_json(report: &StoreReport) -> Value {
    let stats = &report.stats;
    let memory = &stats.memory;
    json!({
        "cells_total": stats.cells_total,
        "cells_free": stats.cells_free,
        "free_bytes": report.free_blocks * 4096,
        "used_bytes": stats.blocks_stored * 4096,
        "read_us": report.latency.read_us,
        "write_us": report.latency.write_us,
        "data_log_bytes": stats.data_log_bytes,
        "data_log_used": stats.data_log_used,
        "meta_log_bytes": stats.meta_log_bytes,
        "meta_log_used": stats.meta_log_used,
        "queued_ops": stats.queued_ops,
        "commits": stats.commits,
        "committed_bytes": stats.committed_bytes,
        "folds": stats.folds,
        "fold_bytes": stats.fold_bytes,
        "checkpoints": stats.checkpoints,
        "checkpoint_bytes": stats.checkpoint_bytes,
        "direct_bytes": stats.direct_bytes,
        "bad_blocks": stats.bad_blocks,
        "bad_metadata": stats.bad_metadata,
        "read_errors": stats.read_errors,
        "repaired_blocks": stats.repaired_blocks,
        "refused_no_space": stats.refused_no_space,
        "writable_bytes": stats.blocks_writable * 4096,
        "kept_free_bytes": stats.cells_kept_free * 4096,
        "root_bytes": stats.root_bytes,
        "root_bytes_max": stats.root_bytes_max,
        "tables_full": u64::from(stats.tables_full),
        "memory_index": memory.index,
        "memory_dirty": memory.dirty,
        "memory_crc_overlay": memory.crc_overlay,
        "memory_crc_cache": memory.crc_cache,
        "memory_free_map": memory.free_map,
        "memory_tables": memory.tables,
    })
}

/// What start-up read: proportional to the index and the log.
fn figures_json(figures: shoal_store::RecoveryStats) -> Value {
    json!({
        "root_bytes": figures.root_bytes,
        "index_bytes": figures.index_bytes,
        "meta_log_bytes": figures.meta_log_bytes,
        "data_log_bytes": figures.data_log_bytes,
        "index_entries": figures.index_entries,
        "replayed_batches": figures.replayed_batches,
        "dirty_blocks": figures.dirty_blocks,
    })
}

fn head_metrics(out: &mut Exposition, volume: &str, report: &HeadReport) {
    let labels = format!("volume=\"{volume}\"");
    let status = report.status;
    let gauges = [
        ("shoal_volume_pgs", "Placement groups that the head has used.", status.pgs),
        ("shoal_volume_pgs_active", "Of these, the ones that take writes.", status.pgs_active),
        (
            "shoal_volume_pgs_below_min_in_sync",
            "Of these, the ones with too few copies in sync to write.",
            status.pgs_below_min,
        ),
        ("shoal_volume_ops_in_flight", "Operations that wait for an answer.", status.ops_in_flight),
        ("shoal_volume_nbd_clients", "NBD connections.", report.nbd_clients),
    ];
    for (name, help, value) in gauges {
        out.add(name, help, &labels, value);
    }
}

fn store_metrics(out: &mut Exposition, disk: DiskId, report: &StoreReport) {
    let stats = &report.stats;
    let seconds = |us: u64| us as f64 / 1e6;
    let labels = format!("disk=\"{}\"", disk.0);
    let (read, write) = (seconds(report.latency.read_us), seconds(report.latency.write_us));
    out.add("shoal_store_read_median_seconds", "What a small read takes.", &labels, read);
    out.add("shoal_store_write_median_seconds", "What a small write takes.", &labels, write);
    let figures = [
        ("shoal_store_free_bytes", "Room for new blocks.", report.free_blocks * 4096),
        ("shoal_store_used_bytes", "Blocks that are stored.", stats.blocks_stored * 4096),
        ("shoal_store_data_log_bytes", "Size of the data log.", stats.data_log_bytes),
        ("shoal_store_data_log_used_bytes", "Not folded yet.", stats.data_log_used),
        ("shoal_store_meta_log_used_bytes", "Not in a checkpoint yet.", stats.meta_log_used),
        ("shoal_store_queued_ops", "Waiting for a commit, the log or a fold.", stats.queued_ops),
        ("shoal_store_commits_total", "Group commits.", stats.commits),
        ("shoal_store_committed_bytes_total", "Written to the logs.", stats.committed_bytes),
        ("shoal_store_folds_total", "Times the data log was folded.", stats.folds),
        ("shoal_store_fold_bytes_total", "Written by folds.", stats.fold_bytes),
        ("shoal_store_checkpoint_bytes_total", "Written by checkpoints.", stats.checkpoint_bytes),
        ("shoal_store_direct_bytes_total", "Written past the log.", stats.direct_bytes),
        ("shoal_store_bad_blocks_total", "Blocks that failed their checksum.", stats.bad_blocks),
        ("shoal_store_bad_metadata_total", "Pages that failed theirs.", stats.bad_metadata),
        ("shoal_store_read_errors_total", "Reads that the disk refused.", stats.read_errors),
        ("shoal_store_repaired_blocks_total", "Written anew from a copy.", stats.repaired_blocks),
        ("shoal_store_refused_no_space_total", "Writes without room.", stats.refused_no_space),
        ("shoal_store_fenced", "1: a write failed, and it serves no more.", stats.fenced.into()),
        ("shoal_store_resyncs", "Copies being brought up to date.", report.joins.len() as u64),
        ("shoal_store_connections", "Connections of other peers.", report.connections as u64),
    ];
    for (name, help, value) in figures {
        out.add(name, help, &labels, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::mailbox;

    #[test]
    fn a_thread_that_does_not_answer_may_have_clients() {
        let (thread, mut inbox) = mailbox().unwrap();
        assert_eq!(clients_at(&thread, 7), None);
        let idle = std::thread::spawn(move || {
            let mut messages = Vec::new();
            while messages.len() < 2 {
                messages.extend(inbox.take());
                std::thread::yield_now();
            }
            let Some(IoMessage::Status(answer)) = messages.pop() else { panic!("not a question") };
            answer.send(Vec::new()).unwrap();
        });
        assert_eq!(clients_at(&thread, 7), Some(0), "it has no such head");
        idle.join().unwrap();
    }
}
