//! Applies the commands for floating services (`docs/internals/failover.md`). An assignment only
//! decides which peer may attach the volume. The attachment's own fencing excludes the former owner.

use shoal_types::{PeerId, VolumeId};

use super::claims::Action;
use crate::hex::Hex;
use crate::state::limits::SERVICES_MAX;
use crate::state::{
    Applied, ClusterState, Fault, FloatingService, Kind, Outcome, Rejection, ServicePhase,
    ServiceReport, ServiceSettings, check_text,
};

const SERVED: Rejection = Rejection::Invalid { what: Kind::Volume, fault: Fault::Service };
const NO_CANDIDATE: Rejection = Rejection::Invalid { what: Kind::Service, fault: Fault::State };

impl ClusterState {
    /// Returns the service of a volume. It takes time linear in the number of services.
    pub fn service_of(&self, volume: VolumeId) -> Option<&FloatingService> {
        self.services.iter().find(|service| service.volume == volume)
    }

    /// Refuses a device on any peer but the owner, if the volume has a service.
    pub(super) fn check_service_owner(&self, id: VolumeId, peer: PeerId) -> Result<(), Rejection> {
        match self.service_of(id) {
            Some(service) if service.owner != Some(peer) => Err(SERVED),
            _ => Ok(()),
        }
    }

    pub(super) fn check_no_service_admits(&self, host: &str) -> Result<(), Rejection> {
        let admits =
            |one: &&FloatingService| one.settings.protocol.hosts().iter().any(|h| h == host);
        match self.services.iter().find(admits) {
            Some(service) => {
                let (what, by) = (Kind::Host, Kind::Export);
                Err(Rejection::InUse { what, id: 0, by, by_id: service.id })
            }
            None => Ok(()),
        }
    }

    fn service_index(&self, id: u64) -> Result<usize, Rejection> {
        let index = self.services.iter().position(|service| service.id == id);
        index.ok_or(Rejection::NotFound { what: Kind::Service, id })
    }

    fn check_settings(&self, id: u64, settings: &ServiceSettings) -> Result<(), Rejection> {
        settings.check()?;
        settings.candidates.iter().try_for_each(|one| self.peer(one.peer).map(drop))?;
        settings.protocol.hosts().iter().try_for_each(|host| self.host_index(host).map(drop))?;
        let mut others = self.services.iter().filter(|other| other.id != id);
        match others
            .find(|other| other.settings.protocol.endpoint() == settings.protocol.endpoint())
        {
            Some(other) => Err(Rejection::Exists { what: Kind::Service, id: other.id }),
            None => Ok(()),
        }
    }

    pub(in crate::state) fn create_service(
        &mut self,
        volume: VolumeId,
        identity: Hex<16>,
        settings: &ServiceSettings,
    ) -> Outcome {
        let record = self.changeable(volume)?;
        self.check_claims(volume, Action::CreateService)?;
        if record.shared {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Shared });
        }
        if self.services.len() >= SERVICES_MAX {
            return Err(Rejection::Limit { what: Kind::Service, max: SERVICES_MAX as u64 });
        }
        let id = self.counters.export + 1;
        self.check_settings(id, settings)?;
        self.counters.export = id;
        self.services.push(FloatingService {
            id,
            volume,
            identity,
            revision: 1,
            settings: settings.clone(),
            owner: None,
            epoch: 0,
            assigned_ms: self.time_ms,
            has_served: false,
            reports: Vec::new(),
        });
        Ok(Applied::Done)
    }

    pub(in crate::state) fn update_service(
        &mut self,
        id: u64,
        expected: u64,
        settings: &ServiceSettings,
    ) -> Outcome {
        let index = self.service_index(id)?;
        let current = self.services[index].revision;
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Service, expected, current });
        }
        let kind = std::mem::discriminant;
        if kind(&settings.protocol) != kind(&self.services[index].settings.protocol) {
            return Err(Rejection::Invalid { what: Kind::Service, fault: Fault::Unsupported });
        }
        self.check_settings(id, settings)?;
        if settings.is_enabled && !self.services[index].settings.is_enabled {
            self.check_claims(self.services[index].volume, Action::EnableExport)?;
        }
        self.services[index].replace_settings(settings.clone(), self.time_ms);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn delete_service(&mut self, id: u64) -> Outcome {
        let index = self.service_index(id)?;
        self.check_claims(self.services[index].volume, Action::DeleteService)?;
        self.services.remove(index);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn assign_service(
        &mut self,
        id: u64,
        expected: u64,
        to: PeerId,
    ) -> Outcome {
        let index = self.service_index(id)?;
        let service = &mut self.services[index];
        if service.epoch != expected {
            return Err(Rejection::Stale { what: Kind::Service, expected, current: service.epoch });
        }
        if !service.settings.is_enabled || !service.settings.has_candidate(to) {
            return Err(NO_CANDIDATE);
        }
        service.assign(Some(to), self.time_ms);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn report_service(&mut self, id: u64, report: &ServiceReport) -> Outcome {
        let index = self.service_index(id)?;
        check_text(Kind::Service, report.error.as_deref().unwrap_or(""))?;
        let service = &mut self.services[index];
        if !service.settings.has_candidate(report.peer) {
            return Err(NO_CANDIDATE);
        }
        service.has_served |=
            report.phase == ServicePhase::Serving && report.revision == service.revision;
        service.reports.retain(|earlier| earlier.peer != report.peer);
        service.reports.push(report.clone());
        Ok(Applied::Done)
    }
}
