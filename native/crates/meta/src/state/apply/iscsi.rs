//! Applies the commands for iSCSI portals, hosts, targets and unit records. Rule numbers refer to
//! `docs/internals/iscsi.md`.

use shoal_engine::shared::RECORD_BYTES_MAX;
use shoal_types::{PeerId, VolumeId};

use super::claims::Action;
use super::sharing::check_head;
use crate::hex::Hex;
use crate::state::limits::{GATEWAYS_MAX, HOSTS_MAX, ISCSI_TARGETS_MAX};
use crate::state::records::iscsi::{check_iscsi_name, check_portal_address};
use crate::state::{
    Applied, ClusterState, Command, Fault, Gateway, Host, HostAccess, Iscsi, IscsiTarget, Kind,
    Outcome, Portal, PortalReport, Rejection, SealedSecrets, StoredUnit, UnitAuthor, check_text,
};

impl ClusterState {
    /// Returns the configuration of iSCSI.
    pub fn iscsi(&self) -> &Iscsi {
        &self.iscsi
    }

    /// Returns the unit record of a volume that is an iSCSI target.
    pub fn unit(&self, volume: VolumeId) -> Option<&StoredUnit> {
        self.units.get(&volume)
    }

    // Portals.

    pub(in crate::state) fn set_portal(&mut self, peer: PeerId, address: Option<&str>) -> Outcome {
        self.peer(peer)?;
        if self.iscsi.portal(peer).map(|portal| portal.address.as_str()) == address {
            return Ok(Applied::Done);
        }
        if let Some(address) = address {
            check_portal_address(address)?;
            if let Some(other) = self.iscsi.portals.iter().find(|one| one.address == address) {
                return Err(Rejection::Exists { what: Kind::Portal, id: other.peer.0 });
            }
        } else if let Some(target) = self.iscsi.targets.iter().find(|t| t.tag_of(peer).is_some()) {
            let (what, by) = (Kind::Portal, Kind::Export);
            return Err(Rejection::InUse { what, id: peer.0, by, by_id: target.id });
        }
        self.iscsi.portals.retain(|portal| portal.peer != peer);
        let portal = |address: &str| Portal { peer, address: address.to_owned(), report: None };
        self.iscsi.portals.extend(address.map(portal));
        Ok(Applied::Done)
    }

    pub(in crate::state) fn report_portal(
        &mut self,
        peer: PeerId,
        address: &str,
        report: &PortalReport,
    ) -> Outcome {
        check_text(Kind::Portal, report.error.as_deref().unwrap_or(""))?;
        let portal = self.iscsi.portals.iter_mut().find(|p| p.peer == peer && p.address == address);
        let Some(portal) = portal else { return self.report_tls_listener(peer, address, report) };
        portal.report = Some(report.clone());
        Ok(Applied::Done)
    }

    // Hosts.

    pub(super) fn host_index(&self, name: &str) -> Result<usize, Rejection> {
        let index = self.iscsi.hosts.iter().position(|host| host.name == name);
        index.ok_or(Rejection::NotFound { what: Kind::Host, id: 0 })
    }

    fn check_host(&self, host: &Host) -> Result<(), Rejection> {
        host.check()?;
        let others = self.iscsi.hosts.iter().filter(|other| other.name != host.name);
        if others.flat_map(|other| &other.initiators).any(|name| host.initiators.contains(name)) {
            return Err(Rejection::Exists { what: Kind::Host, id: 0 });
        }
        Ok(())
    }

    pub(in crate::state) fn create_host(&mut self, host: &Host) -> Outcome {
        self.check_host(host)?;
        if self.host_index(&host.name).is_ok() {
            return Err(Rejection::Exists { what: Kind::Host, id: 0 });
        }
        if self.iscsi.hosts.len() >= HOSTS_MAX {
            return Err(Rejection::Limit { what: Kind::Host, max: HOSTS_MAX as u64 });
        }
        self.iscsi.hosts.push(host.clone());
        Ok(Applied::Done)
    }

