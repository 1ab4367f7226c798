//! From a thread to the stores it talks to: a mailbox where the store is in this process, one
//! encrypted connection where it is not. Heads (I/O threads) and joining members (store threads)
//! use the same.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_types::{DiskId, Reply, Request};

use super::conns::{ConnEvent, PeerConns};
use super::dialer::{DialError, DialTarget, Dialer};
use super::{AddressBook, Established};
use crate::ring::Tag;
use crate::ring::{Reactor, Sender};
use crate::threads::store::StoreMessage;
use shoal_wire::hello::Purpose;

/// First pause after a failed dial; doubles up to the longest.
const BACKOFF_FIRST_US: u64 = 50_000;
const BACKOFF_LONGEST_US: u64 = 2_000_000;
/// A store that answered anybody so lately works.
const HEARD_US: u64 = 1_000_000;

/// What reaches a thread's links from outside of its ring.
pub enum LinkMessage {
    /// A dial ended.
    Dialled { disk: DiskId, result: Result<Box<Established>, DialError> },
    /// A store of this process opened or closed.
    Local { disk: DiskId, store: Option<Sender<StoreMessage>> },
    /// The address book may name fewer disks than before.
    DisksChanged,
    /// A local store's answer. `owner` and `request_id` as given to `send`.
    Reply { disk: DiskId, owner: u64, request_id: u64, reply: Reply },
}

/// Where a local store sends its answers.
pub type ReplyPort = Arc<dyn Fn(LinkMessage) + Send + Sync>;

/// What links tell their thread.
pub enum LinkEvent {
    Reply {
        disk: DiskId,
        owner: u64,
        request_id: u64,
        reply: Reply,
    },
    Connected {
        disk: DiskId,
    },
    /// What was sent and not answered is lost or unknown.
    Disconnected {
        disk: DiskId,
    },
}

enum State {
    Local(Sender<StoreMessage>),
    /// Requests wait for the first dial to end.
    Dialling {
        waiting: Vec<(u64, u64, Request)>,
    },
    Up {
        conn: usize,
    },
    Down {
        since_us: u64,
        retry_at_us: u64,
    },
}

struct Link {
    state: State,
    backoff_us: u64,
    /// When the store last answered anybody of this thread.
    heard_us: u64,
}

pub struct Links {
    port: ReplyPort,
    book: Arc<AddressBook>,
    dialer: Arc<Dialer>,
    links: HashMap<DiskId, Link>,
    locals: HashMap<DiskId, Sender<StoreMessage>>,
    /// Disk of each outgoing connection.
    by_conn: HashMap<usize, DiskId>,
}

impl Links {
    pub fn new(port: ReplyPort, book: Arc<AddressBook>, dialer: Arc<Dialer>) -> Self {
        Self {
            port,
            book,
            dialer,
            links: HashMap::new(),
            locals: HashMap::new(),
            by_conn: HashMap::new(),
        }
    }

    /// Send, or connect and then send. Where there is no way, `Disconnected` follows.
    pub fn send(
        &mut self,
        disk: DiskId,
        owner: u64,
        request_id: u64,
        request: Request,
        conns: &mut PeerConns,
        events: &mut Vec<LinkEvent>,
    ) {
        if !self.links.contains_key(&disk) {
            self.open(disk);
        }
        let link = self.links.get_mut(&disk).expect("opened above");
        match &mut link.state {
            State::Local(store) => store.send(StoreMessage::Request {
                port: self.port.clone(),
                owner,
                request_id,
                request,
            }),
            State::Dialling { waiting } => waiting.push((owner, request_id, request)),
            State::Up { conn } => {
                if let Some(reply) = conns.send_request(*conn, disk, owner, request_id, &request) {
                    events.push(LinkEvent::Reply { disk, owner, request_id, reply });
                }
            }
            State::Down { .. } => events.push(LinkEvent::Disconnected { disk }),
        }
    }

    /// A group names this disk: what waits for it has no time for the long pause of one that was away
    /// for minutes. It is over after the first one's length.
    pub fn hasten(&mut self, now_us: u64, disk: DiskId) {
        let Some(link) = self.links.get_mut(&disk) else { return };
        let State::Down { since_us, retry_at_us } = &mut link.state else { return };
        *retry_at_us = (*retry_at_us).min(*since_us + BACKOFF_FIRST_US);
        link.backoff_us = BACKOFF_FIRST_US;
        if *retry_at_us <= now_us {
            link.state = State::Dialling { waiting: Vec::new() };
            self.dial(disk);
        }
    }

    /// What one waits for may stand in line behind all that others have sent.
    pub fn hears(&self, disk: DiskId, now_us: u64) -> bool {
        let link = self.links.get(&disk);
        link.is_some_and(|link| now_us.saturating_sub(link.heard_us) < HEARD_US)
    }

    fn heard(&mut self, disk: DiskId, now_us: u64) {
        if let Some(link) = self.links.get_mut(&disk) {
            link.heard_us = now_us;
        }
    }

