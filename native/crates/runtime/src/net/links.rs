//! Routes a thread's requests to stores: through a port if the store is in this process, and over
//! one encrypted connection per disk otherwise. It dials on demand, redials with backoff, and closes
//! idle connections. Heads on I/O threads and joining members on store threads both use it.
//!
//! It also moves a connection when the path table prefers another path (docs/internals/paths.md).

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use shoal_types::earliest;
use shoal_types::fast_hash::FastMap;
use shoal_types::{DiskId, PeerId, Reply, Request};

use super::conns::{ConnEvent, Connections};
use super::dial_error::DialError;
use super::dial_queue::BACKOFF_US;
use super::dialer::{DialTarget, Dialer};
use super::{
    AddressBook, DirectRead, Established, LocalReply, LocalRequest, StorePort, Subscription,
};
use crate::ring::{Reactor, Tag, Wakeup};
use shoal_wire::hello::Purpose;
use shoal_wire::paths::Move;

/// A connection without requests for this long is closed. The next request dials again.
const IDLE_US: u64 = 60_000_000;
/// The time between two searches for connections that can be closed.
const SWEEP_INTERVAL_US: u64 = 10_000_000;
/// A store that has replied to any request within this time counts as responsive.
const RESPONSIVE_US: u64 = 1_000_000;
/// How long a link that moves to a better network path waits for the outstanding replies on the old
/// one. The requests are then resent.
const DRAIN_US_MAX: u64 = 500_000;
/// The delay before a link tries again to move to another network path.
const MOVE_RETRY_US: u64 = 500_000;

/// A counter that makes the threads start with different network paths.
static FIRST_SLOT: AtomicUsize = AtomicUsize::new(0);

/// A message from another thread to a thread's [`Links`].
pub enum LinkMessage {
    /// A dial has finished.
    Dialled { disk: DiskId, result: Result<Box<Established>, DialError> },
    /// The dial of a connection that is to replace a link's current one has finished.
    Redialled { disk: DiskId, result: Result<Box<Established>, DialError> },
    /// The state of the network paths has changed, so connections may have to move to other paths.
    PathsChanged,
    /// A store of this process has opened, or has closed (`None`).
    Local { disk: DiskId, store: Option<StorePort> },
    /// Disks may have been removed from the address book.
    DisksChanged,
    /// Replies of a local store.
    Replies { disk: DiskId, replies: Vec<LocalReply> },
}

/// Delivers a message to the thread that owns a [`Links`].
pub type ReplyPort = Arc<dyn Fn(LinkMessage) -> Wakeup + Send + Sync>;

/// An event that [`Links`] reports to its thread.
pub enum LinkEvent {
    /// A store replied to a request.
    Reply { disk: DiskId, owner: u64, request_id: u64, reply: Reply },
    /// The store has become reachable.
    Connected { disk: DiskId },
    /// The store is unreachable. The outcome of unanswered requests is unknown.
    Disconnected { disk: DiskId },
}

enum State {
    /// The link leads to a store of this peer. Requests are queued until `flush`.
    Local {
        store: StorePort,
        queued: Vec<LocalRequest>,
    },
    /// The connection is being opened. Requests are queued until the dial finishes.
    Dialling {
        waiting: Vec<(u64, u64, Request)>,
    },
    Up {
        conn: usize,
    },
    /// The link is about to move to `next`. Requests are queued until `conn` has no outstanding ones.
    Draining {
        conn: usize,
        next: Box<Established>,
        waiting: Vec<(u64, u64, Request)>,
        until_us: u64,
    },
    Down {
        since_us: u64,
        retry_at_us: u64,
    },
}

struct Link {
    state: State,
    /// The failures since the backoff was reset. The dialer backs off an unreachable peer itself.
    failures: u32,
    /// The time of the store's latest reply to this thread.
    last_reply_us: u64,
    /// When the latest dial succeeded.
    connected_us: u64,
    /// Selects one of several equally good paths.
    slot: usize,
    /// Whether a connection on a better path is being dialled.
    is_redialling: bool,
}

impl Link {
    fn new(state: State, slot: usize) -> Self {
        Self { state, failures: 0, last_reply_us: 0, connected_us: 0, slot, is_redialling: false }
    }

