//! Withholds the blocks in which the replicas are known to differ while nothing shows which one is
//! right (rule 63). Their data stays on the disk, because it may be the only good copy.
//!
//! The member that finds such a block reports it, and the cluster state then lists it for all members.
//! [`Disputes`] holds both kinds, and decides when a dispute has ended.

use std::collections::BTreeMap;

use shoal_types::split::PgMapping;
use shoal_types::{DiskId, LayerId, PgId, Version, mutant};

use super::AUDIT_BLOCKS;
use super::suspicions::TICKS;
use crate::member::blocks::{ChunkAt, Run};
use crate::member::outbox::Outbox;
use crate::member::state::{Replica, Replicas, Volumes};
use crate::member::{DisputedChunk, MemberOutput};

/// The disputed chunks of one member, by their layer and their first block.
#[derive(Clone, Debug, Default)]
pub struct Disputes {
    chunks: BTreeMap<(LayerId, u64), Dispute>,
}

/// The dispute about one chunk. Each mask has a bit for each block.
#[derive(Clone, Debug)]
struct Dispute {
    pg: PgId,
    /// The blocks that the cluster state lists.
    listed: u32,
    /// The blocks that this member has found, and that the cluster state does not list yet.
    found: u32,
    /// Those of both kinds that were overwritten since, or on which the replicas have agreed.
    ended: u32,
    /// Those of `ended` that the cluster has not been told of.
    unreported: u32,
    /// The newest write that has ended the dispute about a block.
    written: Version,
    /// The members that had an equal chunk under the current view.
    agreeing: Vec<DiskId>,
    checks: u32,
    ticks_left: u64,
}

impl Disputes {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns whether reads of this block must fail.
    pub fn withholds(&self, layer: LayerId, block: u64) -> bool {
        mutant!(DisputedBlockServed => return false);
        let offset = block % u64::from(AUDIT_BLOCKS);
        let dispute = self.chunks.get(&(layer, block - offset));
        dispute.is_some_and(|dispute| dispute.open() >> offset & 1 == 1)
    }

    /// Returns the highest of `layers` in which this block is withheld.
    pub fn highest_layer(&self, block: u64, layers: impl Fn(LayerId) -> bool) -> Option<LayerId> {
        let mut next = self.chunks.keys().next_back();
        while let Some(&(layer, _)) = next {
            if layers(layer) && self.withholds(layer, block) {
                return Some(layer);
            }
            next = self.chunks.range(..(layer, 0)).next_back().map(|(key, _)| key);
        }
        None
    }

    /// Withholds the blocks of `mask`, in which a check has found the members to differ.
    pub fn open(&mut self, at: ChunkAt, mask: u32, outbox: &mut Outbox) {
        let ChunkAt { pg, layer, block } = at;
        let dispute = self.chunks.entry((layer, block)).or_insert_with(|| Dispute::new(pg));
        dispute.found |= mask & !dispute.listed;
        dispute.ended &= !mask;
        dispute.unreported &= !mask;
        dispute.agreeing.clear();
        let chunk = DisputedChunk { pg, layer, block, mask };
        outbox.emit(MemberOutput::Dispute { chunk, is_open: true });
    }

    /// Adopts the list of the cluster state.
    pub fn set_listed(&mut self, listed: Vec<DisputedChunk>) {
        mutant!(ListedDisputeIgnored => return);
        self.chunks.values_mut().for_each(|dispute| dispute.listed = 0);
        for DisputedChunk { pg, layer, block, mask } in listed {
            let dispute = self.chunks.entry((layer, block)).or_insert_with(|| Dispute::new(pg));
            dispute.pg = pg;
            dispute.listed = mask;
            // The report of their end may have reached the cluster before that of their start.
            dispute.unreported |= dispute.found & mask & dispute.ended;
            dispute.found &= !mask;
        }
        self.chunks.retain(|_, dispute| {
            let known = dispute.listed | dispute.found;
            dispute.ended &= known;
            dispute.unreported &= known;
            known != 0
        });
    }

    /// Serves the blocks again that a write replaces.
    pub fn on_write(&mut self, written: Run, version: Version) {
        if self.chunks.is_empty() {
            return;
        }
        let Run { layer, block, blocks, .. } = written;
        let range = block..block + u64::from(blocks);
        let first = block - block % u64::from(AUDIT_BLOCKS);
        for ((_, first), dispute) in self.chunks.range_mut((layer, first)..(layer, range.end)) {
            let offsets = (0..AUDIT_BLOCKS).filter(|at| range.contains(&(first + u64::from(*at))));
            let mask = offsets.fold(0, |mask, at| mask | 1 << at);
            if mask & dispute.open() != 0 {
                dispute.written = dispute.written.max(version);
                dispute.end(mask);
            }
        }
    }

