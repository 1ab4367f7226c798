//! Tracks which PG views a serving store has received, and when it may drop the data of PGs that
//! moved to other disks.

use std::collections::{BTreeMap, HashSet};

use shoal_types::{DiskId, PgEpoch, PgId, PgView};

use super::{admitted_pgs, blocked_by};
use crate::state::ClusterState;

/// What one store has been sent about its PGs since it began to serve.
#[derive(Debug, Default)]
pub struct StoreViewTracker {
    /// PGs to which the store has been admitted (rule 30). A store cannot determine this itself:
    /// after a reformat it has none of the epochs with which it would reject old heads.
    admitted: HashSet<PgId>,
    member_of: HashSet<PgId>,
    /// PGs that have data on the disk and for which no view has been seen yet.
    unseen: HashSet<PgId>,
    /// PGs that the disk has left: the epoch of the latest view, and when it was seen, in ms.
    left: BTreeMap<PgId, (PgEpoch, u64)>,
}

/// An update for one store, which must apply the fields in this order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoreUpdate {
    /// PGs in which the store is the last in-sync member but lost writes.
    pub blocked: Vec<PgId>,
    /// Abandoned PGs that restart on the store, which must drop what it holds of them (rule 40).
    pub emptied: Vec<(PgId, PgEpoch)>,
    /// New views of the PGs that concern the store.
    pub views: Vec<PgView>,
    /// PGs in which the store may now serve, each from the given epoch on.
    pub admitted: Vec<(PgId, PgEpoch)>,
}

impl StoreViewTracker {
    /// Creates the tracker for a store that has data of the PGs in `held`.
    pub fn at_start(held: Vec<PgId>) -> Self {
        Self { unseen: held.into_iter().collect(), ..Self::default() }
    }

    /// Builds the update for `disk` from `views`, which must come from `state`. A view is included
    /// if the disk is or was a member of the PG, or may hold data of it.
    pub fn update(
        &mut self,
        state: &ClusterState,
        disk: DiskId,
        views: &[PgView],
        now_ms: u64,
    ) -> StoreUpdate {
        let pgs = || views.iter().map(|view| view.pg);
        // A head's takeover can reveal that a serving store lost writes (rule 30). If the store is
        // the last in-sync member, nothing else stops it from serving.
        let blocked = blocked_by(state, disk, pgs());
        self.admitted.retain(|pg| !blocked.contains(pg));
        let mut admitted = admitted_pgs(state, disk, pgs());
        admitted.retain(|(pg, _)| self.admitted.insert(*pg));
        let restarts_here = |view: &&PgView| {
            let restart = state.losses().restarts.get(&view.pg);
            restart.is_some_and(|(on, at)| *on == disk && view.epoch >= *at)
        };
        let emptied =
            views.iter().filter(restarts_here).map(|view| (view.pg, view.epoch)).collect();
        let concerned = |view: &&PgView| self.observe(disk, view, now_ms);
        let views = views.iter().filter(concerned).cloned().collect();
        StoreUpdate { blocked, emptied, views, admitted }
    }

    fn observe(&mut self, disk: DiskId, view: &PgView, now_ms: u64) -> bool {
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

    /// Returns, once each, the PGs that the disk left at least `kept_ms` ago, with the epoch of
    /// their latest view. Their data only wastes space.
    pub fn take_left(&mut self, now_ms: u64, kept_ms: u64) -> Vec<(PgId, PgEpoch)> {
        let is_due = |_: &PgId, (_, seen_ms): &mut (PgEpoch, u64)| now_ms >= *seen_ms + kept_ms;
        self.left.extract_if(.., is_due).map(|(pg, (epoch, _))| (pg, epoch)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PG: PgId = PgId::new(1, 0);
    const DISK: DiskId = DiskId(3);

    fn view(epoch: u32, members: &[DiskId]) -> PgView {
        let (in_sync, members) = (Vec::new(), members.to_vec());
        PgView { pg: PG, epoch: PgEpoch(epoch), in_sync, joining: None, members, shards: None }
    }

    #[test]
    fn a_pg_is_dropped_some_time_after_its_latest_view_without_the_disk() {
        let mut tracker = StoreViewTracker::default();
        assert!(!tracker.observe(DISK, &view(1, &[]), 0), "never a member");
        assert!(tracker.observe(DISK, &view(2, &[DISK]), 0));
        assert!(tracker.observe(DISK, &view(3, &[]), 0));
        assert!(tracker.observe(DISK, &view(4, &[]), 1_000));
        assert_eq!(tracker.take_left(60_000, 60_000), []);
        assert_eq!(tracker.take_left(61_000, 60_000), [(PG, PgEpoch(4))]);
        assert_eq!(tracker.take_left(u64::MAX, 60_000), []);
        assert!(!tracker.observe(DISK, &view(5, &[]), 61_000), "already dropped");
    }

    #[test]
    fn a_rejoined_pg_is_kept_and_a_leftover_pg_is_dropped() {
        let mut tracker = StoreViewTracker::at_start(vec![PG]);
        assert!(tracker.observe(DISK, &view(1, &[]), 0));
        assert!(tracker.observe(DISK, &view(2, &[DISK]), 0));
        assert_eq!(tracker.take_left(60_000, 60_000), []);
        let mut tracker = StoreViewTracker::at_start(vec![PG]);
        assert!(tracker.observe(DISK, &view(1, &[]), 0));
        assert_eq!(tracker.take_left(60_000, 60_000), [(PG, PgEpoch(1))]);
    }
}