    fn conn(&self) -> Option<usize> {
        match self.state {
            State::Up { conn } | State::Draining { conn, .. } => Some(conn),
            State::Local { .. } | State::Dialling { .. } | State::Down { .. } => None,
        }
    }
}

/// One thread's links to stores, by disk.
pub struct Links {
    port: ReplyPort,
    book: Arc<AddressBook>,
    dialer: Arc<Dialer>,
    links: FastMap<DiskId, Link>,
    locals: FastMap<DiskId, StorePort>,
    /// The disk of each outgoing connection.
    by_conn: FastMap<usize, DiskId>,
    /// The local stores for which requests are queued.
    unflushed: Vec<DiskId>,
    /// The times at which links may be due for a dial. The link's state decides.
    retries: BinaryHeap<Reverse<(u64, DiskId)>>,
    /// The links that may be in [`State::Draining`].
    draining: Vec<DiskId>,
    /// When to close the idle connections.
    sweep_at_us: Option<u64>,
    next_slot: usize,
    /// When to compare the connections with the path table.
    review_at_us: Option<u64>,
    _subscription: Subscription,
}

impl Links {
    /// Creates an empty set of links. `port` must deliver to the calling thread's `on_message`.
    pub fn new(port: ReplyPort, book: Arc<AddressBook>, dialer: Arc<Dialer>) -> Self {
        let notify = port.clone();
        Self {
            _subscription: dialer
                .paths()
                .subscribe(move || drop(notify(LinkMessage::PathsChanged))),
            next_slot: FIRST_SLOT.fetch_add(1, Ordering::Relaxed),
            review_at_us: None,
            sweep_at_us: None,
            retries: BinaryHeap::new(),
            draining: Vec::new(),
            port,
            book,
            dialer,
            links: FastMap::default(),
            locals: FastMap::default(),
            by_conn: FastMap::default(),
            unflushed: Vec::new(),
        }
    }

    /// Sends a request, dialling first if necessary. Reports `Disconnected` if the store is
    /// unreachable. The reply carries `owner` and `request_id`.
    pub fn send(
        &mut self,
        disk: DiskId,
        owner: u64,
        request_id: u64,
        request: Request,
        conns: &mut impl Connections,
        events: &mut Vec<LinkEvent>,
    ) {
        if !self.links.contains_key(&disk) {
            self.open(disk);
        }
        let link = self.links.get_mut(&disk).expect("opened above");
        match &mut link.state {
            State::Local { queued, .. } => {
                self.unflushed.extend(queued.is_empty().then_some(disk));
                queued.push(LocalRequest { owner, request_id, request });
            }
            State::Dialling { waiting } => {
                waiting.push((owner, request_id, request));
                if waiting.len() == 1 {
                    self.hasten(disk);
                }
            }
            State::Draining { waiting, .. } => waiting.push((owner, request_id, request)),
            State::Up { conn } => conns.send_request(*conn, disk, owner, request_id, request),
            State::Down { .. } => events.push(LinkEvent::Disconnected { disk }),
        }
    }

    /// Submits the requests for local stores. Call it at the end of each event-loop iteration, so that a
    /// store is woken once and commits them in one batch.
    pub fn flush(&mut self, mut wake: impl FnMut(Wakeup)) {
        while let Some(disk) = self.unflushed.pop() {
            if let Some(Link { state: State::Local { store, queued }, .. }) =
                self.links.get_mut(&disk)
            {
                wake(store.submit(&self.port, queued));
            }
        }
    }

    /// Prepares a read that bypasses the thread of a local store. Returns `None` if the request has to
    /// be sent. It never overtakes an earlier request to that store.
    pub fn plan_read(&self, disk: DiskId, request: &Request, now_us: u64) -> Option<DirectRead> {
        match &self.links.get(&disk)?.state {
            State::Local { store, queued } if queued.is_empty() => store.plan_read(request, now_us),
            _ => None,
        }
    }

    /// Returns the store on `disk`, if it is in this process.
    pub fn local_store(&self, disk: DiskId) -> Option<&StorePort> {
        self.locals.get(&disk)
    }

