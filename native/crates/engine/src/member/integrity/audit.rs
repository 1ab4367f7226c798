//! Compares chunks with another in-sync replica for a scrub, and repairs them by version or by
//! majority (rules 36, 51).
//!
//! Two members exchange digests of a chunk. If they differ, the member that is not newer reads both
//! replicas, and replaces its own blocks if the other chunk is newer, or if most in-sync members
//! have it. A member only ever changes its own replica, and only chunks that no write has touched since
//! before its watermark.

use shoal_types::erasure::AREA_BLOCKS;
use shoal_types::message::{ChunkDigest, CopyBlock};
use shoal_types::{
    BlockState, CopyItem, DiskId, PgEpoch, PgId, Refusal, Reply, Request, StoreOp, StoreReply,
    Version, VolumeId, mutant,
};

use super::parity::Finding;
use super::suspicions::{Suspicion, Suspicions};
use super::vote::{Tally, Vote};
use super::{Disputes, ParityCheck};
use crate::common::{Key, Slab};
use crate::member::blocks::{ChunkAt, Run, VersionedBlocks, is_valid_state};
use crate::member::gather::Goal;
use crate::member::job::{CallPurpose, Job, RequestStep, StoreResult};
use crate::member::outbox::Outbox;
use crate::member::state::{Replica, Replicas, Volumes};
use crate::member::{AuditOutcome, MemberOutput, ReplyTo};

/// The number of blocks that one audit covers, which is one chunk. A store keeps the versions of
/// settled blocks only per chunk, so no smaller unit can be ordered.
pub const AUDIT_BLOCKS: u32 = 32;
/// The maximum number of concurrent audits.
const AUDITS_MAX: usize = 32;
/// A parity check counts as this many audits, because it reads the chunk from every member.
const PARITY_CHECK_WEIGHT: usize = 8;

/// The scrub's comparisons in progress: audits, which compare a chunk with another replica, and
/// checks of erasure-coded parity.
#[derive(Clone, Debug, Default)]
pub struct Audits {
    running: Slab<Audit>,
    parity_checks: usize,
    pub suspicions: Suspicions,
    pub disputes: Disputes,
}

/// The comparison of one chunk with one other member.
#[derive(Clone, Debug)]
struct Audit {
    at: ChunkAt,
    volume: VolumeId,
    other: DiskId,
    /// The local watermark before either replica was read. Both must have all writes up to it.
    watermark: Version,
    /// The outstanding request, to `other` or to a member that votes.
    call: Option<(Key, DiskId)>,
    step: Step,
}

#[derive(Clone, Debug)]
enum Step {
    /// For a disputed chunk, the audit only looks for an agreement, and ends with the digests.
    OwnDigest {
        is_disputed: bool,
    },
    OtherDigest {
        own: ChunkDigest,
        is_disputed: bool,
    },
    OwnBlocks,
    OtherBlocks {
        own: VersionedBlocks,
    },
    Voting(Vote),
    Repairing {
        blocks: u32,
    },
}

/// Another member's request for the digest of a chunk.
#[derive(Clone, Debug)]
pub struct DigestRead {
    pub at: ChunkAt,
    pub from: DiskId,
    pub theirs: ChunkDigest,
}

impl DigestRead {
    pub fn start(
        self,
        to: ReplyTo,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) -> Result<(), Refusal> {
        let ChunkAt { pg, layer, block } = self.at;
        replicas.source(pg, PgEpoch::ZERO)?;
        let is_chunk = block.is_multiple_of(AUDIT_BLOCKS.into()) && block < u64::MAX / 2;
        if !is_chunk || volumes.owner(layer).is_none() {
            return Err(Refusal::NotFound);
        }
        let op = StoreOp::Checksums { pg, layer, block, blocks: AUDIT_BLOCKS };
        outbox.submit_for(to, RequestStep::Digest(self), op);
        Ok(())
    }
}

impl Audits {
    pub fn has_capacity(&self) -> bool {
        self.running.len() + self.parity_checks * PARITY_CHECK_WEIGHT < AUDITS_MAX
    }

    pub fn is_empty(&self) -> bool {
        self.running.len() + self.parity_checks == 0
    }

