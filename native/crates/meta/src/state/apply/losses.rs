//! Applies the commands with which the operator gives up data that is permanently lost
//! (`docs/internals/protocol.md`, rules 40 and 41).

use std::collections::BTreeSet;

use shoal_engine::insync::InsyncError;
use shoal_types::{HeadEpoch, LineageId, PolicyId, VolumeId};

use crate::state::{
    Applied, ClusterState, JoinItem, Loss, Losses, Outcome, PgOutcome, Severity, Volume,
};

impl ClusterState {
    /// Returns the abandoned PGs and the data that was lost with them.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    pub(in crate::state) fn pg_abandon(&mut self, items: &[JoinItem]) -> Outcome {
        self.check_inventory_closed()?;
        items.iter().try_for_each(|item| self.disk(item.disk).map(drop))?;
        let items_by_pg = items.iter().map(|item| (item.pg, item));
        let outcome = self.each_pg(items_by_pg, |record, item| record.abandon(item.expected))?;
        let Applied::Pgs { results } = &outcome else { unreachable!("the outcome of PG changes") };
        let mut count = 0;
        for (item, result) in items.iter().zip(results) {
            if let PgOutcome::Changed { epoch } = result.outcome {
                self.losses.restarts.insert(item.pg, (item.disk, epoch));
                self.history.inventory.stop_waiting(item.pg);
                count += 1;
            }
        }
        if count > 0 {
            let message = format!("{count} placement groups were given up, and restart empty");
            self.push_event(Severity::Error, "groups_abandoned", message, "cluster".into());
        }
        Ok(outcome)
    }

    pub(in crate::state) fn pg_restart(&mut self, item: JoinItem) -> Outcome {
        let JoinItem { pg, disk, expected: emptied_at } = item;
        let is_awaited =
            self.losses.restarts.get(&pg).is_some_and(|(on, at)| *on == disk && emptied_at >= *at);
        if is_awaited {
            self.losses.restarts.remove(&pg);
            let lineages = self.written_lineages(pg.policy);
            self.losses.add(Loss { policy: pg.policy, pgs: [pg.index].into(), lineages });
            self.volumes.mark_where(|volume| !volume.is_idle());
        }
        self.each_pg(std::iter::once((pg, ())), |record, ()| {
            if !is_awaited {
                return Err(InsyncError::Stale { epoch: record.epoch });
            }
            record.restart(disk);
            Ok(())
        })
    }

    /// Returns the lineages under which volumes may have written to the policy, each with its size.
    fn written_lineages(&self, policy: PolicyId) -> BTreeSet<(LineageId, u64)> {
        let may_have_data = |volume: &&Volume| {
            volume.reader.is_none()
                && !volume.is_tombstone()
                && volume.head.epoch != HeadEpoch::ZERO
        };
        let lineages = self.volumes.values().filter(may_have_data).flat_map(|volume| {
            let placed = placements(volume).filter(move |(of, _)| *of == policy);
            placed.map(|(_, lineage)| (lineage, volume.size_bytes))
        });
        lineages.collect()
    }

    /// Records that the volume has lost its blocks in all PGs.
    pub(super) fn mark_volume_lost(&mut self, id: VolumeId) {
        let pgs = (0..self.volume_pg_count(id).expect("a volume has a policy")).collect();
        let Volume { policy, lineage, size_bytes, .. } = *self.volume_mut(id);
        self.losses.add(Loss { policy, pgs, lineages: [(lineage, size_bytes)].into() });
    }

    /// A deleted volume cannot be named any more, so its clones clear its loss.
    pub(in crate::state) fn clear_loss(&mut self, id: VolumeId) -> Outcome {
        let volume = self.writable(id)?;
        let ancestors = self.ancestors(volume).map(|parent| &self.volumes[&parent.volume]);
        let cleared = ancestors.filter(|ancestor| !ancestor.is_active()).chain([volume]);
        for (_, lineage) in cleared.flat_map(placements).collect::<Vec<_>>() {
            self.losses.forget(lineage);
        }
        self.volumes.mark_where(|volume| !volume.is_idle());
        if self.volumes[&id].reversal().is_some() {
            self.update_job(id);
        }
        Ok(Applied::Done)
    }
}

/// Iterates over the policies in which the volume has layers, each with their lineage.
fn placements(volume: &Volume) -> impl Iterator<Item = (PolicyId, LineageId)> + use<> {
    let old = volume.conversion.and_then(|from| Some((from.policy(), from.source()?.0)));
    old.into_iter().chain([(volume.policy, volume.lineage)])
}
