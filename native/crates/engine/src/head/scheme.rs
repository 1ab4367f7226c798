//! The interface behind which replicated and erasure-coded PGs differ.
//!
//! Each PG chooses its [`Scheme`] once, when it is created. Sub-requests, locks, views, resends and
//! watermarks work alike for both. A scheme has no state of its own: it keeps its progress in the
//! sub-request and the PG. Each part of the interface is implemented beside the code that calls it.
//! Rule numbers with an E refer to `docs/internals/erasure-coding.md`.

use std::fmt::Debug;
use std::ops::Range;

use shoal_types::{BlockState, DiskId, Layout, Refusal, Reply, Request, Version};

use super::context::Context;
use super::pg::Pg;
use super::read::FetchStep;
use super::sub_request::{Next, SubRequest, Work};
use super::takeover::{Collected, RollForward};
use super::write::{Target, Writer};

/// Every member holds a replica of every block.
#[derive(Debug)]
pub(super) struct Replicated;

/// Each member holds one shard of every row, as the PG's [`Layout`] describes.
#[derive(Debug)]
pub(super) struct ErasureCoded;

/// How a PG spreads its blocks over its members.
pub(super) trait Scheme:
    WriteScheme + ReadScheme + TakeoverScheme + SweepScheme + Debug + Sync
{
}

impl Scheme for Replicated {}
impl Scheme for ErasureCoded {}

/// Returns the scheme of the PGs that have this layout.
pub(super) fn of(layout: Option<Layout>) -> &'static dyn Scheme {
    match layout {
        None => &Replicated,
        Some(_) => &ErasureCoded,
    }
}

/// Implemented in `write/mod.rs` and `write/shards.rs`.
pub(super) trait WriteScheme {
    /// Returns the block at which a sub-request that starts in `block` must end at the latest.
    fn message_end(&self, block: u64, cx: &Context) -> u64;

    /// Returns where the first sub-request of a write to `bytes` ends, in bytes, and the blocks that
    /// it locks.
    fn first_piece(&self, bytes: Range<u64>, cx: &Context) -> (u64, Range<u64>);

    /// Returns whether a write that holds its lock must still wait for earlier writes.
    fn must_wait(&self, sub: &SubRequest, pg: &Pg) -> bool;

    /// Applies the patch of a partial write to the blocks that were just read.
    fn merge(&self, sub: &mut SubRequest, writer: &mut Writer, cx: &mut Context) -> Next;

    /// Turns the work of a write that is about to start into what the members store.
    fn encode(&self, sub: &mut SubRequest, pg: &Pg);

    /// Returns the index of a target that may be out of space, and should receive the write first.
    fn probe_target(&self, sub: &SubRequest, cx: &Context) -> Option<u8>;

    /// Builds the message of an encoded write for one target.
    fn request(&self, sub: &SubRequest, disk: DiskId, watermark: Version, cx: &Context) -> Request;

    /// Handles a target that has no space for the write (`refusal` is `NoSpace`), or for its layer
    /// (`Deleted`).
    fn on_no_space(
        &self,
        sub: &mut SubRequest,
        target: Target,
        refusal: Refusal,
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Next;

    /// Notes that the sequence numbers of a write are complete.
    fn on_complete(&self, sub: &SubRequest, cx: &mut Context);
}

/// Implemented in `read/replicas.rs` and `read/shards.rs`.
pub(super) trait ReadScheme {
    /// Sends the requests that the fetch needs, or returns its result.
    fn fetch(&self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep;

    /// Verifies a member's reply. The only refusal that arrives here is `BadBlock`.
    fn on_reply(
        &self,
        sub: &mut SubRequest,
        disk: DiskId,
        reply: Reply,
        cx: &mut Context,
    ) -> FetchStep;

    /// Continues a fetch under a new view, without the members that have left.
    fn on_new_view(&self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep;

    /// Returns the first address and the length of the next fetch, as the members number them.
    fn stored_range(&self, sub: &SubRequest, pg: &Pg) -> (u64, u32);

    /// Returns the size of the ranges that a member reports in an extent list, in its own numbering.
    fn listed_size(&self, sub: &SubRequest, cx: &Context) -> u32;
}

/// Implemented in `takeover/replicas.rs` and `takeover/shards.rs`.
pub(super) trait TakeoverScheme {
    /// Decides which writes the takeover has to resolve, from the result of its collect round.
    fn plan(&self, collected: Collected, pg: &mut Pg) -> RollForward;

    /// Starts resolving one write of the plan.
    fn resolve(&self, sub: &mut SubRequest, writer: &mut Writer, cx: &mut Context) -> Next;

    /// Sends the blocks that `resolve` has fetched to all targets.
    fn rewrite(&self, sub: &mut SubRequest, writer: &mut Writer, cx: &mut Context) -> Next;

    /// Handles a write that no member can read. Returns `None` if the takeover has to wait.
    fn on_unreadable(
        &self,
        sub: &mut SubRequest,
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Option<Next>;
}

/// Implemented in `layers/runs.rs`. A *run* is a range of blocks that one request writes.
pub(super) trait SweepScheme {
    /// Returns the runs that a sweep writes in the unit that starts at block `unit` and holds
    /// `blocks`. It may replace absent blocks by zeros.
    fn runs(&self, unit: u64, blocks: &mut [BlockState], pg: &Pg) -> Vec<Range<u64>>;

    /// Divides a run into the shortest ones that can be written.
    fn smallest_runs(&self, run: Range<u64>, pg: &Pg) -> Vec<Range<u64>>;

    /// Returns the work that writes one run.
    fn copy_work(&self, blocks: &[BlockState]) -> Work;
}
