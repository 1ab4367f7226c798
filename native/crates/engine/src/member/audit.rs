//! Compares chunks with another in-sync replica for a scrub, and repairs them by version (rule 36).
//!
//! Two members exchange digests of a chunk. If they differ, the member that is not newer reads both
//! replicas, and replaces its own blocks if the other chunk is newer. A member only ever changes its
//! own replica, and only chunks that no write has touched since before its watermark.

use shoal_types::message::{ChunkDigest, CopyBlock};
use shoal_types::{
    BlockState, CopyItem, DiskId, LayerId, PgEpoch, PgId, Refusal, Reply, Request, StoreError,
    StoreOp, StoreReply, Version, VolumeId, mutant,
};

use super::copy::is_valid;
use super::job::Job;
use super::resync::{CallPurpose, RemoteCall};
use super::{AuditOutcome, Member, MemberOutput, ReplyTo};
use crate::common::Key;

/// The number of blocks that one audit covers, which is one chunk. A store keeps the versions of
/// settled blocks only per chunk, so no smaller unit can be ordered.
pub const AUDIT_BLOCKS: u32 = 32;
/// The maximum number of concurrent audits.
const AUDITS_MAX: usize = 32;
/// A parity check counts as this many audits, because it reads the chunk from every member.
const PARITY_CHECK_WEIGHT: usize = 8;

type Blocks = Vec<(Version, PgEpoch, BlockState)>;

/// The address of a chunk in the local store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkAt {
    pub(super) pg: PgId,
    pub(super) layer: LayerId,
    /// The first block.
    pub(super) block: u64,
}

/// The comparison of one chunk with one other member.
#[derive(Clone, Debug)]
pub(super) struct Audit {
    at: ChunkAt,
    volume: VolumeId,
    other: DiskId,
    /// The local watermark before either replica was read. Both must have all writes up to it.
    watermark: Version,
    /// The outstanding request to `other`.
    call: Option<Key>,
    step: Step,
}

#[derive(Clone, Debug)]
enum Step {
    OwnDigest,
    OtherDigest { own: ChunkDigest },
    OwnBlocks,
    OtherBlocks { own: Blocks },
    Repairing { blocks: u32 },
}

impl Member {
    /// Returns whether another [`MemberEvent::Audit`](super::MemberEvent::Audit) would start now
    /// rather than be skipped.
    pub fn can_audit(&self) -> bool {
        self.audits.len() + self.parity_checks * PARITY_CHECK_WEIGHT < AUDITS_MAX
    }

    /// Returns whether any audit is in progress.
    pub fn is_auditing(&self) -> bool {
        self.audits.len() + self.parity_checks > 0
    }

    /// Compares a chunk with the next reachable in-sync member. Each member of the PG does so in
    /// its own scrub, which covers all of them.
    pub(super) fn start_audit(&mut self, at: ChunkAt) {
        if self.shards.contains_key(&at.pg) {
            return self.check_parity(at);
        }
        let view = self.pgs.get(&at.pg).and_then(|state| state.view.as_ref());
        let (own, in_sync) = (self.config.disk, view.map_or(&[][..], |view| &view.in_sync[..]));
        let others = in_sync.iter().filter(|d| **d != own && !self.disconnected.contains(*d));
        if let Some(other) = others.min_by_key(|disk| (**disk < own, **disk)).copied()
            && self.can_audit()
        {
            self.begin_audit(at, other, Step::OwnDigest);
        }
    }

    fn begin_audit(&mut self, at: ChunkAt, other: DiskId, step: Step) {
        let ChunkAt { pg, layer, block } = at;
        let view = self.pgs.get(&pg).and_then(|state| state.view.as_ref());
        let are_in_sync =
            view.is_some_and(|v| v.is_in_sync(other) && v.is_in_sync(self.config.disk));
        let may_start = are_in_sync
            && self.check_source(pg, PgEpoch::ZERO).is_ok()
            && !self.disconnected.contains(&other)
            && !self.audits.iter().any(|(_, audit)| audit.at == at && audit.other == other);
        let Some(volume) = self.layers.get(&layer).copied().filter(|_| may_start) else { return };
        let watermark = self.marks.get(&(pg, volume)).map_or(Version::ZERO, |m| m.watermark);
        let op = match step {
            Step::OwnDigest => StoreOp::Checksums { pg, layer, block, blocks: AUDIT_BLOCKS },
            _ => StoreOp::ReadVersioned { pg, layer, block, blocks: AUDIT_BLOCKS },
        };
        let key = self.audits.insert(Audit { at, volume, other, watermark, call: None, step });
        self.submit(Job::Audit(key), op);
    }

