//! The member's handlers for a head's reads: block ranges (rule 27), extent lists (rule
//! 33), and single entries during a takeover (rule 14).

use shoal_types::chain::{ChainQuery, ChainRequest};
use shoal_types::erasure::row_at;
use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::message::{CopyEntry, EntryInfo};
use shoal_types::{
    BlockState, HeadEpoch, LayerId, PgEpoch, PgId, PgView, Refusal, Reply, Request, StoreOp,
    Version, VolumeId, mutant,
};

use super::job::Job;
use super::repair::BlockAt;
use super::{ApprovedRead, Member, ReadLayers, ReplyTo};
use crate::cover::cover;

/// A range of consecutive blocks in one layer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) pg: PgId,
    pub(super) layer: LayerId,
    pub(super) block: u64,
    pub(super) blocks: u32,
}

impl Run {
    pub(super) fn is_valid(&self) -> bool {
        (1..=MESSAGE_BLOCKS_MAX).contains(&self.blocks)
            && self.block.checked_add(u64::from(self.blocks)).is_some()
    }
}

/// The number of chunks that are scanned for one page of extents.
pub(super) const PAGE_CHUNKS: u32 = 16_384;

/// The layer and the extent size of an `Extents` request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extents {
    pub(super) layer: LayerId,
    pub(super) blocks_per_extent: u32,
}

impl Extents {
    /// Builds the reply from a page of chunks. The list is complete once the page reaches another
    /// layer.
    pub(super) fn reply(&self, pending: &[CopyEntry], chunks: &[CopyEntry], more: bool) -> Reply {
        let own = pending.iter().chain(chunks).filter(|chunk| chunk.layer == self.layer);
        let extents = extents_of(own, self.blocks_per_extent);
        let last = chunks.last().filter(|chunk| more && chunk.layer == self.layer);
        Reply::Extents { extents, after: last.map(|chunk| (chunk.layer, chunk.block)) }
    }
}

/// Returns the extents of the blocks in `chunks`, without consecutive repetitions.
pub(super) fn extents_of<'a>(
    chunks: impl Iterator<Item = &'a CopyEntry>,
    blocks_per_extent: u32,
) -> Vec<u64> {
    let size = u64::from(blocks_per_extent.max(1));
    let bits = |mask: u32| (0..u64::from(u32::BITS)).filter(move |bit| mask >> bit & 1 == 1);
    let extents =
        |chunk: &'a CopyEntry| bits(chunk.mask).map(move |bit| (row_at(chunk.block) + bit) / size);
    let mut extents: Vec<u64> = chunks.flat_map(extents).collect();
    extents.dedup();
    extents
}

impl Member {
    pub(super) fn on_read(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        run: Run,
        head_epoch: HeadEpoch,
        pg_epoch: PgEpoch,
    ) {
        if let Err(refusal) = self.check_run(volume, run, (head_epoch, pg_epoch)) {
            return self.refuse(to, refusal);
        }
        let Run { pg, layer, block, blocks } = run;
        let overlay = self.overlay(pg, volume, block, blocks);
        if let Some(blocks) = overlay.covers(run) {
            return self.reply(to, Reply::Blocks { blocks });
        }
        let job = Job::Read {
            to,
            pg,
            layer,
            pg_epoch,
            multi_block: blocks > 1,
            first_block: block,
            overlay,
        };
        self.submit(job, StoreOp::Read { pg, layer, block, blocks });
    }