    fn open(&mut self, disk: DiskId) {
        let state = match self.locals.get(&disk) {
            Some(store) => State::Local(store.clone()),
            None => {
                self.dial(disk);
                State::Dialling { waiting: Vec::new() }
            }
        };
        self.links.insert(disk, Link { state, backoff_us: BACKOFF_FIRST_US, heard_us: 0 });
    }

    fn dial(&self, disk: DiskId) {
        let port = self.port.clone();
        let done = move |result| port(LinkMessage::Dialled { disk, result });
        match self.book.owner(disk) {
            Some(address) => {
                let purpose = Purpose::Replication(disk);
                self.dialer.dial(DialTarget { address, purpose }, done);
            }
            None => done(Err(DialError::other(format!("no peer is known to carry {disk}")))),
        }
    }

    pub fn on_message(
        &mut self,
        now_us: u64,
        message: LinkMessage,
        conns: &mut PeerConns,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<LinkEvent>,
    ) {
        match message {
            LinkMessage::Reply { disk, owner, request_id, reply } => {
                self.heard(disk, now_us);
                events.push(LinkEvent::Reply { disk, owner, request_id, reply });
            }
            LinkMessage::Local { disk, store } => {
                self.on_local(now_us, disk, store, conns, events);
            }
            LinkMessage::DisksChanged => self.forget_removed(conns, events),
            LinkMessage::Dialled { disk, result: Ok(established) } => {
                // The accepting side of replication only answers: nothing comes early.
                let conn = conns.adopt(*established, reactor, &mut Vec::new());
                self.on_up(disk, conn, conns, events);
            }
            LinkMessage::Dialled { disk, result: Err(_) } => {
                // LATE ONES ARE OF NO CONSEQUENCE: a store that opened here meanwhile is not told of again.
                let state = self.links.get(&disk).map(|link| &link.state);
                if matches!(state, Some(State::Dialling { .. })) {
                    self.on_down(now_us, disk, events);
                }
            }
        }
    }

    fn on_local(
        &mut self,
        now_us: u64,
        disk: DiskId,
        store: Option<Sender<StoreMessage>>,
        conns: &mut PeerConns,
        events: &mut Vec<LinkEvent>,
    ) {
        let was_used = self.links.contains_key(&disk);
        match store {
            Some(store) => {
                self.locals.insert(disk, store.clone());
                if was_used {
                    // WHATEVER WAS UNDER WAY ELSEWHERE IS LOST: say so before the new way opens.
                    events.push(LinkEvent::Disconnected { disk });
                    self.forget(disk, conns);
                    self.open(disk);
                    events.push(LinkEvent::Connected { disk });
                }
            }
            None => {
                self.locals.remove(&disk);
                if was_used {
                    self.on_down(now_us, disk, events);
                }
            }
        }
    }

    fn on_up(
        &mut self,
        disk: DiskId,
        conn: usize,
        conns: &mut PeerConns,
        events: &mut Vec<LinkEvent>,
    ) {
        let Some(link) = self.links.get_mut(&disk) else { return conns.close(conn) };
        match std::mem::replace(&mut link.state, State::Up { conn }) {
            State::Dialling { waiting } => {
                self.by_conn.insert(conn, disk);
                link.backoff_us = BACKOFF_FIRST_US;
                events.push(LinkEvent::Connected { disk });
                for (owner, request_id, request) in waiting {
                    self.send(disk, owner, request_id, request, conns, events);
                }
            }
            // It became local meanwhile.
            other => {
                link.state = other;
                conns.close(conn);
            }
        }
    }

    fn on_down(&mut self, now_us: u64, disk: DiskId, events: &mut Vec<LinkEvent>) {
        let Some(link) = self.links.get_mut(&disk) else { return };
        link.state = State::Down { since_us: now_us, retry_at_us: now_us + link.backoff_us };
        link.backoff_us = (link.backoff_us * 2).min(BACKOFF_LONGEST_US);
        events.push(LinkEvent::Disconnected { disk });
    }

    /// An event of a connection. Gives back what is not about a link of ours.
    pub fn on_conn(
        &mut self,
        now_us: u64,
        event: ConnEvent,
        events: &mut Vec<LinkEvent>,
    ) -> Option<ConnEvent> {
        match event {
            ConnEvent::Reply { conn, owner, request_id, reply } => {
                let disk = *self.by_conn.get(&conn)?;
                self.heard(disk, now_us);
                events.push(LinkEvent::Reply { disk, owner, request_id, reply });
                None
            }
            ConnEvent::Closed { conn, .. } if self.by_conn.contains_key(&conn) => {
                let disk = self.by_conn.remove(&conn)?;
                self.on_down(now_us, disk, events);
                None
            }
            other => Some(other),
        }
    }

