//! Combines the partial writes that wait for one block or row into one read-modify-write (rule 9).
//!
//! Sequential writes of sectors would otherwise take turns on each block, each with a read and a write
//! of its own. So would the blocks of an erasure-coded row, and the ends of adjacent unaligned writes.

use crate::common::Key;
use crate::cover::cover;
use crate::head::context::Context;
use crate::head::sub_request::{Patch, SubRequests, Work};

/// Returns the patches to apply to the blocks that the partial write `key` has read: its own, and those
/// of the partial writes directly behind it. Those writes end, and `key` takes over their owners.
///
/// No write passes another request, and none is combined with one that it overlaps. Every acknowledged
/// byte has therefore been stored.
pub(super) fn take_patches(key: Key, subs: &mut SubRequests, cx: &mut Context) -> Vec<Patch> {
    let Work::Merge(own, _) = &subs[key].work else { unreachable!("fetched for a merge") };
    let mut patches = vec![own.clone()];
    while cx.takes_shortcuts
        && let Some(next) = subs.next_in_line(key)
        && let Work::Merge(patch, _) = &subs[next].work
        && !patches.iter().any(|earlier| overlap(earlier, patch))
    {
        cover!("partial writes combined");
        patches.push(patch.clone());
        // Whatever waits for this lock also waits for that of `key`, which has the same range.
        let sub = subs.remove(next, cx);
        subs.unlock(&sub, cx);
        subs[key].combined.push(sub.owner);
    }
    patches
}

fn overlap(one: &Patch, other: &Patch) -> bool {
    one.range().start < other.range().end && other.range().start < one.range().end
}
