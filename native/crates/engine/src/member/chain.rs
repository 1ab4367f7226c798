//! The member's handlers for queries through a chain of layers (`docs/internals/snapshots.md`, rules
//! S1 and S8).
//!
//! The store first resolves each block to its layer, from memory. The member then reads each run
//! from its layer. It checks the request again before it replies, because a snapshot may have been
//! deleted and overwritten in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_types::chain::{Access, ChainQuery, ChainRequest};
use shoal_types::message::CopyEntry;
use shoal_types::{
    BlockState, ChainEpoch, LayerId, PgEpoch, Presence, Refusal, Reply, StoreError, StoreOp,
    Version, VolumeId, mutant,
};

use super::job::Job;
use super::read::{PAGE_CHUNKS, Run, extents_of};
use super::repair::BlockAt;
use super::shards::Overlay;
use super::{Member, ReplyTo};
use crate::common::{FastMap, Key};
use crate::cover::cover;

/// What a member must know about all volumes of one cluster state, before it drops any layer that
/// this state has dropped, and before its first view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeChains {
    /// The highest volume ID that was assigned. A lower ID that is not listed was deleted.
    pub newest: VolumeId,
    /// The chain epoch and the root layer of each volume that has layers.
    pub volumes: ChainTable,
}

/// The chain epoch and the root layer of a volume.
type ChainRow = (ChainEpoch, LayerId);

/// The chain epoch and the root layer by volume. Clones share the pages that neither has changed,
/// so that a new version for the stores does not copy the rows of all volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainTable {
    pages: BTreeMap<u64, Arc<BTreeMap<VolumeId, ChainRow>>>,
}

impl ChainTable {
    /// The number of consecutive volume IDs in a page.
    const PAGE_VOLUMES: u64 = 256;

    /// Replaces or removes the row of a volume.
    pub fn set(&mut self, volume: VolumeId, row: Option<ChainRow>) {
        let number = volume.0 / Self::PAGE_VOLUMES;
        let page = Arc::make_mut(self.pages.entry(number).or_default());
        match row {
            Some(row) => page.insert(volume, row),
            None => page.remove(&volume),
        };
        if page.is_empty() {
            self.pages.remove(&number);
        }
    }

    fn get(&self, volume: &VolumeId) -> Option<&ChainRow> {
        self.pages.get(&(volume.0 / Self::PAGE_VOLUMES))?.get(volume)
    }
}

impl FromIterator<(VolumeId, ChainRow)> for ChainTable {
    fn from_iter<I: IntoIterator<Item = (VolumeId, ChainRow)>>(rows: I) -> Self {
        let mut table = Self::default();
        rows.into_iter().for_each(|(volume, row)| table.set(volume, Some(row)));
        table
    }
}

/// The newest chain epochs that a member knows. They need not be durable: a member serves no
/// snapshot until it has received those of a current cluster state.
#[derive(Clone, Debug, Default)]
pub(super) struct ChainEpochs {
    from_cluster: Option<Arc<VolumeChains>>,
    /// The epochs that writes have delivered ahead of the cluster state.
    from_writes: FastMap<VolumeId, ChainEpoch>,
}

impl ChainEpochs {
    pub(super) fn update(&mut self, chains: Arc<VolumeChains>) {
        self.from_cluster = Some(chains);
        let mut from_writes = std::mem::take(&mut self.from_writes);
        from_writes.retain(|volume, epoch| self.committed(*volume).is_some_and(|at| at < *epoch));
        self.from_writes = from_writes;
    }

    pub(super) fn raise(&mut self, volume: VolumeId, epoch: ChainEpoch) {
        if epoch != ChainEpoch::ZERO {
            let known = self.from_writes.entry(volume).or_default();
            *known = epoch.max(*known);
        }
    }

    /// Returns the root layer of a volume that is not deleted.
    pub(super) fn root(&self, volume: VolumeId) -> Option<LayerId> {
        self.from_cluster.as_ref()?.volumes.get(&volume).map(|(_, root)| *root)
    }

    /// Returns whether the cluster state shows that the volume was deleted.
    pub(super) fn is_deleted(&self, volume: VolumeId) -> bool {
        self.from_cluster.is_some() && self.committed(volume).is_none()
    }

    /// Returns `None` if the volume was deleted, or if no cluster state has arrived.
    fn committed(&self, volume: VolumeId) -> Option<ChainEpoch> {
        let chains = self.from_cluster.as_ref()?;
        let listed = chains.volumes.get(&volume).map(|(epoch, _)| *epoch);
        listed.or((volume > chains.newest).then_some(ChainEpoch::ZERO))
    }

