//! The store operations that a member has in flight, and the handling of their results.
//!
//! Each operation is paired with a [`Job`], which records how to continue. The job's key is the
//! token that the store returns.

use shoal_types::message::{ChunkDigest, CopyEntry, EntryInfo, WriteRequest};
use shoal_types::{
    DiskId, HeadEpoch, LayerId, PgEpoch, PgId, Raise, Refusal, Reply, StoreError, StoreOp,
    StoreReply, Version, VolumeId, mutant,
};

use super::audit::ChunkAt;
use super::chain::ChainQueryState;
use super::install::Round;
use super::read::Extents;
use super::repair::BlockAt;
use super::resync::JoinStep;
use super::shards::{Gather, Overlay, ShardJob, ShardRead};
use super::{Member, MemberOutput, RepairOutcome, ReplyTo};
use crate::common::Key;

/// The continuation of a store operation.
#[derive(Clone, Debug)]
pub(super) enum Job {
    Write {
        to: ReplyTo,
        volume: VolumeId,
        pg: PgId,
        version: Version,
        stamp: PgEpoch,
        /// Whether a refusal for lack of space must be remembered.
        stays_refused: bool,
    },
    /// Reads the local block before a write marks it as lost.
    CheckOwnBlock {
        to: ReplyTo,
        write: Box<WriteRequest>,
    },
    /// Sends this reply once the operation is durable.
    Reply {
        to: ReplyTo,
        reply: Reply,
    },
    Read {
        to: ReplyTo,
        pg: PgId,
        layer: LayerId,
        pg_epoch: PgEpoch,
        /// Whether the read covers more than one block.
        multi_block: bool,
        first_block: u64,
        overlay: Overlay,
    },
    /// Fetches the metadata of a corrupt block for a head that read only this block.
    DescribeCorrupt {
        to: ReplyTo,
        pg: PgId,
        pg_epoch: PgEpoch,
    },
    Extents {
        to: ReplyTo,
        within: Extents,
        pending: Vec<CopyEntry>,
    },
    /// Resolves the blocks, or lists the chunks, of a chain of layers.
    Chain {
        to: ReplyTo,
        query: Box<ChainQueryState>,
    },
    /// Reads one run of a chain read from its layer.
    ChainRun {
        read: Key,
        layer: LayerId,
        block: u64,
    },
    Install {
        to: ReplyTo,
        round: Round,
    },
    List {
        to: ReplyTo,
        volume: VolumeId,
        pg: PgId,
        head_epoch: HeadEpoch,
    },
    Entry {
        to: ReplyTo,
        pg: PgId,
        entry: EntryInfo,
    },
    JoinOpen {
        to: ReplyTo,
        pg: PgId,
        after: Option<VolumeId>,
    },
    CopyList {
        to: ReplyTo,
        pending: Vec<CopyEntry>,
    },
    CopyRead {
        to: ReplyTo,
        pg: PgId,
        layer: LayerId,
        /// Whether the read covers more than one block.
        multi_block: bool,
        /// Whether the read serves another member's repair.
        for_repair: bool,
    },
    Repair(BlockAt),
    Audit(Key),
    Shards {
        pg: PgId,
        job: ShardJob,
    },
    ReadShards(Box<ShardRead>),
    /// Reads this member's shards for a parity check.
    CheckParity(Box<(Gather, Overlay)>),
    /// Computes the digest for the audit of the member `from`.
    Digest {
        to: ReplyTo,
        at: ChunkAt,
        from: DiskId,
        theirs: ChunkDigest,
    },
    OpenLayer {
        to: ReplyTo,
        layer: LayerId,
    },
    DeleteLayer {
        layer: LayerId,
    },
    Join {
        pg: PgId,
        join_at: PgEpoch,
        step: JoinStep,
    },
    /// An operation whose result is not needed.
    Background,
}

impl Job {
    fn reply_to(&self) -> Option<ReplyTo> {
        match self {
            Self::Write { to, .. }
            | Self::CheckOwnBlock { to, .. }
            | Self::Reply { to, .. }
            | Self::Read { to, .. }
            | Self::DescribeCorrupt { to, .. }
            | Self::Extents { to, .. }
            | Self::Chain { to, .. }
            | Self::Install { to, .. }
            | Self::List { to, .. }
            | Self::Entry { to, .. }
            | Self::JoinOpen { to, .. }
            | Self::Digest { to, .. }
            | Self::CopyList { to, .. }
            | Self::CopyRead { to, .. }
            | Self::OpenLayer { to, .. } => Some(*to),
            Self::ChainRun { .. }
            | Self::DeleteLayer { .. }
            | Self::Join { .. }
            | Self::Repair(_)
            | Self::Audit(_)
            | Self::Shards { .. }
            | Self::ReadShards(_)
            | Self::CheckParity(_)
            | Self::Background => None,
        }
    }

