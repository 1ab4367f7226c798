//! Applies the commands that give a volume to iSCSI gateways or to a floating service, and those for
//! unit records. Rule numbers refer to `docs/internals/iscsi.md`.

use shoal_engine::shared::RECORD_BYTES_MAX;
use shoal_types::{PeerId, VolumeId};

use crate::apply::claims::Action;
use crate::apply::handlers::GatewayHandler;
use crate::hex::Hex;
use crate::limits::{ISCSI_TARGETS_MAX, SERVICES_MAX};
use crate::records::iscsi::check_iscsi_name;
use crate::records::volume::check_head;
use crate::{
    Applied, Command, Fault, FloatingService, Host, IscsiTarget, Kind, Outcome, Rejection,
    ServiceSettings, StoredUnit, UnitAuthor,
};

impl GatewayHandler<'_> {
    pub(crate) fn update_host(&mut self, command: &Command) -> Outcome {
        let Command::UpdateHost { name, initiators, networks, chap, remove_chap } = command else {
            unreachable!("dispatched by variant");
        };
        let index = self.iscsi.host_index(name)?;
        let old = self.iscsi.hosts[index].clone();
        let host = Host {
            name: old.name,
            initiators: initiators.clone().unwrap_or(old.initiators),
            networks: networks.clone().unwrap_or(old.networks),
            chap: if *remove_chap { None } else { chap.clone().or(old.chap) },
        };
        self.iscsi.check_host(&host, self.journal.level())?;
        if host != self.iscsi.hosts[index] {
            self.iscsi.hosts[index] = host;
            let volumes: Vec<VolumeId> =
                self.iscsi.targets_of(name).map(|one| one.volume).collect();
            volumes.into_iter().for_each(|volume| self.outdate_guards(volume));
        }
        Ok(Applied::Done)
    }

    /// Raises the revision of a volume's SCSI reservations after a host's access was revoked. The
    /// head then rejects the requests of any gateway that has not learnt of the revocation (rule
    /// G15).
    fn outdate_guards(&mut self, volume: VolumeId) {
        self.units.entry(volume).or_default().revision += 1;
    }

    pub(crate) fn delete_host(&mut self, name: &str) -> Outcome {
        self.exports.check_no_tls_export_admits(name)?;
        let index = self.iscsi.host_index(name)?;
        if let Some(target) = self.iscsi.targets_of(name).next() {
            let what = Kind::Host;
            let by = Kind::Export;
            return Err(Rejection::InUse { what, id: 0, by, by_id: target.id });
        }
        self.services.check_no_service_admits(name)?;
        self.iscsi.hosts.remove(index);
        Ok(Applied::Done)
    }

    pub(crate) fn create_target(&mut self, command: &Command) -> Outcome {
        let Command::CreateTarget { volume: id, name, peers, access } = command else {
            unreachable!("dispatched by variant");
        };
        let volume = self.volumes.changeable(*id)?;
        self.claims().check_claims(*id, Action::CreateTarget)?;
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
            id: self.journal.counters.export + 1,
            volume: *id,
            name: name.clone(),
            gateways: Vec::new(),
            last_tag: 0,
            access: Vec::new(),
            is_enabled: true,
            was_shared: volume.shared,
        };
        self.iscsi.extend_target(&mut target, peers, access)?;
        self.journal.counters.export = target.id;
        self.iscsi.targets.push(target);
        self.units.insert(*id, StoredUnit::default());
        self.volumes.volume_mut(*id).shared = true;
        Ok(Applied::Done)
    }

    pub(crate) fn update_target(&mut self, command: &Command) -> Outcome {
        let Command::UpdateTarget { volume, add_peers, remove_peers, grant, revoke, is_enabled } =
            command
        else {
            unreachable!("dispatched by variant");
        };
        let Ok(index) = self.iscsi.target_index(*volume) else {
            return self.exports.update_tls_exports(self.iscsi, *volume, grant, revoke);
        };
        if *is_enabled == Some(true) {
            self.claims().check_claims(*volume, Action::EnableExport)?;
        }
        let mut target = self.iscsi.targets[index].clone();
        target.gateways.retain(|gateway| !remove_peers.contains(&gateway.peer));
        target.access.retain(|access| !revoke.contains(&access.host));
        target.is_enabled = is_enabled.unwrap_or(target.is_enabled);
        self.iscsi.extend_target(&mut target, add_peers, grant)?;
        if self.iscsi.targets[index].access.iter().any(|old| !target.access.contains(old)) {
            self.outdate_guards(*volume);
        }
        self.end_gateways(*volume, |peer| !target.is_enabled || target.tag_of(peer).is_none());
        self.iscsi.targets[index] = target;
        Ok(Applied::Done)
    }

    pub(crate) fn delete_target(&mut self, volume: VolumeId) -> Outcome {
        let index = self.iscsi.target_index(volume)?;
        let target = self.iscsi.targets.remove(index);
        self.units.remove(&volume);
        self.end_gateways(volume, |_| true);
        self.volumes.volume_mut(volume).shared = target.was_shared;
        Ok(Applied::Done)
    }

    fn end_gateways(&mut self, volume: VolumeId, must_end: impl Fn(PeerId) -> bool) {
        let attached = self.volumes[&volume].attachments.iter().map(|held| held.peer);
        // The attachment of a mirror's secondary belongs to the transfer, which has an export.
        let is_gateway = |peer: &PeerId| !self.exports.has_exports(volume, *peer);
        for peer in attached.filter(is_gateway).filter(|peer| must_end(*peer)).collect::<Vec<_>>() {
            self.attachment_handler().end_attachment(volume, peer);
        }
    }

    pub(crate) fn attach_gateway(&mut self, volume: VolumeId, peer: PeerId) -> Outcome {
        let target = &self.iscsi.targets[self.iscsi.target_index(volume)?];
        if !target.is_enabled || target.tag_of(peer).is_none() {
            return Err(Rejection::Invalid { what: Kind::Export, fault: Fault::State });
        }
        self.attachment_handler().check_may_attach(volume, peer)?;
        Ok(Applied::Attached {
            generation: self.volumes.ensure_attachment(volume, peer).generation,
        })
    }

    /// Stores a new record of an iSCSI unit, such as its reservations. A deposed head must not
    /// commit, because its lock excludes nothing any more (rule G11). Only a disabled target, which
    /// has no requests, can be changed without a lock.
    pub(crate) fn commit_unit(
        &mut self,
        id: VolumeId,
        expected: u64,
        author: Option<UnitAuthor>,
        record: &[u8],
    ) -> Outcome {
        if self.iscsi.targets[self.iscsi.target_index(id)?].is_enabled && author.is_none() {
            return Err(Rejection::Invalid { what: Kind::Export, fault: Fault::State });
        }
        let volume = self.volumes.active(id)?;
        author.map_or(Ok(()), |author| check_head(volume, author.head_epoch))?;
        let current = self.units.get(&id).map_or(0, |unit| unit.revision);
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

    pub(crate) fn create_service(
        &mut self,
        volume: VolumeId,
        identity: Hex<16>,
        settings: &ServiceSettings,
    ) -> Outcome {
        let record = self.volumes.changeable(volume)?;
        self.claims().check_claims(volume, Action::CreateService)?;
        if record.shared {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shared });
        }
        if self.services.len() >= SERVICES_MAX {
            return Err(Rejection::Limit { what: Kind::Service, max: SERVICES_MAX as u64 });
        }
        let id = self.journal.counters.export + 1;
        self.services.check_settings(self.peers, self.iscsi, id, settings)?;
        self.journal.counters.export = id;
        self.services.add(FloatingService {
            id,
            volume,
            identity,
            revision: 1,
            settings: settings.clone(),
            owner: None,
            epoch: 0,
            assigned_ms: self.journal.time_ms(),
            has_served: false,
            reports: Vec::new(),
        });
        Ok(Applied::Done)
    }

    pub(crate) fn update_service(
        &mut self,
        id: u64,
        expected: u64,
        settings: &ServiceSettings,
    ) -> Outcome {
        let index = self.services.service_index(id)?;
        let current = self.services[index].revision;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Service, expected, current });
        }
        let kind = std::mem::discriminant;
        if kind(&settings.protocol) != kind(&self.services[index].settings.protocol) {
            return Err(Rejection::Invalid { what: Kind::Service, fault: Fault::Unsupported });
        }
        self.services.check_settings(self.peers, self.iscsi, id, settings)?;
        if settings.is_enabled && !self.services[index].settings.is_enabled {
            self.claims().check_claims(self.services[index].volume, Action::EnableExport)?;
        }
        self.services.at_mut(index).replace_settings(settings.clone(), self.journal.time_ms());
        Ok(Applied::Done)
    }

    pub(crate) fn delete_service(&mut self, id: u64) -> Outcome {
        let index = self.services.service_index(id)?;
        let volume = self.services[index].volume;
        // A share of level 3 is converted while it serves, by a batch that writes its document first.
        if !self.documents.has_share(volume, self.journal.level()) {
            self.claims().check_claims(volume, Action::DeleteService)?;
        }
        self.services.remove(index);
        Ok(Applied::Done)
    }
}