    fn admits(&self, volume: VolumeId, epoch: ChainEpoch) -> bool {
        mutant!(DeletedSnapshotServed => return true);
        self.committed(volume).is_some_and(|committed| epoch >= committed)
            && self.from_writes.get(&volume).is_none_or(|newest| epoch >= *newest)
    }
}

/// A query that waits for the store to resolve or to list blocks.
#[derive(Clone, Debug)]
pub(super) struct ChainQueryState {
    request: ChainRequest,
    /// The pending shards in the range of a read or of a block status.
    overlay: Overlay,
    /// The rows of all pending shards, for the first page of a list.
    pending: Vec<CopyEntry>,
    /// A layer that a pending write frees, and the result in which some rows were resolved to it.
    freed: Option<(LayerId, Vec<(LayerId, Presence)>)>,
}

/// A read whose runs are being fetched from their layers.
#[derive(Clone, Debug)]
pub(super) struct ChainRead {
    to: ReplyTo,
    request: ChainRequest,
    first_block: u64,
    blocks: Vec<(LayerId, BlockState)>,
    open_runs: u32,
    error: Option<StoreError>,
}

impl Member {
    pub(super) fn on_chain_request(&mut self, to: ReplyTo, request: ChainRequest) {
        if let Err(refusal) = self.check_chain(&request) {
            return self.refuse(to, refusal);
        }
        let ChainRequest { volume, pg, .. } = request;
        let (mut overlay, mut pending) = Default::default();
        let op = match request.query {
            ChainQuery::Read { block, blocks } | ChainQuery::Allocation { block, blocks } => {
                if !(Run { pg, layer: LayerId::default(), block, blocks }).is_valid() {
                    return self.refuse(to, Refusal::NotFound);
                }
                overlay = self.overlay(pg, volume, block, blocks);
                StoreOp::Resolve { volume, pg, layers: request.layers.clone(), block, blocks }
            }
            ChainQuery::Extents { after, .. } => {
                pending = self.pending_chunks(pg, after);
                let below = request.layers.lowest().and_then(|layer| layer.0.checked_sub(1));
                let after = after.or(below.map(|layer| (LayerId(layer), u64::MAX)));
                let (until, above) = (PgEpoch(u32::MAX), vec![(volume, Version::ZERO)]);
                StoreOp::Recent { pg, until, above, after, limit: PAGE_CHUNKS }
            }
        };
        let query = Box::new(ChainQueryState { request, overlay, pending, freed: None });
        self.submit(Job::Chain { to, query }, op);
    }

    pub(super) fn check_chain(&self, request: &ChainRequest) -> Result<(), Refusal> {
        let ChainRequest { volume, pg, pg_epoch, .. } = *request;
        self.check_fit(pg)?;
        match request.access {
            Access::Head(head_epoch) => {
                self.check_serves(volume, head_epoch)?;
                // A head that was rolled back or deleted must not see what lay beneath its top.
                if request.layers.highest().is_some_and(|top| self.deleted_layers.contains(top)) {
                    return Err(Refusal::Deleted);
                }
            }
            Access::Snapshot(epoch) if self.chain_epochs.admits(volume, epoch) => {}
            Access::Snapshot(_) => {
                cover!("stale chain refused");
                return Err(Refusal::StaleChain);
            }
        }
        self.check_pg(pg, pg_epoch)?;
        self.check_in_sync(pg, pg_epoch)
    }

    fn reply_if_current(&mut self, to: ReplyTo, request: &ChainRequest, reply: Reply) {
        let reply = self.check_chain(request).map_or_else(Reply::Refused, |()| reply);
        self.reply(to, reply);
    }

    pub(super) fn on_chain_listed(
        &mut self,
        to: ReplyTo,
        query: &ChainQueryState,
        chunks: &[CopyEntry],
        more: bool,
    ) {
        let request = &query.request;
        let ChainQuery::Extents { blocks_per_extent, .. } = request.query else {
            unreachable!("only this query lists chunks")
        };
        let pending = query.pending.iter().filter(|chunk| chunk.volume == request.volume);
        let selected = pending.chain(chunks).filter(|chunk| request.layers.contains(chunk.layer));
        let mut extents = extents_of(selected, blocks_per_extent);
        extents.sort_unstable();
        extents.dedup();
        let last = chunks.last().filter(|c| more && Some(c.layer) <= request.layers.highest());
        let after = last.map(|chunk| (chunk.layer, chunk.block));
        self.reply_if_current(to, request, Reply::Extents { extents, after });
    }

