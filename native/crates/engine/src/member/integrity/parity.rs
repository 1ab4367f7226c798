//! Verifies the parity of a chunk of an erasure-coded PG, for a scrub (rule E13).
//!
//! Only the holder of a row's first parity shard that is in sync does, so that a scrub of all members
//! reads each row once more. It gathers the other shards, and then reads its own. If the shard of one
//! other member explains a mismatch, that member is asked to check the chunk too, because only it can
//! take its replica out of service (rule 51).

use shoal_types::erasure::{AREA_BLOCKS, ShardRow};
use shoal_types::message::{ChunkDigest, CopyBlock};
use shoal_types::{BlockState, DiskId, Request, StoreOp, StoreReply, Version, mutant};

use super::{AUDIT_BLOCKS, Disputes};
use crate::member::blocks::{ChunkAt, Run};
use crate::member::gather::{Gather, Goal};
use crate::member::job::{CallPurpose, Job, StoreResult};
use crate::member::outbox::Outbox;
use crate::member::state::shards::Overlay;
use crate::member::state::{Replica, Volumes};
use crate::member::{AuditOutcome, MemberOutput};

/// A parity check that waits for this member's own shards.
#[derive(Clone, Debug)]
pub struct ParityCheck {
    gather: Gather,
    overlay: Overlay,
}

/// The result of a parity check.
pub(super) enum Finding {
    /// The check has found no difference, but has not seen every shard of the chunk at rest.
    Inconclusive,
    /// Another member's shard is outdated, or a check with more shards may name one.
    Suspected,
    /// All shards were checked, and no member can be blamed.
    NoneOutdated,
    /// This member's shards lack complete writes.
    OwnOutdated,
}

impl ParityCheck {
    /// Returns whether this member has to verify the parity of any row of the chunk. Each row is
    /// verified by only one member.
    pub(super) fn is_due(at: ChunkAt, replica: &Replica) -> bool {
        mutant!(ParityNotChecked => return false);
        at.block < AREA_BLOCKS
            && (at.block..at.block + u64::from(AUDIT_BLOCKS)).any(|row| checks_row(replica, row))
    }

    pub(super) fn start(
        at: ChunkAt,
        goal: Goal,
        replica: &Replica,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) {
        let run = Run { pg: at.pg, layer: at.layer, block: at.block, blocks: AUDIT_BLOCKS };
        let gather = Gather::new(run, goal, replica, volumes);
        if let Some(gather) = gather.send_to_others(replica, outbox) {
            Self::read_own(gather, replica, volumes, outbox);
        }
    }

    /// Reads this member's shards, now that the others have replied.
    pub fn read_own(gather: Gather, replica: &Replica, volumes: &Volumes, outbox: &mut Outbox) {
        let Run { pg, layer, block, blocks } = gather.run;
        let overlay = volumes.owner(layer).map(|volume| replica.overlay(volume, block, blocks));
        let check = Box::new(Self { gather, overlay: overlay.unwrap_or_default() });
        outbox.submit(Job::CheckParity(check), StoreOp::ReadVersioned { pg, layer, block, blocks });
    }

    pub(super) fn run(&self) -> Run {
        self.gather.run
    }