    /// Ends the audits that match `is_outdated`. The next scrub compares their chunks again.
    pub(super) fn cancel_audits(&mut self, is_outdated: impl Fn(ChunkAt, DiskId) -> bool) {
        let outdated = self.audits.iter().filter(|(_, audit)| {
            is_outdated(audit.at, audit.other) && !matches!(audit.step, Step::Repairing { .. })
        });
        for key in outdated.map(|(key, _)| key).collect::<Vec<_>>() {
            if let Some(call) = self.audits.remove(key).and_then(|audit| audit.call) {
                self.remote_calls.remove(call);
            }
        }
    }

    /// Ends the audits of the chunks that a write touches, so that no repair overwrites it.
    pub(super) fn cancel_audits_of_write(&mut self, layer: LayerId, block: u64, blocks: u32) {
        mutant!(AuditOverwritesWrite => return);
        if self.audits.len() > 0 {
            let (end, size) = (block + u64::from(blocks), u64::from(AUDIT_BLOCKS));
            self.cancel_audits(|at, _| {
                at.layer == layer && at.block < end && block < at.block + size
            });
        }
    }

    /// Continues an audit with a result of the local store. The scrub itself handles corrupt blocks.
    pub(super) fn on_audit_step(&mut self, key: Key, result: Result<StoreReply, StoreError>) {
        let Some(audit) = self.audits.get_mut(key) else { return };
        let (ChunkAt { pg, layer, block }, join_at) = (audit.at, PgEpoch::ZERO);
        let request = match (&audit.step, result) {
            (Step::OwnDigest, Ok(StoreReply::Versioned(own))) => {
                let digest = digest_of(&own);
                audit.step = Step::OtherDigest { own: digest };
                Request::Digest { pg, layer, block, from: self.config.disk, digest }
            }
            (Step::OwnBlocks, Ok(StoreReply::Versioned(own))) => {
                audit.step = Step::OtherBlocks { own };
                Request::CopyRead { pg, join_at, layer, block, blocks: AUDIT_BLOCKS }
            }
            (&Step::Repairing { blocks }, result) => {
                let outcome =
                    if result.is_ok() { AuditOutcome::Repaired } else { AuditOutcome::Unresolved };
                return self.report_audit(key, blocks, outcome);
            }
            _ => return drop(self.audits.remove(key)),
        };
        let (disk, purpose) = (audit.other, CallPurpose::Audit(key));
        let call = RemoteCall { pg, join_at, disk, request: request.clone(), purpose };
        let call = *audit.call.insert(self.remote_calls.insert(call));
        self.out.push(MemberOutput::RemoteRequest { disk, request_id: call.0, request });
    }

    pub(super) fn on_audit_reply(&mut self, key: Key, reply: Reply) {
        let Some(audit) = self.audits.get_mut(key) else { return };
        audit.call = None;
        let (ChunkAt { pg, layer, block }, watermark) = (audit.at, audit.watermark);
        match (std::mem::replace(&mut audit.step, Step::OwnBlocks), reply) {
            // If the other replica is the older one, it has started an audit of its own.
            (Step::OtherDigest { own }, Reply::Digest(other))
                if own.content != other.content
                    && (own.newest..=watermark).contains(&other.newest) =>
            {
                let op = StoreOp::ReadVersioned { pg, layer, block, blocks: AUDIT_BLOCKS };
                self.submit(Job::Audit(key), op);
            }
            (Step::OtherBlocks { own }, Reply::CopyBlocks { blocks }) => {
                self.compare_blocks(key, &own, blocks);
            }
            _ => drop(self.audits.remove(key)),
        }
    }

