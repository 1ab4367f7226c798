//! The NBD exports, and the names that are held after a forced release (decision 0060). An export with
//! TLS is an ordinary one of one peer, but shares its hosts with iSCSI.

use std::collections::BTreeMap;
use std::ops::Deref;

use shoal_types::{PeerId, VolumeId};

use crate::limits::{HELD_NAMES_MAX, NAME_HOLD_MS};
use crate::{
    Applied, Endpoint, Export, ExportOwner, HeldName, HostAccess, Invariants, Iscsi, Journal, Kind,
    NameClaim, Outcome, PortalReport, Rejection, TimeStep, Volumes, check_text, ensure,
};

/// All NBD exports by ID, and the held names. Readers use it as a map of the exports.
#[derive(Clone, Debug, Default)]
pub struct Exports {
    pub(super) records: BTreeMap<u64, Export>,
    /// Oldest first. Those whose hold has ended are removed when the next one is added.
    pub(super) held_names: Vec<HeldName>,
}

impl Deref for Exports {
    type Target = BTreeMap<u64, Export>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Exports {
    pub(crate) fn all_held_names(&self) -> &[HeldName] {
        &self.held_names
    }

    pub(crate) fn has_exports(&self, id: VolumeId, peer: PeerId) -> bool {
        self.records.values().any(|export| export.volume == id && export.peer == peer)
    }

    /// Returns the ID of the new export.
    pub(crate) fn insert_export(
        &mut self,
        journal: &mut Journal,
        volume: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
        owner: &ExportOwner,
    ) -> u64 {
        journal.counters.export += 1;
        let (id, endpoint, owner) = (journal.counters.export, endpoint.clone(), owner.clone());
        self.records.insert(id, Export { id, volume, peer, endpoint, owner });
        id
    }

    pub(crate) fn take_export(&mut self, id: u64) -> Result<Export, Rejection> {
        self.records.remove(&id).ok_or(Rejection::NotFound { what: Kind::Export, id })
    }

    pub(crate) fn remove_exports(&mut self, is_selected: impl Fn(&Export) -> bool) {
        self.records.retain(|_, export| !is_selected(export));
    }

    /// Iterates over the claims whose hold has not ended, oldest first.
    pub fn held_names(&self, journal: &Journal) -> impl Iterator<Item = &NameClaim> {
        let now_ms = journal.expiry_time_ms();
        self.held_names.iter().filter(move |held| now_ms < held.until_ms).map(|held| &held.claim)
    }

    /// Holding a name again for the same owner restarts the hold.
    pub(crate) fn hold_name(&mut self, journal: &Journal, claim: &NameClaim) -> Outcome {
        check_text(Kind::Export, &claim.name)?;
        self.add_held_name(journal, claim.clone());
        Ok(Applied::Done)
    }

    pub(crate) fn reuse_name(&mut self, claim: &NameClaim) -> Outcome {
        self.held_names.retain(|held| !held.claim.conflicts_with(claim));
        Ok(Applied::Done)
    }

    /// Holds the names of the selected exports, which are about to be deleted or renamed. The client
    /// of a transfer does not reconnect.
    pub(crate) fn hold_export_names(
        &mut self,
        journal: &Journal,
        volumes: &Volumes,
        is_selected: impl Fn(&Export) -> bool,
    ) {
        if journal.level() < 2 {
            return;
        }
        let lasting = self.records.values().filter(|export| export.owner == ExportOwner::Operator);
        let claims: Vec<NameClaim> = lasting
            .filter(|export| is_selected(export))
            .filter_map(|export| volumes.nbd_claim(export.volume))
            .collect();
        claims.into_iter().for_each(|claim| self.add_held_name(journal, claim));
    }

    fn add_held_name(&mut self, journal: &Journal, claim: NameClaim) {
        let now_ms = journal.expiry_time_ms();
        self.held_names.retain(|held| now_ms < held.until_ms && held.claim != claim);
        if self.held_names.len() >= HELD_NAMES_MAX {
            self.held_names.remove(0);
        }
        let (since_ms, until_ms) =
            (journal.time_ms(), journal.time_ms().saturating_add(NAME_HOLD_MS));
        self.held_names.push(HeldName { claim, since_ms, until_ms });
    }

    pub(crate) fn shift_holds(&mut self, step: TimeStep) {
        let names = self.held_names.iter_mut();
        for held in names.filter(|held| step.moves_deadline(held.since_ms, held.until_ms)) {
            step.shift(&mut held.until_ms);
            if step.was_wrong_at(held.since_ms) {
                step.shift(&mut held.since_ms);
            }
        }
    }

    /// Returns the exports with TLS, each with its address and its hosts.
    pub fn tls_exports(&self) -> impl Iterator<Item = (&Export, &str, &[HostAccess])> {
        self.records.values().filter_map(|export| {
            export.endpoint.tls().map(|(address, access)| (export, address, access))
        })
    }

    /// Returns the endpoint for a new export, which is that of an equal one if it exists. A volume has
    /// at most one export with TLS per peer.
    pub(crate) fn settle_endpoint(
        &self,
        iscsi: &Iscsi,
        volume: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
    ) -> Result<Endpoint, Rejection> {
        let Some((address, access)) = endpoint.tls() else { return Ok(endpoint.clone()) };
        let mut granted = Vec::new();
        iscsi.grant_access(&mut granted, access)?;
        if iscsi.portal(peer).is_some_and(|portal| portal.address == address) {
            return Err(Rejection::Exists { what: Kind::Portal, id: peer.0 });
        }
        match self.tls_exports().find(|(one, ..)| (one.volume, one.peer) == (volume, peer)) {
            None => {
                Ok(Endpoint::NbdTls { address: address.to_owned(), access: granted, error: None })
            }
            Some((export, at, known))
                if at == address && granted.iter().all(|one| known.contains(one)) =>
            {
                Ok(export.endpoint.clone())
            }
            Some((export, ..)) => Err(Rejection::Exists { what: Kind::Export, id: export.id }),
        }
    }

    /// Changes the hosts of all exports with TLS of a volume.
    pub(crate) fn update_tls_exports(
        &mut self,
        iscsi: &Iscsi,
        volume: VolumeId,
        grant: &[HostAccess],
        revoke: &[String],
    ) -> Outcome {
        let mut changed = Vec::new();
        for (export, _, access) in self.tls_exports().filter(|(one, ..)| one.volume == volume) {
            let mut access = access.to_vec();
            access.retain(|one| !revoke.contains(&one.host));
            iscsi.grant_access(&mut access, grant)?;
            changed.push((export.id, access));
        }
        if changed.is_empty() {
            return Err(Rejection::NotFound { what: Kind::Export, id: volume.0 });
        }
        for (id, new) in changed {
            if let Endpoint::NbdTls { access, .. } = self.endpoint_mut(id) {
                *access = new;
            }
        }
        Ok(Applied::Done)
    }

    /// Records the result of a peer's attempt to listen for the exports at an address.
    pub(crate) fn report_tls_listener(
        &mut self,
        peer: PeerId,
        address: &str,
        report: &PortalReport,
    ) -> Outcome {
        let there = self.tls_exports().filter(|(one, at, _)| one.peer == peer && *at == address);
        let ids: Vec<u64> = there.map(|(export, ..)| export.id).collect();
        if ids.is_empty() {
            return Err(Rejection::NotFound { what: Kind::Portal, id: peer.0 });
        }
        for id in ids {
            if let Endpoint::NbdTls { error, .. } = self.endpoint_mut(id) {
                error.clone_from(&report.error);
            }
        }
        Ok(Applied::Done)
    }

    pub(crate) fn check_no_tls_export_admits(&self, host: &str) -> Result<(), Rejection> {
        let admits = |access: &[HostAccess]| access.iter().any(|one| one.host == host);
        match self.tls_exports().find(|(.., access)| admits(access)) {
            None => Ok(()),
            Some((Export { id: by_id, .. }, ..)) => {
                Err(Rejection::InUse { what: Kind::Host, id: 0, by: Kind::Export, by_id: *by_id })
            }
        }
    }

    fn endpoint_mut(&mut self, export: u64) -> &mut Endpoint {
        &mut self.records.get_mut(&export).expect("the export exists").endpoint
    }

    pub(crate) fn check(&self, journal: &Journal) -> Invariants {
        let is_allocated =
            |(id, one): (&u64, &Export)| *id == one.id && *id <= journal.counters.export;
        ensure(self.iter().all(is_allocated), "the ID of an export has been allocated")
    }
}
