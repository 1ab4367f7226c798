//! The shared volumes of one I/O thread, and their connections to other peers
//! (docs/internals/shared-volumes.md).
//!
//! To the front ends, a shared volume looks like a head and has a head's key. Its local head, if
//! this peer runs one, is an ordinary entry of the thread's head table under a key of its own.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use shoal_engine::client::{ClientOp, OpResult};
use shoal_engine::head::{HeadStatus, OpTrace};
use shoal_engine::shared::{Notice, SharedCommand, SharedEvent, SharedVolume};
use shoal_types::{PeerId, VolumeId};
use shoal_wire::forward::{encode_from_head, encode_to_head};
use shoal_wire::hello::Purpose;

use super::hosted_head::{Meter, RESPONSIVE_US_MAX};
use super::message::{IoMessage, NewHead};
use super::{HeadKey, HeadTable};
use crate::metrics::VolumeMetrics;
use crate::net::{ConnEvent, DialError, Established, Forwarded, Links, PeerConns};
use crate::ring::{Reactor, Sender, Tag};

/// A message for one shared volume of an I/O thread.
pub enum SharedMessage {
    /// Creates the shared volume. If a head has the same key, it gets no further requests.
    Add(Box<NewShared>),
    Event(SharedEvent),
    /// Creates the local head.
    AddHead(Box<NewHead>),
    /// Discards a head that has stopped. The volume's clients stay connected.
    DropHead(HeadKey),
    /// Another peer's forwarder has connected.
    Accepted(Box<Established>),
    /// A dial of the local forwarder has finished.
    Dialled {
        attempt: u64,
        result: Result<Box<Established>, DialError>,
    },
}

/// The parameters of [`SharedMessage::Add`].
pub struct NewShared {
    pub volume: VolumeId,
    pub name: String,
    pub machine: SharedVolume,
    pub metrics: Arc<VolumeMetrics>,
    /// Delivers the volume's notices to the supervisor. It must not block.
    pub notify: Box<dyn Fn(Notice) + Send>,
}

/// A command of a shared volume that concerns the other components of the thread.
pub enum LocalWork {
    Complete { key: HeadKey, op_id: u64, result: OpResult, trace: OpTrace },
    Submit { head: HeadKey, op_id: u64, op: ClientOp },
}

pub struct Hosted {
    pub volume: VolumeId,
    pub meter: Meter,
    machine: SharedVolume,
    notify: Box<dyn Fn(Notice) + Send>,
    head: Option<HeadKey>,
    /// The forwarder's attempt that is being dialled.
    dialling: Option<u64>,
    /// The forwarder's connection.
    outbound: Option<usize>,
}

impl Hosted {
    /// Returns the status of the local head, if there is one, with the local clients' requests.
    pub fn status(&self, heads: &HeadTable) -> HeadStatus {
        let own = self.machine.status();
        let head = self.head.and_then(|key| heads.get(key)).map(|hosted| hosted.head.status());
        HeadStatus {
            head_epoch: own.head_epoch,
            ops_in_flight: own.ops_in_flight,
            oldest_arrived_us: own.oldest_arrived_us,
            ..head.unwrap_or_default()
        }
    }

    /// Returns whether a head serves the forwarder, and no request in flight is slow.
    pub fn is_responsive(&self, now_us: u64) -> bool {
        let status = self.machine.status();
        let waited_us = now_us.saturating_sub(status.oldest_arrived_us);
        status.is_joined && (status.ops_in_flight == 0 || waited_us <= RESPONSIVE_US_MAX)
    }
}

/// This peer's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Forwarder {
        attempt: u64,
    },
    /// `link` is a serial number in the upper 32 bits, and the connection's key in the lower ones.
    Head {
        link: u64,
        peer: PeerId,
    },
}