    /// Reports the reply of a local store, or the result of a read that bypassed its thread.
    pub fn on_local_reply(
        &mut self,
        now_us: u64,
        disk: DiskId,
        local: LocalReply,
        events: &mut Vec<LinkEvent>,
    ) {
        let LocalReply { owner, request_id, reply } = local;
        self.record_reply(disk, now_us);
        events.push(LinkEvent::Reply { disk, owner, request_id, reply });
    }

    /// Resets a link's backoff to the minimum. Call it when a PG view lists the disk: writes then
    /// wait for it, and must not sit out the long backoff of a disk that was down for minutes.
    pub fn reset_backoff(&mut self, now_us: u64, disk: DiskId) {
        let Some(link) = self.links.get_mut(&disk) else { return };
        match &mut link.state {
            State::Down { since_us, retry_at_us } => {
                link.failures = 0;
                if *since_us + BACKOFF_US.first < *retry_at_us {
                    *retry_at_us = *since_us + BACKOFF_US.first;
                    self.retries.push(Reverse((*retry_at_us, disk)));
                }
                self.redial_if_due(now_us, disk);
            }
            State::Dialling { .. } => {}
            State::Local { .. } | State::Up { .. } | State::Draining { .. } => return,
        }
        self.hasten(disk);
    }

    /// Resets the backoff of every link, because writes may begin to wait for any of them.
    pub fn reset_all_backoffs(&mut self, now_us: u64) {
        for disk in self.links.keys().copied().collect::<Vec<_>>() {
            self.reset_backoff(now_us, disk);
        }
    }

    /// Returns whether the store has recently replied to any request of this thread. If so, a late
    /// request may merely be queued behind others.
    pub fn is_responsive(&self, disk: DiskId, now_us: u64) -> bool {
        let link = self.links.get(&disk);
        link.is_some_and(|link| now_us.saturating_sub(link.last_reply_us) < RESPONSIVE_US)
    }

    /// Returns whether this thread has a link to the store in any state, or needs no dial for one.
    pub fn is_open(&self, disk: DiskId) -> bool {
        self.links.contains_key(&disk) || self.locals.contains_key(&disk)
    }

    /// Returns whether the connection to a store may only be waiting for its turn behind other
    /// dials, which its peer is answering. The store has then not received its requests, and must
    /// not be reported as slow.
    pub fn is_queued(&self, disk: DiskId, now_us: u64) -> bool {
        let state = self.links.get(&disk).map(|link| &link.state);
        let answered_us = || self.dialer.answered_us(self.book.owner_id(disk)?);
        matches!(state, None | Some(State::Dialling { .. }))
            && answered_us().is_some_and(|at_us| now_us < at_us + RESPONSIVE_US)
    }

    /// Returns whether the store is remote and connected. A link that has just moved is, although it has
    /// reported `Disconnected` in order to have its requests resent.
    pub fn is_connected(&self, disk: DiskId) -> bool {
        self.conn_to(disk).is_some()
    }

    /// Returns the key of the connection to a remote store, if there is one.
    pub fn conn_to(&self, disk: DiskId) -> Option<usize> {
        self.links.get(&disk)?.conn()
    }

    fn record_reply(&mut self, disk: DiskId, now_us: u64) {
        if let Some(link) = self.links.get_mut(&disk) {
            link.last_reply_us = now_us;
        }
    }

    fn open(&mut self, disk: DiskId) {
        if let Some(store) = self.locals.get(&disk) {
            let state = State::Local { store: store.clone(), queued: Vec::new() };
            self.links.insert(disk, Link::new(state, self.next_slot));
            return;
        }
        self.next_slot += 1;
        self.links.insert(disk, Link::new(State::Dialling { waiting: Vec::new() }, self.next_slot));
        self.dial(disk);
    }

    fn dial(&self, disk: DiskId) {
        let port = self.port.clone();
        let done = move |result| drop(port(LinkMessage::Dialled { disk, result }));
        match self.book.owner(disk) {
            Some(address) => {
                self.dialer.dial_store(address, disk, self.links[&disk].slot, None, done)
            }
            None => done(Err(DialError::other(format!("the owner of {disk} is unknown")))),
        }
    }