    /// Compares a chunk with the next reachable in-sync member, or checks its parity. Each member of
    /// the PG does so in its own scrub, which covers all of them.
    pub fn start(
        &mut self,
        at: ChunkAt,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) {
        if !self.has_capacity() {
            return;
        }
        let replica = replicas.get(at.pg);
        if replica.shards().is_none() {
            let others = replica.others_in_sync().filter(|disk| outbox.is_connected(*disk));
            if let Some(other) = others.min_by_key(|disk| (*disk < replica.disk(), *disk)) {
                let step = Step::OwnDigest { is_disputed: false };
                self.begin(at, other, step, replicas, volumes, outbox);
            }
        } else if ParityCheck::is_due(at, replica) && replicas.fit(at.pg).is_ok() {
            self.parity_checks += 1;
            ParityCheck::start(at, Goal::Scrub, replica, volumes, outbox);
        }
    }

    /// Checks those suspected chunks again that are due (rule 62).
    pub fn retry(&mut self, replicas: &Replicas, volumes: &Volumes, outbox: &mut Outbox) {
        self.suspicions.tick(replicas, volumes);
        while self.has_capacity()
            && let Some(Suspicion { at, other }) = self.suspicions.take_due()
        {
            let replica = replicas.get(at.pg);
            if let Some(other) = other {
                let step = Step::OwnDigest { is_disputed: false };
                self.begin(at, other, step, replicas, volumes, outbox);
            } else if replica.is_in_sync() && replicas.fit(at.pg).is_ok() {
                self.parity_checks += 1;
                ParityCheck::start(at, Goal::Suspicion, replica, volumes, outbox);
            }
        }
        self.retry_disputes(replicas, volumes, outbox);
    }

    /// Checks whether the members have come to agree on the disputed chunks (rule 63).
    fn retry_disputes(&mut self, replicas: &Replicas, volumes: &Volumes, outbox: &mut Outbox) {
        self.disputes.tick(replicas, volumes, outbox);
        while self.has_capacity()
            && let Some(at) = self.disputes.take_due()
        {
            let replica = replicas.get(at.pg);
            if !replica.is_in_sync() || replicas.fit(at.pg).is_err() {
                continue;
            }
            match &replica.current_view().shards {
                None => replica.others_in_sync().for_each(|other| {
                    let step = Step::OwnDigest { is_disputed: true };
                    self.begin(at, other, step, replicas, volumes, outbox);
                }),
                // With one parity shard, every rebuilt shard fits, whether it is right or not.
                Some(shards) if shards.layout.parity < 2 => {}
                Some(_) => {
                    self.parity_checks += 1;
                    ParityCheck::start(at, Goal::Suspicion, replica, volumes, outbox);
                }
            }
        }
    }

    fn begin(
        &mut self,
        at: ChunkAt,
        other: DiskId,
        step: Step,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) {
        let ChunkAt { pg, layer, block } = at;
        let replica = replicas.get(pg);
        let may_start = replica.is_in_sync()
            && replica.current_view().is_in_sync(other)
            && replicas.source(pg, PgEpoch::ZERO).is_ok()
            && outbox.is_connected(other)
            && !self.running.iter().any(|(_, audit)| audit.at == at && audit.other == other);
        if may_start && let Some(volume) = volumes.owner(layer) {
            let watermark = replica.marks().get(volume).watermark;
            let op = match step {
                Step::OwnDigest { .. } => {
                    StoreOp::Checksums { pg, layer, block, blocks: AUDIT_BLOCKS }
                }
                _ => StoreOp::ReadVersioned { pg, layer, block, blocks: AUDIT_BLOCKS },
            };
            let key = self.running.insert(Audit { at, volume, other, watermark, call: None, step });
            outbox.submit(Job::Audit(key), op);
        }
    }

    /// Ends the audits that match `is_outdated`. Their chunks are compared again if they are
    /// suspected, and otherwise by the next scrub.
    pub fn cancel(&mut self, is_outdated: impl Fn(ChunkAt, DiskId) -> bool, outbox: &mut Outbox) {
        let outdated = self.running.iter().filter(|(_, audit)| {
            let asked = audit.call.map_or(audit.other, |(_, disk)| disk);
            is_outdated(audit.at, asked) && !matches!(audit.step, Step::Repairing { .. })
        });
        for key in outdated.map(|(key, _)| key).collect::<Vec<_>>() {
            if let Some((call, _)) = self.running.remove(key).and_then(|audit| audit.call) {
                outbox.cancel_call(call);
            }
        }
    }

