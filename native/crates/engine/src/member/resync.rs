//! The state of one resync into this store (rules 19–26).
//!
//! A resync belongs to one joining epoch. Its state exists only in memory, so a restart ends it.
//! `join` and `copy` advance it.

use std::collections::VecDeque;

use shoal_types::{
    DiskId, HeadEpoch, LayerId, PgEpoch, PgId, Request, Version, VolumeId, mutant, pg::Joining,
};

use super::ReplyTo;
use super::api::{JoinPhase, JoinProgress};
use super::repair::BlockAt;
use super::shards::Rebuild;
use crate::common::{FastMap, FastSet, Key};
use crate::cover::cover;
use crate::insync::RECOVERY_JUMP;

/// The number of blocks in a group, the unit of copying. It equals the width of a copy list's mask.
pub(super) const GROUP_BLOCKS: u64 = 32;
/// The maximum number of live writes that may wait for the resync to open.
const PARKED_MAX: usize = 4096;

/// A set of blocks, as one mask per layer and group. Bit `i` is block `group * GROUP_BLOCKS + i`.
pub(super) type Groups = FastMap<(LayerId, u64), u32>;

/// The blocks to copy in one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyRun {
    pub(super) volume: VolumeId,
    pub(super) layer: LayerId,
    pub(super) group: u64,
    pub(super) mask: u32,
}

/// An outstanding request to another member.
#[derive(Clone, Debug)]
pub(super) struct RemoteCall {
    pub(super) pg: PgId,
    pub(super) join_at: PgEpoch,
    pub(super) disk: DiskId,
    pub(super) request: Request,
    pub(super) purpose: CallPurpose,
}

/// Identifies the handler for the reply to a [`RemoteCall`].
#[derive(Clone, Copy, Debug)]
pub(super) enum CallPurpose {
    Open {
        after: Option<VolumeId>,
    },
    List,
    Recent {
        after: Option<(LayerId, u64)>,
    },
    Read(CopyRun),
    /// A page of a comparison (rule 34). It does not belong to a resync.
    Compare {
        after: Option<VolumeId>,
    },
    /// A read that repairs a local block. It does not belong to a resync.
    Repair(BlockAt),
    /// A request of the audit with this key. It does not belong to a resync.
    Audit(Key),
    /// One member's part of the read of shards with this key.
    Gather(Key),
}