    pub(in crate::state) fn update_host(&mut self, command: &Command) -> Outcome {
        let Command::UpdateHost { name, initiators, networks, chap, remove_chap } = command else {
            unreachable!("dispatched by variant");
        };
        let index = self.host_index(name)?;
        let old = self.iscsi.hosts[index].clone();
        let host = Host {
            name: old.name,
            initiators: initiators.clone().unwrap_or(old.initiators),
            networks: networks.clone().unwrap_or(old.networks),
            chap: if *remove_chap { None } else { chap.clone().or(old.chap) },
        };
        self.check_host(&host)?;
        if host != self.iscsi.hosts[index] {
            self.iscsi.hosts[index] = host;
            let volumes: Vec<VolumeId> = self.targets_of(name).map(|one| one.volume).collect();
            volumes.into_iter().for_each(|volume| self.outdate_guards(volume));
        }
        Ok(Applied::Done)
    }

    fn targets_of(&self, host: &str) -> impl Iterator<Item = &IscsiTarget> {
        self.iscsi.targets.iter().filter(move |one| one.access.iter().any(|a| a.host == host))
    }

    /// Stops a gateway that has not learnt of a revocation, as soon as the head has (rule G15).
    fn outdate_guards(&mut self, volume: VolumeId) {
        self.units.entry(volume).or_default().revision += 1;
    }