    /// Ends the audits of the chunks that a write touches, so that no repair overwrites it.
    pub fn cancel_overlapping(&mut self, written: Run, outbox: &mut Outbox) {
        mutant!(AuditOverwritesWrite => return);
        if self.running.len() > 0 {
            let Run { layer, block, .. } = written;
            let end = block + u64::from(written.blocks);
            let overlaps = |at: ChunkAt, _| {
                at.layer == layer && at.block < end && block < at.block + u64::from(AUDIT_BLOCKS)
            };
            self.cancel(overlaps, outbox);
        }
    }

    /// Continues an audit with a result of the local store, which is on the disk `own`. The scrub
    /// itself handles corrupt blocks.
    pub fn on_store(&mut self, key: Key, result: StoreResult, own: DiskId, outbox: &mut Outbox) {
        // A write or a view may have cancelled the audit.
        let Some(audit) = self.running.get_mut(key) else { return };
        assert!(audit.call.is_none(), "an audit takes one step at a time");
        let ChunkAt { pg, layer, block } = audit.at;
        let request = match (&audit.step, result) {
            (&Step::OwnDigest { is_disputed }, Ok(StoreReply::Versioned(blocks))) => {
                let digest = digest_of(&blocks);
                audit.step = Step::OtherDigest { own: digest, is_disputed };
                Request::Digest { pg, layer, block, from: own, digest }
            }
            (Step::OwnBlocks, Ok(StoreReply::Versioned(blocks))) => {
                audit.step = Step::OtherBlocks { own: blocks };
                read_of(audit.at)
            }
            (&Step::Repairing { blocks }, result) => {
                let outcome =
                    if result.is_ok() { AuditOutcome::Repaired } else { AuditOutcome::Unresolved };
                return self.report(key, blocks, outcome, outbox);
            }
            _ => return drop(self.running.remove(key)),
        };
        audit.ask(key, audit.other, request, outbox);
    }

    /// Continues an audit with another member's reply. Returns the PG if its local replica has proved
    /// to lack complete writes.
    #[must_use]
    pub fn on_reply(
        &mut self,
        key: Key,
        reply: Reply,
        replicas: &Replicas,
        outbox: &mut Outbox,
    ) -> Option<PgId> {
        let audit = self.running.get_mut(key).expect("an audit outlives its calls");
        audit.call = None;
        let ChunkAt { pg, layer, block } = audit.at;
        match (std::mem::replace(&mut audit.step, Step::OwnBlocks), reply) {
            (Step::OtherDigest { own, .. }, Reply::Digest(other))
                if own.content == other.content =>
            {
                self.disputes.on_agreement(audit.at, audit.other, replicas.get(pg));
                self.suspicions.settle(audit.suspicion());
                self.running.remove(key);
            }
            (Step::OtherDigest { own, is_disputed: false }, Reply::Digest(other))
                if own.newest.max(other.newest) <= audit.watermark =>
            {
                self.suspicions.add(audit.suspicion());
                if own.newest <= other.newest {
                    let op = StoreOp::ReadVersioned { pg, layer, block, blocks: AUDIT_BLOCKS };
                    outbox.submit(Job::Audit(key), op);
                } else {
                    // The other replica is the older one, and has started an audit of its own.
                    self.running.remove(key);
                }
            }
            (Step::OtherBlocks { own }, Reply::CopyBlocks { blocks }) => {
                match audit.compare(&own, blocks) {
                    Verdict::Nothing => drop(self.running.remove(key)),
                    Verdict::Unordered(items) => {
                        let vote = Vote::new(block, &own, items, audit.other, replicas.get(pg));
                        return self.continue_vote(key, vote, outbox);
                    }
                    Verdict::Older(items) => return Some(audit.repair(key, items, outbox)),
                }
            }
            (Step::Voting(mut vote), reply) => {
                if let Reply::CopyBlocks { blocks } = reply
                    && audit.is_comparable(&blocks)
                {
                    vote.count(&blocks);
                }
                return self.continue_vote(key, vote, outbox);
            }
            _ => drop(self.running.remove(key)),
        }
        None
    }

