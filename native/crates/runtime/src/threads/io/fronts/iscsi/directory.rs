//! The hosts and targets that this peer knows as a gateway, and its sessions. The supervisor replaces
//! the table and reads the sessions; the I/O threads decide logins by the table.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_control::reply::IscsiSession;
use shoal_iscsi::{Credentials, Directory, Listing, Lookup};
use shoal_meta::state::{HostAccess, Network};
use shoal_scsi::Designator;
use shoal_types::VolumeId;

use crate::clients::hosts::{Login, Logins, SharedLedger};
use crate::metrics::Exposition;
use crate::threads::io::volumes::PortKey;

/// How an iSCSI host must prove its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    None,
    Chap(Credentials),
    /// The host must use CHAP, but this peer has no copy of its secrets yet.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostEntry {
    pub name: String,
    pub networks: Vec<Network>,
    pub proof: Proof,
}

/// Where this peer serves a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub volume: VolumeId,
    pub tag: u16,
    /// The index of the I/O thread that has the port.
    pub thread: usize,
    pub port: PortKey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetEntry {
    pub portals: Vec<(String, u16)>,
    pub access: Vec<HostAccess>,
    /// Where the target's volume is served. It is `None` unless this peer serves the target now.
    pub place: Option<Place>,
}

/// The hosts by the names of their initiators, and all targets of the cluster by name.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub hosts: HashMap<String, Arc<HostEntry>>,
    pub targets: BTreeMap<String, TargetEntry>,
    /// The logical units that this peer serves now, by designator, so that EXTENDED COPY can find
    /// its source and destination.
    pub units: HashMap<Designator, Place>,
}

/// The access under which an iSCSI session was admitted. The session is closed when the table of
/// hosts and targets no longer yields the same grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub place: Place,
    pub is_read_only: bool,
    pub credentials: Option<Credentials>,
}

impl Table {
    fn host(&self, initiator: &str, source: IpAddr) -> Result<(&str, Option<Credentials>), Lookup> {
        let host = self.hosts.get(initiator).ok_or(Lookup::Denied)?;
        if !host.networks.is_empty() && !host.networks.iter().any(|one| one.contains(source)) {
            return Err(Lookup::Denied);
        }
        match &host.proof {
            Proof::None => Ok((&host.name, None)),
            Proof::Chap(credentials) => Ok((&host.name, Some(credentials.clone()))),
            Proof::Unknown => Err(Lookup::NotReady),
        }
    }

    pub fn grant(&self, initiator: &str, source: IpAddr, target: &str) -> Result<Grant, Lookup> {
        let (host, credentials) = self.host(initiator, source)?;
        let target = self.targets.get(target).ok_or(Lookup::NotFound)?;
        let access = target.access.iter().find(|one| one.host == host).ok_or(Lookup::Denied)?;
        let place = target.place.ok_or(Lookup::NotReady)?;
        Ok(Grant { place, is_read_only: access.read_only, credentials })
    }
}

/// What the supervisor and the I/O threads share about iSCSI.
#[derive(Debug, Default)]
pub struct TargetDirectory {
    table: Mutex<Arc<Table>>,
    sessions: Mutex<BTreeMap<u64, (VolumeId, IscsiSession)>>,
    pub logins: SharedLedger<Logins>,
    opened: AtomicU64,
    /// The number of connections that this peer has ended, by the label of the reason.
    closed: Mutex<BTreeMap<&'static str, u64>>,
}

/// The entry of a session in the directory, which is removed when this is dropped.
pub struct ListedSession {
    /// The ID of the session, which is unique within the process, and never 0.
    pub id: u64,
    /// Whether the initiator has asked to end the session.
    pub has_logged_out: bool,
    /// What the cluster state records about the session, unless it is read-only.
    login: Option<Login>,
    directory: Arc<TargetDirectory>,
}

impl ListedSession {
    /// Returns whether the login may be answered (docs/internals/clients.md, rule C4).
    pub fn may_answer(&self) -> bool {
        let logins = &self.directory.logins;
        self.login.as_ref().is_none_or(|login| logins.lock().may_answer(login, self.id))
    }
}

