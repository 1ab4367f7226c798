//! Exercises the scrub's comparison of replicas (docs/internals/protocol.md, rule 36), in runs
//! whose plan has `audits`. During the faults, no audit may find a difference. At the end, one
//! replica silently loses a chunk, which the audits must restore before the replicas are checked.

use shoal_engine::member::{AUDIT_BLOCKS, MemberEvent};
use shoal_types::{BlockState, CopyItem, LayerId, PgEpoch, PgId, StoreOp, Version};

use super::inspection::check_members_agree;
use crate::checks::Checks;
use crate::context::Context;

/// Erases the first chunk of a volume from one idle replica of each PG that has it, without its member's
/// knowledge, and starts the audits of that chunk.
pub fn erase_and_audit_chunk(checks: &mut Checks, cx: &mut Context) {
    let Some(volume) = cx.committed.volumes.keys().next().copied() else { return };
    let layer = cx.plan.layer_of(volume);
    let holder = cx.pg_of(volume, 0);
    // The repair would hide a difference that is already there.
    check_members_agree(cx);
    checks.audits.has_erased_chunk = true;
    for pg in cx.pgs() {
        let [disk, _, ..] = cx.committed.records[&pg].in_sync[..] else { continue };
        let store = &mut cx.disks.get_mut(&disk).expect("a known disk").store;
        // The erasure would otherwise reach a chunk that a split has given to another PG.
        if !store.is_idle() || (cx.plan.layout.is_none() && pg != holder) {
            continue;
        }
        let version = Version::ZERO;
        let stamp = PgEpoch::ZERO;
        let absent = |block| CopyItem { block, version, stamp, state: BlockState::Absent };
        let items = (0..u64::from(AUDIT_BLOCKS)).map(absent).collect();
        store.submit(u64::MAX, StoreOp::Copy { volume, pg, layer, items });
        let is_done = |_| !store.commit(8, cx.now_us / 1_000, &mut cx.rng).is_empty();
        assert!((0..1_000).any(is_done), "the store does not complete the erasure");
        audit(pg, layer, 0, cx);
    }
}

/// Lets every member audit one random chunk in each of its PGs.
pub fn audit_random_chunk(cx: &mut Context) {
    let span = cx.plan.blocks_spanned(cx.plan.blocks);
    let block = cx.rng.below(cx.plan.layout.map_or(span, |layout| layout.row_of(span) + 1))
        / u64::from(AUDIT_BLOCKS)
        * u64::from(AUDIT_BLOCKS);
    for volume in cx.committed.volumes.keys().copied().collect::<Vec<_>>() {
        let layer = cx.plan.layer_of(volume);
        cx.pgs().into_iter().for_each(|pg| audit(pg, layer, block, cx));
    }
}

fn audit(pg: PgId, layer: LayerId, block: u64, cx: &mut Context) {
    for disk in cx.committed.records[&pg].in_sync.clone() {
        cx.member_event_soon(disk, MemberEvent::Audit { pg, layer, block });
    }
}