    /// Ends a parity check by verifying that the shards of each row fit together. It skips the rows
    /// that were written since shortly before the check began.
    pub(super) fn finish(
        self,
        result: StoreResult,
        replica: &Replica,
        disputes: &mut Disputes,
        outbox: &mut Outbox,
    ) -> Finding {
        let Self { mut gather, overlay } = self;
        let Run { pg, layer, block, blocks } = gather.run;
        // A shard is corrupt, which the scrub itself handles, or the layer was deleted.
        let Ok(StoreReply::Versioned(own)) = result else { return Finding::Inconclusive };
        // Under a newer epoch, some of the others may have been evicted before their replies.
        if replica.view_epoch() != gather.epoch || replica.epoch() > gather.epoch {
            return Finding::Inconclusive;
        }
        let held = |(row, (version, stamp, state))| ShardRow {
            committed: CopyBlock { version, stamp, state },
            pending: overlay.uncommitted(layer, row),
        };
        gather.add_own((block..).zip(own).map(held).collect());
        let is_at_rest = |row: &u64| {
            gather.row(*row).all(|(_, held)| {
                held.committed.version <= gather.watermark
                    && held.pending.as_ref().is_none_or(|one| one.version <= gather.watermark)
            })
        };
        let is_scrub = matches!(gather.goal, Goal::Scrub);
        let differing: Vec<u64> = (block..block + u64::from(blocks))
            .filter(|row| !is_scrub || checks_row(replica, *row))
            .filter(is_at_rest)
            .filter(|row| !gather.layout.is_consistent(&gather.shards_at(*row, gather.watermark)))
            .collect();
        let is_whole = |row: u64| is_at_rest(&row) && has_all_shards(&gather, row, replica);
        let Some(&row) = differing.first() else {
            let is_proof = !is_scrub && (block..block + u64::from(blocks)).all(is_whole);
            if !is_proof {
                return Finding::Inconclusive;
            }
            disputes.on_consistent(ChunkAt { pg, layer, block });
            return Finding::NoneOutdated;
        };
        let own = replica.disk();
        let odd = odd_member(&gather, row, replica);
        if is_scrub && odd.is_none() {
            let mask = differing.iter().fold(0, |mask, row| mask | 1 << (row - block));
            disputes.open(ChunkAt { pg, layer, block }, mask, outbox);
        }
        if is_scrub {
            let other = odd.unwrap_or(own);
            let blocks = differing.len() as u32;
            let outcome =
                if odd.is_some() { AuditOutcome::Rebuilding } else { AuditOutcome::Unresolved };
            outbox.emit(MemberOutput::ChunkDiffered { pg, layer, block, other, blocks, outcome });
        }
        match odd {
            Some(odd) if odd == own => Finding::OwnOutdated,
            Some(other) => {
                // Shards have no digest in common, and one without a version starts no repair.
                let digest = ChunkDigest { newest: Version::ZERO, content: 0 };
                let request = Request::Digest { pg, layer, block, from: own, digest };
                outbox.call(other, request, CallPurpose::Notice);
                Finding::Suspected
            }
            None if gather.layout.parity < 2 || is_whole(row) => Finding::NoneOutdated,
            None => Finding::Suspected,
        }
    }
}

/// Returns whether every in-sync member has sent a readable shard of `row`, and those are enough to name
/// an outdated one.
fn has_all_shards(gather: &Gather, row: u64, replica: &Replica) -> bool {
    let readable = gather
        .row(row)
        .filter(|(_, held)| !matches!(held.committed.state, BlockState::Lost { .. }));
    let needed = replica.current_view().in_sync.len().max(usize::from(gather.layout.data) + 2);
    readable.count() >= needed
}

/// Returns whether this member verifies the parity of `row`. That falls to the in-sync member with
/// the row's first parity shard.
fn checks_row(replica: &Replica, row: u64) -> bool {
    let view = replica.current_view();
    let layout = view.shards.as_ref().expect("the PG is erasure-coded").layout;
    let shard = |disk: &DiskId| Some((layout.shard_at(view.position(*disk)?, row), *disk));
    let parity = view.in_sync.iter().filter_map(shard).filter(|(shard, _)| *shard >= layout.data);
    parity.min().is_some_and(|(_, disk)| disk == replica.disk())
}

/// Returns the member whose shard is outdated: the only one without which the row is consistent. That
/// takes k + 2 shards. A shard that is newer than all others is not blamed, because they may all have
/// missed its write.
fn odd_member(gather: &Gather, row: u64, replica: &Replica) -> Option<DiskId> {
    mutant!(OddShardNotNamed => return None);
    let view = replica.current_view();
    let shard_on = |disk: DiskId| gather.layout.shard_at(view.position(disk).unwrap_or(0), row);
    let explains = |disk: &&DiskId| {
        let mut shards = gather.shards_at(row, gather.watermark);
        shards[usize::from(shard_on(**disk))] = None;
        gather.layout.is_consistent(&shards)
    };
    let [&odd] = view.in_sync.iter().filter(explains).collect::<Vec<_>>()[..] else { return None };
    let newest = |is_odd: bool| {
        let shards = gather.row(row).filter(|(shard, _)| (*shard == shard_on(odd)) == is_odd);
        shards.map(|(_, held)| held.committed.version).max()
    };
    (newest(true) <= newest(false)).then_some(odd)
}