/// The shared volumes of one thread, by key.
pub struct SharedVolumes {
    /// The thread's own inbox, for the results of dials.
    inbox: Sender<IoMessage>,
    volumes: BTreeMap<HeadKey, Hosted>,
    /// The shared volume of each head that serves one.
    by_head: BTreeMap<HeadKey, HeadKey>,
    by_conn: HashMap<usize, (HeadKey, End)>,
    accepted: u64,
    commands: VecDeque<(HeadKey, SharedCommand)>,
    /// No volume has an earlier deadline.
    due_us: Option<u64>,
    scratch: Vec<SharedCommand>,
}

impl SharedVolumes {
    pub fn new(inbox: Sender<IoMessage>) -> Self {
        Self {
            inbox,
            volumes: BTreeMap::new(),
            by_head: BTreeMap::new(),
            by_conn: HashMap::new(),
            accepted: 0,
            commands: VecDeque::new(),
            due_us: None,
            scratch: Vec::new(),
        }
    }

    pub fn get(&self, key: HeadKey) -> Option<&Hosted> {
        self.volumes.get(&key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (HeadKey, &Hosted)> {
        self.volumes.iter().map(|(key, hosted)| (*key, hosted))
    }

    /// Returns the key of the shared volume that a head serves.
    pub fn served_by(&self, head: HeadKey) -> Option<HeadKey> {
        self.by_head.get(&head).copied()
    }

    pub fn is_settled(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn add(&mut self, key: HeadKey, new: NewShared) {
        let NewShared { volume, name, machine, metrics, notify } = new;
        let (meter, head, dialling, outbound) = (Meter { name, metrics }, None, None, None);
        self.volumes
            .insert(key, Hosted { volume, meter, machine, notify, head, dialling, outbound });
    }

    /// Removes a volume and closes its connections.
    pub fn remove(&mut self, key: HeadKey, conns: &mut PeerConns) {
        self.volumes.remove(&key);
        for (conn, _) in self.by_conn.extract_if(|_, (owner, _)| *owner == key) {
            conns.close(conn);
        }
    }

    pub fn rename(&mut self, key: HeadKey, name: &str) {
        if let Some(hosted) = self.volumes.get_mut(&key) {
            name.clone_into(&mut hosted.meter.name);
        }
    }

    /// Records which head serves the volume.
    pub fn set_head(&mut self, key: HeadKey, head: Option<HeadKey>) {
        let Some(hosted) = self.volumes.get_mut(&key) else { return };
        if let Some(old) = std::mem::replace(&mut hosted.head, head) {
            self.by_head.remove(&old);
        }
        self.by_head.extend(head.map(|head| (head, key)));
    }

    /// Passes an event to a volume and queues its commands. Does nothing if the volume is gone.
    pub fn dispatch(&mut self, now_us: u64, key: HeadKey, event: SharedEvent) {
        let Some(hosted) = self.volumes.get_mut(&key) else { return };
        hosted.machine.handle(now_us, event, &mut self.scratch);
        self.commands.extend(self.scratch.drain(..).map(|command| (key, command)));
        self.due_us = self.due_us.into_iter().chain(hosted.machine.next_deadline_us()).min();
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        self.due_us
    }

    pub fn tick(&mut self, now_us: u64) {
        if self.due_us.take_if(|due_us| *due_us <= now_us).is_some() {
            for key in self.volumes.keys().copied().collect::<Vec<_>>() {
                self.dispatch(now_us, key, SharedEvent::Tick);
            }
        }
    }

    // Connections.

    pub fn on_accepted(
        &mut self,
        key: HeadKey,
        established: Established,
        (conns, reactor): (&mut PeerConns, &mut Reactor<Tag>),
        events: &mut Vec<ConnEvent>,
    ) {
        if self.volumes.contains_key(&key) {
            let peer = established.greeting.peer;
            let conn = conns.adopt(established, reactor, events);
            self.accepted += 1;
            let link = self.accepted << 32 | conn as u64;
            self.by_conn.insert(conn, (key, End::Head { link, peer }));
        }
    }

    /// Returns the event for the volume, unless its forwarder has abandoned the attempt.
    pub fn on_dialled(
        &mut self,
        (key, attempt): (HeadKey, u64),
        established: Option<Established>,
        (conns, reactor): (&mut PeerConns, &mut Reactor<Tag>),
    ) -> Option<SharedEvent> {
        let hosted = self.volumes.get_mut(&key)?;
        hosted.dialling.take_if(|dialling| *dialling == attempt)?;
        let Some(established) = established else {
            return Some(SharedEvent::Disconnected { attempt });
        };
        // The head's peer only replies, so there are no early frames.
        let conn = conns.adopt(established, reactor, &mut Vec::new());
        hosted.outbound = Some(conn);
        self.by_conn.insert(conn, (key, End::Forwarder { attempt }));
        Some(SharedEvent::Connected { attempt })
    }

    /// Handles an event of a connection that is not a link to a store.
    pub fn on_conn(&mut self, now_us: u64, event: ConnEvent) {
        let (found, message) = match event {
            ConnEvent::Forwarded { conn, message } => {
                (self.by_conn.get(&conn).copied(), Some(message))
            }
            ConnEvent::Closed { conn } => (self.by_conn.remove(&conn), None),
            _ => return,
        };
        let Some((key, end)) = found else { return };
        let event = match (end, message) {
            (End::Head { link, peer }, Some(Forwarded::ToHead(message))) => {
                SharedEvent::ToHead { link, peer, message }
            }
            (End::Forwarder { attempt }, Some(Forwarded::FromHead(message))) => {
                SharedEvent::FromHead { attempt, message }
            }
            (_, Some(_)) => unreachable!("a connection's gate admits one direction only"),
            (End::Head { link, .. }, None) => SharedEvent::LinkClosed { link },
            (End::Forwarder { attempt }, None) => {
                self.volumes.entry(key).and_modify(|hosted| hosted.outbound = None);
                SharedEvent::Disconnected { attempt }
            }
        };
        self.dispatch(now_us, key, event);
    }

    /// Executes the queued commands up to the next one that is for another component.
    pub fn run(&mut self, conns: &mut PeerConns, links: &Links) -> Option<LocalWork> {
        while let Some((key, command)) = self.commands.pop_front() {
            if let Some(work) = self.execute(key, command, conns, links) {
                return Some(work);
            }
        }
        None
    }

    fn execute(
        &mut self,
        key: HeadKey,
        command: SharedCommand,
        conns: &mut PeerConns,
        links: &Links,
    ) -> Option<LocalWork> {
        let hosted = self.volumes.get_mut(&key)?;
        match command {
            SharedCommand::Complete { op_id, result, trace } => {
                return Some(LocalWork::Complete { key, op_id, result, trace });
            }
            SharedCommand::Submit { op_id, op } => {
                return Some(LocalWork::Submit { head: hosted.head?, op_id, op });
            }
            SharedCommand::Notify(notice) => (hosted.notify)(notice),
            SharedCommand::Dial { peer, attempt } => {
                hosted.dialling = Some(attempt);
                let inbox = self.inbox.clone();
                links.dial_peer(peer, Purpose::Forwarding(hosted.volume), move |result| {
                    let message = SharedMessage::Dialled { attempt, result };
                    inbox.send(IoMessage::Shared { key, message });
                });
            }
            SharedCommand::Send(message) => {
                let sent = encode_to_head(conns.outgoing(hosted.outbound?)?, &message);
                sent.expect("a forwarder splits its requests to fit a frame");
            }
            SharedCommand::HangUp => {
                hosted.dialling = None;
                let conn = hosted.outbound.take()?;
                self.by_conn.remove(&conn);
                conns.close(conn);
            }
            SharedCommand::Reply { link, message } => {
                let sent = encode_from_head(conns.outgoing(self.conn_of(link)?)?, &message);
                sent.expect("the admission accepts only requests whose answers fit a frame");
            }
            SharedCommand::Reject { link } => conns.close(self.conn_of(link)?),
        }
        None
    }

    fn conn_of(&self, link: u64) -> Option<usize> {
        let conn = link as u32 as usize;
        let (_, end) = self.by_conn.get(&conn)?;
        matches!(end, End::Head { link: current, .. } if *current == link).then_some(conn)
    }
}
