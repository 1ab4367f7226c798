//! The member's read path: a head's reads of blocks (rule 27) and of extent lists (rule 33).
//!
//! Each request is a value that `start` checks and submits to the store, and that builds its reply
//! from the store's result. `chain` does the same for reads through several layers.

mod chain;
mod shards;

use shoal_types::chain::{ChainQuery, ChainRequest};
use shoal_types::erasure::row_at;
use shoal_types::message::CopyEntry;
use shoal_types::{
    BlockState, HeadEpoch, LayerId, PgEpoch, PgId, PgView, Refusal, Reply, Request, StoreOp,
    VolumeId, mutant,
};

pub use chain::{ChainLookup, ChainReads, ChainRun};
pub use shards::ShardRead;

use super::blocks::{Cursor, Run, VersionedBlocks, is_valid_range};
use super::integrity::Disputes;
use super::job::RequestStep;
use super::outbox::Outbox;
use super::state::shards::Overlay;
use super::state::{Replica, Replicas, Volumes};
use super::{ApprovedRead, ReadLayers, ReplyTo};

/// The number of chunks that are scanned for one page of extents. A head lists all PGs at once, and the
/// store holds an unfinished page of each, outside its budget.
const PAGE_CHUNKS: u32 = 1024;

/// The layer that a head reads, and the epochs under which it does.
#[derive(Clone, Copy, Debug)]
pub struct ReadAccess {
    pub volume: VolumeId,
    pub pg: PgId,
    pub layer: LayerId,
    pub head_epoch: HeadEpoch,
    pub pg_epoch: PgEpoch,
}

impl ReadAccess {
    /// Returns the replica if it may serve a read under these epochs (rule 27).
    fn check<'a>(&self, replicas: &'a Replicas, volumes: &Volumes) -> Result<&'a Replica, Refusal> {
        let replica = replicas.fit(self.pg)?;
        volumes.check_installed(self.volume, self.head_epoch)?;
        replica.check_epoch(self.pg_epoch)?;
        replica.check_in_sync(self.pg_epoch)?;
        volumes.check_layer(self.volume, self.layer)?;
        Ok(replica)
    }

    /// Refuses a read that includes a disputed block, as if that were corrupt (rule 63).
    pub fn check_undisputed(
        &self,
        first: u64,
        blocks: u32,
        disputes: &Disputes,
        replicas: &Replicas,
        volumes: &Volumes,
    ) -> Result<(), Refusal> {
        if disputes.is_empty() || !is_valid_range(first, blocks) {
            return Ok(());
        }
        if (first..first + u64::from(blocks)).any(|block| disputes.withholds(self.layer, block)) {
            return Err(self.check(replicas, volumes)?.corrupt_read_refusal(self.pg_epoch));
        }
        Ok(())
    }
}

/// A head's read of blocks in one layer.
#[derive(Clone, Debug)]
pub struct BlockRead {
    run: Run,
    pg_epoch: PgEpoch,
    overlay: Overlay,
}

impl BlockRead {
    pub fn start(
        to: ReplyTo,
        access: ReadAccess,
        block: u64,
        blocks: u32,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) -> Result<(), Refusal> {
        let replica = access.check(replicas, volumes)?;
        if !is_valid_range(block, blocks) {
            return Err(Refusal::NotFound);
        }
        let ReadAccess { volume, pg, layer, pg_epoch, .. } = access;
        let run = Run { pg, layer, block, blocks };
        let overlay = replica.overlay(volume, block, blocks);
        if let Some(blocks) = overlay.covers(run) {
            outbox.reply(to, Reply::Blocks { blocks });
        } else {
            let step = RequestStep::Read(Self { run, pg_epoch, overlay });
            outbox.submit_for(to, step, StoreOp::Read { pg, layer, block, blocks });
        }
        Ok(())
    }

    pub fn run(&self) -> Run {
        self.run
    }

    pub fn reply(self, mut blocks: Vec<BlockState>) -> Reply {
        self.overlay.apply(self.run.layer, self.run.block, &mut blocks);
        Reply::Blocks { blocks }
    }

    /// Handles a read that has found `block` corrupt.
    ///
    /// A head that may have to declare a single block lost needs its checksum, because no data
    /// could ever repair it otherwise. A head that has other replicas to try is refused at once, and
    /// does not wait for another disk access. Only a view as new as the head's shows which case
    /// applies.
    pub fn on_corrupt(
        self,
        to: ReplyTo,
        block: u64,
        replicas: &Replicas,
        outbox: &mut Outbox,
    ) -> Result<(), Refusal> {
        let Self { run: Run { pg, layer, blocks, .. }, pg_epoch, .. } = self;
        let replica = replicas.get(pg);
        let has_others = |view: &PgView| {
            view.shards.is_some() || (view.joining.is_none() && view.in_sync.len() > 1)
        };
        let needs_no_checksum =
            |view: &PgView| view.epoch > pg_epoch || (view.epoch == pg_epoch && has_others(view));
        if blocks > 1 || replica.view().is_some_and(needs_no_checksum) {
            return Err(replica.corrupt_read_refusal(pg_epoch));
        }
        let op = StoreOp::Describe { pg, layer, block };
        outbox.submit_for(to, RequestStep::DescribeCorrupt(self), op);
        Ok(())
    }

