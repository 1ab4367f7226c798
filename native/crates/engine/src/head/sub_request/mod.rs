//! The state of a sub-request: the part of a client request, or of a roll-forward, that fits in one
//! message to one PG.
//!
//! [`SubRequests`] owns the sub-requests and their range locks. `read` and `write` advance them, and
//! each of their steps returns a [`Next`].

mod in_doubt;
mod stage;
mod step;
mod table;
mod work;

use std::ops::Range;

use shoal_types::{BLOCK_BYTES, Body, DiskId, LayerId, Role, WriteOrigin};

use super::api::ClientError;
use super::chain::LayerKey;
use super::context::{Context, PgRef, Scope, Sent};
use crate::common::Key;

pub(crate) use in_doubt::{Candidates, Holders, InDoubt};
pub(crate) use stage::{
    Above, Confirmation, Fetch, Fetched, ShardFetch, SpaceProbe, Stage, UNREADABLE_TIMEOUT_US,
    Writing,
};
pub(crate) use step::{FetchStep, Next};
pub(crate) use table::SubRequests;
pub(crate) use work::{Content, Patch, RowWrite, Siblings, Undo, Work};

/// Waits shorter than this are not traced, because they cannot explain a slow request.
const TRACED_WAIT_MIN_US: u64 = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct SubRequest {
    /// The key in [`SubRequests`], which also identifies the range lock.
    pub(crate) key: Key,
    pub(crate) owner: Owner,
    /// The owners of the partial writes that were combined with this one, and share its result.
    pub(crate) combined: Vec<Owner>,
    pub(crate) pg: PgRef,
    /// The layer of the write, or of a fetch that reads only one.
    pub(crate) layer: LayerId,
    /// Whether nothing lies beneath `layer`, so that zeros need no tombstone.
    pub(crate) is_bottom: bool,
    /// Why the write is made, for example for a client or for an undo. In-sync members need this to
    /// decide whether they have space for it.
    pub(crate) origin: WriteOrigin,
    /// The layers that a read covers.
    pub(crate) scope: Scope,
    /// The blocks that the volume and nearer ancestors have already supplied, while the read
    /// continues in an ancestor snapshot.
    pub(crate) above: Option<Box<Above>>,
    /// Whether a read is part of a sequential scan, which bypasses the cache.
    pub(crate) is_scan: bool,
    pub(crate) block: u64,
    pub(crate) blocks: u32,
    pub(crate) work: Work,
    pub(crate) stage: Stage,
    /// The position in its PG's `active` list, while it is there.
    pub(crate) active_index: Option<u32>,
    pub(crate) times: Times,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// Part number `part` of a client request.
    Op { op: Key, part: u32 },
    /// A takeover, which completes (rolls forward) an unfinished write of the previous head.
    RollForward,
    /// A merge or a flatten.
    Sweep(SweepPart),
}

/// The role of a sub-request in a sweep. `unit` is the first block of the range that the sweep is
/// copying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SweepPart {
    /// Lists the extents of one PG.
    List,
    /// Reads one block range of the sweep, and keeps it locked until the range has been copied.
    Lock { unit: u64 },
    /// Writes a run of the blocks that were read to the sweep's target layer.
    Copy { unit: u64 },
    /// Frees a run of blocks in the upper layer of a merge, after they have been copied.
    Release { unit: u64 },
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    pub(crate) sent_us: u64,
    pub(crate) first_ack_us: u64,
    pub(crate) last_ack_us: u64,
    pub(crate) last_disk: DiskId,
    /// The longest wait for a single disk, even if that disk never replied.
    pub(crate) waited_us: u64,
    pub(crate) waited_disk: DiskId,
    pub(crate) resends: u32,
}

impl Times {
    /// Records the time spent waiting for a request. Cancelled requests count too, because the
    /// slowest member may be one that failed and never replies.
    pub(crate) fn record_wait(&mut self, sent: &Sent, now_us: u64) {
        let waited_us = now_us - sent.sent_us;
        if waited_us >= TRACED_WAIT_MIN_US && waited_us > self.waited_us {
            self.waited_us = waited_us;
            self.waited_disk = sent.disk;
        }
    }

    /// Cancels one of the sub-request's requests, so that its reply is ignored.
    pub(crate) fn cancel(&mut self, request: Key, cx: &mut Context) {
        if let Some(sent) = cx.links.remove(request) {
            self.record_wait(&sent, cx.env.now_us);
        }
    }
}

