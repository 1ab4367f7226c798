//! What was never written needs no message of its own (rule 33). Before a large discard, and before
//! a look at what is stored, each group that the range falls into says once which extents hold
//! anything. From then on the head knows: NOBODY ELSE WRITES.

use shoal_types::{DiskId, LayerId};

use super::Head;
use super::op::Effect;
use super::pg::Slot;
use super::piece::{Confirmation, Fetch, Owner, Piece, Stage, Work};
use crate::common::{FastSet, Key};
use crate::cover::cover;

/// One bit for each extent of the volume: it may hold something.
#[derive(Clone, Debug, Default)]
pub(super) struct Extents {
    bits: Vec<u64>,
}

/// Whether the bits of a group's extents say all that is stored there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Listed {
    #[default]
    No,
    /// This piece asks.
    Asked(Key),
    Yes,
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
    /// The volume has this size from now on. What lies behind the old end was left out of the lists.
    pub(super) fn make_room_for_extents(&mut self) {
        let words = self.config.size_bytes.div_ceil(self.extent_bytes()).div_ceil(64) as usize;
        if words > self.extents.bits.len() {
            self.extents.bits.resize(words, 0);
            self.pgs.slots().for_each(|slot| self.pgs[slot].listed = Listed::No);
        }
    }

    /// Has each group that the request falls into make sure of its extents; only then the rest of it
    /// is cut.
    pub(super) fn list_first(&mut self, key: Key, effect: Effect) {
        let op = self.ops.get_mut(key).expect("just made");
        let (offset, end) = (op.offset, op.offset + op.len);
        op.later = Some(effect);
        let extent_bytes = self.extent_bytes();
        let mut slots: FastSet<Slot> = FastSet::default();
        for extent in offset / extent_bytes..end.div_ceil(extent_bytes) {
            let slot = self.slot_of_extent(extent);
            if slots.insert(slot) {
                let owner = Owner::Op { op: key, part: slots.len() as u32 - 1 };
                let piece = Piece::new(owner, slot, self.config.layer, 0, 0, Work::List(None));
                self.ready.push_back(self.pieces.insert(piece));
            }
        }
        self.ops.get_mut(key).expect("just seen").expect_parts(slots.len() as u32, &[]);
    }

    pub(super) fn begin_list(&mut self, key: Key) {
        let slot = self.pieces.get(key).expect("a piece that begins lives").pg;
        match self.pgs[slot].listed {
            Listed::Yes => {
                let piece = self.pieces.get_mut(key).expect("just seen");
                (piece.fetch.done, piece.times.sent_us) = (true, self.now_us);
                self.enter_active(key);
                self.try_finish_read(key);
            }
            Listed::Asked(other) if other != key && self.pieces.get(other).is_some() => {
                self.pieces.get_mut(key).expect("just seen").stage = Stage::Parked;
                self.pgs[slot].parked.push(key);
            }
            Listed::Asked(_) | Listed::No => {
                self.pgs[slot].listed = Listed::Asked(key);
                self.begin_fetch(key);
            }
        }
    }

    /// The PG's view changed: who is in sync now may say something else.
    pub(super) fn list_anew(&mut self, key: Key) {
        self.leave_active(key);
        let piece = self.pieces.get_mut(key).expect("active pieces live");
        (piece.work, piece.fetch) = (Work::List(None), Fetch::default());
        piece.confirm = Confirmation::None;
        self.ready.push_back(key);
    }

    pub(super) fn take_extents(
        &mut self,
        key: Key,
        disk: DiskId,
        extents: Vec<u64>,
        next: Option<(LayerId, u64)>,
    ) {
        let now = self.now_us;
        let piece = self.pieces.get_mut(key).expect("its answer just came");
        piece.answered(disk, now);
        let slot = piece.pg;
        let Work::List(after) = &mut piece.work else { return self.refetch(key, disk) };
        // A page that promises more must get further.
        if next.is_some() && next <= *after {
            return self.refetch(key, disk);
        }
        *after = next;
        extents.into_iter().for_each(|extent| self.extents.add(extent));
        if next.is_some() {
            cover!("extents in several pages");
            return self.try_fetch(key);
        }
        self.pieces.get_mut(key).expect("just seen").fetch.done = true;
        self.pgs[slot].listed = Listed::Yes;
        self.unpark(slot);
        self.try_finish_read(key);
    }

    /// The member is too old to tell: any extent may hold something.
    pub(super) fn take_no_extents(&mut self, key: Key, disk: DiskId) {
        self.extents.bits.fill(u64::MAX);
        self.take_extents(key, disk, Vec::new(), None);
    }

    /// Where the extents end that hold nothing, from byte `at` on; `at` itself: there may be something.
    pub(super) fn hole_end(&self, at: u64, end: u64) -> u64 {
        let extent_bytes = self.extent_bytes();
        let mut extent = at / extent_bytes;
        while extent * extent_bytes < end && !self.extents.may_hold(extent) {
            extent += 1;
        }
        (extent * extent_bytes).clamp(at, end)
    }
}
