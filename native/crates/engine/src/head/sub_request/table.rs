//! The table of a head's sub-requests, with their range locks.

use std::ops::{Index, IndexMut};

use shoal_types::mutant;

use super::SubRequest;
use super::stage::Stage;
use super::work::Work;
use crate::common::{Key, RangeLocks, Slab};
use crate::head::context::{Context, PgRef};

/// The number of blocks in a group of the lock table.
const LOCK_GROUP_BLOCKS: u64 = 32;

/// The sub-requests of a head, and the range locks that order them (rule 9).
#[derive(Clone, Debug, Default)]
pub(crate) struct SubRequests {
    slab: Slab<SubRequest>,
    locks: RangeLocks<Key, LOCK_GROUP_BLOCKS>,
    /// A scratch buffer for `RangeLocks::release`.
    freed: Vec<Key>,
}

impl SubRequests {
    /// Adds a sub-request that takes no lock.
    pub(crate) fn insert(&mut self, sub: SubRequest) -> Key {
        let key = self.slab.insert(sub);
        self[key].key = key;
        key
    }

    /// Requests the lock on a sub-request's blocks. The sub-request becomes ready when it is granted.
    pub(crate) fn lock(&mut self, key: Key, cx: &mut Context) {
        let sub = self.slab.get(key).expect("the sub-request exists");
        let is_exclusive = !sub.is_read();
        let is_granted = self.locks.acquire(key, sub.range(), is_exclusive);
        mutant!(ReadPassesWrite => let is_granted = is_granted || !is_exclusive);
        if is_granted {
            cx.ready.push_back(key);
        }
    }

    /// Releases the lock of a removed sub-request, which makes those behind it ready.
    pub(crate) fn unlock(&mut self, sub: &SubRequest, cx: &mut Context) {
        self.locks.release(sub.key, sub.range(), &mut self.freed);
        if !self.freed.is_empty() {
            cx.ready.extend(self.freed.drain(..));
        }
    }

    /// Returns the sub-request of the same blocks that waits only for the lock of this one.
    pub(crate) fn next_in_line(&self, key: Key) -> Option<Key> {
        self.locks.next_in_line(key, self[key].range())
    }

    /// Removes a sub-request and cancels its outstanding requests. It keeps its lock until `unlock`.
    pub(crate) fn remove(&mut self, key: Key, cx: &mut Context) -> SubRequest {
        self.deactivate(key, cx);
        let sub = self.slab.remove(key).expect("a sub-request is removed once");
        if matches!(sub.work, Work::List(_)) {
            cx.extents.abandon_listing(sub.scope, sub.pg, key);
        }
        sub
    }

    /// Cancels the sub-request's outstanding requests, and removes it from its PG's `active` list.
    pub(crate) fn deactivate(&mut self, key: Key, cx: &mut Context) {
        self[key].cancel_requests(cx);
        self.leave_active_list(key, cx);
    }

    /// Assigns a sub-request to another PG, in which it continues with its outstanding requests.
    pub(crate) fn move_to(&mut self, key: Key, pg: PgRef, cx: &mut Context) {
        let is_active = self[key].active_index.is_some();
        self.leave_active_list(key, cx);
        self[key].pg = pg;
        if is_active {
            self[key].activate(cx);
        }
    }

    fn leave_active_list(&mut self, key: Key, cx: &mut Context) {
        let sub = &mut self[key];
        if let Some(index) = sub.active_index.take() {
            let active = &mut cx.pgs[sub.pg].active;
            let removed = active.swap_remove(index as usize);
            assert!(removed == key, "the index into the active list is stale");
            if let Some(moved) = active.get(index as usize) {
                self[*moved].active_index = Some(index);
            }
        }
    }

    /// Resets a sub-request so that it reads again from `level` (0 is the volume, n its n-th
    /// ancestor), and assigns it to its PG there. A listing of extents stays in its PG, and returns
    /// to its first page. The caller restarts the sub-request.
    pub(crate) fn rewind(&mut self, key: Key, level: u8, cx: &mut Context) {
        self.deactivate(key, cx);
        let sub = &mut self[key];
        match &mut sub.work {
            Work::List(cursor) => *cursor = None,
            _ => sub.pg = cx.pgs.of_block(level, sub.block),
        }
        sub.stage = Stage::Locked;
    }

    pub(crate) fn get(&self, key: Key) -> Option<&SubRequest> {
        self.slab.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: Key) -> Option<&mut SubRequest> {
        self.slab.get_mut(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SubRequest> {
        self.slab.iter().map(|(_, sub)| sub)
    }

    pub(crate) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(crate) fn clear(&mut self) {
        self.slab.clear();
        self.locks.clear();
    }
}

impl Index<Key> for SubRequests {
    type Output = SubRequest;

    fn index(&self, key: Key) -> &SubRequest {
        self.slab.get(key).expect("the sub-request exists")
    }
}

impl IndexMut<Key> for SubRequests {
    fn index_mut(&mut self, key: Key) -> &mut SubRequest {
        self.slab.get_mut(key).expect("the sub-request exists")
    }
}
