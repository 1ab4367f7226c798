//! The state of a sub-request: the part of a client request, or of a roll-forward, that fits in one
//! message to one PG.
//!
//! [`SubRequests`] owns the sub-requests and their range locks. `read` and `write` advance them, and
//! each of their steps returns a [`Next`].

use std::collections::VecDeque;
use std::ops::{Index, IndexMut, Range};

use bytes::Bytes;
use shoal_types::{
    BlockState, Body, DiskId, LayerId, PgEpoch, Presence, Role, Seq, Version, WriteOrigin, mutant,
};

use super::api::ClientError;
use super::context::Context;
use super::layers::{Scope, SweepPart};
use super::links::Sent;
use super::pg::PgRef;
use super::read::{Above, FetchStep, ShardFetch, Siblings};
use super::takeover::{Candidates, InDoubt};
use super::write::RowWrite;
use crate::common::{Key, RangeLocks, Slab};

/// Waits shorter than this are not traced, because they cannot explain a slow request.
const TRACED_WAIT_MIN_US: u64 = 1_000;

/// How long a block may be unreadable on every replica before it is declared lost. This is longer
/// than a disk's own read retries take.
pub(super) const UNREADABLE_TIMEOUT_US: u64 = 10_000_000;

/// The maximum number of targets of a write: 16 shards, each with its successor, and one joiner.
pub(super) const TARGETS_MAX: usize = 33;

/// What follows a step of a sub-request. `Head::advance` carries it out.
#[must_use]
#[derive(Debug)]
pub(super) enum Next {
    /// Nothing, until a reply, a timer or a view arrives.
    Wait,
    /// The sub-request has ended. The result of a read is in its `fetch`.
    Finish(Result<(), ClientError>),
    /// The sub-request keeps its lock, and starts again in its PG at this level.
    Restart { level: u8 },
    /// The reader continues the fetch.
    Fetch(FetchStep),
    /// The blocks that a write depends on have arrived.
    Fetched,
    /// A block that an undo or a takeover needs is corrupt on every member.
    Unreadable,
    /// An undo is abandoned, because the member with the old data has left.
    ResumeWrite,
    /// The PG's extent list is complete, and other sub-requests may have waited for it.
    Listed,
    /// This member refused a fetch, because it has not installed the head's epoch.
    NotInstalled(DiskId),
}

#[derive(Clone, Debug)]
pub(super) struct SubRequest {
    /// The key in [`SubRequests`], which also identifies the range lock.
    pub(super) key: Key,
    pub(super) owner: Owner,
    pub(super) pg: PgRef,
    /// The layer of the write, or of a fetch that reads only one.
    pub(super) layer: LayerId,
    /// Whether nothing lies beneath `layer`, so that zeros need no tombstone.
    pub(super) is_bottom: bool,
    /// Whether `work` holds whole blocks as the client sent them, which may have to be encrypted.
    pub(super) is_plaintext: bool,
    /// The cause of a write, which in-sync members need to admit it.
    pub(super) origin: WriteOrigin,
    /// The layers that a read covers.
    pub(super) scope: Scope,
    /// The unchanged blocks of a partly written row, once they have been read.
    pub(super) siblings: Siblings,
    /// What the higher levels hold, while the fetch is in an ancestor.
    pub(super) above: Option<Box<Above>>,
    pub(super) block: u64,
    pub(super) blocks: u32,
    pub(super) work: Work,
    pub(super) stage: Stage,
    /// The position in its PG's `active` list, while it is there.
    pub(super) active_index: Option<u32>,
    pub(super) fetch: Fetch,
    pub(super) confirm: Confirmation,
    pub(super) write: Writing,
    pub(super) times: Times,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// Part number `part` of a client request.
    Op { op: Key, part: u32 },
    /// The roll-forward of a takeover.
    RollForward,
    /// A merge or a flatten.
    Sweep(SweepPart),
}

