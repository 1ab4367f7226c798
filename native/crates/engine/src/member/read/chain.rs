//! The member's handlers for queries through a chain of layers (`docs/internals/snapshots.md`, rules
//! S1 and S8).
//!
//! The store first resolves each block to its layer, from memory. The member then reads each run
//! from its layer. It checks the request again before it replies, because a snapshot may have been
//! deleted and overwritten in between.

use shoal_types::chain::{Access, ChainQuery, ChainRequest};
use shoal_types::message::CopyEntry;
use shoal_types::{
    BlockState, LayerId, PgEpoch, Presence, Refusal, Reply, StoreError, StoreOp, StoreReply,
    Version, mutant,
};

use super::{PAGE_CHUNKS, cursor_before, extents_of};
use crate::common::{Key, Slab};
use crate::cover::cover;
use crate::member::ReplyTo;
use crate::member::blocks::{Run, is_valid_range};
use crate::member::integrity::Disputes;
use crate::member::job::{Job, RequestStep, StoreResult};
use crate::member::outbox::Outbox;
use crate::member::state::shards::Overlay;
use crate::member::state::{Replica, Replicas, Volumes};

/// The layer that supplies each block of a range, and what it holds there.
type Resolution = Vec<(LayerId, Presence)>;

/// A query that waits for the store to resolve or to list blocks.
#[derive(Clone, Debug)]
pub struct ChainLookup {
    request: ChainRequest,
    /// The uncommitted erasure-coded shards in the queried range, which take precedence over what
    /// the store returns.
    overlay: Overlay,
    /// The rows of all uncommitted erasure-coded shards, which are added to the first page of a
    /// list of extents.
    pending: Vec<CopyEntry>,
    /// Set if an uncommitted write frees some rows of a layer: that layer, and the first result of
    /// the lookup, in which those rows still came from it.
    freed: Option<(LayerId, Resolution)>,
}

/// The reads through several layers that are in progress. Each is split into runs of blocks, which
/// are read from the layer that holds them.
#[derive(Clone, Debug, Default)]
pub struct ChainReads {
    reads: Slab<ChainRead>,
}

#[derive(Clone, Debug)]
struct ChainRead {
    to: ReplyTo,
    request: ChainRequest,
    first_block: u64,
    blocks: Vec<(LayerId, BlockState)>,
    open_runs: u32,
    error: Option<StoreError>,
}

/// The part of a chain read that one layer supplies.
#[derive(Clone, Debug)]
pub struct ChainRun {
    read: Key,
    run: Run,
}

impl ChainRun {
    pub fn run(&self) -> Run {
        self.run
    }
}

impl ChainReads {
    /// Validates a head's query through several layers, and asks the store which layer holds each
    /// block, or which chunks are allocated.
    pub fn start(
        to: ReplyTo,
        request: ChainRequest,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) -> Result<(), Refusal> {
        let replica = check(&request, replicas, volumes)?;
        let ChainRequest { volume, pg, .. } = request;
        let mut lookup =
            ChainLookup { request, overlay: Overlay::default(), pending: Vec::new(), freed: None };
        let layers = &lookup.request.layers;
        let op = match lookup.request.query {
            ChainQuery::Read { block, blocks } | ChainQuery::Allocation { block, blocks } => {
                if !is_valid_range(block, blocks) {
                    return Err(Refusal::NotFound);
                }
                lookup.overlay = replica.overlay(volume, block, blocks);
                StoreOp::Resolve { volume, pg, layers: layers.clone(), block, blocks }
            }
            ChainQuery::Extents { after, .. } => {
                lookup.pending = replica.pending_chunks(after);
                let after = after.or(layers.lowest().and_then(cursor_before));
                let above = vec![(volume, Version::ZERO)];
                StoreOp::Recent { pg, until: PgEpoch(u32::MAX), above, after, limit: PAGE_CHUNKS }
            }
        };
        outbox.submit_for(to, RequestStep::Chain(Box::new(lookup)), op);
        Ok(())
    }