    /// Returns what the store has to read for a head's request, if this member would answer it with
    /// exactly those blocks. The caller may then read them without passing the request to the member.
    ///
    /// Returns `None` for other requests, for reads that would be refused, and for shards.
    pub fn approve_read<'a>(&self, request: &'a Request) -> Option<ApprovedRead<'a>> {
        let (volume, pg, layers, block, blocks) = match *request {
            Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch } => {
                self.check_read((volume, pg), layer, (head_epoch, pg_epoch)).ok()?;
                (volume, pg, ReadLayers::One(layer), block, blocks)
            }
            Request::Chain(
                ref chain @ ChainRequest { query: ChainQuery::Read { block, blocks }, .. },
            ) => {
                self.check_chain(chain).ok()?;
                (chain.volume, chain.pg, ReadLayers::Chain(&chain.layers), block, blocks)
            }
            _ => return None,
        };
        (!self.shards.contains_key(&pg)).then_some(ApprovedRead {
            volume,
            pg,
            layers,
            block,
            blocks,
        })
    }

    fn check_run(
        &self,
        volume: VolumeId,
        run: Run,
        epochs: (HeadEpoch, PgEpoch),
    ) -> Result<(), Refusal> {
        self.check_read((volume, run.pg), run.layer, epochs)?;
        if run.is_valid() { Ok(()) } else { Err(Refusal::NotFound) }
    }

    /// Checks that this member may serve a read under these epochs (rule 27).
    fn check_read(
        &self,
        (volume, pg): (VolumeId, PgId),
        layer: LayerId,
        (head_epoch, pg_epoch): (HeadEpoch, PgEpoch),
    ) -> Result<(), Refusal> {
        self.check_fit(pg)?;
        self.check_serves(volume, head_epoch)?;
        self.check_pg(pg, pg_epoch)?;
        self.check_in_sync(pg, pg_epoch)?;
        self.check_layer(volume, layer)
    }

    /// Lists the allocated extents (rule 33). These are the blocks that a full resync would copy,
    /// and they come from the in-memory index without reading any data.
    pub(super) fn on_extents(
        &mut self,
        to: ReplyTo,
        (volume, pg): (VolumeId, PgId),
        within: Extents,
        epochs: (HeadEpoch, PgEpoch),
        after: Option<(LayerId, u64)>,
    ) {
        if let Err(refusal) = self.check_read((volume, pg), within.layer, epochs) {
            return self.refuse(to, refusal);
        }
        let pending = self.pending_chunks(pg, after);
        let before_layer = || within.layer.0.checked_sub(1).map(|layer| (LayerId(layer), u64::MAX));
        let (since, after) = (PgEpoch::ZERO, after.or_else(before_layer));
        let op = StoreOp::Changed { pg, since, after, limit: PAGE_CHUNKS };
        self.submit(Job::Extents { to, within, pending }, op);
    }

    /// Refuses a read of a corrupt block. If the head's view is stale, the refusal names the newer
    /// epoch instead, because a member with a good replica may have become in sync since.
    pub(super) fn refuse_corrupt_read(&mut self, to: ReplyTo, pg: PgId, pg_epoch: PgEpoch) {
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        match view.map(|view| view.epoch).filter(|seen| *seen > pg_epoch) {
            Some(seen) => {
                cover!("corrupt block under a stale view");
                self.refuse(to, Refusal::StalePg { seen });
            }
            None => self.refuse(to, Refusal::BadBlock),
        }
    }

    /// Handles a corrupt block in a single-block read.
    ///
    /// A head that may have to declare the block lost needs its checksum, because no data could
    /// ever repair it otherwise. A head that has other replicas to try is refused at once, and does
    /// not wait for another disk access. Only a view as new as the head's shows which case applies.
    pub(super) fn describe_corrupt_block(&mut self, to: ReplyTo, at: BlockAt, pg_epoch: PgEpoch) {
        let BlockAt { pg, layer, block } = at;
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        let has_others = |view: &PgView| {
            view.shards.is_some() || (view.joining.is_none() && view.in_sync.len() > 1)
        };
        let needs_none =
            |view: &PgView| view.epoch > pg_epoch || (view.epoch == pg_epoch && has_others(view));
        if view.is_some_and(needs_none) {
            return self.refuse_corrupt_read(to, pg, pg_epoch);
        }
        self.submit(
            Job::DescribeCorrupt { to, pg, pg_epoch },
            StoreOp::Describe { pg, layer, block },
        );
    }

    pub(super) fn on_corrupt_block_described(
        &mut self,
        to: ReplyTo,
        pg: PgId,
        pg_epoch: PgEpoch,
        metadata: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        let blocks: Vec<BlockState> = metadata.into_iter().map(|(_, _, state)| state).collect();
        let is_lost = matches!(blocks[..], [BlockState::Lost { .. }]);
        if is_lost && view.is_some_and(|view| view.epoch > pg_epoch) {
            return self.refuse_corrupt_read(to, pg, pg_epoch);
        }
        self.reply(to, Reply::Blocks { blocks });
    }

    /// Checks that exactly this head epoch is installed, neither an older nor a newer one.
    pub(super) fn check_serves(
        &self,
        volume: VolumeId,
        head_epoch: HeadEpoch,
    ) -> Result<(), Refusal> {
        self.check_head(volume, head_epoch)?;
        let installed = self.head_epoch(volume);
        if installed == head_epoch { Ok(()) } else { Err(Refusal::NotInstalled { installed }) }
    }

    /// Refuses a read if this member is a joiner, or knows that it has left the in-sync set.
    pub(super) fn check_in_sync(&self, pg: PgId, pg_epoch: PgEpoch) -> Result<(), Refusal> {
        let Some(view) = self.pgs.get(&pg).and_then(|p| p.view.as_ref()) else { return Ok(()) };
        mutant!(JoinerServesReads => return Ok(()));
        if view.epoch < pg_epoch || view.is_in_sync(self.config.disk) {
            return Ok(());
        }
        if view.epoch > pg_epoch {
            return Err(Refusal::StalePg { seen: view.epoch });
        }
        Err(Refusal::NotMember)
    }

    fn check_layer(&self, volume: VolumeId, layer: LayerId) -> Result<(), Refusal> {
        if self.layers.get(&layer) == Some(&volume) { Ok(()) } else { Err(Refusal::Deleted) }
    }

    pub(super) fn on_read_entry(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        pg: PgId,
        head_epoch: HeadEpoch,
        entry: EntryInfo,
    ) {
        let checked = self
            .check_fit(pg)
            .and_then(|()| self.check_serves(volume, head_epoch))
            .and_then(|()| self.check_layer(volume, entry.layer));
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        let (layer, block) = (entry.layer, entry.block);
        let op = StoreOp::ReadVersioned { pg, layer, block, blocks: 1 };
        self.submit(Job::Entry { to, pg, entry }, op);
    }

    pub(super) fn on_entry_read(
        &mut self,
        to: ReplyTo,
        entry: EntryInfo,
        blocks: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        match blocks.into_iter().next() {
            Some((version, _, state)) if version == entry.version => {
                self.reply(to, Reply::Entry { state });
            }
            _ => {
                cover!("entry replaced before it was read");
                self.refuse(to, Refusal::NotFound);
            }
        }
    }
}