    fn hasten(&self, disk: DiskId) {
        // A disk that has left the map has no owner, and its dial fails at once.
        if let Some(peer) = self.book.owner_id(disk) {
            self.dialer.hasten(peer);
        }
    }

    /// Dials a peer for a connection that is not a link. `done` is called once, on any thread.
    pub fn dial_peer(
        &self,
        peer: PeerId,
        purpose: Purpose,
        done: impl FnOnce(Result<Box<Established>, DialError>) + Send + 'static,
    ) {
        match self.book.peer(peer) {
            Some(address) => self.dialer.dial(DialTarget { address, purpose }, done),
            None => done(Err(DialError::other(format!("the address of {peer} is unknown")))),
        }
    }

    /// Handles a message that arrived through the [`ReplyPort`] or from the supervisor.
    pub fn on_message(
        &mut self,
        now_us: u64,
        message: LinkMessage,
        conns: &mut impl Connections,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<LinkEvent>,
    ) {
        match message {
            LinkMessage::Replies { disk, replies } => {
                replies
                    .into_iter()
                    .for_each(|reply| self.on_local_reply(now_us, disk, reply, events));
            }
            LinkMessage::Local { disk, store } => {
                self.on_local(now_us, disk, store, conns, events);
            }
            LinkMessage::DisksChanged => self.forget_removed(conns, events),
            LinkMessage::Dialled { disk, result: Ok(established) } => {
                // The accepting side of a replication connection only replies, so there are no
                // early frames.
                let conn = conns.adopt(*established, reactor, &mut Vec::new());
                self.on_up(now_us, disk, conn, conns, events);
                self.sweep_at_us.get_or_insert(now_us + SWEEP_INTERVAL_US);
                // The table may have changed during the dial.
                self.review_at_us = Some(now_us);
            }
            LinkMessage::PathsChanged => self.review_at_us = Some(now_us),
            LinkMessage::Redialled { disk, result } => {
                self.on_redialled(now_us, disk, result.ok(), conns);
            }
            LinkMessage::Dialled { disk, result: Err(error) } => {
                // Ignore a stale failure. If the store has opened locally meanwhile, no further
                // message would bring the link back up.
                if let Some(Link { state: State::Dialling { .. }, failures, .. }) =
                    self.links.get_mut(&disk)
                {
                    if error.is_unreachable() {
                        *failures = 0;
                    }
                    self.on_down(now_us, disk, events);
                }
            }
        }
    }