    /// Continues a query once the layer of each block is known. It answers a block
    /// status query, or reads the data from those layers.
    pub fn on_resolved(
        &mut self,
        to: ReplyTo,
        lookup: ChainLookup,
        mut found: Resolution,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) -> Result<(), Refusal> {
        let ChainLookup { request, overlay, .. } = lookup;
        let ChainQuery::Read { block: first_block, .. } = request.query else {
            check(&request, replicas, volumes)?;
            let blocks = found.into_iter().map(|(_, presence)| presence).collect();
            outbox.reply(to, Reply::Allocation { blocks });
            return Ok(());
        };
        let mut blocks = Vec::with_capacity(found.len());
        for (row, (layer, presence)) in (first_block..).zip(&mut found) {
            let state = match overlay.get(*layer, row) {
                Some(pending) => {
                    // The store has nothing to read for this row.
                    *presence = Presence::Absent;
                    pending
                }
                None if *presence == Presence::Zero => BlockState::Zero,
                None => BlockState::Absent,
            };
            blocks.push((*layer, state));
        }
        let runs = || found.chunk_by(|a, b| a == b);
        let open_runs = runs().filter(|run| run[0].1 == Presence::Data).count() as u32;
        let pg = request.pg;
        let read = ChainRead { to, request, first_block, blocks, open_runs, error: None };
        if open_runs == 0 {
            read.finish(replicas, volumes, outbox);
            return Ok(());
        }
        let read = self.reads.insert(read);
        let mut block = first_block;
        for run in runs() {
            let (layer, presence) = run[0];
            let blocks = run.len() as u32;
            if presence == Presence::Data {
                let part = ChainRun { read, run: Run { pg, layer, block, blocks } };
                outbox.submit(Job::ChainRun(part), StoreOp::Read { pg, layer, block, blocks });
            }
            block += u64::from(blocks);
        }
        Ok(())
    }

    /// Records the blocks that were read from one layer, as part of a read through several layers.
    /// A corrupt block is never replaced by that of a lower layer.
    pub fn on_run_read(
        &mut self,
        part: ChainRun,
        result: StoreResult,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) {
        let read = self.reads.get_mut(part.read).expect("a read outlives its runs");
        read.open_runs -= 1;
        match result {
            // A merge has moved a block since it was resolved.
            Ok(StoreReply::Blocks(states)) if states.contains(&BlockState::Absent) => {
                read.error = Some(StoreError::NoLayer);
            }
            Ok(StoreReply::Blocks(states)) => {
                assert_eq!(states.len(), part.run.blocks as usize, "the store reads a whole run");
                let offset = (part.run.block - read.first_block) as usize;
                for ((_, slot), state) in read.blocks[offset..].iter_mut().zip(states) {
                    *slot = state;
                }
            }
            Ok(reply) => panic!("unexpected store reply to {part:?}: {reply:?}"),
            Err(error) => {
                let kept = Some(error);
                mutant!(BadFallsThrough => let kept = read.error);
                read.error = kept;
            }
        }
        if read.open_runs == 0 {
            self.reads.remove(part.read).expect("found above").finish(replicas, volumes, outbox);
        }
    }
}

impl ChainRead {
    fn finish(self, replicas: &Replicas, volumes: &Volumes, outbox: &mut Outbox) {
        let reply = match (check(&self.request, replicas, volumes), self.error) {
            (Err(refusal), _) => Reply::Refused(refusal),
            (Ok(_), None) => Reply::ChainBlocks { blocks: self.blocks },
            (Ok(replica), Some(StoreError::BadBlock { .. })) => {
                Reply::Refused(replica.corrupt_read_refusal(self.request.pg_epoch))
            }
            (Ok(_), Some(_)) => Reply::Refused(Refusal::NotFound),
        };
        outbox.reply(self.to, reply);
    }
}