impl SubRequest {
    /// Creates a sub-request for `blocks`. It receives its key from [`SubRequests::insert`].
    pub(crate) fn new(
        owner: Owner,
        pg: PgRef,
        layer: LayerId,
        blocks: Range<u64>,
        work: Work,
    ) -> Self {
        Self {
            key: Key(0),
            owner,
            combined: Vec::new(),
            pg,
            layer,
            is_bottom: false,
            origin: WriteOrigin::Client,
            scope: Scope::All,
            above: None,
            is_scan: false,
            block: blocks.start,
            blocks: (blocks.end - blocks.start) as u32,
            work,
            stage: Stage::Locked,
            active_index: None,
            times: Times::default(),
        }
    }

    /// Returns the blocks that the sub-request covers.
    pub(crate) fn range(&self) -> Range<u64> {
        self.block..self.block + u64::from(self.blocks)
    }

    /// Returns the progress of the fetch. Like the other accessors of a stage, it panics in another one.
    pub(crate) fn fetch(&self) -> &Fetch {
        match &self.stage {
            Stage::Fetching(fetch) | Stage::Undoing(fetch, _) => fetch,
            _ => unreachable!("the sub-request is not fetching"),
        }
    }

    pub(crate) fn fetch_mut(&mut self) -> &mut Fetch {
        match &mut self.stage {
            Stage::Fetching(fetch) | Stage::Undoing(fetch, _) => fetch,
            _ => unreachable!("the sub-request is not fetching"),
        }
    }

    pub(crate) fn fetched(&mut self) -> &mut Fetched {
        self.stage.fetched().expect("the sub-request has fetched")
    }

    pub(crate) fn write(&self) -> &Writing {
        match &self.stage {
            Stage::Writing(write) => write,
            Stage::Undoing(_, write) => write,
            _ => unreachable!("the sub-request has no version"),
        }
    }

    pub(crate) fn write_mut(&mut self) -> &mut Writing {
        match &mut self.stage {
            Stage::Writing(write) => write,
            Stage::Undoing(_, write) => write,
            _ => unreachable!("the sub-request has no version"),
        }
    }

    /// Returns the first block and the block count of the next fetch.
    pub(crate) fn fetch_range(&self) -> (u64, u32) {
        if self.fetch().block_by_block {
            (self.block + self.fetch().result.found.len() as u64, 1)
        } else {
            (self.block, self.blocks)
        }
    }

    /// Cancels the outstanding requests of the current stage.
    pub(crate) fn cancel_requests(&mut self, cx: &mut Context) {
        let cancel = |request| self.times.cancel(request, cx);
        match &mut self.stage {
            Stage::Writing(write) if write.requests.is_empty() => {}
            Stage::Writing(write) => {
                std::mem::take(&mut write.requests).into_keys().for_each(cancel)
            }
            Stage::Fetching(fetch) | Stage::Undoing(fetch, _) => {
                let shards = fetch.shards.asked.drain(..).map(|(request, ..)| request);
                shards.chain(fetch.request.take()).for_each(cancel);
            }
            Stage::Locked | Stage::Parked | Stage::Confirming(_) => {}
        }
    }

    /// Makes the sub-request wait until `Context::unpark` is called for its PG.
    pub(crate) fn park(&mut self, cx: &mut Context) -> Next {
        assert!(self.active_index.is_none(), "an active sub-request is not parked");
        self.stage = Stage::Parked;
        cx.pgs[self.pg].parked.push(self.key);
        Next::Wait
    }

    /// Adds the sub-request to its PG's `active` list, where view changes find it.
    pub(crate) fn activate(&mut self, cx: &mut Context) {
        assert!(self.active_index.is_none(), "the sub-request is already active");
        let active = &mut cx.pgs[self.pg].active;
        self.active_index = Some(active.len() as u32);
        active.push(self.key);
    }

    /// Checks that the head has the encryption keys for a sub-request. Returns `None` if it has,
    /// and otherwise the step that the sub-request takes instead of starting (rule K5).
    pub(crate) fn wait_for_key(&self, cx: &mut Context) -> Option<Next> {
        let chain = cx.layers.chain();
        let converts = || chain.ancestors.iter().any(|ancestor| ancestor.key != chain.key);
        let needs_keys = match self.work {
            Work::Sweep { is_flatten } => is_flatten && converts(),
            Work::Read | Work::Merge(..) | Work::Plaintext(_) => true,
            _ => false,
        };
        if !needs_keys {
            return None;
        }
        if cx.keys.missing(chain)? == LayerKey::Lost && !matches!(self.work, Work::Sweep { .. }) {
            let offset = self.block * BLOCK_BYTES as u64;
            return Some(Next::Finish(Err(ClientError::BadBlock { offset })));
        }
        cx.keys.hold(self.key);
        Some(Next::Wait)
    }

