//! Reader-writer locks on block ranges, with which the head orders overlapping requests (rule 9).
//! Writes lock their blocks exclusively and reads share them. Locks are granted in arrival order,
//! so no request starves.
//!
//! Blocks form groups of 32, and each group lists its held and waiting locks in arrival order. A
//! lock counts the earlier locks that conflict with it across all of its groups, and is granted
//! when that count reaches zero. All groups see the same arrival order, so there is no deadlock.

use super::{FastMap, Key};

const GROUP_BLOCKS: u64 = 32;

/// Identifies a lock by the key of the sub-request that owns it.
pub(crate) type LockId = Key;

#[derive(Clone, Debug)]
struct Entry {
    id: LockId,
    mask: u32,
    exclusive: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RangeLocks {
    groups: FastMap<u64, Vec<Entry>>,
    /// Empty lists, kept to avoid allocations.
    spare: Vec<Vec<Entry>>,
    /// For each waiting lock, the number of earlier locks that still conflict with it.
    blocked: FastMap<LockId, u32>,
}

/// The maximum number of empty lists to keep.
const SPARE_MAX: usize = 1024;

impl RangeLocks {
    /// Queues a lock on `blocks` blocks starting at `block`. Returns whether it is granted at once.
    pub(crate) fn acquire(&mut self, id: LockId, block: u64, blocks: u32, exclusive: bool) -> bool {
        let mut conflicts = 0;
        for (group, mask) in groups_of(block, blocks) {
            let spare = &mut self.spare;
            let list = self.groups.entry(group).or_insert_with(|| spare.pop().unwrap_or_default());
            conflicts += list.iter().filter(|e| conflict(e, mask, exclusive)).count() as u32;
            list.push(Entry { id, mask, exclusive });
        }
        if conflicts > 0 {
            self.blocked.insert(id, conflicts);
        }
        conflicts == 0
    }

    /// Releases or cancels a lock, and appends the locks that this grants to `freed`.
    pub(crate) fn release(&mut self, id: LockId, block: u64, blocks: u32, freed: &mut Vec<LockId>) {
        self.blocked.remove(&id);
        for (group, _) in groups_of(block, blocks) {
            let list = self.groups.get_mut(&group).expect("a lock's groups exist");
            let at = list.iter().position(|e| e.id == id).expect("a lock is in its groups");
            let released = list.remove(at);
            for later in
                list[at..].iter().filter(|e| conflict(e, released.mask, released.exclusive))
            {
                let count =
                    self.blocked.get_mut(&later.id).expect("a waiting lock has a conflict count");
                *count -= 1;
                if *count == 0 {
                    self.blocked.remove(&later.id);
                    freed.push(later.id);
                }
            }
            if list.is_empty() {
                let empty = self.groups.remove(&group).expect("checked above");
                if self.spare.len() < SPARE_MAX {
                    self.spare.push(empty);
                }
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        self.groups.clear();
        self.blocked.clear();
    }
}

fn conflict(entry: &Entry, mask: u32, exclusive: bool) -> bool {
    entry.mask & mask != 0 && (entry.exclusive || exclusive)
}

/// Returns the groups that a block range touches, each with the mask of the blocks in the range.
fn groups_of(block: u64, blocks: u32) -> impl Iterator<Item = (u64, u32)> {
    let end = block + u64::from(blocks);
    (block / GROUP_BLOCKS..end.div_ceil(GROUP_BLOCKS)).map(move |group| {
        let start = group * GROUP_BLOCKS;
        let from = block.saturating_sub(start);
        let to = (end - start).min(GROUP_BLOCKS);
        (group, (((1u64 << to) - 1) & !((1u64 << from) - 1)) as u32)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(locks: &mut RangeLocks, id: u64, block: u64, blocks: u32) -> Vec<u64> {
        let mut freed = Vec::new();
        locks.release(Key(id), block, blocks, &mut freed);
        freed.into_iter().map(|k| k.0).collect()
    }

    #[test]
    fn readers_share_and_writers_are_exclusive() {
        let mut locks = RangeLocks::default();
        assert!(locks.acquire(Key(1), 0, 8, false));
        assert!(locks.acquire(Key(2), 4, 8, false));
        assert!(!locks.acquire(Key(3), 7, 60, true));
        assert!(!locks.acquire(Key(4), 7, 1, false), "waits for the earlier writer");
        assert!(locks.acquire(Key(5), 100, 1, true));
        assert!(release(&mut locks, 1, 0, 8).is_empty());
        assert_eq!(release(&mut locks, 2, 4, 8), [3]);
        assert_eq!(release(&mut locks, 3, 7, 60), [4]);
        release(&mut locks, 4, 7, 1);
        release(&mut locks, 5, 100, 1);
        assert!(locks.groups.is_empty() && locks.blocked.is_empty());
    }

    #[test]
    fn a_range_over_several_groups_waits_for_each() {
        let mut locks = RangeLocks::default();
        assert!(locks.acquire(Key(1), 31, 1, true));
        assert!(locks.acquire(Key(2), 64, 1, true));
        assert!(!locks.acquire(Key(3), 0, 96, true));
        assert!(release(&mut locks, 2, 64, 1).is_empty());
        assert_eq!(release(&mut locks, 1, 31, 1), [3]);
    }

    #[test]
    fn a_waiting_lock_can_be_cancelled() {
        let mut locks = RangeLocks::default();
        assert!(locks.acquire(Key(1), 0, 1, true));
        assert!(!locks.acquire(Key(2), 0, 2, true));
        assert!(!locks.acquire(Key(3), 1, 1, true));
        assert_eq!(release(&mut locks, 2, 0, 2), [3]);
        assert!(release(&mut locks, 1, 0, 1).is_empty());
    }

    #[test]
    fn masks_cover_whole_groups() {
        let all: Vec<_> = groups_of(30, 40).collect();
        assert_eq!(all, [(0, 0xC000_0000), (1, u32::MAX), (2, 0x3F)]);
    }
}
