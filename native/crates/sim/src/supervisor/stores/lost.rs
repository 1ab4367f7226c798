//! Records what a fault has cost, when a store turns out to be damaged, blank or outdated. Nothing is
//! undone: the product, and after it the operator, has to handle the store as it is.

use shoal_types::DiskId;

use crate::Exemption;
use crate::checks::Checks;
use crate::context::Context;

/// Lets the operator recover those PGs of the store that have no other healthy replica. They had one
/// when the fault was injected, which has since been evicted or damaged.
pub fn note_lost_store(disk: DiskId, checks: &mut Checks, cx: &mut Context) {
    let state = &cx.disks[&disk];
    // The causes of these were recorded, or checked, when they arose.
    if state.unfit_proposed || state.is_dead || state.is_discarded {
        return;
    }
    cx.disk(disk).is_lost = true;
    checks.guarantees.note_lost_store(disk, cx);
    for pg in cx.pgs() {
        let record = &cx.committed.records[&pg];
        if record.is_in_sync(disk) && !checks.atlas.is_safe_without(record, disk, cx) {
            cx.beyond_redundancy.entry(pg).or_insert(Exemption::LastReplicaLost);
            checks.atlas.keep_a_good_replica(pg, cx);
        }
    }
}