    /// Returns the address to repair after this job found `block` corrupt.
    ///
    /// A read for another member's repair never starts a repair. If all replicas were corrupt, the
    /// members would otherwise query each other forever.
    fn block_to_repair(&self, block: u64) -> Option<BlockAt> {
        match self {
            Self::CopyRead { for_repair: true, .. } => None,
            Self::Read { pg, layer, .. } | Self::CopyRead { pg, layer, .. } => {
                Some(BlockAt { pg: *pg, layer: *layer, block })
            }
            Self::Entry { pg, entry, .. } => Some(BlockAt { pg: *pg, layer: entry.layer, block }),
            _ => None,
        }
    }

    /// Returns whether the reply waits for the repair. A resync or a takeover must learn that a
    /// single block is lost, because it would retry a refusal forever.
    fn waits_for_repair(&self) -> bool {
        matches!(self, Self::CopyRead { multi_block: false, .. } | Self::Entry { .. })
    }
}

impl Member {
    pub(super) fn on_store(&mut self, token: u64, result: Result<StoreReply, StoreError>) {
        let key = Key(token);
        let job = self.jobs.remove(key).expect("the store completes each token once");
        if let Err(error @ StoreError::Fenced) = result
            && !std::mem::replace(&mut self.fenced, true)
        {
            self.out.push(MemberOutput::StoreLost { error });
        }
        match (job, result) {
            (Job::Shards { pg, job }, result) => {
                self.on_shard_job(pg, job, result);
                self.on_live_write_done(pg, key);
            }
            (Job::ReadShards(read), result) => self.on_shards_read(*read, result),
            (Job::CheckParity(check), result) => self.on_own_parity_read(*check, result),
            (job, Ok(reply)) => {
                let pg = if let Job::Write { pg, .. } = &job { Some(*pg) } else { None };
                self.on_job_done(job, reply);
                pg.into_iter().for_each(|pg| self.on_live_write_done(pg, key));
            }
            (job, Err(error)) => self.on_job_failed(job, error),
        }
    }

    fn on_live_write_done(&mut self, pg: PgId, key: Key) {
        if let Some(resync) = self.resyncs.get_mut(&pg)
            && resync.complete_live_write(key)
            && !resync.failed
        {
            self.continue_copy(pg);
        }
    }

    fn on_job_done(&mut self, job: Job, result: StoreReply) {
        match (job, result) {
            (Job::Write { to, version, stamp, .. }, StoreReply::Done) => {
                let free_blocks = self.free_blocks;
                self.reply(to, Reply::Written { version, pg_epoch: stamp, free_blocks });
            }
            (Job::CheckOwnBlock { to, write }, StoreReply::Versioned(own)) => {
                self.on_own_block_checked(to, *write, own);
            }
            (Job::Reply { to, reply }, StoreReply::Done) => self.reply(to, reply),
            (Job::Read { to, layer, first_block, overlay, .. }, StoreReply::Blocks(mut blocks)) => {
                overlay.apply(layer, first_block, &mut blocks);
                self.reply(to, Reply::Blocks { blocks });
            }
            (Job::DescribeCorrupt { to, pg, pg_epoch }, StoreReply::Versioned(metadata)) => {
                self.on_corrupt_block_described(to, pg, pg_epoch, metadata);
            }
            (Job::Extents { to, within, pending }, StoreReply::Changed { entries, more }) => {
                self.reply(to, within.reply(&pending, &entries, more));
            }
            (Job::Chain { to, query }, StoreReply::Resolved(found)) => {
                self.on_chain_resolved(to, *query, found)
            }
            (Job::Chain { to, query }, StoreReply::Changed { entries, more }) => {
                self.on_chain_listed(to, &query, &entries, more)
            }
            (Job::ChainRun { read, layer, block }, StoreReply::Blocks(blocks)) => {
                self.on_chain_run_read(read, (layer, block), Ok(blocks))
            }
            (Job::Install { to, round }, StoreReply::Done) => self.on_installed(to, round),
            (Job::List { to, volume, pg, head_epoch }, StoreReply::Unsettled { entries, more }) => {
                self.on_unsettled_listed(to, (volume, pg, head_epoch), entries, more)
            }
            (Job::Entry { to, entry, .. }, StoreReply::Versioned(blocks)) => {
                self.on_entry_read(to, entry, blocks);
            }
            (Job::JoinOpen { to, pg, after }, StoreReply::Done) => {
                self.on_join_epoch_durable(to, pg, after);
            }
            (Job::CopyList { to, pending }, StoreReply::Changed { entries, more }) => {
                self.reply(to, Reply::CopyList { entries: [pending, entries].concat(), more });
            }
            (Job::Repair(at), StoreReply::Done) => self.finish_repair(at, RepairOutcome::Repaired),
            (Job::CopyRead { to, .. }, StoreReply::Versioned(blocks)) => {
                self.on_copy_read_done(to, blocks)
            }
            (Job::OpenLayer { to, .. }, StoreReply::Done) => self.reply(to, Reply::LayerOpened),
            (Job::DeleteLayer { layer }, StoreReply::Done) => {
                self.out.push(MemberOutput::LayerDeleted { layer });
            }
            (Job::Join { pg, join_at, step }, reply) => {
                self.on_join_step_done(pg, join_at, step, reply)
            }
            (Job::Audit(key), reply) => self.on_audit_step(key, Ok(reply)),
            (Job::Digest { to, at, from, theirs }, StoreReply::Versioned(own)) => {
                self.on_digest_read(to, at, (from, theirs), &own)
            }
            (Job::Background, _) => {}
            (job, reply) => panic!("unexpected store reply to {job:?}: {reply:?}"),
        }
    }

