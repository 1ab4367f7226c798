//! What other commands must ask and tell the records of a recovery and of lost data. A review, and the
//! adoption of layers, exist only at level 1 (`apply/recovery/first_level`).

use shoal_engine::head::SweepTask;
use shoal_types::{LayerId, VolumeId};

use crate::records::recovery::review::NAMES_MAX;
use crate::{
    Applied, Conversion, Fault, Journal, Kind, Loss, Losses, NewerState, Outcome, Peers, Placement,
    RecoveryHistory, Rejection, Severity, Volume, Volumes, check_name,
};

impl RecoveryHistory {
    /// Checks that heads, joins and table changes are allowed.
    ///
    /// # Errors
    /// [`Rejection::InventoryPending`] while the inventory after a cluster recovery is open.
    pub fn check_inventory_closed(&self) -> Result<(), Rejection> {
        let inventory = &self.inventory;
        let disks = inventory.unreported.len() as u64;
        if inventory.is_open { Err(Rejection::InventoryPending { disks }) } else { Ok(()) }
    }

    /// Rejects a change of a tree while disks may still report layers that it lacks.
    pub(crate) fn check_layers_known(&self) -> Result<(), Rejection> {
        let inventory = &self.inventory;
        if inventory.is_open {
            Err(Rejection::InventoryPending { disks: inventory.unreported.len() as u64 })
        } else {
            Ok(())
        }
    }

    /// Returns whether the volume, or one that it reads from, waits for the end of the review.
    pub fn is_held(&self, volumes: &Volumes, volume: &Volume) -> bool {
        let Some(review) = &self.review else { return false };
        let mut sources = volumes.ancestors(volume).map(|parent| parent.volume).chain([volume.id]);
        sources.any(|id| review.held.contains(&id))
    }

    /// Returns the merge or flatten that the volume's head may run now. During a review there is none:
    /// it could overwrite a snapshot that the survivor missed, or stop short of a missed resize.
    pub fn permitted_sweep(&self, losses: &Losses, volume: &Volume) -> Option<SweepTask> {
        let is_blocked = self.review.is_some() || losses.is_reversal_blocked(volume);
        if is_blocked { None } else { volume.next_sweep() }
    }

    /// Returns whether the lost voters may have assigned this ID without the survivor's knowledge.
    pub(crate) fn is_missed(&self, journal: &Journal, layer: LayerId) -> bool {
        // A store that is forgetting a volume uses a placeholder ID above all others.
        layer > self.inventory.newest_layer && layer.0 <= journal.counters.layer
    }

    /// Keeps a late report from bringing back a layer that has left its tree permanently. A
    /// disk that is no longer a member was not asked to purge it, and may still hold it.
    pub(crate) fn retire_layer(&mut self, journal: &Journal, layer: LayerId) {
        let awaits_reports = self.inventory.newest_layer != LayerId::default();
        if awaits_reports && self.is_missed(journal, layer) && journal.predates_recovery(layer) {
            self.inventory.adopted.insert(layer);
        }
    }

    /// Returns whether a head may have written to the volume's layers since the recovery.
    pub(crate) fn has_resumed(&self, id: VolumeId) -> bool {
        self.inventory.resumed.contains(&id)
    }

    /// Records that the disks contradict the volume's record. A volume that is in use again keeps its
    /// head, because the operator may have relied on it for a long time.
    pub(crate) fn record_missed_change(&mut self, id: VolumeId) {
        let has_resumed = self.inventory.resumed.contains(&id);
        if let Some(review) = &mut self.review {
            review.changed.insert(id);
            review.held.extend((!has_resumed).then_some(id));
        }
    }

    pub(crate) fn report_newer_state(
        &mut self,
        journal: &mut Journal,
        peers: &Peers,
        newer: &NewerState,
    ) -> Outcome {
        let name = peers.peer(newer.peer)?.name.clone();
        newer.volumes.iter().try_for_each(|name| check_name(Kind::Volume, name))?;
        if newer.volumes.len() > NAMES_MAX {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
        }
        let Some(review) = &mut self.review else { return Ok(Applied::Done) };
        match review.newer.binary_search_by_key(&newer.peer, |known| known.peer) {
            Ok(at) => review.newer[at].clone_from(newer),
            Err(at) => {
                review.newer.insert(at, newer.clone());
                let message = format!(
                    "{name} has a newer state than the one that the cluster was recovered from"
                );
                let subject = format!("peer {}", newer.peer.0);
                journal.push_event(Severity::Error, "newer_state_seen", message, subject);
            }
        }
        Ok(Applied::Done)
    }

    /// Returns the highest layer ID up to which this state is complete. An unfinished recovery has
    /// already skipped IDs.
    pub(crate) fn newest_known_layer(&self, journal: &Journal) -> LayerId {
        match self.inventory.newest_layer {
            // Zero means unset. Layer 1 cannot be missed, because it is the first volume's root.
            LayerId(0) => LayerId(journal.counters.layer.max(1)),
            unfinished => unfinished,
        }
    }
}

impl Losses {
    /// Returns whether a reversal has to wait until the operator has cleared the losses of the old
    /// layer. The next top would share them, and hide the blocks that the new layer has there.
    pub fn is_reversal_blocked(&self, volume: &Volume) -> bool {
        let Some(conversion @ Conversion::Reversing { lineage, .. }) = volume.conversion else {
            return false;
        };
        conversion.awaits_switch() && !self.of(lineage).is_empty()
    }

    /// Records that the volume has lost its blocks in all PGs.
    pub(crate) fn mark_volume_lost(
        &mut self,
        placement: &Placement,
        volumes: &mut Volumes,
        id: VolumeId,
    ) {
        let pgs =
            (0..volumes.volume_pg_count(placement, id).expect("a volume has a policy")).collect();
        let Volume { policy, lineage, size_bytes, .. } = *volumes.volume_mut(id);
        self.add(Loss { policy, pgs, lineages: [(lineage, size_bytes)].into() });
    }
}
