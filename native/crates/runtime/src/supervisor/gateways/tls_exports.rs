//! This peer's NBD exports with TLS. [`TlsExports`] follows the cluster state: it owns the listening
//! sockets, and publishes the hosts and this peer's certificate to the I/O threads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use rustls::ServerConfig;
use shoal_meta::hex::Hex;
use shoal_meta::state::{
    ClusterState, Command, Endpoint, HostAccess, Network, PortalReport, admitted_hosts,
};
use shoal_types::{PeerId, VolumeId};
use shoal_wire::trust::hosts::{self, Fingerprint};

use super::{AddressWatch, Subject};
use crate::os::clock;
use crate::supervisor::Context;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::nbd::tls::{self, HostGrant, TlsExport, TlsTable};

#[derive(Default)]
pub(super) struct TlsExports {
    listeners: BTreeMap<SocketAddr, TcpListener>,
    /// The last certificate that the state has had. It has none while a new one is being issued.
    certificate: Option<String>,
    /// The log index of the cluster state in the last reconciliation pass, and whether this peer
    /// had a lease then, so that an unchanged pass can be skipped. It is `None` if that pass has
    /// left something to retry.
    settled: Option<(u64, bool)>,
    /// When the current lease period ends, while this peer is cut off.
    period_ends_ms: Option<u64>,
}

impl TlsExports {
    /// Updates this peer's NBD exports with TLS from the cluster state. Returns the commands that
    /// report their status, where the state does not show it yet.
    pub(super) fn follow(
        &mut self,
        context: &Context,
        state: &ClusterState,
        me: PeerId,
        has_lease: bool,
        addresses: &AddressWatch,
    ) -> Vec<(Subject, Command)> {
        if self.settled == Some((state.index(), has_lease)) {
            return Vec::new();
        }
        let issued = state.access().certificate_of(me).map(str::to_owned);
        let is_renewed = issued.is_some() && issued != self.certificate;
        self.certificate = issued.or(self.certificate.take());
        let mut exports = own_exports(state, me);
        // The clients must be disconnected while this peer still has the address (rule W6).
        exports.retain(|_, export| has_lease || !export.is_floating);
        let known = context.exports.tls.table();
        let config = match &known.config {
            Some(config) if !is_renewed && known.exports == exports => Ok(config.clone()),
            _ => self.configure(context, &exports),
        };
        let mut errors = self.listen(&exports);
        // A service adds and removes its floating address itself.
        for export in exports.values().filter(|export| !export.is_floating) {
            errors.extend(addresses.error_of(export.address).map(|error| (export.address, error)));
        }
        if let Err(error) = &config {
            errors.extend(exports.values().map(|export| (export.address, error.clone())));
        }
        let listening = self.listeners.keys().copied().collect();
        self.publish(context, TlsTable { exports, listening, config: config.ok() });
        let reports = reports(context, state, me, &errors);
        self.settled =
            (errors.is_empty() && reports.is_empty()).then_some((state.index(), has_lease));
        reports
    }