    /// Acts on the result of a vote, or asks the next member. Returns the PG if its local replica is
    /// outvoted.
    fn continue_vote(&mut self, key: Key, mut vote: Vote, outbox: &mut Outbox) -> Option<PgId> {
        let audit = self.running.get_mut(key).expect("the audit is running");
        match vote.tally() {
            Tally::Outvoted => return Some(audit.repair(key, vote.into_items(), outbox)),
            // The digest has made the other member start an audit of its own.
            Tally::Confirmed => drop(self.running.remove(key)),
            Tally::Open => match vote.next_voter(|disk| outbox.is_connected(disk)) {
                Some(voter) => {
                    audit.step = Step::Voting(vote);
                    audit.ask(key, voter, read_of(audit.at), outbox);
                }
                None => {
                    self.disputes.open(audit.at, vote.mask(), outbox);
                    self.report(key, vote.mask().count_ones(), AuditOutcome::Unresolved, outbox);
                }
            },
        }
        None
    }

    fn report(&mut self, key: Key, blocks: u32, outcome: AuditOutcome, outbox: &mut Outbox) {
        let audit = self.running.remove(key).expect("the audit is running");
        self.suspicions.settle(audit.suspicion());
        let Audit { at, other, .. } = audit;
        let ChunkAt { pg, layer, block } = at;
        outbox.emit(MemberOutput::ChunkDiffered { pg, layer, block, other, blocks, outcome });
    }

    /// Answers another member's audit with the digest of the local chunk. If the local chunk is the
    /// older one or may be outvoted, its repair starts here, because the local scrub would miss a chunk
    /// that this replica lacks entirely. In an erasure-coded PG, the sender suspects the local shards.
    pub fn on_digest_read(
        &mut self,
        to: ReplyTo,
        read: DigestRead,
        own: &VersionedBlocks,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) {
        let DigestRead { at, from, theirs } = read;
        let own = digest_of(own);
        outbox.reply(to, Reply::Digest(own));
        // The senders limit their own audits, and with them these.
        if self.running.len() + self.parity_checks >= 8 * AUDITS_MAX {
            return;
        }
        let replica = replicas.get(at.pg);
        if replica.shards().is_some() {
            if replica.is_in_sync() && at.block < AREA_BLOCKS {
                self.suspicions.add(Suspicion { at, other: None });
                self.parity_checks += 1;
                ParityCheck::start(at, Goal::Suspicion, replica, volumes, outbox);
            }
            return;
        }
        let marks = volumes.owner(at.layer).map(|volume| replica.marks().get(volume));
        let is_settled = marks.is_some_and(|marks| theirs.newest <= marks.watermark);
        let may_be_outvoted = own.newest == theirs.newest && has_voters(replica);
        let may_be_outdated = own.newest < theirs.newest || may_be_outvoted;
        if own.content != theirs.content && may_be_outdated && is_settled {
            self.suspicions.add(Suspicion { at, other: Some(from) });
            self.begin(at, from, Step::OwnBlocks, replicas, volumes, outbox);
        }
    }

    /// Ends a parity check. Returns the PG if its local shards have proved to lack complete writes.
    #[must_use]
    pub fn on_parity_read(
        &mut self,
        check: ParityCheck,
        result: StoreResult,
        replicas: &Replicas,
        volumes: &Volumes,
        outbox: &mut Outbox,
    ) -> Option<PgId> {
        self.parity_checks = self.parity_checks.checked_sub(1).expect("each check was counted");
        let Run { pg, layer, block, .. } = check.run();
        // The shards of a layer that was deleted meanwhile read as absent.
        volumes.owner(layer)?;
        let suspicion = Suspicion { at: ChunkAt { pg, layer, block }, other: None };
        match check.finish(result, replicas.get(pg), &mut self.disputes, outbox) {
            Finding::Inconclusive => {}
            Finding::Suspected => self.suspicions.add(suspicion),
            Finding::NoneOutdated => self.suspicions.settle(suspicion),
            Finding::OwnOutdated => {
                self.suspicions.settle(suspicion);
                return Some(pg);
            }
        }
        None
    }
}

