//! Reader-writer locks on ranges. The head orders overlapping requests with them by block (rule 9),
//! and the admission of a shared volume by byte (rule B4). Writes lock their range exclusively and
//! reads share it. Locks are granted in arrival order, so no request starves.
//!
//! Addresses form groups, and the groups map to a fixed number of buckets. Each bucket lists its held
//! and waiting locks in arrival order. A lock counts the earlier locks that conflict with it across
//! all of its buckets, and is granted when that count reaches zero. All buckets see the same arrival
//! order, so there is no deadlock. A short range is compared with few others, and even the lock of a
//! whole volume is in no more than all buckets.

use std::collections::hash_map::Entry;
use std::hash::Hash;
use std::ops::Range;

use super::FastMap;

const BUCKETS: u64 = 1024;
/// The maximum number of empty lists to keep.
const SPARE_MAX: usize = 1024;

#[derive(Clone, Debug)]
struct Lock<Id> {
    id: Id,
    range: Range<u64>,
    is_exclusive: bool,
}

impl<Id> Lock<Id> {
    fn conflicts_with(&self, other: &Self) -> bool {
        self.range.start < other.range.end
            && other.range.start < self.range.end
            && (self.is_exclusive || other.is_exclusive)
    }
}

/// A table of locks. `GROUP` is the number of addresses in a group, and should exceed the length of
/// most ranges. A lock is named by its `Id` together with its range.
#[derive(Clone, Debug)]
pub(crate) struct RangeLocks<Id, const GROUP: u64> {
    buckets: FastMap<u64, Vec<Lock<Id>>>,
    /// Empty lists, kept to avoid allocations.
    spare: Vec<Vec<Lock<Id>>>,
    /// For each waiting lock, the number of earlier locks that still conflict with it.
    blocked: FastMap<Id, usize>,
}

impl<Id, const GROUP: u64> Default for RangeLocks<Id, GROUP> {
    fn default() -> Self {
        Self { buckets: FastMap::default(), spare: Vec::new(), blocked: FastMap::default() }
    }
}

impl<Id: Copy + Eq + Hash, const GROUP: u64> RangeLocks<Id, GROUP> {
    /// Queues a lock. Returns whether it is granted at once.
    pub(crate) fn acquire(&mut self, id: Id, range: Range<u64>, is_exclusive: bool) -> bool {
        let lock = Lock { id, range, is_exclusive };
        let mut conflicts = 0;
        for bucket in Self::buckets_of(&lock.range) {
            let spare = &mut self.spare;
            let list =
                self.buckets.entry(bucket).or_insert_with(|| spare.pop().unwrap_or_default());
            conflicts += list.iter().filter(|earlier| earlier.conflicts_with(&lock)).count();
            list.push(lock.clone());
        }
        if conflicts > 0 {
            self.blocked.insert(id, conflicts);
        }
        conflicts == 0
    }

    /// Releases or cancels a lock, and appends the locks that this grants to `granted`.
    ///
    /// # Panics
    /// If the range is not empty, and the lock is not queued.
    pub(crate) fn release(&mut self, id: Id, range: Range<u64>, granted: &mut Vec<Id>) {
        if self.has_waiters() {
            self.blocked.remove(&id);
        }
        for bucket in Self::buckets_of(&range) {
            let Entry::Occupied(mut entry) = self.buckets.entry(bucket) else {
                panic!("a lock's buckets exist")
            };
            let list = entry.get_mut();
            let at = list.iter().position(|lock| lock.id == id).expect("a lock is in its buckets");
            let released = list.remove(at);
            for later in list[at..].iter().filter(|later| later.conflicts_with(&released)) {
                let count =
                    self.blocked.get_mut(&later.id).expect("a waiting lock has a conflict count");
                *count -= 1;
                if *count == 0 {
                    self.blocked.remove(&later.id);
                    granted.push(later.id);
                }
            }
            if list.is_empty() {
                let empty = entry.remove();
                if self.spare.len() < SPARE_MAX {
                    self.spare.push(empty);
                }
            }
        }
    }