/// The purpose of a store operation in a resync.
#[derive(Clone, Copy, Debug)]
pub(super) enum JoinStep {
    /// Stores the source's epochs, or drops the data for a `full` join. All such steps, and those
    /// that open layers, must be durable before the resync continues.
    Begin,
    OpenLayer {
        layer: LayerId,
    },
    /// Lists the local unsettled entries of a volume.
    Leftovers {
        volume: VolumeId,
    },
    /// Lists the local blocks with a stamp that the other members may not have.
    OwnChanged,
    /// Stores the source's marks, which the copied blocks may not carry.
    Marks,
    /// Reads the local version of a block that is lost at the source.
    CheckOwnBlock {
        run: CopyRun,
        version: Version,
        stamp: PgEpoch,
        crc: u32,
    },
    /// Reads the local shard of a row that the in-sync members cannot decode.
    CheckOwnShard {
        run: CopyRun,
    },
    /// Stores `blocks` copied blocks.
    Copy {
        run: CopyRun,
        blocks: u32,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Resync {
    pub(super) pg: PgId,
    pub(super) join_at: PgEpoch,
    pub(super) out_at: PgEpoch,
    /// Every block with a later stamp is copied. It is at most `out_at`.
    pub(super) complete_until: PgEpoch,
    pub(super) full: bool,
    /// The source of the current step. An erasure-coded PG has several, which take turns.
    pub(super) source: DiskId,
    pub(super) shards: Option<Box<Rebuild>>,
    /// The sources that were skipped because they are behind this store, each with its newest
    /// version of every volume.
    pub(super) skipped_sources: Vec<(Vec<(VolumeId, Version)>, DiskId)>,
    /// Whether all sources were tried and the current one is the newest.
    pub(super) is_chosen: bool,
    pub(super) phase: JoinPhase,
    /// Whether live writes are accepted (rule 22).
    pub(super) accepts_live: bool,
    /// Whether all entries that were unsettled here at the start have been replaced (rule 5).
    pub(super) clean: bool,
    pub(super) failed: bool,
    /// The live writes that arrived before the resync could accept them.
    pub(super) parked: Vec<(ReplyTo, Request)>,
    /// The blocks that were written live during this resync. A copy never overwrites them (rule
    /// 24).
    pub(super) live: Groups,
    /// The live writes that the store has not completed yet.
    pub(super) live_open: FastSet<Key>,
    /// The subset of `live_open` for which a copy may have been skipped. Until they are durable,
    /// the store could end up with neither.
    pub(super) awaited: FastSet<Key>,
    /// The blocks that were queued because of this store's own state. They are not queued again
    /// when the source lists them.
    pub(super) flagged: Groups,
    pub(super) queue: VecDeque<CopyRun>,
    /// The source's layers, head epochs and marks, until they are adopted.
    pub(super) layers: Vec<(VolumeId, LayerId)>,
    pub(super) heads: Vec<(VolumeId, HeadEpoch)>,
    pub(super) marks: Vec<(VolumeId, Version, Version)>,
    /// The volumes in which this disk may have lost recent writes, each with the local watermark.
    /// Each inner list is one request to that source.
    pub(super) recent: Vec<(DiskId, Vec<(VolumeId, Version)>)>,
    /// The number of store operations in flight.
    pub(super) open_steps: u32,
    /// The number of bytes that were requested and are not yet stored.
    pub(super) in_flight_bytes: u64,
    pub(super) list_done: bool,
    pub(super) list_requested: bool,
    pub(super) list_after: Option<(LayerId, u64)>,
    pub(super) own_done: bool,
    pub(super) blocks_copied: u64,
    pub(super) bytes_copied: u64,
    pub(super) blocks_listed: u64,
}

impl Resync {
    pub(super) fn new(pg: PgId, joining: Joining, source: DiskId) -> Self {
        Self {
            pg,
            join_at: joining.join_at,
            out_at: joining.out_at,
            complete_until: joining.out_at,
            full: joining.full,
            source,
            shards: None,
            skipped_sources: Vec::new(),
            is_chosen: false,
            phase: JoinPhase::Opening,
            accepts_live: false,
            clean: false,
            failed: false,
            parked: Vec::new(),
            live: Groups::default(),
            live_open: FastSet::default(),
            awaited: FastSet::default(),
            flagged: Groups::default(),
            queue: VecDeque::new(),
            layers: Vec::new(),
            heads: Vec::new(),
            marks: Vec::new(),
            recent: Vec::new(),
            open_steps: 0,
            in_flight_bytes: 0,
            list_done: false,
            list_requested: false,
            list_after: None,
            own_done: false,
            blocks_copied: 0,
            bytes_copied: 0,
            blocks_listed: 0,
        }
    }

    pub(super) fn sources(&self) -> &[DiskId] {
        self.shards.as_ref().map_or(std::slice::from_ref(&self.source), |rebuild| rebuild.sources())
    }

    /// Moves on to the next source. After the last one, it returns to the first and yields `false`.
    pub(super) fn next_source(&mut self) -> bool {
        let next = self.sources().iter().copied().skip_while(|disk| *disk != self.source).nth(1);
        self.source = next.unwrap_or(self.sources()[0]);
        next.is_some()
    }

    pub(super) fn rebuild(&self) -> &Rebuild {
        self.shards.as_ref().expect("the PG is erasure-coded")
    }

    pub(super) fn rebuild_mut(&mut self) -> &mut Rebuild {
        self.shards.as_mut().expect("the PG is erasure-coded")
    }

    /// Returns whether the current phase has nothing queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight_bytes == 0 && self.awaited.is_empty()
    }

    /// Returns whether both the source's list and the local list are complete.
    pub(super) fn is_fully_listed(&self) -> bool {
        self.list_done && self.own_done && self.open_steps == 0
    }

    /// Waits for all live writes in flight, because a copy was skipped in favor of one of them.
    pub(super) fn await_live(&mut self) {
        self.awaited.extend(&self.live_open);
    }

    /// Registers the completion of a live write. Returns `true` if it was the last awaited one.
    pub(super) fn complete_live_write(&mut self, key: Key) -> bool {
        self.live_open.remove(&key);
        self.awaited.remove(&key) && self.awaited.is_empty()
    }

    /// Holds a live write until the resync accepts it. Returns the reply handle as an error if the
    /// resync has failed or too many writes are waiting.
    pub(super) fn park(&mut self, to: ReplyTo, request: Request) -> Result<(), ReplyTo> {
        if self.failed || self.parked.len() >= PARKED_MAX {
            return Err(to);
        }
        cover!("live write parked");
        self.parked.push((to, request));
        Ok(())
    }

    pub(super) fn mark_written_live(&mut self, layer: LayerId, block: u64, blocks: u32) {
        mark(&mut self.live, layer, block, blocks);
    }

    /// Queues the blocks of a run that this store's own state makes suspect, unless they are
    /// already queued.
    pub(super) fn queue_flagged(&mut self, run: CopyRun) {
        let flagged = self.flagged.entry((run.layer, run.group)).or_default();
        let mask = run.mask & !*flagged;
        *flagged |= run.mask;
        self.push(CopyRun { mask, ..run });
    }

    /// Queues the blocks of a run from the source's list, except those that were flagged locally.
    pub(super) fn queue_listed(&mut self, run: CopyRun) {
        if self.shards.is_some() {
            // Several sources list the same rows.
            return self.queue_flagged(run);
        }
        let flagged = self.flagged.get(&(run.layer, run.group)).copied().unwrap_or(0);
        self.push(CopyRun { mask: run.mask & !flagged, ..run });
    }

    fn push(&mut self, run: CopyRun) {
        if run.mask != 0 {
            self.blocks_listed += u64::from(run.mask.count_ones());
            self.queue.push_back(run);
        }
    }

    pub(super) fn is_live(&self, layer: LayerId, block: u64) -> bool {
        let mask = self.live.get(&(layer, block / GROUP_BLOCKS)).copied().unwrap_or(0);
        mask & (1 << (block % GROUP_BLOCKS)) != 0
    }

    /// Returns the first epoch from which this member may lack writes (rule 23).
    pub(super) fn changed_since(&self) -> PgEpoch {
        mutant!(ResyncSkipsAnEpoch => return self.complete_until.next().next());
        self.complete_until.next()
    }

    /// Returns whether the cluster was recovered after this member was last in sync.
    pub(super) fn follows_recovery(&self) -> bool {
        // A salvage gives up every row that it copies, so it must not copy them all.
        let is_salvage = self.shards.as_ref().is_some_and(|rebuild| rebuild.is_salvage);
        self.join_at.0 - self.out_at.0 >= RECOVERY_JUMP && !is_salvage
    }

    pub(super) fn progress(&self) -> JoinProgress {
        JoinProgress {
            pg: self.pg,
            join_at: self.join_at,
            source: self.source,
            phase: self.phase,
            blocks_copied: self.blocks_copied,
            bytes_copied: self.bytes_copied,
            blocks_listed: self.blocks_listed,
            lists_more: self.list_after.is_some() && !self.list_done,
        }
    }
}

/// Adds a range of blocks to the set.
fn mark(groups: &mut Groups, layer: LayerId, block: u64, blocks: u32) {
    for block in block..block + u64::from(blocks) {
        *groups.entry((layer, block / GROUP_BLOCKS)).or_default() |= 1 << (block % GROUP_BLOCKS);
    }
}