impl ChainLookup {
    /// Refuses a query about a disputed block, unless a higher layer covers that (rule 63). This
    /// replica may lack the block, so that `found` names a lower layer.
    pub fn check_undisputed(
        &self,
        found: &Resolution,
        disputes: &Disputes,
        replicas: &Replicas,
    ) -> Result<(), Refusal> {
        mutant!(DisputeIgnoredInChain => return Ok(()));
        let ChainRequest { pg, pg_epoch, layers, query, .. } = &self.request;
        let (ChainQuery::Read { block: first, .. } | ChainQuery::Allocation { block: first, .. }) =
            *query
        else {
            unreachable!("only these queries resolve blocks")
        };
        let is_withheld = |(block, &(holder, presence)): (u64, &(LayerId, Presence))| {
            let disputed = disputes.highest_layer(block, |layer| layers.contains(layer));
            disputed.is_some_and(|layer| presence == Presence::Absent || holder <= layer)
        };
        if !disputes.is_empty() && (first..).zip(found).any(is_withheld) {
            return Err(replicas.get(*pg).corrupt_read_refusal(*pg_epoch));
        }
        Ok(())
    }

    /// Builds the reply to a query for extents from a page of chunks.
    pub fn list_extents(
        &self,
        chunks: &[CopyEntry],
        more: bool,
        replicas: &Replicas,
        volumes: &Volumes,
    ) -> Result<Reply, Refusal> {
        let request = &self.request;
        let ChainQuery::Extents { blocks_per_extent, .. } = request.query else {
            unreachable!("only this query lists chunks")
        };
        check(request, replicas, volumes)?;
        let pending = self.pending.iter().filter(|chunk| chunk.volume == request.volume);
        let selected = pending.chain(chunks).filter(|chunk| request.layers.contains(chunk.layer));
        let mut extents = extents_of(selected, blocks_per_extent);
        extents.sort_unstable();
        extents.dedup();
        let last = chunks.last().filter(|c| more && Some(c.layer) <= request.layers.highest());
        Ok(Reply::Extents { extents, after: last.map(|chunk| (chunk.layer, chunk.block)) })
    }

    /// Corrects the store's answer about which layer holds each row, using the uncommitted
    /// erasure-coded writes. If those free some rows, it keeps the result and returns the operation
    /// that looks the range up again, below the freed layer.
    pub fn apply_pending(&mut self, found: &mut Resolution) -> Option<StoreOp> {
        let ChainRequest { volume, pg, .. } = self.request;
        let (ChainQuery::Read { block, blocks } | ChainQuery::Allocation { block, blocks }) =
            self.request.query
        else {
            unreachable!("only these queries resolve blocks")
        };
        assert_eq!(found.len(), blocks as usize, "the store resolves every block");
        if let Some((freed, earlier)) = self.freed.take() {
            for (row, (below, above)) in (block..).zip(found.iter_mut().zip(earlier)) {
                let is_freed =
                    above.0 == freed && self.overlay.get(freed, row) == Some(BlockState::Pass);
                if !is_freed {
                    *below = above;
                }
            }
        }
        let freed = self.overlay.resolve(&self.request.layers, block, found)?;
        cover!("shards: read below a freed row");
        let layers = self.request.layers.up_to(LayerId(freed.0 - 1));
        self.freed = Some((freed, std::mem::take(found)));
        Some(StoreOp::Resolve { volume, pg, layers, block, blocks })
    }
}

/// Returns the replica if it may serve the query now.
pub(super) fn check<'a>(
    request: &ChainRequest,
    replicas: &'a Replicas,
    volumes: &Volumes,
) -> Result<&'a Replica, Refusal> {
    let ChainRequest { volume, pg, pg_epoch, .. } = *request;
    let replica = replicas.fit(pg)?;
    match request.access {
        Access::Head(head_epoch) => {
            volumes.check_installed(volume, head_epoch)?;
            // A head that was rolled back or deleted must not see what lay beneath its top.
            if request.layers.highest().is_some_and(|top| volumes.is_layer_deleted(top)) {
                return Err(Refusal::Deleted);
            }
        }
        Access::Snapshot(epoch) | Access::Descendant { epoch, .. }
            if volumes.chain_epochs().admits(volume, epoch) => {}
        Access::Snapshot(_) | Access::Descendant { .. } => {
            cover!("stale chain refused");
            return Err(Refusal::StaleChain);
        }
    }
    replica.check_epoch(pg_epoch)?;
    replica.check_in_sync(pg_epoch)?;
    Ok(replica)
}