    /// Returns whether a lock is held or waiting.
    pub(crate) fn contains(&self, id: Id, range: Range<u64>) -> bool {
        let first = Self::buckets_of(&range).next().and_then(|bucket| self.buckets.get(&bucket));
        first.is_some_and(|list| list.iter().any(|lock| lock.id == id))
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns whether another lock waits for this one.
    pub(crate) fn is_awaited(&self, id: Id, range: Range<u64>) -> bool {
        let has_waiter = |list: &Vec<Lock<Id>>| {
            let mut locks = list.iter();
            let own = locks.find(|lock| lock.id == id);
            own.is_some_and(|own| locks.any(|later| later.conflicts_with(own)))
        };
        self.has_waiters()
            && Self::buckets_of(&range)
                .filter_map(|bucket| self.buckets.get(&bucket))
                .any(has_waiter)
    }

    /// Returns the next lock that waits for this one, if it has the same range and waits for no other.
    pub(crate) fn next_in_line(&self, id: Id, range: Range<u64>) -> Option<Id> {
        let mut buckets = Self::buckets_of(&range);
        let mut locks = self.buckets.get(&buckets.next()?)?.iter();
        let own = locks.find(|lock| lock.id == id)?;
        let next = locks.find(|later| later.conflicts_with(own))?;
        // A conflict is counted once in each bucket.
        let waits_for_no_other = self.blocked[&next.id] == 1 + buckets.count();
        (next.range == range && waits_for_no_other).then_some(next.id)
    }

    pub(crate) fn clear(&mut self) {
        self.buckets.clear();
        self.blocked.clear();
    }

    /// Returns the buckets of a range, each once. An empty range has none, and locks nothing.
    fn buckets_of(range: &Range<u64>) -> impl Iterator<Item = u64> + use<Id, GROUP> {
        let first = range.start / GROUP;
        let groups = if range.is_empty() { 0 } else { range.end.div_ceil(GROUP) - first };
        (first..first + groups.min(BUCKETS)).map(|group| group % BUCKETS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Locks = RangeLocks<u64, 32>;

    fn release(locks: &mut Locks, id: u64, range: Range<u64>) -> Vec<u64> {
        let mut granted = Vec::new();
        locks.release(id, range, &mut granted);
        granted
    }

    #[test]
    fn readers_share_and_writers_are_exclusive() {
        let mut locks = Locks::default();
        assert!(locks.acquire(1, 0..8, false));
        assert!(locks.acquire(2, 4..12, false));
        assert!(!locks.acquire(3, 7..67, true));
        assert!(!locks.acquire(4, 7..8, false), "waits for the earlier writer");
        assert!(locks.acquire(5, 100..101, true));
        assert!(release(&mut locks, 1, 0..8).is_empty());
        assert_eq!(release(&mut locks, 2, 4..12), [3]);
        assert_eq!(release(&mut locks, 3, 7..67), [4]);
        release(&mut locks, 4, 7..8);
        release(&mut locks, 5, 100..101);
        assert!(locks.buckets.is_empty() && !locks.has_waiters());
    }

    #[test]
    fn a_range_over_several_groups_waits_for_each() {
        let mut locks = Locks::default();
        assert!(locks.acquire(1, 31..32, true));
        assert!(locks.acquire(2, 64..65, true));
        assert!(!locks.acquire(3, 0..96, true));
        assert!(locks.is_awaited(2, 64..65) && !locks.is_awaited(3, 0..96));
        assert!(release(&mut locks, 2, 64..65).is_empty());
        assert_eq!(release(&mut locks, 1, 31..32), [3]);
    }

    #[test]
    fn a_waiting_lock_can_be_cancelled() {
        let mut locks = Locks::default();
        assert!(locks.acquire(1, 0..1, true));
        assert!(!locks.acquire(2, 0..2, true));
        assert!(!locks.acquire(3, 1..2, true));
        assert_eq!(release(&mut locks, 2, 0..2), [3]);
        assert!(!locks.contains(2, 0..2) && locks.contains(3, 1..2));
        assert!(release(&mut locks, 1, 0..1).is_empty());
    }

    #[test]
    fn a_lock_is_next_in_line_only_if_no_other_precedes_it_in_any_group() {
        let mut locks = Locks::default();
        assert!(locks.acquire(1, 31..33, true));
        assert!(!locks.acquire(2, 32..33, false));
        assert!(!locks.acquire(3, 31..33, true));
        assert_eq!(locks.next_in_line(1, 31..33), None);
        assert!(release(&mut locks, 2, 32..33).is_empty());
        assert_eq!(locks.next_in_line(1, 31..33), Some(3));
    }

    #[test]
    fn an_empty_range_locks_nothing() {
        let mut locks = Locks::default();
        assert!(locks.acquire(1, 0..8, true));
        assert!(locks.acquire(2, 4..4, true));
        assert!(release(&mut locks, 2, 4..4).is_empty());
        assert!(release(&mut locks, 3, 0..0).is_empty(), "it need not have been acquired");
    }

    #[test]
    fn ranges_that_only_share_a_bucket_do_not_conflict() {
        let mut locks = Locks::default();
        assert!(locks.acquire(1, 0..1, true));
        assert!(locks.acquire(2, 32 * BUCKETS..32 * BUCKETS + 1, true));
        assert_eq!(locks.buckets.len(), 1);
    }

    #[test]
    fn the_lock_of_a_whole_volume_has_a_bounded_cost() {
        let mut locks = Locks::default();
        let far = 1 << 50..(1 << 50) + 1;
        assert!(locks.acquire(1, far.clone(), true));
        assert!(!locks.acquire(2, 5..u64::MAX, true));
        assert_eq!(locks.buckets.len() as u64, BUCKETS);
        assert!(locks.acquire(3, 0..5, true));
        assert!(!locks.acquire(4, 7..u64::MAX, false));
        assert_eq!(release(&mut locks, 1, far), [2]);
        assert_eq!(release(&mut locks, 2, 5..u64::MAX), [4]);
    }
}
