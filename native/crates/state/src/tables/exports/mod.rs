//! The NBD exports, and the names that are held after a forced release (docs/internals/clients.md). An
//! export with TLS is an ordinary one of one peer, but shares its hosts with iSCSI.

mod records;

use std::ops::Deref;

use shoal_types::{PeerId, VolumeId};

pub use self::records::ExportRecords;
use crate::limits::{FORMER_NAMES_MAX, HELD_NAMES_MAX, NAME_HOLD_MS};
use crate::{
    Applied, Endpoint, Export, ExportOwner, HeldName, HostAccess, Invariants, Iscsi, Journal, Kind,
    NameClaim, Outcome, PortalReport, Rejection, RowLog, TimeStep, Volumes, check_text, ensure,
};

/// All NBD exports by ID, and the held names. Readers use it as a map of the exports.
#[derive(Clone, Debug, Default)]
pub struct Exports {
    pub(super) records: ExportRecords,
    /// The export names that are reserved for their former volumes, oldest first. Those whose hold
    /// has ended are removed when the next one is added.
    pub(super) held_names: Vec<HeldName>,
    pub(crate) name_log: RowLog<NameClaim>,
}

/// Returns whether the owner of a held name is a volume that still has that name.
fn is_in_use(volumes: &Volumes, held: &HeldName) -> bool {
    volumes.nbd_claim(VolumeId(held.claim.owner)).as_ref() == Some(&held.claim)
}

