//! Tracks which extents may hold data, so that unwritten ranges need no I/O (rule 33).
//!
//! Before a large discard or an `Allocation` or `Map` request, the head fetches the list of
//! allocated extents from each PG in the range. One fetch is enough, because the head is the only
//! writer and keeps the bitmap current from then on.

use shoal_types::{DiskId, LayerId};

use super::Head;
use super::op::Effect;
use super::pg::PgRef;
use super::sub_request::{Confirmation, Fetch, Owner, Stage, SubRequest, Work};
use crate::common::{FastSet, Key};
use crate::cover::cover;

/// A bitmap with one bit per extent of the volume. A set bit means that the extent may hold data.
#[derive(Clone, Debug, Default)]
pub(super) struct Extents {
    bits: Vec<u64>,
}

/// Whether the bitmap includes all allocated extents of a PG.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ExtentListing {
    #[default]
    Missing,
    /// This sub-request is fetching the list.
    Requested(Key),
    Complete,
}

impl Extents {
    pub(super) fn add(&mut self, extent: u64) {
        if let Some(word) = self.bits.get_mut((extent / 64) as usize) {
            *word |= 1 << (extent % 64);
        }
    }

    fn may_hold(&self, extent: u64) -> bool {
        self.bits.get((extent / 64) as usize).is_none_or(|word| word >> (extent % 64) & 1 == 1)
    }
}

impl Head {
    /// Grows the bitmap to the volume's size. The lists must then be fetched again, because extents
    /// beyond the old end were ignored.
    pub(super) fn grow_extent_bitmap(&mut self) {
        let words = self.config.size_bytes.div_ceil(self.extent_bytes()).div_ceil(64) as usize;
        if words > self.extents.bits.len() {
            self.extents.bits.resize(words, 0);
            self.pgs
                .refs()
                .for_each(|pg_ref| self.pgs[pg_ref].extent_listing = ExtentListing::Missing);
        }
    }

    /// Starts one listing sub-request for each PG in the request's range. The request itself is
    /// split only after all of them have completed.
    pub(super) fn list_extents(&mut self, key: Key, effect: Effect) {
        let op = self.ops.get_mut(key).expect("inserted above");
        let (offset, end) = (op.offset, op.offset + op.len);
        op.deferred_effect = Some(effect);
        let extent_bytes = self.extent_bytes();
        let mut pg_refs: FastSet<PgRef> = FastSet::default();
        for extent in offset / extent_bytes..end.div_ceil(extent_bytes) {
            let pg_ref = self.pg_of_extent(extent);
            if pg_refs.insert(pg_ref) {
                let owner = Owner::Op { op: key, part: pg_refs.len() as u32 - 1 };
                let sub = SubRequest::new(owner, pg_ref, self.config.layer, 0, 0, Work::List(None));
                self.ready.push_back(self.sub_requests.insert(sub));
            }
        }
        self.ops.get_mut(key).expect("checked above").expect_parts(pg_refs.len() as u32, &[]);
    }

    /// Starts a listing sub-request. Even if the list is cached, it needs the same proof of
    /// ownership as a read.
    pub(super) fn begin_list(&mut self, key: Key) {
        let pg_ref = self.sub_requests.get(key).expect("sub-request exists").pg;
        match self.pgs[pg_ref].extent_listing {
            ExtentListing::Complete => {
                let sub = self.sub_requests.get_mut(key).expect("checked above");
                (sub.fetch.done, sub.times.sent_us) = (true, self.now_us);
                self.enter_active(key);
                self.try_finish_read(key);
            }
            ExtentListing::Requested(other)
                if other != key && self.sub_requests.get(other).is_some() =>
            {
                self.sub_requests.get_mut(key).expect("checked above").stage = Stage::Parked;
                self.pgs[pg_ref].parked.push(key);
            }
            ExtentListing::Requested(_) | ExtentListing::Missing => {
                self.pgs[pg_ref].extent_listing = ExtentListing::Requested(key);
                self.begin_fetch(key);
            }
        }
    }

    /// Restarts a listing after a view change, because the new in-sync members may hold other
    /// extents.
    pub(super) fn restart_listing(&mut self, key: Key) {
        self.leave_active(key);
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        (sub.work, sub.fetch) = (Work::List(None), Fetch::default());
        sub.confirm = Confirmation::None;
        self.ready.push_back(key);
    }

    pub(super) fn on_extents(
        &mut self,
        key: Key,
        disk: DiskId,
        extents: Vec<u64>,
        next: Option<(LayerId, u64)>,
    ) {
        let now = self.now_us;
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        sub.record_reply(disk, now);
        let pg_ref = sub.pg;
        let Work::List(after) = &mut sub.work else { return self.refetch(key, disk) };
        // Reject a page that announces more but does not advance the cursor.
        if next.is_some() && next <= *after {
            return self.refetch(key, disk);
        }
        *after = next;
        extents.into_iter().for_each(|extent| self.extents.add(extent));
        if next.is_some() {
            cover!("extents in several pages");
            return self.try_fetch(key);
        }
        self.sub_requests.get_mut(key).expect("checked above").fetch.done = true;
        self.pgs[pg_ref].extent_listing = ExtentListing::Complete;
        self.unpark(pg_ref);
        self.try_finish_read(key);
    }

    /// Returns the end of the unallocated range that starts at byte `at`, limited to `end`. Returns
    /// `at` if that extent may hold data.
    pub(super) fn hole_end(&self, at: u64, end: u64) -> u64 {
        let extent_bytes = self.extent_bytes();
        let mut extent = at / extent_bytes;
        while extent * extent_bytes < end && !self.extents.may_hold(extent) {
            extent += 1;
        }
        (extent * extent_bytes).clamp(at, end)
    }
}
