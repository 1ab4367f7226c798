//! Divides the peer's memory budget among its stores, and derives the budget of the requests in flight
//! from it. These are pure functions on sizes in bytes, which `Stores` calls whenever a store opens or
//! closes.

use std::collections::{BTreeMap, BTreeSet};

use shoal_budget::RequestBudget;
use shoal_store::Budget;
use shoal_types::DiskId;

/// The smallest budget that a peer chooses when none is configured.
pub const DEFAULT_MEMORY_BYTES: u64 = 512 << 20;
/// The bytes of disk for each byte of the default memory budget. This ratio (512 MiB per TiB)
/// caches the whole index of dense data, and 40 % of the checksums.
const DISK_BYTES_PER_DEFAULT_BYTE: u64 = 2048;
/// The bytes of disk for each byte of memory that a store needs at least, for what it cannot evict
/// from memory and a small cache (128 MiB per TiB).
const DISK_BYTES_PER_NEEDED_BYTE: u64 = 8192;
/// A default budget takes at most this fraction of the machine's memory.
const MACHINE_DIVISOR: u64 = 2;

/// The fraction of a store's equal share that goes to dirty blocks.
const DIRTY_DIVISOR: u64 = 4;
/// The most dirty memory of a store. A rotating disk gets more, so that a fold can sort more writes.
const DIRTY_BYTES_MAX: u64 = 256 << 20;
const ROTATING_DIRTY_BYTES_MAX: u64 = 1 << 30;
/// The number of writes that a fold (which moves logged writes to their place) keeps in flight on a
/// rotating disk. Such a disk serves one command at a time, so a read waits for all of them.
const ROTATING_DEPTH: u32 = 2;
/// The divisor that limits the memory guaranteed to one store's metadata: at most the store's
/// remaining equal share of the budget, divided by this.
const GUARANTEED_DIVISOR: u64 = 4;
/// The base size of an index, which gives each PG a few pages.
const INDEX_BASE_BYTES: u64 = 8 << 20;

/// The largest budget that [`enough_for`] returns, which is that of the setting.
const SEARCHED_MIB_MAX: u64 = 1 << 20;

/// The requests in flight may hold this fraction of the memory budget, in addition to it.
const REQUESTS_DIVISOR: u64 = 16;
/// What each client may always have in flight. It covers 256 requests of one block.
const CLIENT_GUARANTEED_BYTES: u64 = 1 << 20;

/// Returns the budget of the requests in flight, for a peer whose memory budget is `memory` bytes.
pub fn request_budget(memory: u64) -> RequestBudget {
    RequestBudget::new(request_bytes(memory), CLIENT_GUARANTEED_BYTES)
}

/// Returns how many bytes the requests in flight may hold, for a peer whose memory budget is
/// `memory` bytes.
pub(super) fn request_bytes(memory: u64) -> u64 {
    memory / REQUESTS_DIVISOR
}

/// Returns the memory that full disks need. With less, the stores exceed their budget.
pub(super) fn needed_bytes(disk_bytes: u64) -> u64 {
    disk_bytes / DISK_BYTES_PER_NEEDED_BYTE
}

/// Returns the budget of a peer that has none configured.
pub(super) fn default_budget(disk_bytes: u64, machine_bytes: Option<u64>) -> u64 {
    let limit = machine_bytes.map_or(u64::MAX, |bytes| bytes / MACHINE_DIVISOR);
    (disk_bytes / DISK_BYTES_PER_DEFAULT_BYTE).min(limit).max(DEFAULT_MEMORY_BYTES)
}

/// Divides `memory` among disks of the given sizes.
///
/// Dirty blocks depend on the load, so they get equal shares. The indexes and the checksums get
/// shares by disk size, on top of a guaranteed part. Without that part, a small disk would lose its
/// cache when a much larger one is added.
pub(super) fn divide(
    memory: u64,
    sizes: &BTreeMap<DiskId, u64>,
    rotating: &BTreeSet<DiskId>,
) -> BTreeMap<DiskId, Budget> {
    let disks = sizes.len().max(1) as u64;
    let share = memory / disks;
    let dirty = |disk: &DiskId| {
        let max = if rotating.contains(disk) { ROTATING_DIRTY_BYTES_MAX } else { DIRTY_BYTES_MAX };
        max.min(share / DIRTY_DIVISOR)
    };
    let share = share - sizes.keys().map(dirty).sum::<u64>().div_ceil(disks);
    let guaranteed =
        |size: u64| (INDEX_BASE_BYTES + needed_bytes(size)).min(share / GUARANTEED_DIVISOR);
    let all_guaranteed: u64 = sizes.values().map(|size| guaranteed(*size)).sum();
    let rest = u128::from(share * disks - all_guaranteed);
    let total_size: u128 = sizes.values().map(|size| u128::from(*size).max(1)).sum();
    let by_size = |size: u64| (rest * u128::from(size).max(1) / total_size) as u64;
    let shallow = Budget { background_depth: ROTATING_DEPTH, gentle_depth: 1, ..Budget::default() };
    let budget = |disk: &DiskId, size: u64| Budget {
        memory_bytes: dirty(disk) + guaranteed(size) + by_size(size),
        dirty_bytes: dirty(disk),
        ..if rotating.contains(disk) { shallow } else { Budget::default() }
    };
    sizes.iter().map(|(disk, size)| (*disk, budget(disk, *size))).collect()
}