/// What a sub-request does. Most kinds turn into `Write` once the data to write is known.
#[derive(Clone, Debug)]
pub(super) enum Work {
    Read,
    /// Finds out which of the blocks hold data (rule 33).
    Allocation,
    /// Lists the allocated extents of the PG, starting after this cursor (rule 33). It covers no
    /// blocks.
    List(Option<(LayerId, u64)>),
    /// Writes whole blocks of client data. The checksums are computed when the write starts.
    Raw(Bytes),
    Write(Body),
    /// Writes the blocks of whole rows, which are encoded when the write starts.
    Rows(Vec<BlockState>, Siblings),
    /// Writes one shard to each member of an erasure-coded PG.
    Shards(Box<RowWrite>),
    /// Decodes a write during a takeover, for the members that lack it (rule E7).
    Complete(Box<InDoubt>),
    /// Writes part of one block, or of one row, by read-modify-write.
    Merge(Patch),
    /// Reads one unit of a merge or a flatten, and then holds its lock.
    Sweep {
        is_flatten: bool,
    },
    /// Reads the newest value of a block during a takeover, and rewrites it under a new version.
    RollForward(Candidates),
    /// Undoes a write that one member refused for lack of space after another may have accepted it.
    /// The old data is read and written back run by run, and the client then receives `NoSpace`.
    Undo(Undo),
}

/// The change to a partly written block or row. `at` is a byte offset within it.
#[derive(Clone, Debug)]
pub(super) enum Patch {
    Data { at: usize, data: Bytes },
    Zeros { at: usize, len: usize },
}