    fn on_job_failed(&mut self, job: Job, error: StoreError) {
        if let StoreError::BadBlock { block } = error
            && let Some(at) = job.block_to_repair(block)
        {
            if job.waits_for_repair() {
                return self.start_repair(at, Some(job));
            }
            self.start_repair(at, None);
        }
        match job {
            Job::ChainRun { read, layer, block } => {
                self.on_chain_run_read(read, (layer, block), Err(error))
            }
            Job::Repair(at) => self.on_repair_rejected(at, error),
            Job::Audit(key) => self.on_audit_step(key, Err(error)),
            Job::Join { pg, join_at, step } => self.on_join_step_failed(pg, join_at, step, error),
            Job::Write { to, volume, pg, version, stamp, stays_refused } => {
                // A resync has marked these blocks as written live, which is now false.
                self.fail_live_write(pg, error);
                if error == StoreError::NoSpace {
                    if self.has_duplicate_in_flight(volume, pg, version, stamp) {
                        return self.refuse(to, Refusal::NoResync);
                    }
                    if stays_refused {
                        self.remember_refusal(volume, pg, version, stamp);
                    }
                    return self.refuse_no_space(to, volume, pg, version, stamp);
                }
                self.refuse(to, refusal_of(error));
            }
            Job::OpenLayer { layer, to } => {
                self.layers.remove(&layer);
                self.refuse(to, refusal_of(error));
            }
            Job::Read { to, pg, layer, pg_epoch, multi_block, .. } => match error {
                StoreError::BadBlock { block } if !multi_block => {
                    self.describe_corrupt_block(to, BlockAt { pg, layer, block }, pg_epoch);
                }
                StoreError::BadBlock { .. } => self.refuse_corrupt_read(to, pg, pg_epoch),
                _ => self.refuse(to, refusal_of(error)),
            },
            job => self.refuse_job(&job, refusal_of(error)),
        }
    }

    pub(super) fn refuse_job(&mut self, job: &Job, refusal: Refusal) {
        if let Some(to) = job.reply_to() {
            self.refuse(to, refusal);
        }
    }

    /// Remembers that a write was refused for lack of space, so that a late duplicate is refused too.
    pub(super) fn remember_refusal(
        &mut self,
        volume: VolumeId,
        pg: PgId,
        version: Version,
        stamp: PgEpoch,
    ) {
        let watermark = self.marks.get(&(pg, volume)).map_or(Version::ZERO, |m| m.watermark);
        self.refused.entry((pg, volume)).or_default().add(version, stamp, watermark);
    }

    /// Returns whether a duplicate of this write is still in the store. If so, its result is the
    /// one that counts, and the head is asked to retry meanwhile.
    fn has_duplicate_in_flight(
        &self,
        volume: VolumeId,
        pg: PgId,
        version: Version,
        stamp: PgEpoch,
    ) -> bool {
        mutant!(RefusedWriteAccepted => return false);
        let same = |job: &Job| {
            matches!(job, Job::Write { volume: v, pg: p, version: n, stamp: s, .. }
                if (*v, *p, *n, *s) == (volume, pg, version, stamp))
        };
        self.jobs.iter().any(|(_, job)| same(job))
    }

    /// Refuses a write for lack of space, after making its epochs durable. The member already
    /// enforces those epochs in memory (rule 5).
    pub(super) fn refuse_no_space(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        pg: PgId,
        version: Version,
        stamp: PgEpoch,
    ) {
        let raise = Raise {
            volumes: vec![(volume, version.head_epoch)],
            pgs: vec![(pg, stamp)],
            ..Raise::default()
        };
        let reply = Reply::Refused(Refusal::NoSpace);
        self.submit(Job::Reply { to, reply }, StoreOp::Raise(raise));
    }
}

pub(super) fn refusal_of(error: StoreError) -> Refusal {
    match error {
        StoreError::NoSpace => Refusal::NoSpace,
        StoreError::NoLayer => Refusal::Deleted,
        StoreError::BadBlock { .. } | StoreError::Unsupported => Refusal::BadBlock,
        StoreError::Fenced => Refusal::Fenced,
    }
}