/// Returns the least memory, in whole MiB, of which [`divide`] leaves `metadata_bytes` to the metadata of
/// `disk`. It allows for a sixteenth more, because the metadata grows between two checkpoints.
pub(super) fn enough_for(
    disk: DiskId,
    metadata_bytes: u64,
    sizes: &BTreeMap<DiskId, u64>,
    rotating: &BTreeSet<DiskId>,
) -> u64 {
    let is_enough = |mib: u64| {
        divide(mib << 20, sizes, rotating).get(&disk).is_none_or(|budget| {
            budget.memory_bytes - budget.dirty_bytes >= metadata_bytes + metadata_bytes / 16
        })
    };
    let (mut too_little, mut enough) = (0, SEARCHED_MIB_MAX);
    while enough - too_little > 1 {
        let middle = u64::midpoint(too_little, enough);
        if is_enough(middle) { enough = middle } else { too_little = middle }
    }
    enough << 20
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata_bytes(budget: &Budget) -> u64 {
        budget.memory_bytes - budget.dirty_bytes
    }

    #[test]
    fn all_stores_together_stay_within_the_peers_memory() {
        for sizes in [vec![], vec![0], vec![7, 7, 7], vec![1 << 30, 1 << 40, 16 << 40, 0]] {
            let disks = (1..).map(DiskId).zip(sizes).collect();
            let budgets = divide(512 << 20, &disks, &BTreeSet::new());
            assert_eq!(budgets.len(), disks.len());
            let sum: u64 = budgets.values().map(|budget| budget.memory_bytes).sum();
            assert!(sum <= 512 << 20 && (sum > 511 << 20 || disks.is_empty()), "{sum}");
        }
    }

    #[test]
    fn the_memory_for_one_disk_allows_for_the_shares_of_the_others() {
        let wanted = 400 << 20;
        for sizes in [vec![1 << 40], vec![1 << 40; 4], vec![1 << 40, 16 << 40]] {
            let disks = (1..).map(DiskId).zip(sizes).collect();
            let share_of =
                |memory| metadata_bytes(&divide(memory, &disks, &BTreeSet::new())[&DiskId(1)]);
            let memory = enough_for(DiskId(1), wanted, &disks, &BTreeSet::new());
            assert!(share_of(memory) >= wanted, "{disks:?}");
            assert!(share_of(memory - memory / 8) < wanted, "{disks:?}");
        }
    }

    #[test]
    fn the_default_budget_depends_on_the_disks_and_the_machine() {
        let gib = |count: u64| count << 30;
        assert_eq!(default_budget(gib(100), Some(gib(64))), DEFAULT_MEMORY_BYTES);
        assert_eq!(default_budget(4 << 40, Some(gib(64))), gib(2));
        assert_eq!(default_budget(100 << 40, Some(gib(64))), gib(32));
        assert_eq!(
            default_budget(gib(100), Some(gib(1) / 4)),
            DEFAULT_MEMORY_BYTES,
            "less would not work"
        );
    }

    #[test]
    fn memory_that_no_log_could_use_goes_to_the_index() {
        let disks = [(DiskId(1), 16 << 40), (DiskId(2), 16 << 40)].into();
        let budgets = divide(16 << 30, &disks, &[DiskId(2)].into());
        let dirty: Vec<u64> = budgets.values().map(|budget| budget.dirty_bytes).collect();
        assert_eq!(dirty, [256 << 20, 1 << 30]);
        assert_eq!(budgets.values().map(|budget| budget.memory_bytes).sum::<u64>(), 16 << 30);
    }

    #[test]
    fn a_larger_disk_has_the_larger_index() {
        let disks = [(DiskId(1), 1 << 40), (DiskId(2), 3 << 40)].into();
        let budgets = divide(1 << 30, &disks, &BTreeSet::new());
        let small = budgets[&DiskId(1)];
        let large = budgets[&DiskId(2)];
        assert_eq!(small.dirty_bytes, large.dirty_bytes);
        assert!(metadata_bytes(&small) * 2 < metadata_bytes(&large));
    }

    #[test]
    fn a_small_disk_has_enough_beside_a_large_one() {
        let disks = [(DiskId(1), 1 << 30), (DiskId(2), 8 << 40)].into();
        let budgets = divide(512 << 20, &disks, &BTreeSet::new());
        assert!(metadata_bytes(&budgets[&DiskId(1)]) > 8 << 20);
    }
}
