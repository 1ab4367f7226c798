//! Exercises the scrub's comparison of replicas (docs/internals/protocol.md, rule 36), in runs whose
//! plan has `audits`. During the faults, no audit may find a difference. At the end, one replica
//! silently loses a chunk, which the audits must restore before the replicas are checked.

use shoal_engine::member::{AUDIT_BLOCKS, AuditOutcome, MemberEvent};
use shoal_types::{BlockState, CopyItem, DiskId, LayerId, PgEpoch, PgId, StoreOp, Version};

use crate::cluster::SimCluster;

impl SimCluster {
    /// Lets every member audit one random chunk in each of its PGs.
    pub fn audit_random_chunk(&mut self) {
        let span = self.plan.blocks_spanned(self.plan.blocks);
        let block = self.rng.below(self.plan.layout.map_or(span, |layout| layout.row_of(span) + 1))
            / u64::from(AUDIT_BLOCKS)
            * u64::from(AUDIT_BLOCKS);
        for volume in self.committed.volumes.keys().copied().collect::<Vec<_>>() {
            let layer = self.plan.layer_of(volume);
            self.pgs().into_iter().for_each(|pg| self.audit(pg, layer, block));
        }
    }

    fn audit(&mut self, pg: PgId, layer: LayerId, block: u64) {
        for disk in self.committed.records[&pg].in_sync.clone() {
            self.member_event_soon(disk, MemberEvent::Audit { pg, layer, block });
        }
    }

    /// Erases the first chunk of a volume from one idle replica of each PG, without its member's
    /// knowledge, and starts the audits of that chunk.
    pub fn erase_and_audit_chunk(&mut self) {
        let Some(volume) = self.committed.volumes.keys().next().copied() else { return };
        let layer = self.plan.layer_of(volume);
        self.has_erased_chunk = true;
        for pg in self.pgs() {
            let [disk, _, ..] = self.committed.records[&pg].in_sync[..] else { continue };
            let store = &mut self.disks.get_mut(&disk).expect("a known disk").store;
            if !store.is_idle() {
                continue;
            }
            let version = Version::ZERO;
            let stamp = PgEpoch::ZERO;
            let absent = |block| CopyItem { block, version, stamp, state: BlockState::Absent };
            let items = (0..u64::from(AUDIT_BLOCKS)).map(absent).collect();
            store.submit(u64::MAX, StoreOp::Copy { volume, pg, layer, items });
            let is_done = |_| !store.commit(8, self.now_us / 1_000, &mut self.rng).is_empty();
            assert!((0..1_000).any(is_done), "the store does not complete the erasure");
            self.audit(pg, layer, 0);
        }
    }

    /// Checks a difference that an audit has found.
    pub fn check_difference(&mut self, disk: DiskId, pg: PgId, outcome: AuditOutcome) {
        let expected = if self.plan.layout.is_some() {
            AuditOutcome::Unresolved
        } else {
            AuditOutcome::Repaired
        };
        if self.has_erased_chunk && outcome == expected {
            self.counts.repaired_chunks += 1;
        } else {
            self.fail(format!("an audit of {disk} found a difference in {pg}: {outcome:?}"));
        }
    }
}