    /// Records that `other` has an equal chunk. The dispute ends once every member has, because one that
    /// is out of sync may hold the right version.
    pub fn on_agreement(&mut self, at: ChunkAt, other: DiskId, replica: &Replica) {
        let Some(dispute) = self.chunks.get_mut(&(at.layer, at.block)) else { return };
        if !dispute.agreeing.contains(&other) {
            dispute.agreeing.push(other);
        }
        dispute.end_if_agreed(replica);
    }

    /// Ends the dispute about a chunk whose rows have proved to be consistent.
    pub fn on_consistent(&mut self, at: ChunkAt) {
        if let Some(dispute) = self.chunks.get_mut(&(at.layer, at.block)) {
            dispute.end(u32::MAX);
        }
    }

    /// Makes the checks of a PG due, because a resync or a removal may have ended its differences.
    pub fn on_view(&mut self, pg: PgId) {
        for dispute in self.chunks.values_mut().filter(|dispute| dispute.pg == pg) {
            dispute.agreeing.clear();
            dispute.checks = 0;
            dispute.ticks_left = 0;
        }
    }

    /// Moves each dispute to the PG that holds its chunk after a split.
    pub fn on_split(&mut self, mapping: PgMapping, volumes: &Volumes) {
        for ((layer, block), dispute) in &mut self.chunks {
            if dispute.pg.policy == mapping.policy
                && let Some(volume) = volumes.owner(*layer)
            {
                dispute.pg = mapping.pg_of(volume, *block);
            }
        }
    }

    /// Counts a tick of the timer, and reports the disputes that have ended. A write counts once the
    /// watermark has passed it, because only then do all members have it.
    pub fn tick(&mut self, replicas: &Replicas, volumes: &Volumes, outbox: &mut Outbox) {
        self.chunks.retain(|&(layer, block), dispute| {
            let Some(volume) = volumes.owner(layer) else { return dispute.listed != 0 };
            let replica = replicas.get(dispute.pg);
            dispute.ticks_left = dispute.ticks_left.saturating_sub(1);
            dispute.end_if_agreed(replica);
            if dispute.unreported != 0 && dispute.written <= replica.marks().get(volume).watermark {
                let mask = std::mem::take(&mut dispute.unreported);
                let chunk = DisputedChunk { pg: dispute.pg, layer, block, mask };
                outbox.emit(MemberOutput::Dispute { chunk, is_open: false });
            }
            true
        });
    }

    /// Returns a chunk whose next comparison is due, and schedules the one after it.
    pub fn take_due(&mut self) -> Option<ChunkAt> {
        let is_due = |dispute: &Dispute| dispute.ticks_left == 0 && dispute.open() != 0;
        let (&(layer, block), dispute) = self.chunks.iter_mut().find(|(_, one)| is_due(one))?;
        dispute.ticks_left = TICKS.delay(dispute.checks);
        dispute.checks = dispute.checks.saturating_add(1);
        Some(ChunkAt { pg: dispute.pg, layer, block })
    }
}

impl Dispute {
    fn new(pg: PgId) -> Self {
        Self {
            pg,
            listed: 0,
            found: 0,
            ended: 0,
            unreported: 0,
            written: Version::ZERO,
            agreeing: Vec::new(),
            checks: 0,
            ticks_left: 1,
        }
    }

    /// Returns the blocks that are withheld.
    fn open(&self) -> u32 {
        (self.listed | self.found) & !self.ended
    }

    fn end(&mut self, mask: u32) {
        let ended = mask & self.open();
        self.ended |= ended;
        self.unreported |= ended;
    }

    fn end_if_agreed(&mut self, replica: &Replica) {
        let Some(view) = replica.view().filter(|view| view.shards.is_none()) else { return };
        let judges = &view.members;
        mutant!(DisputeEndsWithoutAbsentMember => let judges = &view.in_sync);
        let agrees = |disk: &DiskId| *disk == replica.disk() || self.agreeing.contains(disk);
        if replica.is_in_sync() && judges.iter().all(agrees) {
            self.end(u32::MAX);
        }
    }
}
