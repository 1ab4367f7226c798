//! Reads in an erasure-coded PG. Heads see the pending shards in place of the committed ones, and other
//! members see both (rules E3 and E11).

use shoal_types::erasure::{AREA_BLOCKS, MESSAGE_ROWS_MAX, ShardRow};
use shoal_types::message::{CopyBlock, CopyEntry};
use shoal_types::{
    BlockState, LayerId, LayerSet, PgEpoch, PgId, Presence, Refusal, Reply, StoreError, StoreOp,
    StoreReply, Version, VolumeId, mutant,
};

use super::pending::{Overlay, PgShards};
use crate::member::job::{Job, refusal_of};
use crate::member::read::Run;
use crate::member::repair::BlockAt;
use crate::member::{Member, ReplyTo};

/// Another member's read, which waits for the committed shards.
#[derive(Clone, Debug)]
pub(in crate::member) struct ShardRead {
    to: ReplyTo,
    run: Run,
    watermark: Version,
    overlay: Overlay,
    is_for_resync: bool,
}

impl Overlay {
    /// Returns a row as a head reads it, if a pending write changes it.
    fn read(&self, layer: LayerId, row: u64) -> Option<BlockState> {
        self.get(layer, row)
            .map(|state| if state == BlockState::Pass { BlockState::Absent } else { state })
    }

    /// Returns the content of a run if pending writes supply all of it.
    pub(in crate::member) fn covers(&self, run: Run) -> Option<Vec<BlockState>> {
        (run.block..).take(run.blocks as usize).map(|row| self.read(run.layer, row)).collect()
    }

    /// Replaces the committed shards of the rows from `first` on.
    pub(in crate::member) fn apply(&self, layer: LayerId, first: u64, blocks: &mut [BlockState]) {
        for (row, state) in (first..).zip(blocks) {
            self.read(layer, row).into_iter().for_each(|pending| *state = pending);
        }
    }

    /// Corrects the layers to which the store has resolved the rows from `first` on.
    ///
    /// Returns a layer that a pending write frees, if some row was resolved to it. The caller must then
    /// resolve those rows again below that layer.
    pub(in crate::member) fn resolve(
        &self,
        layers: &LayerSet,
        first: u64,
        found: &mut [(LayerId, Presence)],
    ) -> Option<LayerId> {
        let mut freed = None;
        for (row, found) in (first..).zip(found) {
            for layer in self.layers(row).filter(|layer| layers.contains(*layer)) {
                match self.get(layer, row).filter(|_| layer >= found.0) {
                    Some(BlockState::Zero) => *found = (layer, Presence::Zero),
                    Some(BlockState::Data { .. } | BlockState::Lost { .. }) => {
                        *found = (layer, Presence::Data)
                    }
                    _ => {}
                }
            }
            if self.get(found.0, row) == Some(BlockState::Pass) {
                freed = freed.max(Some(found.0));
            }
        }
        freed
    }
}

impl Member {
    pub(in crate::member) fn overlay(
        &self,
        pg: PgId,
        volume: VolumeId,
        row: u64,
        rows: u32,
    ) -> Overlay {
        self.shards.get(&pg).map(|shards| shards.overlay(volume, row, rows)).unwrap_or_default()
    }

    /// Returns the rows of the pending writes, for the first page of a list.
    pub(in crate::member) fn pending_chunks(
        &self,
        pg: PgId,
        after: Option<(LayerId, u64)>,
    ) -> Vec<CopyEntry> {
        self.shards.get(&pg).filter(|_| after.is_none()).map(PgShards::chunks).unwrap_or_default()
    }

    pub(in crate::member) fn on_read_shards(&mut self, to: ReplyTo, join_at: PgEpoch, run: Run) {
        let Run { pg, layer, block, blocks } = run;
        let volume = match self.check_shard_read(join_at, run) {
            Ok(volume) => volume,
            Err(refusal) => return self.refuse(to, refusal),
        };
        let (watermark, overlay) =
            (self.shard_watermark(pg, volume), self.overlay(pg, volume, block, blocks));
        let read =
            ShardRead { to, run, watermark, overlay, is_for_resync: join_at != PgEpoch::ZERO };
        let op = match blocks {
            1 => StoreOp::Describe { pg, layer, block },
            _ => StoreOp::ReadVersioned { pg, layer, block, blocks },
        };
        self.submit(Job::ReadShards(Box::new(read)), op);
    }

    fn check_shard_read(&self, join_at: PgEpoch, run: Run) -> Result<VolumeId, Refusal> {
        self.check_source(run.pg, join_at)?;
        if join_at != PgEpoch::ZERO {
            // A later watermark may pass writes that some source of this resync never received.
            self.check_pg(run.pg, join_at)?;
        }
        let is_valid = (1..=MESSAGE_ROWS_MAX).contains(&run.blocks) && run.block < AREA_BLOCKS / 2;
        self.shards.get(&run.pg).filter(|_| is_valid).ok_or(Refusal::NotFound)?;
        self.layers.get(&run.layer).copied().ok_or(Refusal::Deleted)
    }

    pub(in crate::member) fn on_shards_read(
        &mut self,
        read: ShardRead,
        result: Result<StoreReply, StoreError>,
    ) {
        let ShardRead { to, run: Run { pg, layer, block: first, .. }, watermark, overlay, .. } =
            read;
        let found = match result {
            Ok(StoreReply::Versioned(found)) => found,
            Ok(reply) => panic!("unexpected store reply to a read of shards: {reply:?}"),
            Err(error) => return self.refuse(to, refusal_of(error)),
        };
        // A read for a repair starts none, or two members would query each other forever.
        if read.is_for_resync && matches!(found[..], [(_, _, BlockState::Lost { .. })]) {
            self.start_repair(BlockAt { pg, layer, block: first }, None);
        }
        let row = |(row, (version, stamp, state))| {
            let pending = overlay.uncommitted(layer, row);
            mutant!(PendingHiddenFromJoiner => let pending = None);
            ShardRow { committed: CopyBlock { version, stamp, state }, pending }
        };
        self.reply(to, Reply::Shards { watermark, rows: (first..).zip(found).map(row).collect() });
    }
}