    /// Dial again what is due.
    pub fn tick(&mut self, now_us: u64) {
        let is_due = |link: &Link| match link.state {
            State::Down { retry_at_us, .. } => retry_at_us <= now_us,
            _ => false,
        };
        let due: Vec<DiskId> =
            self.links.iter().filter(|(_, link)| is_due(link)).map(|(disk, _)| *disk).collect();
        for disk in due {
            let link = self.links.get_mut(&disk).expect("listed above");
            link.state = State::Dialling { waiting: Vec::new() };
            self.dial(disk);
        }
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        let due = |link: &Link| match link.state {
            State::Down { retry_at_us, .. } => Some(retry_at_us),
            _ => None,
        };
        self.links.values().filter_map(due).min()
    }

    /// Who left the map never answers again, and would be dialled for ever.
    fn forget_removed(&mut self, conns: &mut PeerConns, events: &mut Vec<LinkEvent>) {
        let removed = self.links.keys().filter(|disk| !self.book.names(**disk));
        for disk in removed.copied().collect::<Vec<_>>() {
            events.push(LinkEvent::Disconnected { disk });
            self.forget(disk, conns);
        }
    }

    /// Close and forget.
    fn forget(&mut self, disk: DiskId, conns: &mut PeerConns) {
        if let Some(Link { state: State::Up { conn }, .. }) = self.links.remove(&disk) {
            self.by_conn.remove(&conn);
            conns.close(conn);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::buffer::BufferPool;
    use shoal_types::{HeadEpoch, LayerId, PeerId, PgEpoch, PgId, VolumeId};
    use shoal_wire::identity::SecretKey;
    use shoal_wire::session::{Endpoint, SessionLimits};
    use shoal_wire::trust::MemberKeys;

    use super::*;
    use crate::net::TrustRoot;
    use crate::ring::{Mailbox, mailbox};

    const DISK: DiskId = DiskId(1);

    fn links(book: Arc<AddressBook>) -> Links {
        let (pool, keys) = (BufferPool::new(1 << 20), MemberKeys::new([]));
        let identity = SecretKey::generate().unwrap();
        let endpoint = Endpoint::new(&identity, keys.clone(), SessionLimits::default());
        let dialer = Arc::new(Dialer::new(Arc::new(TrustRoot::new(endpoint, keys, pool))));
        Links::new(Arc::new(|_| {}), book, dialer)
    }

    fn reactor() -> (Mailbox<()>, Reactor<Tag>) {
        let (_, wakes) = mailbox().unwrap();
        let reactor = Reactor::new(8, wakes.wake_fd()).unwrap();
        (wakes, reactor)
    }

    #[test]
    fn a_disk_that_left_the_map_is_not_dialled_any_more() {
        let book = Arc::new(AddressBook::default());
        let (mut links, (_wakes, mut reactor)) = (links(book.clone()), reactor());
        let (mut conns, mut events) = (PeerConns::new(), Vec::new());
        let (removed, stays) = (DISK, DiskId(2));
        for disk in [removed, stays] {
            let state = State::Down { since_us: 1, retry_at_us: 2 };
            links.links.insert(disk, Link { state, backoff_us: BACKOFF_LONGEST_US, heard_us: 0 });
        }
        book.replace([], [(stays, PeerId(1))]);
        links.on_message(1, LinkMessage::DisksChanged, &mut conns, &mut reactor, &mut events);
        assert_eq!(links.links.keys().collect::<Vec<_>>(), [&stays]);
        assert!(matches!(events[..], [LinkEvent::Disconnected { disk: DISK }]));
    }

    #[test]
    fn a_dial_that_ends_late_does_not_cut_off_the_store_that_opened_here() {
        let (mut links, (_wakes, mut reactor)) = (links(Arc::default()), reactor());
        let (mut conns, mut events) = (PeerConns::new(), Vec::new());
        let (store, mut inbox) = mailbox().unwrap();

        links.open(DISK);
        for message in [
            LinkMessage::Local { disk: DISK, store: Some(store) },
            LinkMessage::Dialled { disk: DISK, result: Err(DialError::other("too late")) },
        ] {
            links.on_message(1, message, &mut conns, &mut reactor, &mut events);
        }
        assert!(matches!(events.last(), Some(LinkEvent::Connected { .. })));
        let (volume, pg, layer) = (VolumeId(1), PgId::new(1, 0), LayerId(1));
        let (head_epoch, pg_epoch) = (HeadEpoch(1), PgEpoch(1));
        let read = Request::Read { volume, pg, layer, block: 0, blocks: 1, head_epoch, pg_epoch };
        links.send(DISK, 1, 1, read, &mut conns, &mut events);
        assert_eq!(inbox.take().len(), 1);

        let now_us = 9 * HEARD_US;
        assert!(!links.hears(DISK, now_us));
        let reply = Reply::Settled;
        let answer = LinkMessage::Reply { disk: DISK, owner: 1, request_id: 1, reply };
        links.on_message(now_us, answer, &mut conns, &mut reactor, &mut events);
        assert!(links.hears(DISK, now_us + HEARD_US - 1) && !links.hears(DISK, now_us + HEARD_US));
    }
}
