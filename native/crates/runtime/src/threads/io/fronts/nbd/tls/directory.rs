//! The exports that this peer serves with TLS, their hosts, and their sessions. The supervisor replaces
//! the table and reads the sessions; the I/O threads decide each client's access by the table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::ServerConfig;
use shoal_control::reply::IscsiSession;
use shoal_meta::hex::Hex;
use shoal_meta::state::Network;
use shoal_nbd::{Export, ExportEntry, Exports, LookupError};
use shoal_types::VolumeId;
use shoal_wire::trust::hosts::Fingerprint;
use tracing::warn;

use crate::clients::hosts::{SharedLedger, Writers};
use crate::metrics::Exposition;
use crate::os::clock;
use crate::threads::io::fronts::nbd::ExportDirectory;

/// The least interval between two log lines about ended connections, which anyone can cause.
const LOG_INTERVAL_MS: u64 = 100;

/// The access that the host with one TLS certificate has to an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostGrant {
    pub host: String,
    /// The networks from which the host may connect. An empty list admits all sources.
    pub networks: Vec<Network>,
    pub is_read_only: bool,
}

impl HostGrant {
    fn admits(&self, source: IpAddr) -> bool {
        self.networks.is_empty() || self.networks.iter().any(|one| one.contains(source))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsExport {
    /// The volume's name, for the metrics.
    pub name: String,
    pub address: SocketAddr,
    pub grants: BTreeMap<Fingerprint, HostGrant>,
    /// Whether its clients continue on another peer (docs/internals/failover.md, rule W6).
    pub is_floating: bool,
}

#[derive(Debug, Default)]
pub struct TlsTable {
    pub exports: BTreeMap<VolumeId, TlsExport>,
    /// The addresses at which this peer accepts clients.
    pub listening: BTreeSet<SocketAddr>,
    /// The TLS configuration, or `None` while this peer has no certificate.
    pub config: Option<Arc<ServerConfig>>,
}

impl TlsTable {
    /// Returns whether some host of an export at `address` may connect from `source`.
    pub fn is_expected(&self, address: SocketAddr, source: IpAddr) -> bool {
        let there = self.exports.values().filter(|export| export.address == address);
        there.flat_map(|export| export.grants.values()).any(|grant| grant.admits(source))
    }
}

#[derive(Debug, Default)]
struct Activity {
    sessions: BTreeMap<u64, (VolumeId, IscsiSession)>,
    /// The sessions that were closed because they stalled, and whose requests are still in flight.
    stalled: BTreeMap<u64, VolumeId>,
    opened: u64,
    /// The number of connections that this peer has ended, by the label of the reason.
    closed: BTreeMap<&'static str, u64>,
    log_at_ms: u64,
}

/// What the supervisor and the I/O threads share about NBD with TLS.
#[derive(Debug, Default)]
pub struct TlsDirectory {
    table: Mutex<Arc<TlsTable>>,
    /// Counts the replacements of the table, so that a session notices one without a lock.
    version: AtomicU64,
    /// Counts the lease periods for which this peer has been cut off.
    cut_off_periods: AtomicU64,
    activity: Mutex<Activity>,
    pub writers: SharedLedger<Writers>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TlsDirectory {
    pub fn table(&self) -> Arc<TlsTable> {
        lock(&self.table).clone()
    }

    pub fn replace(&self, table: TlsTable) {
        *lock(&self.table) = Arc::new(table);
        self.version.fetch_add(1, Ordering::Release);
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub fn count_cut_off_period(&self) {
        self.cut_off_periods.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn cut_off_periods(&self) -> u64 {
        self.cut_off_periods.load(Ordering::Relaxed)
    }

    pub fn is_serving(&self, volume: VolumeId) -> bool {
        let table = self.table();
        let is_open = |export: &TlsExport| table.listening.contains(&export.address);
        table.config.is_some() && table.exports.get(&volume).is_some_and(is_open)
    }

    /// Returns the sessions of a volume. Their `initiator` is the fingerprint of a certificate.
    pub fn sessions_of(&self, volume: VolumeId) -> Vec<IscsiSession> {
        let Activity { sessions, .. } = &*lock(&self.activity);
        sessions.values().filter(|(of, _)| *of == volume).map(|(_, one)| one.clone()).collect()
    }

    /// Counts and logs a connection that this peer has ended.
    pub(super) fn report(&self, source: SocketAddr, label: &'static str, reason: &str) {
        let mut activity = lock(&self.activity);
        let now_ms = clock::now_ms();
        *activity.closed.entry(label).or_default() += 1;
        if now_ms >= activity.log_at_ms {
            activity.log_at_ms = now_ms + LOG_INTERVAL_MS;
            warn!(%source, %reason, "closed an NBD connection");
        }
    }

    /// Adds the metrics. A peer without such an export has none.
    pub fn render(&self, out: &mut Exposition) {
        let table = self.table();
        if table.exports.is_empty() {
            return;
        }
        let Activity { sessions, opened, closed, .. } = &*lock(&self.activity);
        for (volume, export) in &table.exports {
            let count = sessions.values().filter(|(of, _)| of == volume).count();
            let labels = format!("volume=\"{}\"", export.name);
            out.add("shoal_nbd_tls_sessions", "Sessions of an export with TLS.", &labels, count);
        }
        out.add("shoal_nbd_tls_logins_total", "Sessions that were opened.", "", opened);
        for (reason, count) in closed {
            let help = "Connections that the peer ended.";
            let labels = format!("reason=\"{reason}\"");
            out.add("shoal_nbd_tls_connections_closed_total", help, &labels, count);
        }
    }
}

/// An authenticated client, and the exports that it may see.
pub(super) struct Visitor {
    pub directory: Arc<ExportDirectory>,
    /// The address to which it has connected.
    pub address: SocketAddr,
    pub source: SocketAddr,
    pub certificate: Fingerprint,
}

impl Visitor {
    /// Returns whether the client may only read a volume, or `None` if it has no access.
    pub(super) fn is_read_only(&self, volume: VolumeId) -> Option<bool> {
        let table = self.directory.tls.table();
        let export = table.exports.get(&volume).filter(|export| export.address == self.address)?;
        let grant = export.grants.get(&self.certificate)?;
        grant.admits(self.source.ip()).then_some(grant.is_read_only)
    }

    /// Returns the name under which the client has access to a volume.
    pub(super) fn host(&self, volume: VolumeId) -> Option<String> {
        let table = self.directory.tls.table();
        Some(table.exports.get(&volume)?.grants.get(&self.certificate)?.host.clone())
    }

    pub(super) fn begin_session(&self, volume: VolumeId) -> ListedSession {
        let session = IscsiSession {
            initiator: format!("sha256:{}", Hex(self.certificate)),
            isid: Hex([0; 6]),
            source: self.source.to_string(),
            since_ms: clock::wall_ms(),
        };
        let mut activity = lock(&self.directory.tls.activity);
        activity.opened += 1;
        let id = activity.opened;
        activity.sessions.insert(id, (volume, session));
        ListedSession { id, volume, directory: self.directory.clone() }
    }
}

impl Exports for Visitor {
    fn list(&self) -> Vec<ExportEntry> {
        self.directory.list().into_iter().filter(|entry| self.find(&entry.name).is_ok()).collect()
    }

    /// Looks an export up by name. An export that the host may not use looks like one that does not
    /// exist.
    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let target = self.directory.resolve(name).ok_or(LookupError::Unknown)?;
        let is_read_only = self.is_read_only(target.volume).ok_or(LookupError::Unknown)?;
        // A client that reconnects would only wait again, behind its own earlier requests.
        if lock(&self.directory.tls.activity).stalled.values().any(|of| *of == target.volume) {
            return Err(LookupError::Unknown);
        }
        let export = target.open_as(name)?;
        Ok(Export { read_only: export.read_only || is_read_only, ..export })
    }

    /// Only one connection at a time may write, unless the volume is shared (rule C5).
    fn allows_several_connections(&self, export: &Export) -> bool {
        let is_exclusive = |volume| self.directory.tls.writers.lock().is_exclusive(volume);
        let target = self.directory.get(&export.name);
        export.read_only || target.is_some_and(|target| !is_exclusive(target.volume))
    }
}

/// The entry of a session in the directory, which is removed when this is dropped.
pub(super) struct ListedSession {
    pub id: u64,
    pub volume: VolumeId,
    directory: Arc<ExportDirectory>,
}

impl ListedSession {
    /// Marks the session as stalled. New sessions of the volume are then refused until this one is
    /// dropped, which happens only after its requests have ended.
    pub(super) fn mark_stalled(&self) {
        lock(&self.directory.tls.activity).stalled.insert(self.id, self.volume);
    }
}

impl Drop for ListedSession {
    fn drop(&mut self) {
        let mut activity = lock(&self.directory.tls.activity);
        activity.sessions.remove(&self.id);
        activity.stalled.remove(&self.id);
    }
}