impl Deref for Exports {
    type Target = ExportRecords;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Exports {
    pub(crate) fn all_held_names(&self) -> &[HeldName] {
        &self.held_names
    }

    pub(crate) fn has_exports(&self, id: VolumeId, peer: PeerId) -> bool {
        self.of_attachment(id, peer).next().is_some()
    }

    /// Adds an export to the table, and returns its new ID.
    pub(crate) fn insert_export(
        &mut self,
        journal: &mut Journal,
        volume: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
        owner: &ExportOwner,
    ) -> u64 {
        journal.counters.export += 1;
        let id = journal.counters.export;
        let endpoint = endpoint.clone();
        let owner = owner.clone();
        self.records.insert(Export { id, volume, peer, endpoint, owner });
        id
    }

    pub(crate) fn take_export(&mut self, id: u64) -> Result<Export, Rejection> {
        self.records.remove(id).ok_or(Rejection::NotFound { what: Kind::Export, id })
    }

    pub(crate) fn remove_exports(&mut self, is_selected: impl Fn(&Export) -> bool) {
        let ids: Vec<u64> =
            self.values().filter(|one| is_selected(one)).map(|one| one.id).collect();
        ids.into_iter().for_each(|id| drop(self.records.remove(id)));
    }

    /// Deletes the exports of an attachment that ends by force, and reserves their name for the
    /// volume, because clients may reconnect.
    pub(crate) fn cut_exports(
        &mut self,
        journal: &Journal,
        volumes: &Volumes,
        (volume, peer): (VolumeId, PeerId),
    ) {
        let ids: Vec<u64> = self.of_attachment(volume, peer).map(|export| export.id).collect();
        self.hold_names_of(journal, volumes, &ids);
        ids.into_iter().for_each(|id| drop(self.records.remove(id)));
    }

    /// Logs the changes of the current command under the log index `index`.
    pub(crate) fn commit(&mut self, index: u64) {
        self.records.log.commit(index);
        self.name_log.commit(index);
    }

    /// Iterates over the claims whose hold has not ended, oldest first.
    pub fn held_names(&self, journal: &Journal) -> impl Iterator<Item = &NameClaim> {
        let now_ms = journal.expiry_time_ms();
        self.held_names.iter().filter(move |held| now_ms < held.until_ms).map(|held| &held.claim)
    }

    /// Reserves an export name for its owner. Holding a name again for the same owner restarts the
    /// hold.
    pub(crate) fn hold_name(
        &mut self,
        journal: &Journal,
        volumes: &Volumes,
        claim: &NameClaim,
    ) -> Outcome {
        check_text(Kind::Export, &claim.name)?;
        if !self.held_names.iter().any(|held| held.claim == *claim) {
            self.check_room_for_name(volumes)?;
        }
        self.add_held_name(journal, claim.clone());
        Ok(Applied::Done)
    }

    /// Refuses an operator's command that would hold another name in a full table. A takeover or a
    /// fence is never refused, so the names that their volumes still have do not count.
    pub(crate) fn check_room_for_name(&self, volumes: &Volumes) -> Result<(), Rejection> {
        let former = self.held_names.iter().filter(|held| !is_in_use(volumes, held));
        if self.held_names.len() >= FORMER_NAMES_MAX && former.count() >= FORMER_NAMES_MAX {
            return Err(Rejection::Limit { what: Kind::Name, max: FORMER_NAMES_MAX as u64 });
        }
        Ok(())
    }

    pub(crate) fn reuse_name(&mut self, claim: &NameClaim) -> Outcome {
        self.release_names(|held| held.claim.conflicts_with(claim));
        Ok(Applied::Done)
    }

    /// Holds the names of the selected exports, which are about to be deleted or renamed.
    pub(crate) fn hold_export_names(
        &mut self,
        journal: &Journal,
        volumes: &Volumes,
        is_selected: impl Fn(&Export) -> bool,
    ) {
        let ids: Vec<u64> =
            self.values().filter(|one| is_selected(one)).map(|one| one.id).collect();
        self.hold_names_of(journal, volumes, &ids);
    }

    /// Reserves the names of exports that are ended by force, because their clients may reconnect.
    /// The client of a transfer does not, so its export is skipped.
    fn hold_names_of(&mut self, journal: &Journal, volumes: &Volumes, exports: &[u64]) {
        let claims: Vec<NameClaim> = exports
            .iter()
            .map(|id| &self.records[id])
            .filter(|export| export.owner == ExportOwner::Operator)
            .filter_map(|export| volumes.nbd_claim(export.volume))
            .collect();
        for claim in claims {
            if journal.level() < HeldName::LASTING_LEVEL {
                self.displace_name_in_use(journal, volumes, &claim);
            }
            self.add_held_name(journal, claim);
        }
    }

    /// Makes room for `claim`, so that a mass takeover does not displace the hold of a name that is free
    /// for another volume.
    fn displace_name_in_use(&mut self, journal: &Journal, volumes: &Volumes, claim: &NameClaim) {
        self.release_names(|held| {
            journal.expiry_time_ms() >= held.until_ms || held.claim == *claim
        });
        if self.held_names.len() >= HELD_NAMES_MAX
            && let Some(at) = self.held_names.iter().position(|held| is_in_use(volumes, held))
        {
            self.name_log.mark(self.held_names.remove(at).claim);
        }
    }

    fn add_held_name(&mut self, journal: &Journal, claim: NameClaim) {
        let now_ms = journal.expiry_time_ms();
        // The owners are compared first, because a mass takeover scans the table once for each volume.
        self.release_names(|held| {
            now_ms >= held.until_ms || (held.claim.owner == claim.owner && held.claim == claim)
        });
        let is_lasting = journal.level() >= HeldName::LASTING_LEVEL;
        if !is_lasting && self.held_names.len() >= HELD_NAMES_MAX {
            self.name_log.mark(self.held_names.remove(0).claim);
        }
        let since_ms = journal.time_ms();
        let until_ms =
            if is_lasting { HeldName::NEVER_MS } else { since_ms.saturating_add(NAME_HOLD_MS) };
        self.name_log.mark(claim.clone());
        self.held_names.push(HeldName { claim, since_ms, until_ms });
    }

    fn release_names(&mut self, is_selected: impl Fn(&HeldName) -> bool) {
        for held in self.held_names.extract_if(.., |held| is_selected(held)) {
            self.name_log.mark(held.claim);
        }
    }

    pub(crate) fn shift_holds(&mut self, step: TimeStep) {
        // A delta appends the changed names, so marking only some would reorder them.
        self.held_names.iter().for_each(|held| _ = self.name_log.mark(held.claim.clone()));
        let names = self.held_names.iter_mut();
        for held in names.filter(|held| step.moves_deadline(held.since_ms, held.until_ms)) {
            if held.until_ms != HeldName::NEVER_MS {
                step.shift(&mut held.until_ms);
            }
            if step.was_wrong_at(held.since_ms) {
                step.shift(&mut held.since_ms);
            }
        }
    }

    /// Returns the exports with TLS, each with its address and its hosts.
    pub fn tls_exports(&self) -> impl Iterator<Item = (&Export, &str, &[HostAccess])> {
        self.records.with_tls().filter_map(|export| {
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
            if let Endpoint::NbdTls { access, .. } = self.records.endpoint_mut(id) {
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
            if let Endpoint::NbdTls { error, .. } = self.records.endpoint_mut(id) {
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

    pub(crate) fn check(&self, journal: &Journal) -> Invariants {
        let is_allocated =
            |(id, one): (&u64, &Export)| *id == one.id && *id <= journal.counters.export;
        ensure(self.iter().all(is_allocated), "the ID of an export has been allocated")
    }
}