    fn on_local(
        &mut self,
        now_us: u64,
        disk: DiskId,
        store: Option<StorePort>,
        conns: &mut impl Connections,
        events: &mut Vec<LinkEvent>,
    ) {
        let was_used = self.links.contains_key(&disk);
        match store {
            Some(store) => {
                self.locals.insert(disk, store.clone());
                if was_used {
                    // Requests in flight on the old link are lost. Report that before the new link
                    // opens.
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
        now_us: u64,
        disk: DiskId,
        conn: usize,
        conns: &mut impl Connections,
        events: &mut Vec<LinkEvent>,
    ) {
        let Some(link) = self.links.get_mut(&disk) else { return conns.close(conn) };
        match std::mem::replace(&mut link.state, State::Up { conn }) {
            State::Dialling { waiting } => {
                self.by_conn.insert(conn, disk);
                link.failures = 0;
                link.connected_us = now_us;
                events.push(LinkEvent::Connected { disk });
                for (owner, request_id, request) in waiting {
                    self.send(disk, owner, request_id, request, conns, events);
                }
            }
            // The store has become local during the dial.
            other => {
                link.state = other;
                conns.close(conn);
            }
        }
    }

    fn on_down(&mut self, now_us: u64, disk: DiskId, events: &mut Vec<LinkEvent>) {
        let Some(link) = self.links.get_mut(&disk) else { return };
        let retry_at_us = now_us + BACKOFF_US.delay(link.failures);
        link.state = State::Down { since_us: now_us, retry_at_us };
        link.failures = link.failures.saturating_add(1);
        self.retries.push(Reverse((retry_at_us, disk)));
        events.push(LinkEvent::Disconnected { disk });
    }

    /// Handles a connection event. Returns the event if it does not concern a link.
    pub fn on_conn(
        &mut self,
        now_us: u64,
        event: ConnEvent,
        events: &mut Vec<LinkEvent>,
    ) -> Option<ConnEvent> {
        match event {
            ConnEvent::Reply { conn, owner, request_id, reply } => {
                let disk = *self.by_conn.get(&conn)?;
                self.record_reply(disk, now_us);
                events.push(LinkEvent::Reply { disk, owner, request_id, reply });
                None
            }
            ConnEvent::Closed { conn, .. } if self.by_conn.contains_key(&conn) => {
                let disk = self.by_conn.remove(&conn)?;
                // Otherwise the link has moved away from this connection.
                if self.links.get(&disk)?.conn() == Some(conn) {
                    self.on_down(now_us, disk, events);
                }
                None
            }
            ConnEvent::Observed { observation, .. } => {
                self.dialer.paths().observe(observation);
                None
            }
            other => Some(other),
        }
    }

    /// Redials the links whose backoff has expired, advances the moves, and closes idle connections.
    pub fn tick(
        &mut self,
        now_us: u64,
        conns: &mut impl Connections,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<LinkEvent>,
    ) {
        while let Some(&Reverse((at_us, disk))) = self.retries.peek()
            && at_us <= now_us
        {
            self.retries.pop();
            self.redial_if_due(now_us, disk);
        }
        if !self.draining.is_empty() {
            self.finish_moves(now_us, conns, reactor, events);
        }
        if self.review_at_us.take_if(|at_us| *at_us <= now_us).is_some() {
            self.review(conns);
        }
        if self.sweep_at_us.take_if(|at_us| *at_us <= now_us).is_some() {
            self.close_idle(now_us, conns);
        }
    }

    /// Returns the time at which `tick` may have work.
    pub fn next_deadline_us(&self) -> Option<u64> {
        let retry_at_us = self.retries.peek().map(|Reverse((at_us, _))| *at_us);
        let mut due_us = earliest([retry_at_us, self.review_at_us, self.sweep_at_us]);
        for link in self.draining.iter().filter_map(|disk| self.links.get(disk)) {
            if let State::Draining { until_us, .. } = link.state {
                due_us = earliest([due_us, Some(until_us)]);
            }
        }
        due_us
    }

    fn redial_if_due(&mut self, now_us: u64, disk: DiskId) {
        if let Some(link) = self.links.get_mut(&disk)
            && matches!(link.state, State::Down { retry_at_us, .. } if retry_at_us <= now_us)
        {
            link.state = State::Dialling { waiting: Vec::new() };
            self.dial(disk);
        }
    }

    /// Removes the links whose connections are idle. No request is lost, so no event is reported.
    fn close_idle(&mut self, now_us: u64, conns: &mut impl Connections) {
        self.links.retain(|_, link| {
            let State::Up { conn } = link.state else { return true };
            let used_us = link.last_reply_us.max(link.connected_us);
            if now_us < used_us + IDLE_US || link.is_redialling || !conns.is_drained(conn) {
                return true;
            }
            // A reply may still be queued as an event, so it stays in `by_conn` until it has closed.
            conns.close(conn);
            false
        });
        let has_connections = self.links.values().any(|link| link.conn().is_some());
        self.sweep_at_us = has_connections.then_some(now_us + SWEEP_INTERVAL_US);
    }

    // Moving to another path.

    /// Returns where a connection of this thread should move, if anywhere. See [`Paths::placement`].
    ///
    /// [`Paths::placement`]: super::Paths::placement
    pub fn placement(
        &self,
        conn: usize,
        slot: Option<usize>,
        conns: &impl Connections,
    ) -> Option<Move> {
        let (peer, origin) = conns.origin(conn)?;
        self.dialer.paths().placement(peer, origin, slot)
    }

    /// Dials a new connection for each link that belongs on another path.
    fn review(&mut self, conns: &impl Connections) {
        let misplaced = self.links.iter().filter_map(|(disk, link)| match link.state {
            State::Up { conn } if !link.is_redialling => {
                let wanted = self.placement(conn, Some(link.slot), conns)?;
                Some((*disk, self.book.owner(*disk)?, wanted.to))
            }
            _ => None,
        });
        for (disk, address, path) in misplaced.collect::<Vec<_>>() {
            self.links.get_mut(&disk).expect("listed above").is_redialling = true;
            let port = self.port.clone();
            let done = move |result| drop(port(LinkMessage::Redialled { disk, result }));
            self.dialer.dial_store(address, disk, 0, Some(path), done);
        }
    }

    fn on_redialled(
        &mut self,
        now_us: u64,
        disk: DiskId,
        next: Option<Box<Established>>,
        conns: &impl Connections,
    ) {
        self.review_at_us.get_or_insert(now_us + MOVE_RETRY_US);
        // The link may have been removed or disconnected during the dial, or its path may have recovered.
        let Some(link) = self.links.get_mut(&disk) else { return };
        link.is_redialling = false;
        let (&State::Up { conn }, slot, Some(next)) = (&link.state, link.slot, next) else {
            return;
        };
        let Some(wanted) = self.placement(conn, Some(slot), conns) else { return };
        let until_us = if wanted.is_urgent { now_us } else { now_us + DRAIN_US_MAX };
        let link = self.links.get_mut(&disk).expect("found above");
        link.state = State::Draining { conn, next, waiting: Vec::new(), until_us };
        self.draining.push(disk);
    }

    /// Completes the moves whose old connection has no outstanding request, or has had its time.
    fn finish_moves(
        &mut self,
        now_us: u64,
        conns: &mut impl Connections,
        reactor: &mut Reactor<Tag>,
        events: &mut Vec<LinkEvent>,
    ) {
        for disk in std::mem::take(&mut self.draining) {
            // The link may have been removed or disconnected meanwhile.
            let Some(link) = self.links.get_mut(&disk) else { continue };
            let State::Draining { conn: old, until_us, .. } = link.state else { continue };
            if now_us < until_us && !conns.is_drained(old) {
                self.draining.push(disk);
                continue;
            }
            let State::Draining { next, waiting, .. } =
                std::mem::replace(&mut link.state, State::Up { conn: old })
            else {
                unreachable!("matched above")
            };
            let conn = conns.adopt(*next, reactor, &mut Vec::new());
            link.state = State::Up { conn };
            self.by_conn.insert(conn, disk);
            self.leave(disk, old, waiting, conns, events);
            self.review_at_us = Some(now_us);
        }
    }

    /// Closes the old connection of a link that has moved to another network path. If requests are
    /// unanswered there, their owners see an ordinary reconnection and resend them, together with
    /// those in `waiting`.
    fn leave(
        &mut self,
        disk: DiskId,
        old: usize,
        waiting: Vec<(u64, u64, Request)>,
        conns: &mut impl Connections,
        events: &mut Vec<LinkEvent>,
    ) {
        if conns.is_drained(old) {
            // Its last replies may still be queued as events, so it stays in `by_conn` until it has closed.
            conns.close(old);
            for (owner, request_id, request) in waiting {
                self.send(disk, owner, request_id, request, conns, events);
            }
        } else {
            self.by_conn.remove(&old);
            conns.reset(old);
            events.extend([LinkEvent::Disconnected { disk }, LinkEvent::Connected { disk }]);
        }
    }

    /// Drops the links to disks that have left the map, which would otherwise be redialled forever.
    fn forget_removed(&mut self, conns: &mut impl Connections, events: &mut Vec<LinkEvent>) {
        let removed = self.links.keys().filter(|disk| !self.book.has_disk(**disk));
        for disk in removed.copied().collect::<Vec<_>>() {
            events.push(LinkEvent::Disconnected { disk });
            self.forget(disk, conns);
        }
    }

    /// Closes and removes a link.
    fn forget(&mut self, disk: DiskId, conns: &mut impl Connections) {
        if let Some(conn) = self.links.remove(&disk).and_then(|link| link.conn()) {
            self.by_conn.remove(&conn);
            conns.close(conn);
        }
    }
}
