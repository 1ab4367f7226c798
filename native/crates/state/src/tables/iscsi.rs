//! Applies the commands for iSCSI portals and hosts, and validates the changes of a target.

use shoal_types::{PeerId, VolumeId};

use crate::hex::Hex;
use crate::limits::{GATEWAYS_MAX, HOSTS_MAX};
use crate::records::iscsi::check_portal_address;
use crate::{
    Applied, Exports, Fault, Gateway, Host, HostAccess, Invariants, Iscsi, IscsiTarget, Kind,
    Outcome, Peers, Portal, PortalReport, Rejection, SealedSecrets, Volumes, check_text, ensure,
};

impl Iscsi {
    pub(crate) fn set_portal(
        &mut self,
        peers: &Peers,
        peer: PeerId,
        address: Option<&str>,
    ) -> Outcome {
        peers.peer(peer)?.check_trusted()?;
        if self.portal(peer).map(|portal| portal.address.as_str()) == address {
            return Ok(Applied::Done);
        }
        if let Some(address) = address {
            check_portal_address(address)?;
            if let Some(other) = self.portals.iter().find(|one| one.address == address) {
                return Err(Rejection::Exists { what: Kind::Portal, id: other.peer.0 });
            }
        } else if let Some(target) = self.targets.iter().find(|t| t.tag_of(peer).is_some()) {
            let what = Kind::Portal;
            let by = Kind::Export;
            return Err(Rejection::InUse { what, id: peer.0, by, by_id: target.id });
        }
        self.portals.retain(|portal| portal.peer != peer);
        let portal = |address: &str| Portal { peer, address: address.to_owned(), report: None };
        self.portals.extend(address.map(portal));
        Ok(Applied::Done)
    }

    pub(crate) fn report_portal(
        &mut self,
        exports: &mut Exports,
        peer: PeerId,
        address: &str,
        report: &PortalReport,
    ) -> Outcome {
        check_text(Kind::Portal, report.error.as_deref().unwrap_or(""))?;
        let portal = self.portals.iter_mut().find(|p| p.peer == peer && p.address == address);
        let Some(portal) = portal else {
            return exports.report_tls_listener(peer, address, report);
        };
        portal.report = Some(report.clone());
        Ok(Applied::Done)
    }

    pub(crate) fn host_index(&self, name: &str) -> Result<usize, Rejection> {
        let index = self.hosts.iter().position(|host| host.name == name);
        index.ok_or(Rejection::NotFound { what: Kind::Host, id: 0 })
    }

    pub(crate) fn check_host(&self, host: &Host, level: u32) -> Result<(), Rejection> {
        host.check(level)?;
        let others = self.hosts.iter().filter(|other| other.name != host.name);
        if others.flat_map(|other| &other.initiators).any(|name| host.initiators.contains(name)) {
            return Err(Rejection::Exists { what: Kind::Host, id: 0 });
        }
        Ok(())
    }

    pub(crate) fn create_host(&mut self, host: &Host, level: u32) -> Outcome {
        self.check_host(host, level)?;
        if self.host_index(&host.name).is_ok() {
            return Err(Rejection::Exists { what: Kind::Host, id: 0 });
        }
        if self.hosts.len() >= HOSTS_MAX {
            return Err(Rejection::Limit { what: Kind::Host, max: HOSTS_MAX as u64 });
        }
        self.hosts.push(host.clone());
        Ok(Applied::Done)
    }

    pub(crate) fn targets_of(&self, host: &str) -> impl Iterator<Item = &IscsiTarget> {
        self.targets.iter().filter(move |one| one.access.iter().any(|a| a.host == host))
    }

    pub(crate) fn add_host_secrets(
        &mut self,
        peers: &Peers,
        name: &str,
        id: Hex<8>,
        copy: &SealedSecrets,
    ) -> Outcome {
        let index = self.host_index(name)?;
        peers.peer(copy.peer)?;
        check_text(Kind::Host, &copy.sealed)?;
        let chap = self.hosts[index].chap.as_mut().filter(|chap| chap.id == id);
        let chap = chap.ok_or(Rejection::Invalid { what: Kind::Host, fault: Fault::State })?;
        if chap.copies.iter().all(|known| known.peer != copy.peer) {
            chap.copies.push(copy.clone());
        }
        Ok(Applied::Done)
    }

    pub(crate) fn target_index(&self, volume: VolumeId) -> Result<usize, Rejection> {
        let index = self.targets.iter().position(|target| target.volume == volume);
        index.ok_or(Rejection::NotFound { what: Kind::Export, id: volume.0 })
    }

    /// Adds gateways and hosts to a copy of a target.
    pub(crate) fn extend_target(
        &self,
        target: &mut IscsiTarget,
        peers: &[PeerId],
        grants: &[HostAccess],
    ) -> Result<(), Rejection> {
        let too_many = Rejection::Limit { what: Kind::Portal, max: GATEWAYS_MAX as u64 };
        for &peer in peers {
            self.portal(peer).ok_or(Rejection::NotFound { what: Kind::Portal, id: peer.0 })?;
            if target.tag_of(peer).is_none() {
                if target.gateways.len() >= GATEWAYS_MAX || target.last_tag == u16::MAX {
                    return Err(too_many);
                }
                target.last_tag += 1;
                target.gateways.push(Gateway { peer, tag: target.last_tag });
            }
        }
        self.grant_access(&mut target.access, grants)
    }

    /// Adds hosts to a list, or changes their permissions.
    pub(crate) fn grant_access(
        &self,
        access: &mut Vec<HostAccess>,
        grants: &[HostAccess],
    ) -> Result<(), Rejection> {
        for grant in grants {
            self.host_index(&grant.host)?;
            match access.iter_mut().find(|known| known.host == grant.host) {
                Some(known) => known.read_only = grant.read_only,
                None => access.push(grant.clone()),
            }
        }
        Ok(())
    }

    pub(crate) fn check(&self, volumes: &Volumes) -> Invariants {
        let mut served = self.targets.iter().map(|target| target.volume);
        ensure(served.all(|id| volumes.changeable(id).is_ok()), "a target has a volume")?;
        let mut admitted = self.targets.iter().flat_map(|target| &target.access);
        ensure(
            admitted.all(|one| self.host_index(&one.host).is_ok()),
            "a target admits known hosts",
        )
    }
}
