//! Repairs a corrupt shard by decoding, and verifies parity for a scrub (rule E13).

use bytes::Bytes;
use shoal_types::erasure::{AREA_BLOCKS, ShardRow, row_at};
use shoal_types::message::CopyBlock;
use shoal_types::{
    BLOCK_BYTES, BlockState, DiskId, PgId, StoreError, StoreOp, StoreReply, checksum, mutant,
};

use super::gather::{Gather, Goal};
use crate::cover::cover;
use crate::member::audit::ChunkAt;
use crate::member::job::Job;
use crate::member::read::Run;
use crate::member::repair::BlockAt;
use crate::member::{AUDIT_BLOCKS, AuditOutcome, Member, MemberOutput, RepairOutcome};

impl Member {
    /// Returns the other in-sync members that are connected, if this member is in sync too.
    fn reachable_others(&self, pg: PgId) -> Option<Vec<DiskId>> {
        let view = self.shard_view(pg).filter(|view| view.is_in_sync(self.config.disk))?;
        let others = view
            .in_sync
            .iter()
            .filter(|disk| **disk != self.config.disk && !self.disconnected.contains(disk));
        Some(others.copied().collect())
    }

    /// Starts the repair of a shard, for which `start_repair` has created the record.
    pub(in crate::member) fn repair_shard(&mut self, at: BlockAt) {
        let BlockAt { pg, layer, block } = at;
        if block >= AREA_BLOCKS {
            // The data of a pending shard is in memory, unless it was already corrupt at the start.
            let overlay =
                self.layers.get(&layer).map(|volume| self.overlay(pg, *volume, row_at(block), 1));
            return match overlay.and_then(|overlay| overlay.get(layer, row_at(block))) {
                Some(BlockState::Data { data, .. }) => self.offer_repair(at, data),
                _ => self.finish_repair(at, RepairOutcome::Postponed),
            };
        }
        match self.reachable_others(pg) {
            Some(others) => self.gather(Run { pg, layer, block, blocks: 1 }, Goal::Repair, &others),
            None => self.finish_repair(at, RepairOutcome::Postponed),
        }
    }

    fn offer_repair(&mut self, at: BlockAt, data: Bytes) {
        let BlockAt { pg, layer, block } = at;
        let crc = checksum::block_crc(layer, block, &data);
        self.submit(
            Job::Repair(at),
            StoreOp::Repair { pg, layer, block, data, crc, in_sync: true },
        );
    }

    /// Offers the decoded shard to the store, which accepts it only if it has the recorded checksum.
    pub(super) fn on_repair_gathered(&mut self, gather: &Gather) {
        let Run { pg, layer, block, .. } = gather.run;
        let at = BlockAt { pg, layer, block };
        match gather.own_shard(block, &gather.shards_at(block, gather.watermark)) {
            Some(BlockState::Data { data, .. }) => {
                cover!("shards: repair by decoding");
                self.offer_repair(at, data);
            }
            Some(_) => self.offer_repair(at, Bytes::from_static(&[0; BLOCK_BYTES])),
            None => {
                let view = self.shard_view(pg).filter(|view| view.epoch >= self.pg_epoch(pg));
                let is_lost =
                    view.is_some_and(|view| gather.replies.len() + 1 == view.in_sync.len());
                self.finish_repair(
                    at,
                    if is_lost { RepairOutcome::Lost } else { RepairOutcome::Postponed },
                );
            }
        }
    }

    /// Verifies the parity of a chunk. Only the holder of a row's first parity shard that is in sync
    /// does, so that a scrub of all members reads each row once more.
    pub(in crate::member) fn check_parity(&mut self, at: ChunkAt) {
        let ChunkAt { pg, layer, block } = at;
        mutant!(ParityNotChecked => return);
        let Some(others) = self.reachable_others(pg).filter(|_| block < AREA_BLOCKS) else {
            return;
        };
        let is_due = (block..block + u64::from(AUDIT_BLOCKS)).any(|row| self.checks_row(pg, row));
        if is_due && self.can_audit() && self.check_fit(pg).is_ok() {
            self.parity_checks += 1;
            self.gather(Run { pg, layer, block, blocks: AUDIT_BLOCKS }, Goal::Scrub, &others);
        }
    }