    /// Applies the pending shards to the store's result, and resolves the rows again that they free.
    pub(super) fn on_chain_resolved(
        &mut self,
        to: ReplyTo,
        mut query: ChainQueryState,
        mut found: Vec<(LayerId, Presence)>,
    ) {
        let ChainRequest {
            volume,
            pg,
            query: ChainQuery::Read { block, blocks } | ChainQuery::Allocation { block, blocks },
            ..
        } = query.request
        else {
            unreachable!("only these queries resolve blocks")
        };
        if let Some((freed, above)) = query.freed.take() {
            let is_freed = |row: u64, layer| {
                layer == freed && query.overlay.get(freed, row) == Some(BlockState::Pass)
            };
            let kept = (block..)
                .zip(found.iter_mut().zip(above))
                .filter(|(row, (_, above))| !is_freed(*row, above.0));
            kept.for_each(|(_, (at, above))| *at = above);
        }
        let Some(freed) = query.overlay.resolve(&query.request.layers, block, &mut found) else {
            return self.read_resolved(to, query, found);
        };
        cover!("shards: read below a freed row");
        let layers = query.request.layers.up_to(LayerId(freed.0 - 1));
        query.freed = Some((freed, found));
        self.submit(
            Job::Chain { to, query: Box::new(query) },
            StoreOp::Resolve { volume, pg, layers, block, blocks },
        );
    }

    fn read_resolved(
        &mut self,
        to: ReplyTo,
        query: ChainQueryState,
        mut found: Vec<(LayerId, Presence)>,
    ) {
        let ChainQueryState { request, overlay, .. } = query;
        let ChainQuery::Read { block: first_block, .. } = request.query else {
            let blocks = found.into_iter().map(|(_, presence)| presence).collect();
            return self.reply_if_current(to, &request, Reply::Allocation { blocks });
        };
        let state = |(layer, presence): &(LayerId, Presence)| match presence {
            Presence::Zero => (*layer, BlockState::Zero),
            Presence::Absent | Presence::Data => (*layer, BlockState::Absent),
        };
        let (pg, mut blocks): (_, Vec<_>) = (request.pg, found.iter().map(state).collect());
        for (row, ((layer, presence), (_, state))) in
            (first_block..).zip(found.iter_mut().zip(&mut blocks))
        {
            if let Some(pending) = overlay.get(*layer, row) {
                (*presence, *state) = (Presence::Absent, pending);
            }
        }
        let read = ChainRead { to, request, first_block, blocks, open_runs: 0, error: None };
        let key = self.chain_reads.insert(read);
        let mut block = first_block;
        for run in found.chunk_by(|a, b| a == b) {
            let ((layer, presence), blocks) = (run[0], run.len() as u32);
            if presence == Presence::Data {
                self.chain_reads.get_mut(key).expect("inserted above").open_runs += 1;
                let job = Job::ChainRun { read: key, layer, block };
                self.submit(job, StoreOp::Read { pg, layer, block, blocks });
            }
            block += u64::from(blocks);
        }
        self.finish_chain_read(key);
    }

    /// Records the result of one run. A corrupt block never falls through to a lower layer.
    pub(super) fn on_chain_run_read(
        &mut self,
        key: Key,
        (layer, block): (LayerId, u64),
        result: Result<Vec<BlockState>, StoreError>,
    ) {
        let read = self.chain_reads.get_mut(key).expect("a read outlives its runs");
        read.open_runs -= 1;
        match result {
            // A merge has moved a block since it was resolved.
            Ok(states) if states.contains(&BlockState::Absent) => {
                read.error = Some(StoreError::NoLayer);
            }
            Ok(states) => {
                let run = read.blocks.iter_mut().skip((block - read.first_block) as usize);
                run.zip(states).for_each(|((_, at), state)| *at = state);
            }
            Err(error) => {
                let kept = Some(error);
                mutant!(BadFallsThrough => let kept = read.error);
                read.error = kept;
                if let StoreError::BadBlock { block } = error {
                    let pg = read.request.pg;
                    self.start_repair(BlockAt { pg, layer, block }, None);
                }
            }
        }
        self.finish_chain_read(key);
    }

    fn finish_chain_read(&mut self, key: Key) {
        if self.chain_reads.get(key).is_some_and(|read| read.open_runs > 0) {
            return;
        }
        let ChainRead { to, request, blocks, error, .. } =
            self.chain_reads.remove(key).expect("a read ends once");
        match error {
            None => self.reply_if_current(to, &request, Reply::ChainBlocks { blocks }),
            Some(StoreError::BadBlock { .. }) if self.check_chain(&request).is_ok() => {
                self.refuse_corrupt_read(to, request.pg, request.pg_epoch);
            }
            Some(_) => self.reply_if_current(to, &request, Reply::Refused(Refusal::NotFound)),
        }
    }
}
