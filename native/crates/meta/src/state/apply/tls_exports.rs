//! Applies the parts of commands that concern NBD exports with TLS. Such an export is an ordinary one
//! of one peer, but shares its hosts, and the commands that change its access, with iSCSI.

use shoal_types::{PeerId, VolumeId};

use crate::state::{
    Applied, ClusterState, Endpoint, Export, HostAccess, Kind, Outcome, PortalReport, Rejection,
};

impl ClusterState {
    /// Returns the exports with TLS, each with its address and its hosts.
    pub fn tls_exports(&self) -> impl Iterator<Item = (&Export, &str, &[HostAccess])> {
        self.exports.values().filter_map(|export| {
            export.endpoint.tls().map(|(address, access)| (export, address, access))
        })
    }

    /// Returns the certificate in PEM that a peer presents to hosts, which is that of its remote API.
    pub fn certificate_of(&self, peer: PeerId) -> Option<&str> {
        self.api.endpoints.get(&peer)?.certificate.as_deref()
    }

    /// Returns the endpoint for a new export, which is that of an equal one if it exists. A volume has
    /// at most one export with TLS per peer.
    pub(super) fn settle_endpoint(
        &self,
        volume: VolumeId,
        peer: PeerId,
        endpoint: &Endpoint,
    ) -> Result<Endpoint, Rejection> {
        let Some((address, access)) = endpoint.tls() else { return Ok(endpoint.clone()) };
        let mut granted = Vec::new();
        self.grant_access(&mut granted, access)?;
        if self.iscsi.portal(peer).is_some_and(|portal| portal.address == address) {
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
    pub(super) fn update_tls_exports(
        &mut self,
        volume: VolumeId,
        grant: &[HostAccess],
        revoke: &[String],
    ) -> Outcome {
        let mut changed = Vec::new();
        for (export, _, access) in self.tls_exports().filter(|(one, ..)| one.volume == volume) {
            let mut access = access.to_vec();
            access.retain(|one| !revoke.contains(&one.host));
            self.grant_access(&mut access, grant)?;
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
    pub(super) fn report_tls_listener(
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

    pub(super) fn check_no_tls_export_admits(&self, host: &str) -> Result<(), Rejection> {
        let admits = |access: &[HostAccess]| access.iter().any(|one| one.host == host);
        match self.tls_exports().find(|(.., access)| admits(access)) {
            None => Ok(()),
            Some((Export { id: by_id, .. }, ..)) => {
                Err(Rejection::InUse { what: Kind::Host, id: 0, by: Kind::Export, by_id: *by_id })
            }
        }
    }

    fn endpoint_mut(&mut self, export: u64) -> &mut Endpoint {
        &mut self.exports.get_mut(&export).expect("the export exists").endpoint
    }
}
