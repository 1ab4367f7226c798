//! Applies the commands for held names, and holds the names of the NBD exports that another command
//! takes from their clients (decision 0060).

use shoal_types::VolumeId;

use crate::state::limits::{HELD_NAMES_MAX, NAME_HOLD_MS};
use crate::state::{
    Applied, ClusterState, Export, ExportOwner, HeldName, Kind, NameClaim, NameKind, Outcome,
    check_text,
};

impl ClusterState {
    /// Iterates over the claims whose hold has not ended, oldest first.
    pub fn held_names(&self) -> impl Iterator<Item = &NameClaim> {
        let now_ms = self.expiry_time_ms();
        self.held_names.iter().filter(move |held| now_ms < held.until_ms).map(|held| &held.claim)
    }

    /// Holding a name again for the same owner restarts the hold.
    pub(in crate::state) fn hold_name(&mut self, claim: &NameClaim) -> Outcome {
        check_text(Kind::Export, &claim.name)?;
        self.add_held_name(claim.clone());
        Ok(Applied::Done)
    }

    pub(in crate::state) fn reuse_name(&mut self, claim: &NameClaim) -> Outcome {
        self.held_names.retain(|held| !held.claim.conflicts_with(claim));
        Ok(Applied::Done)
    }

    /// Holds the names of the selected exports, which are about to be deleted or renamed. The client
    /// of a transfer does not reconnect.
    pub(in crate::state) fn hold_export_names(&mut self, is_selected: impl Fn(&Export) -> bool) {
        if self.level < 2 {
            return;
        }
        let lasting = self.exports.values().filter(|export| export.owner == ExportOwner::Operator);
        let claims: Vec<NameClaim> = lasting
            .filter(|export| is_selected(export))
            .filter_map(|export| self.nbd_claim(export.volume))
            .collect();
        claims.into_iter().for_each(|claim| self.add_held_name(claim));
    }

    /// Returns the plain NBD name of a volume or a reader, or `None` if it does not exist. A reader
    /// stands for its snapshot, because each attachment of that gets a new reader.
    pub fn nbd_claim(&self, id: VolumeId) -> Option<NameClaim> {
        let volume = self.volumes.get(&id)?;
        let owner = match volume.parent {
            Some(parent) if volume.reader.is_some() => parent.snapshot.0,
            _ => id.0,
        };
        Some(NameClaim { kind: NameKind::Nbd, name: volume.name.clone(), owner })
    }

    fn add_held_name(&mut self, claim: NameClaim) {
        let now_ms = self.expiry_time_ms();
        self.held_names.retain(|held| now_ms < held.until_ms && held.claim != claim);
        if self.held_names.len() >= HELD_NAMES_MAX {
            self.held_names.remove(0);
        }
        let (since_ms, until_ms) = (self.time_ms, self.time_ms.saturating_add(NAME_HOLD_MS));
        self.held_names.push(HeldName { claim, since_ms, until_ms });
    }
}