    /// Returns whether the sub-request must fail because in-sync members have no space for the
    /// volume's layer (their tables are full).
    ///
    /// Such members hold nothing of the layer. One of them prevents writes. Reads fail only if all
    /// in-sync members are affected.
    pub(crate) fn lacks_layer(&self, cx: &mut Context) -> bool {
        if !cx.open_layers.has_refusals() {
            return false;
        }
        let layer = if self.is_unsent_write() { Some(self.layer) } else { cx.layers.flat() };
        // A read through several layers treats a missing one as empty.
        let Some(layer) = layer else { return false };
        let in_sync = cx.pgs[self.pg].in_sync().to_vec();
        let without = in_sync.iter().filter(|d| cx.open_layers.is_refused(**d, layer)).count();
        in_sync.iter().for_each(|disk| cx.reopen_layer(*disk, layer));
        if self.is_read() { without == in_sync.len() } else { without > 0 }
    }

    /// Returns whether the sub-request belongs to a client request or a sweep rather than a
    /// roll-forward.
    pub(crate) fn is_client(&self) -> bool {
        self.owner != Owner::RollForward
    }

    /// Returns whether the sub-request is a write that has been given a sequence number, and is not
    /// complete yet.
    pub(crate) fn has_version(&self) -> bool {
        match &self.stage {
            Stage::Writing(write) => !write.is_inherited,
            stage => matches!(stage, Stage::Undoing(..)),
        }
    }

    /// Returns whether this is a client's write that has chosen its layer.
    pub(crate) fn is_started_client_write(&self) -> bool {
        matches!(self.owner, Owner::Op { .. }) && self.has_version()
    }

    /// Returns whether the sub-request knows what to write, and has not started.
    pub(crate) fn is_unsent_write(&self) -> bool {
        matches!(self.work, Work::Plaintext(_) | Work::Raw(_) | Work::Rows(..) | Work::Write(_))
    }

    /// Returns whether the fetch reads only `layer`, whatever the chain is.
    pub(crate) fn has_fixed_layer(&self) -> bool {
        matches!(self.work, Work::RollForward(_) | Work::Undo(_) | Work::Complete(_))
    }

    /// Returns whether the sub-request asks which blocks are allocated, and reads none of them.
    pub(crate) fn is_index_query(&self) -> bool {
        matches!(self.work, Work::Allocation | Work::List(_))
    }

    /// Returns the cause of this write as it is declared to a member in `role`. A joiner is not
    /// told of a merge or a flatten: it may not have the blocks that a merge frees, and its refusal
    /// of a flatten would only cancel its join (rule S18).
    pub(crate) fn origin_for(&self, role: Role) -> WriteOrigin {
        if role != Role::InSync {
            WriteOrigin::Client
        } else if self.owner == Owner::RollForward || matches!(self.work, Work::Undo(_)) {
            WriteOrigin::Undo
        } else {
            self.origin
        }
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.work, Work::Read | Work::Allocation | Work::List(_))
    }

    /// Returns the first block and the body of the write in progress.
    pub(crate) fn body(&self) -> (u64, &Body) {
        match &self.work {
            Work::Write(body) => (self.block, body),
            Work::Undo(undo) => {
                let (block, body) = undo.runs.front().expect("an undo writes its first run");
                (*block, body)
            }
            _ => unreachable!("the sub-request is not writing to replicas"),
        }
    }

    /// Implements the mutant `DuplicateCounted`: after a resend, a reply also counts for another
    /// target.
    pub(crate) fn count_ack_twice(&mut self) {
        if self.times.resends > 0 {
            self.write_mut().pending &= self.write().pending.wrapping_sub(1);
        }
    }

    pub(crate) fn record_reply(&mut self, disk: DiskId, now_us: u64) {
        if self.times.first_ack_us == 0 {
            self.times.first_ack_us = now_us;
        }
        self.times.last_ack_us = now_us;
        self.times.last_disk = disk;
    }
}
