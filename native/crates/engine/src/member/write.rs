//! The member's handler for writes (rules 4, 5).
//!
//! It checks the epochs, the role and the checksums of a write, and submits it to the store. `job`
//! sends the acknowledgement once the write is durable.

use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::message::{Encoding, WriteRequest};
use shoal_types::{
    BLOCK_BYTES, Body, LayerId, PgEpoch, Refusal, Reply, Request, Role, StoreOp, Version, checksum,
    mutant,
};

use super::job::Job;
use super::verify::Trust;
use super::{Member, ReplyTo};
use crate::cover::cover;

impl Member {
    pub(super) fn on_write(&mut self, to: ReplyTo, write: WriteRequest) {
        match write.body {
            Body::Lost { .. } => self.check_own_block(to, write),
            _ => self.accept_write(to, write),
        }
    }

    pub(super) fn accept_write(&mut self, to: ReplyTo, write: WriteRequest) {
        if let Err(refusal) = self.check_write(&write) {
            cover!("stale or invalid write refused");
            return self.refuse(to, refusal);
        }
        if self.was_refused(&write) {
            cover!("no space: refused version refused again");
            let WriteRequest { volume, pg, version, pg_epoch, .. } = write;
            return self.refuse_no_space(to, volume, pg, version, pg_epoch);
        }
        let mut watermark = self.newer_watermark(&write);
        if write.role == Role::InSync {
            self.record_in_sync(write.pg, write.pg_epoch);
        }
        if let Role::Joining { join_at } = write.role {
            let Some(resync) = self.resyncs.get_mut(&write.pg) else {
                return self.refuse(to, Refusal::NoResync);
            };
            let is_same_join = resync.join_at == join_at;
            mutant!(JoinEpochUnchecked => let is_same_join = true);
            if !is_same_join {
                return self.refuse(to, Refusal::NoResync);
            }
            if !resync.accepts_live {
                return match resync.park(to, Request::Write(write)) {
                    Ok(()) => {}
                    Err(to) => self.refuse(to, Refusal::NoResync),
                };
            }
            resync.mark_written_live(write.layer, write.block, write.body.blocks());
            // A joiner that still holds leftovers must not mark them as settled (H7).
            let is_clean = resync.clean;
            mutant!(H7JoinerMovesWatermark => let is_clean = true);
            watermark = watermark.filter(|_| is_clean);
            if watermark.is_some() {
                cover!("joiner advances its watermark");
            }
        }
        self.submit_write(to, write, watermark);
    }

    fn submit_write(&mut self, to: ReplyTo, write: WriteRequest, watermark: Option<Version>) {
        self.chain_epochs.raise(write.volume, write.chain_epoch);
        let WriteRequest { volume, pg, layer, block, version, pg_epoch: stamp, role, body, .. } =
            write;
        self.raise_head(volume, version.head_epoch);
        self.cancel_audits_of_write(layer, block, body.blocks());
        let state = self.pgs.entry(pg).or_default();
        (state.seen, state.trust) = (state.seen.max(stamp), Trust::Current);
        let marks = self.marks.entry((pg, volume)).or_default();
        marks.newest = marks.newest.max(version);
        marks.watermark = marks.watermark.max(watermark.unwrap_or(Version::ZERO));
        let stays_refused = stays_refused(&body);
        let job = Job::Write { to, volume, pg, version, stamp, stays_refused };
        let op = StoreOp::Write { volume, pg, layer, block, version, stamp, watermark, body };
        mutant!(AckBeforeDurable => return self.ack_early(to, version, stamp, op));
        let key = self.submit(job, op);
        if matches!(role, Role::Joining { .. }) {
            self.resyncs.get_mut(&pg).expect("the resync accepted the write").live_open.insert(key);
        }
    }

    /// Implements the mutant `AckBeforeDurable`.
    fn ack_early(&mut self, to: ReplyTo, version: Version, pg_epoch: PgEpoch, op: StoreOp) {
        self.reply(to, Reply::Written { version, pg_epoch, free_blocks: self.free_blocks });
        self.submit(Job::Background, op);
    }

    /// Returns whether this write was already refused for lack of space under the same stamp.
    fn was_refused(&self, write: &WriteRequest) -> bool {
        mutant!(RefusedWriteAccepted => return false);
        if self.refused.is_empty() {
            return false;
        }
        let refused = self.refused.get(&(write.pg, write.volume));
        stays_refused(&write.body)
            && refused.is_some_and(|refused| refused.contains(write.version, write.pg_epoch))
    }

    fn check_write(&self, write: &WriteRequest) -> Result<(), Refusal> {
        self.check_fit(write.pg)?;
        self.check_head(write.volume, write.version.head_epoch)?;
        self.check_pg(write.pg, write.pg_epoch)?;
        if self.layers.get(&write.layer) != Some(&write.volume) {
            return Err(Refusal::Deleted);
        }
        if is_valid(write) { Ok(()) } else { Err(Refusal::BadBlock) }
    }

    fn newer_watermark(&self, write: &WriteRequest) -> Option<Version> {
        let current =
            self.marks.get(&(write.pg, write.volume)).map_or(Version::ZERO, |m| m.watermark);
        (write.watermark > current).then_some(write.watermark)
    }
}

/// Returns whether this body may be reported to a client as not written. Zeros count, because they can
/// hide the data of a lower layer.
fn stays_refused(body: &Body) -> bool {
    !matches!(body, Body::Clear { .. } | Body::Pass { .. })
}

/// Validates the sizes and checksums of a write, which is untrusted input from the network.
fn is_valid(write: &WriteRequest) -> bool {
    let blocks = write.body.blocks();
    if blocks == 0 || blocks > MESSAGE_BLOCKS_MAX {
        return false;
    }
    if write.block.checked_add(u64::from(blocks)).is_none() {
        return false;
    }
    is_valid_body(write.layer, write.block, &write.body)
}

pub(super) fn is_valid_body(layer: LayerId, block: u64, body: &Body) -> bool {
    let Body::Data { data, crcs, encoding } = body else { return true };
    let sum = |(i, bytes)| checksum::block_crc(layer, block + i as u64, bytes);
    *encoding == Encoding::PLAIN
        && data.len() == crcs.len() * BLOCK_BYTES
        && data.chunks_exact(BLOCK_BYTES).enumerate().map(sum).eq(crcs.iter().copied())
}