    /// Builds the reply from the metadata of the corrupt block.
    pub fn describe(
        self,
        metadata: VersionedBlocks,
        replicas: &Replicas,
    ) -> Result<Reply, Refusal> {
        let replica = replicas.get(self.run.pg);
        let blocks: Vec<BlockState> = metadata.into_iter().map(|(_, _, state)| state).collect();
        let is_lost = matches!(blocks[..], [BlockState::Lost { .. }]);
        if is_lost && replica.view_epoch() > self.pg_epoch {
            return Err(replica.corrupt_read_refusal(self.pg_epoch));
        }
        Ok(Reply::Blocks { blocks })
    }
}

/// One page of the allocated extents of a layer (rule 33). These are the blocks that a full resync
/// would copy, and they come from the in-memory index without reading any data.
#[derive(Clone, Debug)]
pub struct ExtentList {
    layer: LayerId,
    blocks_per_extent: u32,
    pending: Vec<CopyEntry>,
}

impl ExtentList {
    pub fn start(
        to: ReplyTo,
        access: ReadAccess,
        blocks_per_extent: u32,
        after: Cursor,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) -> Result<(), Refusal> {
        let ReadAccess { pg, layer, .. } = access;
        let pending = access.check(replicas, volumes)?.pending_chunks(after);
        let after = after.or(cursor_before(layer));
        let op = StoreOp::Changed { pg, since: PgEpoch::ZERO, after, limit: PAGE_CHUNKS };
        outbox.submit_for(to, RequestStep::Extents(Self { layer, blocks_per_extent, pending }), op);
        Ok(())
    }

    /// Builds the reply from a page of chunks. The list is complete once the page reaches another
    /// layer.
    pub fn reply(&self, chunks: &[CopyEntry], more: bool) -> Reply {
        let own = self.pending.iter().chain(chunks).filter(|chunk| chunk.layer == self.layer);
        let extents = extents_of(own, self.blocks_per_extent);
        let last = chunks.last().filter(|chunk| more && chunk.layer == self.layer);
        Reply::Extents { extents, after: last.map(|chunk| (chunk.layer, chunk.block)) }
    }
}

/// Implements [`Member::approve_read`](super::Member::approve_read).
pub fn approve<'a>(
    request: &'a Request,
    replicas: &Replicas,
    volumes: &Volumes,
) -> Option<ApprovedRead<'a>> {
    let (replica, read) = match *request {
        Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch } => {
            let access = ReadAccess { volume, pg, layer, head_epoch, pg_epoch };
            let read = ApprovedRead { volume, pg, layers: ReadLayers::One(layer), block, blocks };
            (access.check(replicas, volumes).ok()?, read)
        }
        Request::Chain(
            ref request @ ChainRequest { query: ChainQuery::Read { block, blocks }, .. },
        ) => {
            let ChainRequest { volume, pg, .. } = *request;
            let layers = ReadLayers::Chain(&request.layers);
            let read = ApprovedRead { volume, pg, layers, block, blocks };
            (chain::check(request, replicas, volumes).ok()?, read)
        }
        _ => return None,
    };
    mutant!(DirectReadSkipsPending => return Some(read));
    // The store alone does not know what a pending shard replaces (rule E3).
    replica.overlay(read.volume, read.block, read.blocks).is_empty().then_some(read)
}

/// Returns the cursor from which a list starts with `layer`.
fn cursor_before(layer: LayerId) -> Cursor {
    layer.0.checked_sub(1).map(|below| (LayerId(below), u64::MAX))
}

/// Returns the extents of the blocks in `chunks`, without consecutive repetitions.
fn extents_of<'a>(chunks: impl Iterator<Item = &'a CopyEntry>, blocks_per_extent: u32) -> Vec<u64> {
    let size = u64::from(blocks_per_extent.max(1));
    let bits = |mask: u32| (0..u64::from(u32::BITS)).filter(move |bit| mask >> bit & 1 == 1);
    let extents =
        |chunk: &'a CopyEntry| bits(chunk.mask).map(move |bit| (row_at(chunk.block) + bit) / size);
    let mut extents: Vec<u64> = chunks.flat_map(extents).collect();
    extents.dedup();
    extents
}
