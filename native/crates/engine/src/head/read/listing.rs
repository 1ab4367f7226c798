//! Fetches the list of allocated extents from the members of a PG, one page at a time (rule 33).

use std::ops::Range;

use shoal_types::{BLOCK_BYTES, DiskId, LayerId, mutant};

use crate::common::FastSet;
use crate::cover::cover;
use crate::head::context::{Context, Listing, PgRef, Scope};
use crate::head::sub_request::{FetchStep, Owner, SubRequest, SubRequests, Work};

/// One page of a member's list of the allocated ranges of a volume.
pub(super) struct Page {
    /// The allocated ranges, by their index.
    pub(super) indexes: Vec<u64>,
    /// The size of each range, in blocks of the volume.
    pub(super) range_blocks: u64,
    /// The position at which the next page of the list starts; `None` after the last page.
    pub(super) next: Option<(LayerId, u64)>,
}

/// Starts one sub-request for each PG that stores part of `bytes`, to list its allocated extents.
/// Returns how many it started. `owner` maps the index of each sub-request to its owner.
pub(in crate::head) fn start_lists(
    scope: Scope,
    bytes: Range<u64>,
    owner: impl Fn(u32) -> Owner,
    subs: &mut SubRequests,
    cx: &mut Context,
) -> u32 {
    cx.extents.add_scope(scope, subs.iter().filter(|sub| !sub.is_read()).map(SubRequest::range));
    let first = cx.layers.first_level();
    let last = if scope == Scope::All { cx.layers.last_level() } else { first };
    mutant!(ExtentsOfTopOnly => let last = first);
    let mut pg_refs: FastSet<PgRef> = FastSet::default();
    for level in first..=last {
        let extent_blocks = u64::from(cx.pgs.placement(level).blocks_per_extent);
        let extent_bytes = extent_blocks * BLOCK_BYTES as u64;
        for extent in bytes.start / extent_bytes..bytes.end.div_ceil(extent_bytes) {
            let pg_ref = cx.pgs.of_block(level, extent * extent_blocks);
            if !cx.pgs.is_foreign(pg_ref) && pg_refs.insert(pg_ref) {
                let owner = owner(pg_refs.len() as u32 - 1);
                let layer = cx.layers.written();
                let mut sub = SubRequest::new(owner, pg_ref, layer, 0..0, Work::List(None));
                sub.scope = scope;
                cx.ready.push_back(subs.insert(sub));
            }
        }
    }
    pg_refs.len() as u32
}

/// Records one page of a member's list of allocated extents. Returns the next step of the
/// sub-request, or `None` if the list of `disk` is complete.
pub(super) fn on_page(
    sub: &mut SubRequest,
    disk: DiskId,
    page: Page,
    cx: &mut Context,
) -> Option<FetchStep> {
    sub.record_reply(disk, cx.env.now_us);
    // A faulty member may answer another request with a page, or send one that announces more but
    // does not advance the cursor.
    let Work::List(cursor) = &mut sub.work else { return Some(FetchStep::Failed(disk)) };
    if page.next.is_some() && page.next <= *cursor {
        return Some(FetchStep::Failed(disk));
    }
    *cursor = page.next;
    if cx.extents.map(sub.scope).is_none() {
        return Some(FetchStep::Deleted);
    }
    let size = page.range_blocks;
    for start in page.indexes.into_iter().filter_map(|index| index.checked_mul(size)) {
        cx.extents.record_listed(sub.scope, start..start.saturating_add(size));
    }
    if page.next.is_some() {
        cover!("extents in several pages");
        return Some(FetchStep::Send);
    }
    None
}

/// Marks the PG's list as complete, after the last page that it needs.
pub(super) fn complete(sub: &SubRequest, cx: &mut Context) -> FetchStep {
    let map = cx.extents.map(sub.scope).expect("the last page has just been recorded");
    map.listings.insert(sub.pg, Listing::Complete);
    FetchStep::Listed
}