/// Returns whether a third in-sync member can decide between two replicas.
fn has_voters(replica: &Replica) -> bool {
    replica.others_in_sync().count() > 1
}

fn read_of(ChunkAt { pg, layer, block }: ChunkAt) -> Request {
    Request::CopyRead { pg, join_at: PgEpoch::ZERO, layer, block, blocks: AUDIT_BLOCKS }
}

/// The result of comparing the data of one chunk on two replicas.
enum Verdict {
    /// The chunks are equal or cannot be compared now, or the local one is newer.
    Nothing,
    /// These blocks of the other replica differ, but the versions are equal.
    Unordered(Vec<CopyItem>),
    /// The local chunk is older, and these blocks replace its own.
    Older(Vec<CopyItem>),
}

impl Audit {
    fn suspicion(&self) -> Suspicion {
        Suspicion { at: self.at, other: Some(self.other) }
    }

    fn ask(&mut self, key: Key, disk: DiskId, request: Request, outbox: &mut Outbox) {
        self.call = Some((outbox.call(disk, request, CallPurpose::Audit(key)), disk));
    }

    /// Replaces the local blocks that differ by `items`, and returns their PG.
    fn repair(&mut self, key: Key, items: Vec<CopyItem>, outbox: &mut Outbox) -> PgId {
        let ChunkAt { pg, layer, .. } = self.at;
        self.step = Step::Repairing { blocks: items.len() as u32 };
        outbox.submit(Job::Audit(key), StoreOp::Copy { volume: self.volume, pg, layer, items });
        pg
    }

    /// Returns whether another replica's chunk is intact, and has no write that may be in flight.
    fn is_comparable(&self, others: &[CopyBlock]) -> bool {
        let ChunkAt { layer, block, .. } = self.at;
        let is_settled = others.iter().all(|other| other.version <= self.watermark);
        mutant!(AuditOfUnsettledChunk => let is_settled = true);
        let is_intact = |(at, other): (u64, &CopyBlock)| {
            !is_lost(&other.state) && is_valid_state(layer, at, &other.state)
        };
        is_settled && others.len() == AUDIT_BLOCKS as usize && (block..).zip(others).all(is_intact)
    }

    /// Compares the local chunk with the other replica's, using their verified data. The digests
    /// that started the audit were only a hint.
    fn compare(&self, own: &VersionedBlocks, others: Vec<CopyBlock>) -> Verdict {
        if !self.is_comparable(&others) || own.iter().any(|(.., state)| is_lost(state)) {
            return Verdict::Nothing;
        }
        let own_newest = digest_of(own).newest;
        let newest = others.iter().map(|other| other.version).max().unwrap_or(Version::ZERO);
        let differences = (self.at.block..)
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
        if items.is_empty() || own_newest > newest {
            Verdict::Nothing
        } else if own_newest == newest {
            Verdict::Unordered(items)
        } else {
            Verdict::Older(items)
        }
    }
}

fn is_lost(state: &BlockState) -> bool {
    matches!(state, BlockState::Lost { .. })
}

/// Returns the checksum by which replicas compare a block, or `None` for a block that reads as
/// zeros. Replicas may differ in their tombstones (rule 31).
pub(super) fn checksum_of(state: &BlockState) -> Option<u32> {
    match state {
        BlockState::Data { crc, .. } | BlockState::Lost { crc } => Some(*crc),
        BlockState::Absent | BlockState::Zero | BlockState::Pass => None,
    }
}

fn digest_of(blocks: &VersionedBlocks) -> ChunkDigest {
    let newest = blocks.iter().map(|(version, ..)| *version).max().unwrap_or(Version::ZERO);
    let word =
        |(at, (.., state)): (u64, &(_, _, _))| Some(at << 32 | u64::from(checksum_of(state)?));
    // FNV-1a, over words instead of bytes.
    let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x0100_0000_01b3);
    let content = (0..).zip(blocks).filter_map(word).fold(0xcbf2_9ce4_8422_2325, mix);
    ChunkDigest { newest, content }
}