    /// Decides on the verified data of both replicas, of which the digests were only a hint.
    fn compare_blocks(&mut self, key: Key, own: &Blocks, others: Vec<CopyBlock>) {
        let audit = self.audits.get_mut(key).expect("the audit is running");
        let (ChunkAt { pg, layer, block }, volume) = (audit.at, audit.volume);
        let own_newest = digest_of(own).newest;
        let newest = others.iter().map(|other| other.version).max().unwrap_or(Version::ZERO);
        let is_settled = newest <= audit.watermark;
        mutant!(AuditOfUnsettledChunk => let is_settled = true);
        let mut states = own.iter().map(|(.., state)| state).chain(others.iter().map(|b| &b.state));
        let is_intact = others.len() == own.len()
            && !states.any(|state| matches!(state, BlockState::Lost { .. }))
            && (block..).zip(&others).all(|(at, other)| is_valid(layer, at, &other.state));
        let differences = (block..)
            .zip(own.iter().zip(others))
            .filter(|(_, ((.., own), other))| checksum_of(own) != checksum_of(&other.state));
        let items: Vec<CopyItem> = differences
            .map(|(block, (_, CopyBlock { version, stamp, state }))| CopyItem {
                block,
                version,
                stamp,
                state,
            })
            .collect();
        let blocks = items.len() as u32;
        if !is_settled || !is_intact || blocks == 0 || own_newest > newest {
            self.audits.remove(key);
        } else if own_newest == newest {
            self.report_audit(key, blocks, AuditOutcome::Unresolved);
        } else {
            audit.step = Step::Repairing { blocks };
            self.submit(Job::Audit(key), StoreOp::Copy { volume, pg, layer, items });
        }
    }

    fn report_audit(&mut self, key: Key, blocks: u32, outcome: AuditOutcome) {
        let Audit { at, other, .. } = self.audits.remove(key).expect("the audit is running");
        let ChunkAt { pg, layer, block } = at;
        self.out.push(MemberOutput::ChunkDiffered { pg, layer, block, other, blocks, outcome });
    }

    /// Answers another member's audit.
    pub(super) fn on_digest(
        &mut self,
        to: ReplyTo,
        at: ChunkAt,
        from: DiskId,
        theirs: ChunkDigest,
    ) {
        let ChunkAt { pg, layer, block } = at;
        if let Err(refusal) = self.check_source(pg, PgEpoch::ZERO) {
            return self.refuse(to, refusal);
        }
        let is_chunk = block.is_multiple_of(AUDIT_BLOCKS.into()) && block < u64::MAX / 2;
        if !is_chunk || !self.layers.contains_key(&layer) {
            return self.refuse(to, Refusal::NotFound);
        }
        let op = StoreOp::Checksums { pg, layer, block, blocks: AUDIT_BLOCKS };
        self.submit(Job::Digest { to, at, from, theirs }, op);
    }

    /// Replies with the local digest. The local scrub would miss a chunk that this replica lacks
    /// entirely, so an older replica starts its repair here.
    pub(super) fn on_digest_read(
        &mut self,
        to: ReplyTo,
        at: ChunkAt,
        (from, theirs): (DiskId, ChunkDigest),
        own: &Blocks,
    ) {
        let own = digest_of(own);
        self.reply(to, Reply::Digest(own));
        let marks = self.layers.get(&at.layer).and_then(|volume| self.marks.get(&(at.pg, *volume)));
        let is_settled = marks.is_some_and(|marks| theirs.newest <= marks.watermark);
        // The senders limit their own audits, and with them these.
        let has_capacity = self.audits.len() < 8 * AUDITS_MAX;
        if own.content != theirs.content && own.newest < theirs.newest && is_settled && has_capacity
        {
            self.begin_audit(at, from, Step::OwnBlocks);
        }
    }
}

/// Returns `None` for a block that reads as zeros. Replicas may differ in their tombstones (rule 31).
fn checksum_of(state: &BlockState) -> Option<u32> {
    match state {
        BlockState::Data { crc, .. } | BlockState::Lost { crc } => Some(*crc),
        BlockState::Absent | BlockState::Zero | BlockState::Pass => None,
    }
}

fn digest_of(blocks: &Blocks) -> ChunkDigest {
    let newest = blocks.iter().map(|(version, ..)| *version).max().unwrap_or(Version::ZERO);
    let word =
        |(at, (.., state)): (u64, &(_, _, _))| Some(at << 32 | u64::from(checksum_of(state)?));
    // FNV-1a, over words instead of bytes.
    let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x0100_0000_01b3);
    let content = (0..).zip(blocks).filter_map(word).fold(0xcbf2_9ce4_8422_2325, mix);
    ChunkDigest { newest, content }
}
