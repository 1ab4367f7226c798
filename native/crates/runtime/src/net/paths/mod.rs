//! The network paths to other peers (docs/internals/paths.md). [`Paths`] shares the process's
//! [`PathTable`] between the threads that dial, the threads that own connections, and the
//! [monitor](start_monitor), which probes. No request on the I/O path takes its lock.

mod monitor;
mod relay;
mod route;

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use shoal_types::PeerId;
use shoal_wire::paths::{FaultyLinks, Member, Move, Networks, Path, PathTable, Report, Traffic};

use monitor::MonitorMessage;
pub use monitor::start_monitor;
pub use relay::Relay;

use super::Established;
use crate::os::clock;
use crate::ring::{Mailbox, Sender, mailbox};

/// Which side has opened a connection, and how.
#[derive(Clone, Debug)]
pub enum Origin {
    Dialled(Path),
    /// The other side has connected from this address, which may be that of a relay.
    Accepted(IpAddr),
}

/// What a connection has found out about its path.
#[derive(Debug)]
pub enum Observation {
    /// TCP has not been able to deliver data for several round trips.
    Silent { peer: PeerId },
    /// The periodic sample of a connection that is in use.
    Traffic { peer: PeerId, origin: Origin, traffic: Traffic },
}

/// A thread's request to be notified when connections may have to move. Dropping it ends that.
pub type Subscription = Arc<dyn Fn() + Send + Sync>;

/// The messages for a monitor that has not been started yet.
pub struct MonitorInbox(Mailbox<MonitorMessage>);

/// The path table that all threads share.
pub struct Paths {
    table: Mutex<PathTable>,
    monitor: Sender<MonitorMessage>,
    subscribers: Mutex<Vec<Weak<dyn Fn() + Send + Sync>>>,
}

impl Paths {
    /// Creates an empty table. Pass the inbox to [`start_monitor`].
    ///
    /// # Errors
    /// If the mailbox cannot be created.
    pub fn new() -> io::Result<(Arc<Self>, MonitorInbox)> {
        let (monitor, inbox) = mailbox()?;
        let paths = Self { table: Mutex::default(), monitor, subscribers: Mutex::default() };
        Ok((Arc::new(paths), MonitorInbox(inbox)))
    }

    fn table(&self) -> MutexGuard<'_, PathTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the list of the other peers.
    pub fn set_members(&self, members: Vec<Member>) {
        if self.table().set_members(members) {
            self.monitor.send(MonitorMessage::MembersChanged);
        }
    }

    /// Replaces the choice of networks.
    pub fn set_networks(&self, networks: Networks) {
        self.table().set_networks(networks);
        self.monitor.send(MonitorMessage::TableChanged);
    }

    /// Passes a connection that another peer has opened to the monitor, which answers the probes on
    /// it.
    pub fn answer_probes(&self, established: Box<Established>) {
        self.monitor.send(MonitorMessage::Accepted(established));
    }

    /// Probes the paths to all peers now.
    pub fn probe_all(&self) {
        self.table().suspect_all();
        self.monitor.send(MonitorMessage::TableChanged);
    }

    /// Reports that `peer` has refused the dial of a forwarder (see [`PathTable::on_forwarder_refused`]).
    pub fn on_forwarder_refused(&self, peer: PeerId) {
        self.table().on_forwarder_refused(clock::now_us(), peer);
        self.monitor.send(MonitorMessage::TableChanged);
    }

    /// Passes a connection's observation to the table.
    pub fn observe(&self, observation: Observation) {
        let mut table = self.table();
        match observation {
            Observation::Silent { peer } => {
                table.suspect(peer);
                self.monitor.send(MonitorMessage::TableChanged);
            }
            Observation::Traffic { peer, origin, traffic } => {
                let path = match origin {
                    Origin::Dialled(path) => Some(path),
                    Origin::Accepted(source) => table.path_from(peer, source),
                };
                if let Some(path) = path {
                    table.on_traffic(clock::now_us(), peer, &path, traffic);
                }
            }
        }
    }

    /// Returns the paths to a peer in the order in which to try them (see
    /// [`PathTable::dial_order`]).
    pub fn dial_order(&self, peer: PeerId, slot: usize) -> Option<Vec<Path>> {
        self.table().dial_order(peer, slot)
    }

    /// Returns whether a connection should move to another path (see [`PathTable::placement`]). A
    /// connection that the other side has opened is replaced only if its path is down, because the
    /// two sides may prefer different paths.
    pub fn placement(&self, peer: PeerId, origin: &Origin, slot: Option<usize>) -> Option<Move> {
        let table = self.table();
        match origin {
            Origin::Dialled(path) => table.placement(peer, path, slot),
            Origin::Accepted(source) => {
                let path = table.path_from(peer, *source)?;
                table.placement(peer, &path, slot).filter(|wanted| wanted.is_urgent)
            }
        }
    }

    /// Describes every path.
    pub fn reports(&self) -> Vec<Report> {
        self.table().reports(clock::now_us())
    }

    /// Returns the links of this peer that have a fault (see [`PathTable::faulty_links`]).
    pub fn faulty_links(&self) -> FaultyLinks {
        self.table().faulty_links(clock::now_us())
    }

    /// Returns the speed of the fallback network in Mbit/s while that is in use (see
    /// [`PathTable::fallback_speed_mbit`]).
    pub fn fallback_speed_mbit(&self) -> Option<u32> {
        self.table().fallback_speed_mbit()
    }

    /// Registers `notify` to be called, on the monitor's thread, whenever connections may have to
    /// move to another path.
    pub fn subscribe(&self, notify: impl Fn() + Send + Sync + 'static) -> Subscription {
        let subscription: Subscription = Arc::new(notify);
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(&subscription));
        subscription
    }

    fn notify_subscribers(&self) {
        let subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.iter().filter_map(Weak::upgrade).for_each(|notify| notify());
    }
}
