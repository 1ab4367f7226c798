//! Idle watermarks: a PG that rests tells its in-sync members what is settled, so that the next
//! take-over finds nothing to do. Losing one costs time, never data.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgEpoch, PgId, Refusal, Reply, Request, Seq, Version};

use super::Head;
use super::links::What;
use super::pg::Slot;

/// The maximum number of PGs in one `Settle` message.
const SETTLE_PGS_MAX: usize = 1024;

impl Head {
    /// Queues a PG whose watermark has not been sent.
    pub(super) fn list_settle(&mut self, slot: Slot) {
        let pg = &mut self.pgs[slot];
        if !pg.settle_listed && pg.is_active() && pg.seqs.watermark() != Seq::ZERO {
            pg.settle_listed = true;
            self.to_settle.push(slot);
        }
    }

    /// Queues the watermark again, because a member that is new in the view has not received it.
    pub(super) fn relist_settle(&mut self, slot: Slot) {
        self.pgs[slot].settle_sent = Version::ZERO;
        self.list_settle(slot);
    }

    /// Queues the watermarks of a reconnected disk's PGs again, because the disk may have missed
    /// them.
    pub(super) fn resettle(&mut self, disk: DiskId) {
        for slot in self.pgs.slots() {
            if self.pgs[slot].in_sync().contains(&disk) {
                self.relist_settle(slot);
            }
        }
    }

    /// Sends the watermarks of the queued PGs that have been idle for `settle_us`, or of all queued
    /// PGs if `force` is set.
    ///
    /// This leaves the next takeover nothing to roll forward. A lost message costs time but never
    /// data.
    pub(super) fn settle(&mut self, force: bool) {
        let mut by_disk: BTreeMap<DiskId, Vec<(PgId, PgEpoch, Version)>> = BTreeMap::new();
        let idle_us = self.config.timing.settle_us;
        for slot in std::mem::take(&mut self.to_settle) {
            let watermark = self.watermark(slot);
            let pg = &mut self.pgs[slot];
            if !force && self.now_us < pg.written_at_us + idle_us {
                self.to_settle.push(slot);
                continue;
            }
            pg.settle_listed = false;
            if watermark <= pg.settle_sent {
                continue;
            }
            pg.settle_sent = watermark;
            // Only in-sync members get it. A joiner must not receive a watermark outside of its
            // resync (H7).
            for disk in pg.in_sync() {
                by_disk.entry(*disk).or_default().push((pg.id, pg.epoch(), watermark));
            }
        }
        for (disk, pgs) in by_disk {
            if self.is_connected(disk) {
                pgs.chunks(SETTLE_PGS_MAX).for_each(|pgs| self.send_settle(disk, pgs.to_vec()));
            }
        }
    }

    fn send_settle(&mut self, disk: DiskId, pgs: Vec<(PgId, PgEpoch, Version)>) {
        let (volume, head_epoch) = (self.config.volume, self.head_epoch);
        self.send(disk, What::Settle, Request::Settle { volume, head_epoch, pgs });
    }

    pub(super) fn on_settle_reply(&mut self, reply: Reply) {
        if let Reply::Refused(Refusal::StaleHead { installed }) = reply
            && installed > self.head_epoch
        {
            self.fence(installed);
        }
    }
}