    fn checks_row(&self, pg: PgId, row: u64) -> bool {
        let Some((view, shards)) =
            self.shard_view(pg).and_then(|view| Some((view, view.shards.as_ref()?)))
        else {
            return false;
        };
        let shard =
            |disk: &DiskId| Some((shards.layout.shard_at(view.position(*disk)?, row), *disk));
        let parity =
            view.in_sync.iter().filter_map(shard).filter(|(shard, _)| *shard >= shards.layout.data);
        parity.min().is_some_and(|(_, disk)| disk == self.config.disk)
    }

    pub(super) fn on_scrub_gathered(&mut self, gather: Gather) {
        let Run { pg, layer, block, blocks } = gather.run;
        let overlay =
            self.layers.get(&layer).map(|volume| self.overlay(pg, *volume, block, blocks));
        let job = Job::CheckParity(Box::new((gather, overlay.unwrap_or_default())));
        self.submit(job, StoreOp::ReadVersioned { pg, layer, block, blocks });
    }

    /// Compares the shards of the rows that no write has touched since before the check began.
    pub(in crate::member) fn on_own_parity_read(
        &mut self,
        (mut gather, overlay): (Gather, super::Overlay),
        result: Result<StoreReply, StoreError>,
    ) {
        self.parity_checks -= 1;
        let Run { pg, layer, block, blocks } = gather.run;
        // Under a newer epoch, some of the others may have been evicted before their replies.
        let is_current = self.shard_view(pg).is_some_and(|view| view.epoch == gather.epoch)
            && self.pg_epoch(pg) <= gather.epoch;
        let (Ok(StoreReply::Versioned(own)), true) = (result, is_current) else { return };
        let held = |(row, (version, stamp, state))| ShardRow {
            committed: CopyBlock { version, stamp, state },
            pending: overlay.uncommitted(layer, row),
        };
        gather.replies.push((gather.position, (block..).zip(own).map(held).collect()));
        let is_at_rest = |row: &u64| {
            gather.row(*row).all(|(_, held)| {
                held.committed.version <= gather.watermark
                    && held.pending.as_ref().is_none_or(|one| one.version <= gather.watermark)
            })
        };
        let rows = (block..block + u64::from(blocks))
            .filter(|row| self.checks_row(pg, *row))
            .filter(is_at_rest);
        let differing: Vec<u64> = rows
            .filter(|row| !gather.layout.is_consistent(&gather.shards_at(*row, gather.watermark)))
            .collect();
        if let Some(row) = differing.first() {
            let (other, outcome) = (self.odd_member(&gather, *row), AuditOutcome::Unresolved);
            self.out.push(MemberOutput::ChunkDiffered {
                pg,
                layer,
                block,
                other,
                blocks: differing.len() as u32,
                outcome,
            });
        }
    }

    /// Returns the only member without which a row is consistent. If no single one stands out, as with
    /// one parity shard, it returns this member.
    fn odd_member(&self, gather: &Gather, row: u64) -> DiskId {
        let view = self.shard_view(gather.run.pg).expect("checked by the caller");
        let explains = |disk: &&DiskId| {
            let mut shards = gather.shards_at(row, gather.watermark);
            shards[usize::from(gather.layout.shard_at(view.position(**disk).unwrap_or(0), row))] =
                None;
            gather.layout.is_consistent(&shards)
        };
        match view.in_sync.iter().filter(explains).collect::<Vec<_>>()[..] {
            [disk] => *disk,
            _ => self.config.disk,
        }
    }
}
