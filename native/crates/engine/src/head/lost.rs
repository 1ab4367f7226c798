//! Keeps the blocks that were lost with an abandoned PG from reading as zeros, or as an ancestor's data
//! (rule 41). In such a PG, a block is lost for as long as no layer of the volume holds it.

use shoal_types::{BLOCK_BYTES, BlockState, Presence, mutant};

use super::api::ClientError;
use super::chain::LostPgs;
use super::context::{Context, PgRef, Scope};
use super::sub_request::{SubRequest, SubRequests, Work};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Returns the end of the lost range in this PG. Below that block, a block without data counts as
/// lost instead of as a hole.
///
/// A lost range can extend beyond the volume, for example that of an ancestor which has grown. No
/// client can overwrite those blocks, so they would keep the volume's last row from being written.
pub(super) fn lost_end(pg_ref: PgRef, cx: &Context) -> u64 {
    let pg = &cx.pgs[pg_ref];
    let chain = cx.layers.chain();
    let lost = match usize::from(pg.level).checked_sub(1) {
        None => Some(&chain.lost),
        Some(index) => chain.ancestors.get(index).map(|ancestor| &ancestor.lost),
    };
    let end = lost.map_or(0, |lost| lost.end_in(pg.id.index));
    mutant!(LostBeyondEnd => return end);
    end.min(cx.end_block())
}

/// Checks the blocks that a sub-request has just read against the lost range of their PG, in which
/// a block without data is lost instead of being a hole.
///
/// # Errors
/// [`ClientError::BadBlock`] if the sub-request needs the content of a lost block.
pub(super) fn apply(sub: &mut SubRequest, cx: &Context) -> Result<(), ClientError> {
    mutant!(LostRangeReadsZeros => return Ok(()));
    let end = lost_end(sub.pg, cx);
    let count = end.saturating_sub(sub.block) as usize;
    // A merge moves only what its layer holds, so a lost block stays absent.
    if count == 0 || matches!(sub.work, Work::Sweep { is_flatten: false }) {
        return Ok(());
    }
    let pg = &cx.pgs[sub.pg];
    let whole_rows_end = pg.row_start(end);
    mutant!(PartlyLostRowZeroed => let whole_rows_end = end);
    let fetched = sub.stage.fetched().expect("the sub-request has fetched");
    let presence = fetched.presence.iter_mut().take(count);
    presence.filter(|state| **state == Presence::Absent).for_each(|state| *state = Presence::Data);
    for (index, state) in fetched.found.iter_mut().enumerate().take(count) {
        let is_covered = sub.above.as_ref().is_some_and(|above| above.covers(index));
        if is_covered || !matches!(state, BlockState::Absent | BlockState::Pass) {
            continue;
        }
        let block = sub.block + index as u64;
        let is_last = block + 1 == cx.end_block();
        *state = match sub.work {
            // A flatten copies nothing to a block that the volume itself has lost.
            Work::Sweep { .. } if pg.level == 0 && block < whole_rows_end => BlockState::Zero,
            // It writes a block that an ancestor has lost as lost, because the ancestor's record ends
            // with the flatten (rule S19). It does the same in a row that the volume has lost in
            // part, because a copy of the row's other blocks would fill the lost ones with zeros.
            Work::Sweep { .. } => BlockState::Lost { crc: 0 },
            _ if is_last && sub.work.replaces(sub.block, block, cx.size_bytes) => BlockState::Zero,
            _ => return Err(ClientError::BadBlock { offset: block * BLOCK }),
        };
    }
    Ok(())
}

/// Returns the first byte from `at` on that may be written and belongs to this head's PGs, or else `end`.
pub(super) fn next_to_visit(scope: Scope, mut at: u64, end: u64, cx: &Context) -> u64 {
    loop {
        let written = hole_end(scope, at, end, cx);
        at = cx.pgs.foreign_end(written, end);
        if at == written {
            return at;
        }
    }
}

/// Returns where the unwritten range that begins at `at` ends, at most at `end`. Unlike in
/// `Extents::hole_end`, a lost extent does not count as unwritten.
fn hole_end(scope: Scope, at: u64, end: u64, cx: &Context) -> u64 {
    let end = cx.extents.hole_end(scope, at, end);
    let chain = cx.layers.chain();
    let is_intact = chain.lost.is_empty() && chain.ancestors.iter().all(|one| one.lost.is_empty());
    if is_intact || matches!(scope, Scope::Layer(_)) {
        return end;
    }
    let is_lost = |block: u64| {
        let mut levels = cx.layers.first_level()..=cx.layers.last_level();
        levels.any(|level| block < lost_end(cx.pgs.of_block(level, block), cx))
    };
    let mut starts =
        std::iter::successors(Some(at), |start| Some(cx.pgs.unit_end(start / BLOCK) * BLOCK));
    starts.find(|start| *start >= end || is_lost(start / BLOCK)).map_or(end, |start| start.min(end))
}

/// Prepares the writes in flight for the restart of a PG without its data, so that none of them
/// relies on blocks that the members used to hold.
pub(super) fn forget_stored_blocks(subs: &mut SubRequests) {
    for key in subs.iter().map(|sub| sub.key).collect::<Vec<_>>() {
        let sub = &mut subs[key];
        sub.is_bottom = false;
        match &mut sub.work {
            Work::Merge(_, siblings) | Work::Rows(_, siblings) => *siblings = Default::default(),
            Work::Shards(write) => write.send_all_shards(),
            _ => {}
        }
    }
}

/// Resets the watermarks of the PGs that were abandoned since `old`. A new member that lacks such a
/// watermark while another one has received it would appear to have lost writes. `old` refers to
/// `pg_count` PGs.
pub(super) fn forget_watermarks(old: &LostPgs, pg_count: u32, cx: &mut Context) {
    mutant!(WatermarkOutlivesLoss => return);
    for pg_ref in cx.pgs.refs() {
        let pg = &mut cx.pgs[pg_ref];
        let lost = &cx.layers.chain().lost;
        if pg.level == 0 && lost.restarts_of(pg.id.index) > old.restarts_of(pg.id.index % pg_count)
        {
            pg.seqs.forget_complete();
            pg.uncommitted = Default::default();
            pg.settle.sent = Default::default();
        }
    }
}