impl Drop for ListedSession {
    fn drop(&mut self) {
        lock(&self.directory.sessions).remove(&self.id);
        if let Some(login) = &self.login {
            self.directory.logins.lock().end(login, self.has_logged_out);
            self.directory.logins.wake();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TargetDirectory {
    pub fn table(&self) -> Arc<Table> {
        lock(&self.table).clone()
    }

    /// Replaces the table, and returns whether it has changed.
    pub fn replace(&self, table: Table) -> bool {
        let is_new = *self.table() != table;
        if is_new {
            *lock(&self.table) = Arc::new(table);
        }
        is_new
    }

    pub fn add_session(self: &Arc<Self>, grant: &Grant, session: IscsiSession) -> ListedSession {
        let volume = grant.place.volume;
        let id = self.opened.fetch_add(1, Ordering::Relaxed) + 1;
        let login =
            (!grant.is_read_only).then(|| Login { volume, initiator: session.initiator.clone() });
        lock(&self.sessions).insert(id, (volume, session));
        if let Some(login) = &login {
            self.logins.lock().begin(login.clone(), id);
            self.logins.wake();
        }
        ListedSession { id, has_logged_out: false, login, directory: self.clone() }
    }

    pub fn sessions_of(&self, volume: VolumeId) -> Vec<IscsiSession> {
        let sessions = lock(&self.sessions);
        sessions.values().filter(|(of, _)| *of == volume).map(|(_, one)| one.clone()).collect()
    }

    /// Returns where this peer serves the target of a volume, if it does.
    pub fn place_of(&self, volume: VolumeId) -> Option<Place> {
        self.table().targets.values().filter_map(|one| one.place).find(|at| at.volume == volume)
    }

    pub fn count_closed(&self, reason: &'static str) {
        *lock(&self.closed).entry(reason).or_default() += 1;
    }

    /// Adds the metrics of iSCSI. A peer that knows no target has none.
    pub fn render(&self, out: &mut Exposition) {
        let table = self.table();
        if table.targets.is_empty() {
            return;
        }
        let mut counts: HashMap<VolumeId, u64> = HashMap::new();
        lock(&self.sessions).values().for_each(|(of, _)| *counts.entry(*of).or_default() += 1);
        for (name, target) in &table.targets {
            let Some(place) = target.place else { continue };
            let labels = format!("target=\"{name}\"");
            let count = counts.get(&place.volume);
            out.add("shoal_iscsi_sessions", "Sessions of a target.", &labels, count.unwrap_or(&0));
        }
        let logins = self.opened.load(Ordering::Relaxed);
        out.add("shoal_iscsi_logins_total", "Logins to targets that succeeded.", "", logins);
        for (reason, count) in lock(&self.closed).iter() {
            let help = "Connections that the gateway ended.";
            let labels = format!("reason=\"{reason}\"");
            out.add("shoal_iscsi_connections_closed_total", help, &labels, count);
        }
    }
}

impl Directory for TargetDirectory {
    fn look_up(&self, initiator: &str, source: IpAddr, target: Option<&str>) -> Lookup {
        let table = self.table();
        let granted = match target {
            Some(name) => {
                table.grant(initiator, source, name).map(|g| (g.credentials, g.place.tag))
            }
            None => table.host(initiator, source).map(|(_, credentials)| (credentials, 0)),
        };
        granted
            .map_or_else(|other| other, |(credentials, tag)| Lookup::Granted { credentials, tag })
    }

    fn list(&self, initiator: &str) -> Vec<Listing> {
        let table = self.table();
        let Some(host) = table.hosts.get(initiator) else { return Vec::new() };
        let targets = table.targets.iter();
        let permitted = targets.filter(|(_, one)| one.access.iter().any(|a| a.host == host.name));
        permitted
            .map(|(name, one)| Listing { name: name.clone(), portals: one.portals.clone() })
            .collect()
    }
}
