//! Applies the commands for head ownership and lease length (`docs/internals/protocol.md`, rules 11
//! and 28).

use shoal_types::{HeadEpoch, PeerId, VolumeId, mutant};

use super::claims::Action;
use crate::hex::ProcessNonce;
use crate::state::limits::LEASE_MS_MAX;
use crate::state::{
    Applied, ClusterState, Command, Fault, HeadOwner, Kind, Outcome, ReadMode, Rejection, Severity,
    TakeBasis, Volume,
};

impl ClusterState {
    /// Grants the head under a new head epoch (rule 11). Both the attachment generation and the
    /// previous head epoch must match.
    pub(in crate::state) fn take_head(&mut self, command: &Command) -> Outcome {
        let Command::TakeHead { volume: id, peer, process, generation, expected, basis } = command
        else {
            unreachable!("dispatched by variant");
        };
        self.check_inventory_closed()?;
        let volume = self.with_data(*id)?;
        self.check_claims(*id, Action::RunJob)?;
        let held = volume.generation_of(*peer) == Some(*generation);
        mutant!(GenerationUnchecked => let held = true);
        if !held {
            return Err(Rejection::NotAttached { volume: *id, generation: volume.generation });
        }
        if volume.head.epoch != *expected {
            let (expected, current) = (u64::from(expected.0), u64::from(volume.head.epoch.0));
            return Err(Rejection::Stale { what: Kind::Head, expected, current });
        }
        self.check_basis(volume, *peer, *basis)?;
        let fenced = volume.head.owner.filter(|owner| owner.peer != *peer);
        let name = volume.name.clone();
        let head = &mut self.volume_mut(*id).head;
        head.epoch = head.epoch.next();
        let owner = HeadOwner { peer: *peer, process: *process, generation: *generation };
        head.owner = Some(owner);
        let head_epoch = head.epoch;
        self.fix_read_mode(*id);
        self.abort_for_new_head(*id);
        self.history.inventory.resume(*id);
        if let Some(old) = fenced {
            let (from, to) = (self.peer_name(old.peer), self.peer_name(*peer));
            let message = format!("the head of {name} moved from {from} to {to}");
            self.push_event(Severity::Warn, "head_taken_over", message, format!("volume {}", id.0));
        }
        Ok(Applied::Head { head_epoch })
    }

    /// Checks the leader's reason for the takeover against the current owner. The reason may have
    /// become outdated between proposal and commit.
    fn check_basis(
        &self,
        volume: &Volume,
        peer: PeerId,
        basis: TakeBasis,
    ) -> Result<(), Rejection> {
        let fits = match (volume.head.owner, basis) {
            (None, _) | (Some(_), TakeBasis::LeaseOver) => true,
            (Some(_), TakeBasis::Free) => false,
            (Some(owner), TakeBasis::Own) => owner.peer == peer,
            (Some(_), TakeBasis::Confirmed) => self.can_depose_at_once(volume),
        };
        match volume.head.owner {
            Some(owner) if !fits => {
                let (peer, head_epoch) = (owner.peer, volume.head.epoch);
                Err(Rejection::HeadHeld { volume: volume.id, peer, head_epoch })
            }
            _ => Ok(()),
        }
    }

    /// Returns whether another peer may take the head without waiting for its owner's lease. The
    /// attachments of a shared volume would otherwise take it from each other for ever (rule B2).
    pub fn can_depose_at_once(&self, volume: &Volume) -> bool {
        self.head_reads(volume.id) == ReadMode::Confirmed
            && !(volume.shared && volume.is_head_entitled())
    }

    /// Releases the head. Repeating a release succeeds.
    pub(in crate::state) fn release_head(
        &mut self,
        id: VolumeId,
        peer: PeerId,
        process: ProcessNonce,
        head_epoch: HeadEpoch,
    ) -> Outcome {
        let head = &self.volume(id)?.head;
        if head.epoch != head_epoch {
            let (expected, current) = (u64::from(head_epoch.0), u64::from(head.epoch.0));
            return Err(Rejection::Stale { what: Kind::Head, expected, current });
        }
        match head.owner {
            Some(owner) if owner.peer != peer || owner.process != process => {
                Err(Rejection::Invalid { what: Kind::Head, fault: Fault::Basis })
            }
            _ => {
                self.volume_mut(id).head.owner = None;
                self.clear_read_mode(id);
                Ok(Applied::Done)
            }
        }
    }

    /// The leader raises the bound before it grants a longer lease, and lowers it only after all
    /// longer leases have expired.
    pub(in crate::state) fn set_longest_lease(&mut self, lease_ms: u64, expected: u64) -> Outcome {
        let current = self.leases.longest_ms;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Cluster, expected, current });
        }
        if !(1..=LEASE_MS_MAX).contains(&lease_ms) {
            return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Lease });
        }
        self.leases.longest_ms = lease_ms;
        Ok(Applied::Done)
    }

    /// Fixes the read mode of a new head to the policy's current mode, for the lifetime of that
    /// head.
    pub(super) fn fix_read_mode(&mut self, id: VolumeId) {
        let policy = self.volumes[&id].policy;
        if self.policies[&policy].reads == ReadMode::Confirmed {
            self.leases.confirmed.insert(id);
        } else {
            self.leases.confirmed.remove(&id);
        }
    }

    pub(super) fn clear_read_mode(&mut self, id: VolumeId) {
        self.leases.confirmed.remove(&id);
    }

    /// Returns an upper bound, in ms, on the length of any unexpired lease; 0 if none was ever
    /// granted.
    pub fn longest_lease_ms(&self) -> u64 {
        self.leases.longest_ms
    }

    /// Returns the read mode of the volume's current head. It is meaningful only while the head has
    /// an owner.
    pub fn head_reads(&self, id: VolumeId) -> ReadMode {
        if self.leases.confirmed.contains(&id) { ReadMode::Confirmed } else { ReadMode::Lease }
    }
}