    /// Iterates over the addresses of the listening sockets.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.keys().copied()
    }

    /// Makes the next [`Self::follow`] run even if the cluster state has not changed.
    pub(super) fn invalidate(&mut self) {
        self.settled = None;
    }

    /// Lets the sessions check their progress once per lease period, while this peer is cut off.
    pub(super) fn follow_contact(&mut self, context: &Context, is_cut_off: bool) {
        let now_ms = clock::now_ms();
        if self.period_ends_ms.take_if(|ends_ms| now_ms >= *ends_ms).is_some() {
            context.exports.tls.count_cut_off_period();
            context.send_to_io_threads(|| IoMessage::Front(tls::check_sessions()));
        }
        let ends_ms = self.period_ends_ms.unwrap_or(now_ms + context.config.lease_ms);
        self.period_ends_ms = is_cut_off.then_some(ends_ms);
    }

    /// Stops serving the exports with TLS, because this peer has no cluster state.
    pub(super) fn withdraw(&mut self, context: &Context) {
        *self = Self::default();
        self.publish(context, TlsTable::default());
    }

    fn configure(
        &self,
        context: &Context,
        exports: &BTreeMap<VolumeId, TlsExport>,
    ) -> Result<Arc<ServerConfig>, String> {
        if exports.is_empty() {
            return Err("the peer has no export".to_owned());
        }
        let certificate = self.certificate.as_ref();
        let certificate = certificate.ok_or("the peer has no certificate for its remote API")?;
        let identity = context.files.identity().map_err(|error| error.to_string())?;
        let admitted = exports.values().flat_map(|export| export.grants.keys().copied());
        hosts::server_config(&identity, certificate, admitted.collect()).map_err(|e| e.to_string())
    }

    /// Opens and closes sockets to match the exports. Returns the errors by address.
    fn listen(&mut self, exports: &BTreeMap<VolumeId, TlsExport>) -> BTreeMap<SocketAddr, String> {
        let wanted: BTreeSet<SocketAddr> = exports.values().map(|export| export.address).collect();
        self.listeners.retain(|address, _| wanted.contains(address));
        let mut errors = BTreeMap::new();
        for address in wanted {
            if self.listeners.contains_key(&address) {
                continue;
            }
            match TcpListener::bind(address) {
                Ok(listener) => drop(self.listeners.insert(address, listener)),
                Err(error) => drop(errors.insert(address, error.to_string())),
            }
        }
        errors
    }

    fn publish(&self, context: &Context, table: TlsTable) {
        let known = context.exports.tls.table();
        let has_new_sockets = known.listening != table.listening;
        let has_new_terms = known.exports != table.exports;
        context.exports.tls.replace(table);
        if has_new_terms {
            context.send_to_io_threads(|| IoMessage::Front(tls::check_sessions()));
        }
        if has_new_sockets {
            let copies =
                self.listeners.values().filter_map(|one| Some(one.try_clone().ok()?.into()));
            context.io_threads[0].send(IoMessage::Front(tls::set_listeners(copies.collect())));
        }
    }
}

fn own_exports(state: &ClusterState, me: PeerId) -> BTreeMap<VolumeId, TlsExport> {
    let own = state.tls_exports().filter(|(export, ..)| export.peer == me);
    own.filter_map(|(export, address, access)| {
        let volume = state.volumes().get(&export.volume)?;
        // Only a service creates an export with TLS that ends with the boot.
        let is_floating = volume.attachment_of(me).is_some_and(|held| held.boot.is_some());
        let name = volume.name.clone();
        let address = address.parse().ok()?;
        let grants = grants_of(state, access);
        Some((export.volume, TlsExport { name, address, grants, is_floating }))
    })
    .collect()
}

fn grants_of(state: &ClusterState, access: &[HostAccess]) -> BTreeMap<Fingerprint, HostGrant> {
    let mut grants = BTreeMap::new();
    for HostAccess { host, read_only } in admitted_hosts(access, state) {
        let host = state.iscsi().hosts.iter().find(|one| one.name == *host);
        let host = host.expect("a host with access cannot be deleted");
        let networks = host.networks.iter().filter_map(|text| Network::parse(text)).collect();
        let grant = HostGrant { host: host.name.clone(), networks, is_read_only: *read_only };
        grants.extend(host.certificates().map(|certificate| (certificate.0, grant.clone())));
    }
    grants
}

fn reports(
    context: &Context,
    state: &ClusterState,
    peer: PeerId,
    errors: &BTreeMap<SocketAddr, String>,
) -> Vec<(Subject, Command)> {
    let own = state.tls_exports().map(|(export, ..)| export).filter(|export| export.peer == peer);
    own.filter_map(|export| {
        let Endpoint::NbdTls { address, error: known, .. } = &export.endpoint else { return None };
        let error = Some(errors.get(&address.parse().ok()?).cloned()).filter(|now| now != known)?;
        let report = PortalReport { sealing_key: Hex(context.opening_key.sealing_key()), error };
        let command = Command::ReportPortal { peer, address: address.clone(), report };
        Some((Subject::Portal(address.clone()), command))
    })
    .collect()
}