impl Patch {
    pub(super) fn range(&self) -> Range<usize> {
        match self {
            Self::Data { at, data } => *at..at + data.len(),
            Self::Zeros { at, len } => *at..at + len,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Undo {
    /// The in-sync member that refused the write, and therefore still holds the old data.
    pub(super) holder: DiskId,
    /// The client's write. It is resumed if the holder leaves the in-sync set.
    pub(super) new_body: Body,
    /// The runs of old data that remain to be written back, as (first block, body). The first one
    /// is in flight.
    pub(super) runs: VecDeque<(u64, Body)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for its range lock.
    Locked,
    /// Waiting until its PG can serve it.
    Parked,
    Fetching,
    /// The data has been fetched, and the read waits for a confirmation round.
    Confirming,
    Writing,
}

/// The progress of reading a sub-request's blocks from the replicas.
#[derive(Clone, Debug, Default)]
pub(super) struct Fetch {
    pub(super) request: Option<Key>,
    /// The requests and replies of an erasure-coded PG, which take the place of `request`.
    pub(super) shards: ShardFetch,
    /// The replicas that returned a corrupt block.
    pub(super) corrupt: Vec<DiskId>,
    /// The replicas that failed for a transient reason.
    pub(super) avoid: Vec<DiskId>,
    /// Whether no replica is left to try, so that the sub-request waits in `Reader::starved`.
    pub(super) starved: bool,
    /// Whether every replica had a corrupt block in the range. The blocks are then read one at a
    /// time, each from any replica that has it intact.
    pub(super) block_by_block: bool,
    /// Whether the block was corrupt on every replica once. All are tried a second time, because
    /// one may have been repaired meanwhile.
    pub(super) second_pass: bool,
    /// Set if both passes failed under a view with a joiner, which may be in sync by now. The read
    /// then waits for the response to this view refresh or a later one.
    pub(super) awaited_refresh: Option<u64>,
    /// The expected checksum of the unreadable block; 0 while no member has reported it.
    pub(super) lost_crc: u32,
    /// When the block had first failed on every replica in both passes.
    pub(super) unreadable_since_us: Option<u64>,
    pub(super) found: Vec<BlockState>,
    /// The result of [`Work::Allocation`], with one element per block.
    pub(super) presence: Vec<Presence>,
    pub(super) done: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Confirmation {
    #[default]
    None,
    /// The read waits for the next round.
    Waiting,
    /// The read is part of the current round.
    Requested,
    Done,
}

/// The progress of writing a sub-request to its targets.
#[derive(Clone, Debug, Default)]
pub(super) struct Writing {
    pub(super) version: Version,
    /// The epoch of the view under which the write was last sent (rules 6, 8).
    pub(super) stamp: PgEpoch,
    /// Bit `i` is set while `targets[i]` has not acknowledged this version and stamp.
    pub(super) pending: u64,
    /// The sequence numbers that this sub-request used before `version`. They complete only
    /// together with it.
    pub(super) earlier: Vec<Seq>,
    pub(super) requests: Requests,
    /// Whether `version` is that of an earlier write, which has no number in the PG's window.
    pub(super) is_inherited: bool,
    /// Set while the write has been sent to only one target, which may be out of space.
    pub(super) space_probe: Option<SpaceProbe>,
    /// Whether a retry needs a new version, because a target refuses this one permanently.
    pub(super) needs_new_version: bool,
    /// Whether some target does not hold all of the sequence numbers, so that they must be
    /// withdrawn.
    pub(super) withdraw_seqs: bool,
    /// Whether zeros are sent as `Clear`, because a member has no space for a tombstone (rule 31).
    pub(super) skip_tombstones: bool,
    /// The members that have refused the write under this stamp, and were found to hold its data.
    pub(super) same_data: Vec<DiskId>,
}

/// The outstanding request to each target. The usual number of targets needs no allocation.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    first: [Option<Key>; 4],
    rest: Vec<Option<Key>>,
}

impl Requests {
    pub(super) fn slot(&mut self, target: u8) -> &mut Option<Key> {
        let Some(at) = usize::from(target).checked_sub(self.first.len()) else {
            return &mut self.first[usize::from(target)];
        };
        self.rest.resize(self.rest.len().max(at + 1), None);
        &mut self.rest[at]
    }

    pub(super) fn into_keys(self) -> impl Iterator<Item = Key> {
        self.first.into_iter().chain(self.rest).flatten()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceProbe {
    /// The write was sent once. If the target refuses it, no member holds it.
    SentOnce,
    /// The write was resent after a lost reply, so the target may have accepted it earlier.
    Resent,
}

impl Writing {
    pub(super) fn mark_resent(&mut self) {
        self.space_probe = self.space_probe.map(|_| SpaceProbe::Resent);
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Times {
    pub(super) sent_us: u64,
    pub(super) first_ack_us: u64,
    pub(super) last_ack_us: u64,
    pub(super) last_disk: DiskId,
    /// The longest wait for a single disk, even if that disk never replied.
    pub(super) waited_us: u64,
    pub(super) waited_disk: DiskId,
    pub(super) resends: u32,
}

impl Times {
    /// Records the time spent waiting for a request. Cancelled requests count too, because the
    /// slowest member may be one that failed and never replies.
    pub(super) fn record_wait(&mut self, sent: &Sent, now_us: u64) {
        let waited_us = now_us - sent.sent_us;
        if waited_us >= TRACED_WAIT_MIN_US && waited_us > self.waited_us {
            self.waited_us = waited_us;
            self.waited_disk = sent.disk;
        }
    }
}

impl Fetch {
    /// Returns whether the block has been unreadable for `UNREADABLE_TIMEOUT_US`. The first call
    /// starts the timer, so call it only while the block is corrupt on every replica.
    pub(super) fn has_timed_out(&mut self, now_us: u64) -> bool {
        now_us >= *self.unreadable_since_us.get_or_insert(now_us) + UNREADABLE_TIMEOUT_US
    }
}

impl SubRequest {
    /// Creates a sub-request for `blocks`. It receives its key from [`SubRequests::insert`].
    pub(super) fn new(
        owner: Owner,
        pg: PgRef,
        layer: LayerId,
        blocks: Range<u64>,
        work: Work,
    ) -> Self {
        Self {
            key: Key(0),
            owner,
            pg,
            layer,
            is_bottom: false,
            is_plaintext: false,
            origin: WriteOrigin::Client,
            scope: Scope::All,
            above: None,
            siblings: Siblings::default(),
            block: blocks.start,
            blocks: (blocks.end - blocks.start) as u32,
            work,
            stage: Stage::Locked,
            active_index: None,
            fetch: Fetch::default(),
            confirm: Confirmation::None,
            write: Writing::default(),
            times: Times::default(),
        }
    }

    /// Returns the blocks that the sub-request covers.
    pub(super) fn range(&self) -> Range<u64> {
        self.block..self.block + u64::from(self.blocks)
    }

    /// Returns the first block and the block count of the next fetch.
    pub(super) fn fetch_range(&self) -> (u64, u32) {
        if self.fetch.block_by_block {
            (self.block + self.fetch.found.len() as u64, 1)
        } else {
            (self.block, self.blocks)
        }
    }

    /// Cancels one of the sub-request's requests, so that its reply is ignored.
    pub(super) fn cancel(&mut self, request: Key, cx: &mut Context) {
        if let Some(sent) = cx.links.remove(request) {
            self.times.record_wait(&sent, cx.env.now_us);
        }
    }

    /// Cancels the outstanding requests of a write.
    pub(super) fn cancel_writes(&mut self, cx: &mut Context) {
        for request in std::mem::take(&mut self.write.requests).into_keys() {
            self.cancel(request, cx);
        }
    }

    /// Cancels the outstanding requests of a fetch.
    pub(super) fn cancel_reads(&mut self, cx: &mut Context) {
        for request in self.fetch.shards.take_requests(|_| true) {
            self.cancel(request, cx);
        }
        if let Some(request) = self.fetch.request.take() {
            self.cancel(request, cx);
        }
    }

    /// Returns whether the sub-request belongs to a client request or a sweep rather than a
    /// roll-forward.
    pub(super) fn is_client(&self) -> bool {
        self.owner != Owner::RollForward
    }

    /// Returns whether the sub-request has a sequence number that is not complete.
    pub(super) fn has_version(&self) -> bool {
        (self.stage == Stage::Writing && !self.write.is_inherited)
            || matches!(self.work, Work::Undo(_))
    }

    /// Returns whether this is a client's write that has chosen its layer.
    pub(super) fn is_started_client_write(&self) -> bool {
        matches!(self.owner, Owner::Op { .. }) && self.has_version()
    }

    /// Returns whether the sub-request knows what to write, and has not started.
    pub(super) fn is_unsent_write(&self) -> bool {
        matches!(self.work, Work::Raw(_) | Work::Rows(..) | Work::Write(_))
    }

    /// Returns whether the fetch reads only `layer`, whatever the chain is.
    pub(super) fn has_fixed_layer(&self) -> bool {
        matches!(self.work, Work::RollForward(_) | Work::Undo(_) | Work::Complete(_))
    }

    /// Returns whether the sub-request asks which blocks are allocated, and reads none of them.
    pub(super) fn is_index_query(&self) -> bool {
        matches!(self.work, Work::Allocation | Work::List(_))
    }

    /// Returns the origin to send to a target. A joiner may not have the blocks that a merge frees,
    /// and its refusal of a flatten would only cancel its join (rule S18).
    pub(super) fn origin_for(&self, role: Role) -> WriteOrigin {
        if role != Role::InSync {
            WriteOrigin::Client
        } else if self.owner == Owner::RollForward || matches!(self.work, Work::Undo(_)) {
            WriteOrigin::Undo
        } else {
            self.origin
        }
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(self.work, Work::Read | Work::Allocation | Work::List(_))
    }

    /// Returns the first block and the body of the write in progress.
    pub(super) fn body(&self) -> (u64, &Body) {
        match &self.work {
            Work::Write(body) => (self.block, body),
            Work::Undo(undo) => {
                let (block, body) = undo.runs.front().expect("an undo writes its first run");
                (*block, body)
            }
            Work::Read
            | Work::Allocation
            | Work::List(_)
            | Work::Raw(_)
            | Work::Merge(_)
            | Work::Sweep { .. }
            | Work::Rows(..)
            | Work::Shards(_)
            | Work::Complete(_)
            | Work::RollForward(_) => {
                unreachable!("the sub-request is not writing to replicas")
            }
        }
    }

    /// Implements the mutant `DuplicateCounted`: after a resend, a reply also counts for another
    /// target.
    pub(super) fn count_ack_twice(&mut self) {
        if self.times.resends > 0 {
            self.write.pending &= self.write.pending.wrapping_sub(1);
        }
    }

    pub(super) fn record_reply(&mut self, disk: DiskId, now_us: u64) {
        if self.times.first_ack_us == 0 {
            self.times.first_ack_us = now_us;
        }
        self.times.last_ack_us = now_us;
        self.times.last_disk = disk;
    }
}

/// The number of blocks in a group of the lock table.
const LOCK_GROUP_BLOCKS: u64 = 32;

/// The sub-requests of a head, and the range locks that order them (rule 9).
#[derive(Clone, Debug, Default)]
pub(super) struct SubRequests {
    slab: Slab<SubRequest>,
    locks: RangeLocks<Key, LOCK_GROUP_BLOCKS>,
    /// A scratch buffer for `RangeLocks::release`.
    freed: Vec<Key>,
}

impl SubRequests {
    /// Adds a sub-request that takes no lock.
    pub(super) fn insert(&mut self, sub: SubRequest) -> Key {
        let key = self.slab.insert(sub);
        self[key].key = key;
        key
    }

    /// Requests the lock on a sub-request's blocks. The sub-request becomes ready when it is granted.
    pub(super) fn lock(&mut self, key: Key, cx: &mut Context) {
        let sub = self.slab.get(key).expect("the sub-request exists");
        let is_exclusive = !sub.is_read();
        let blocks = sub.block..sub.block + u64::from(sub.blocks);
        let is_granted = self.locks.acquire(key, blocks, is_exclusive);
        mutant!(ReadPassesWrite => let is_granted = is_granted || !is_exclusive);
        if is_granted {
            cx.ready.push_back(key);
        }
    }

    /// Releases the lock of a removed sub-request, which makes those behind it ready.
    pub(super) fn unlock(&mut self, sub: &SubRequest, cx: &mut Context) {
        let blocks = sub.block..sub.block + u64::from(sub.blocks);
        self.locks.release(sub.key, blocks, &mut self.freed);
        cx.ready.extend(self.freed.drain(..));
    }

    /// Removes a sub-request and cancels its outstanding requests. It keeps its lock until `unlock`.
    pub(super) fn remove(&mut self, key: Key, cx: &mut Context) -> SubRequest {
        self.deactivate(key, cx);
        let sub = self.slab.remove(key).expect("a sub-request is removed once");
        if matches!(sub.work, Work::List(_)) {
            cx.extents.abandon_listing(&sub);
        }
        sub
    }

    /// Cancels the sub-request's outstanding requests, and removes it from its PG's `active` list.
    pub(super) fn deactivate(&mut self, key: Key, cx: &mut Context) {
        let sub = &mut self[key];
        sub.cancel_writes(cx);
        sub.cancel_reads(cx);
        self.leave_active_list(key, cx);
    }

    /// Assigns a sub-request to another PG, in which it continues with its outstanding requests.
    pub(super) fn move_to(&mut self, key: Key, pg: PgRef, cx: &mut Context) {
        let is_active = self[key].active_index.is_some();
        self.leave_active_list(key, cx);
        self[key].pg = pg;
        if is_active {
            cx.pgs.activate(&mut self[key]);
        }
    }

    fn leave_active_list(&mut self, key: Key, cx: &mut Context) {
        let sub = &mut self[key];
        if let Some(index) = sub.active_index.take() {
            let active = &mut cx.pgs[sub.pg].active;
            let removed = active.swap_remove(index as usize);
            assert!(removed == key, "the index into the active list is stale");
            if let Some(moved) = active.get(index as usize) {
                self[*moved].active_index = Some(index);
            }
        }
    }

    /// Ends the sub-request's fetch and assigns it to its PG at `level`. A listing stays in its PG,
    /// and returns to its first page. The caller restarts the sub-request.
    pub(super) fn rewind(&mut self, key: Key, level: u8, cx: &mut Context) {
        self.deactivate(key, cx);
        let sub = &mut self[key];
        match &mut sub.work {
            Work::List(cursor) => *cursor = None,
            _ => sub.pg = cx.pgs.of_block(level, sub.block),
        }
        sub.stage = Stage::Locked;
        sub.fetch = Fetch::default();
        sub.confirm = Confirmation::None;
    }

    pub(super) fn get(&self, key: Key) -> Option<&SubRequest> {
        self.slab.get(key)
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut SubRequest> {
        self.slab.get_mut(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SubRequest> {
        self.slab.iter().map(|(_, sub)| sub)
    }

    pub(super) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(super) fn clear(&mut self) {
        self.slab.clear();
        self.locks.clear();
    }
}

impl Index<Key> for SubRequests {
    type Output = SubRequest;

    fn index(&self, key: Key) -> &SubRequest {
        self.slab.get(key).expect("the sub-request exists")
    }
}

impl IndexMut<Key> for SubRequests {
    fn index_mut(&mut self, key: Key) -> &mut SubRequest {
        self.slab.get_mut(key).expect("the sub-request exists")
    }
}