    pub(in crate::state) fn delete_host(&mut self, name: &str) -> Outcome {
        self.check_no_tls_export_admits(name)?;
        let index = self.host_index(name)?;
        if let Some(target) = self.targets_of(name).next() {
            let (what, by) = (Kind::Host, Kind::Export);
            return Err(Rejection::InUse { what, id: 0, by, by_id: target.id });
        }
        self.check_no_service_admits(name)?;
        self.iscsi.hosts.remove(index);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn add_host_secrets(
        &mut self,
        name: &str,
        id: Hex<8>,
        copy: &SealedSecrets,
    ) -> Outcome {
        let index = self.host_index(name)?;
        self.peer(copy.peer)?;
        check_text(Kind::Host, &copy.sealed)?;
        let chap = self.iscsi.hosts[index].chap.as_mut().filter(|chap| chap.id == id);
        let chap = chap.ok_or(Rejection::Invalid { what: Kind::Host, fault: Fault::State })?;
        if chap.copies.iter().all(|known| known.peer != copy.peer) {
            chap.copies.push(copy.clone());
        }
        Ok(Applied::Done)
    }

    // Targets.

    fn target_index(&self, volume: VolumeId) -> Result<usize, Rejection> {
        let index = self.iscsi.targets.iter().position(|target| target.volume == volume);
        index.ok_or(Rejection::NotFound { what: Kind::Export, id: volume.0 })
    }

    /// Adds gateways and hosts to a copy of a target.
    fn extend_target(
        &self,
        target: &mut IscsiTarget,
        peers: &[PeerId],
        grants: &[HostAccess],
    ) -> Result<(), Rejection> {
        let too_many = Rejection::Limit { what: Kind::Portal, max: GATEWAYS_MAX as u64 };
        for &peer in peers {
            self.iscsi
                .portal(peer)
                .ok_or(Rejection::NotFound { what: Kind::Portal, id: peer.0 })?;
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
    pub(super) fn grant_access(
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

    pub(in crate::state) fn create_target(&mut self, command: &Command) -> Outcome {
        let Command::CreateTarget { volume: id, name, peers, access } = command else {
            unreachable!("dispatched by variant");
        };
        let volume = self.changeable(*id)?;
        self.check_claims(*id, Action::CreateTarget)?;
        check_iscsi_name(Kind::Export, name)?;
        let targets = &self.iscsi.targets;
        if let Some(other) = targets.iter().find(|one| one.volume == *id || one.name == *name) {
            return Err(Rejection::Exists { what: Kind::Export, id: other.id });
        }
        if targets.len() >= ISCSI_TARGETS_MAX {
            return Err(Rejection::Limit { what: Kind::Export, max: ISCSI_TARGETS_MAX as u64 });
        }
        volume.check_detached()?;
        let mut target = IscsiTarget {
            id: self.counters.export + 1,
            volume: *id,
            name: name.clone(),
            gateways: Vec::new(),
            last_tag: 0,
            access: Vec::new(),
            is_enabled: true,
            was_shared: volume.shared,
        };
        self.extend_target(&mut target, peers, access)?;
        self.counters.export = target.id;
        self.iscsi.targets.push(target);
        self.units.insert(*id, StoredUnit::default());
        self.volume_mut(*id).shared = true;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn update_target(&mut self, command: &Command) -> Outcome {
        let Command::UpdateTarget { volume, add_peers, remove_peers, grant, revoke, is_enabled } =
            command
        else {
            unreachable!("dispatched by variant");
        };
        let Ok(index) = self.target_index(*volume) else {
            return self.update_tls_exports(*volume, grant, revoke);
        };
        if *is_enabled == Some(true) {
            self.check_claims(*volume, Action::EnableExport)?;
        }
        let mut target = self.iscsi.targets[index].clone();
        target.gateways.retain(|gateway| !remove_peers.contains(&gateway.peer));
        target.access.retain(|access| !revoke.contains(&access.host));
        target.is_enabled = is_enabled.unwrap_or(target.is_enabled);
        self.extend_target(&mut target, add_peers, grant)?;
        if self.iscsi.targets[index].access.iter().any(|old| !target.access.contains(old)) {
            self.outdate_guards(*volume);
        }
        self.end_gateways(*volume, |peer| !target.is_enabled || target.tag_of(peer).is_none());
        self.iscsi.targets[index] = target;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn delete_target(&mut self, volume: VolumeId) -> Outcome {
        let index = self.target_index(volume)?;
        let target = self.iscsi.targets.remove(index);
        self.units.remove(&volume);
        self.end_gateways(volume, |_| true);
        self.volume_mut(volume).shared = target.was_shared;
        Ok(Applied::Done)
    }

    fn end_gateways(&mut self, volume: VolumeId, must_end: impl Fn(PeerId) -> bool) {
        let attached = self.volumes[&volume].attachments.iter().map(|held| held.peer);
        // The attachment of a mirror's secondary belongs to the transfer, which has an export.
        let is_gateway = |peer: &PeerId| self.level < 2 || !self.has_exports(volume, *peer);
        for peer in attached.filter(is_gateway).filter(|peer| must_end(*peer)).collect::<Vec<_>>() {
            self.end_attachment(volume, peer);
        }
    }

    pub(in crate::state) fn attach_gateway(&mut self, volume: VolumeId, peer: PeerId) -> Outcome {
        let target = &self.iscsi.targets[self.target_index(volume)?];
        if !target.is_enabled || target.tag_of(peer).is_none() {
            return Err(Rejection::Invalid { what: Kind::Export, fault: Fault::State });
        }
        self.check_may_attach(volume, peer)?;
        Ok(Applied::Attached { generation: self.ensure_attachment(volume, peer).generation })
    }

    /// A deposed head must not commit, because its lock excludes nothing any more (rule G11). Only a
    /// disabled target, which has no requests, can be changed without a lock.
    pub(in crate::state) fn commit_unit(
        &mut self,
        id: VolumeId,
        expected: u64,
        author: Option<UnitAuthor>,
        record: &[u8],
    ) -> Outcome {
        if self.iscsi.targets[self.target_index(id)?].is_enabled && author.is_none() {
            return Err(Rejection::Invalid { what: Kind::Export, fault: Fault::State });
        }
        let volume = self.active(id)?;
        author.map_or(Ok(()), |author| check_head(volume, author.head_epoch))?;
        let current = self.unit(id).map_or(0, |unit| unit.revision);
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Export, expected, current });
        }
        if record.len() > RECORD_BYTES_MAX {
            return Err(Rejection::Invalid { what: Kind::Export, fault: Fault::Size });
        }
        let unit = self.units.entry(id).or_default();
        let author = author.or(unit.author);
        *unit = StoredUnit { revision: current + 1, author, record: record.to_vec() };
        Ok(Applied::Done)
    }
}
