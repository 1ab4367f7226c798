//! What a store that serves is told of the groups, and what it may drop of those that moved away.

use std::collections::{HashMap, HashSet};

use shoal_types::{DiskId, PgEpoch, PgId, PgView};

use super::{admitted, blocked_by};
use crate::state::ClusterState;

/// Of one store, since it began to serve.
#[derive(Debug, Default)]
pub struct StoreTold {
    /// IT DOES NOT KNOW BY ITSELF where it counts: a store that was made anew has none of the epochs that old heads
    /// are refused by. It was told of these.
    admitted: HashSet<PgId>,
    member_of: HashSet<PgId>,
    /// Found on the disk, and no view seen yet.
    unseen: HashSet<PgId>,
    /// It is no member by the view of this epoch, seen at this time.
    left: HashMap<PgId, (PgEpoch, u64)>,
}

/// For the store, in this order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoreNews {
    /// It lost writes, and is the last one in sync.
    pub blocked: Vec<PgId>,
    pub views: Vec<PgView>,
    pub admitted: Vec<(PgId, PgEpoch)>,
}

impl StoreTold {
    /// `held`: groups of which there is something on the disk.
    pub fn at_start(held: Vec<PgId>) -> Self {
        Self { unseen: held.into_iter().collect(), ..Self::default() }
    }

    /// Of `views`, which are those of `state`, what concerns the store: it is a member, or was one, or may
    /// hold something of the group.
    pub fn news(
        &mut self,
        state: &ClusterState,
        disk: DiskId,
        views: &[PgView],
        now_ms: u64,
    ) -> StoreNews {
        let pgs = || views.iter().map(|view| view.pg);
        // It was found to have lost writes while it served, by a head's take-over (docs/internals/protocol.md rule
        // 30): where it is the last one in sync, nobody else stops it.
        let blocked = blocked_by(state, disk, pgs());
        self.admitted.retain(|pg| !blocked.contains(pg));
        let mut admitted = admitted(state, disk, pgs());
        admitted.retain(|(pg, _)| self.admitted.insert(*pg));
        let concerned = |view: &&PgView| self.note(disk, view, now_ms);
        let views = views.iter().filter(concerned).cloned().collect();
        StoreNews { blocked, views, admitted }
    }

    fn note(&mut self, disk: DiskId, view: &PgView, now_ms: u64) -> bool {
        let is_member = view.members.contains(&disk);
        let was_member = self.member_of.remove(&view.pg);
        let held = self.unseen.remove(&view.pg) | self.left.remove(&view.pg).is_some();
        if is_member {
            self.member_of.insert(view.pg);
        } else if was_member || held {
            self.left.insert(view.pg, (view.epoch, now_ms));
        }
        is_member || was_member || held
    }

    /// Groups that the store left so long ago, each once: what it holds of them is space lost to the disk.
    pub fn take_left(&mut self, now_ms: u64, kept_ms: u64) -> Vec<(PgId, PgEpoch)> {
        let is_due = |_: &PgId, (_, seen_ms): &mut (PgEpoch, u64)| now_ms >= *seen_ms + kept_ms;
        self.left.extract_if(is_due).map(|(pg, (epoch, _))| (pg, epoch)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PG: PgId = PgId::new(1, 0);
    const DISK: DiskId = DiskId(3);

    fn view(epoch: u32, members: &[DiskId]) -> PgView {
        let (in_sync, members) = (Vec::new(), members.to_vec());
        PgView { pg: PG, epoch: PgEpoch(epoch), in_sync, joining: None, members }
    }

    #[test]
    fn a_group_is_dropped_a_while_after_its_newest_view_without_the_disk() {
        let mut told = StoreTold::default();
        assert!(!told.note(DISK, &view(1, &[]), 0), "never here");
        assert!(told.note(DISK, &view(2, &[DISK]), 0));
        assert!(told.note(DISK, &view(3, &[]), 0));
        assert!(told.note(DISK, &view(4, &[]), 1_000));
        assert_eq!(told.take_left(60_000, 60_000), []);
        assert_eq!(told.take_left(61_000, 60_000), [(PG, PgEpoch(4))]);
        assert_eq!(told.take_left(u64::MAX, 60_000), []);
        assert!(!told.note(DISK, &view(5, &[]), 61_000), "nothing of it is left");
    }

    #[test]
    fn one_that_came_back_is_kept_and_one_found_on_the_disk_is_not() {
        let mut told = StoreTold::at_start(vec![PG]);
        assert!(told.note(DISK, &view(1, &[]), 0));
        assert!(told.note(DISK, &view(2, &[DISK]), 0));
        assert_eq!(told.take_left(60_000, 60_000), []);
        let mut told = StoreTold::at_start(vec![PG]);
        assert!(told.note(DISK, &view(1, &[]), 0));
        assert_eq!(told.take_left(60_000, 60_000), [(PG, PgEpoch(1))]);
    }
}
