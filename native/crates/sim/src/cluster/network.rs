//! The simulated network: links between peers, and the connections to members that run over them.
//! Like TCP, a connection retransmits while its link is blocked, until it is detected as broken.
//! Messages in flight on a broken connection are lost or arrive late.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::HeadEvent;
use shoal_engine::member::MemberEvent;
use shoal_types::{BlockState, DiskId, Reply, Request};

use super::SimCluster;
use super::event::{Event, Requester};

#[derive(Debug)]
pub struct Network {
    /// Directed links (from, to) that drop all traffic.
    blocked: BTreeSet<(u64, u64)>,
    /// Directed links with extra latency, as (from, to) to (end time, extra latency) in
    /// microseconds.
    clogged: BTreeMap<(u64, u64), (u64, u64)>,
    connections: BTreeMap<(Requester, DiskId), Connection>,
    next_link: u64,
    /// The first link number of each member's current process. Lower ones led to an earlier
    /// process.
    first_links: BTreeMap<DiskId, u64>,
    /// The pseudo peer number of the oracle, which follows the real peers.
    pub voters: u64,
    /// If set, the next read reply that starts and ends with data blocks has those two swapped, as
    /// by a memory or software fault.
    pub swap_next_reply: bool,
}

#[derive(Debug)]
struct Connection {
    /// A number that changes each time the connection is established.
    link: u64,
    up: bool,
    /// The member's boot ID when the connection was established. A restart breaks the connection.
    boot_id: u64,
    /// Whether an [`Event::Connection`] is scheduled.
    check_scheduled: bool,
}

/// Interval between two connection attempts.
const RECONNECT_US: u64 = 50_000;
/// Interval between two retransmissions over a blocked link.
const RESEND_US: u64 = 25_000;

impl Network {
    pub fn new(peers: u64) -> Self {
        let blocked = BTreeSet::new();
        let connections = BTreeMap::new();
        let clogged = BTreeMap::new();
        let first_links = BTreeMap::new();
        Self {
            blocked,
            clogged,
            connections,
            next_link: 1,
            first_links,
            voters: peers,
            swap_next_reply: false,
        }
    }

    /// Records that a member has restarted, so that requests to its previous process are dropped.
    pub fn begin(&mut self, disk: DiskId) {
        self.first_links.insert(disk, self.next_link);
    }

    fn is_link_stale(&self, disk: DiskId, link: u64) -> bool {
        self.first_links.get(&disk).is_some_and(|first| link < *first)
    }

    pub fn block(&mut self, from: u64, to: u64) {
        if from != to {
            self.blocked.insert((from, to));
        }
    }

    pub fn unblock(&mut self, from: u64, to: u64) {
        self.blocked.remove(&(from, to));
    }

    pub fn clog(&mut self, from: u64, to: u64, until_us: u64, extra_us: u64) {
        self.clogged.insert((from, to), (until_us, extra_us));
    }

    pub fn unblock_all(&mut self) {
        self.clogged.clear();
        self.blocked.clear();
    }

    pub fn carries(&self, from: u64, to: u64) -> bool {
        !self.blocked.contains(&(from, to))
    }

    pub fn is_connected(&self, a: u64, b: u64) -> bool {
        self.carries(a, b) && self.carries(b, a)
    }

    pub fn forget(&mut self, requester: Requester) {
        self.connections.retain(|(a, _), _| *a != requester);
    }

    fn maybe_swap_blocks(&mut self, mut reply: Reply) -> Reply {
        if let Reply::Blocks { blocks } = &mut reply
            && let [one @ BlockState::Data { .. }, .., other @ BlockState::Data { .. }] =
                &mut blocks[..]
            && std::mem::take(&mut self.swap_next_reply)
        {
            std::mem::swap(one, other);
        }
        reply
    }

    fn is_current(&self, requester: Requester, disk: DiskId, link: u64) -> bool {
        self.connections.get(&(requester, disk)).is_some_and(|c| c.up && c.link == link)
    }

    /// Returns the connections that satisfy `hit`, in a deterministic order.
    pub fn connections_where(
        &self,
        hit: impl Fn(Requester, DiskId) -> bool,
    ) -> Vec<(Requester, DiskId)> {
        self.connections.keys().copied().filter(|(a, d)| hit(*a, *d)).collect()
    }
}

impl SimCluster {
    /// Draws the latency of one message, in microseconds.
    pub fn delay(&mut self) -> u64 {
        if self.rng.permille(self.plan.late_permille) && !self.healing {
            return self.rng.range(50_000, 900_000);
        }
        self.rng.range(20, 20 + self.plan.delay_us_max)
    }

    /// Returns the extra latency of a message that is sent now over a clogged link, in
    /// microseconds.
    pub fn clog(&self, from: u64, to: u64) -> u64 {
        let clogged = self.net.clogged.get(&(from, to));
        clogged.filter(|(until, _)| *until > self.now_us).map_or(0, |(_, extra)| *extra)
    }

    fn requester_peer(&self, requester: Requester) -> Option<u64> {
        match requester {
            Requester::Head(head) => self.heads.get(&head).map(|h| h.peer),
            Requester::Member(disk) => Some(self.plan.peer_of(disk)),
        }
    }

    fn can_connect(&self, requester: Requester, disk: DiskId) -> bool {
        let Some(from) = self.requester_peer(requester) else { return false };
        let up = self.disks.get(&disk).is_some_and(|d| d.member.is_some());
        up && self.net.is_connected(from, self.plan.peer_of(disk))
    }

    /// Returns whether the handshake of a new connection would succeed.
    fn can_handshake(&self, requester: Requester, disk: DiskId) -> bool {
        let from = self.requester_peer(requester);
        from.is_some_and(|from| self.handshake_succeeds(from, self.plan.peer_of(disk)))
    }

    pub fn send_request(
        &mut self,
        requester: Requester,
        disk: DiskId,
        request_id: u64,
        request: Request,
    ) {
        if !self.net.connections.contains_key(&(requester, disk)) {
            let up = self.can_connect(requester, disk) && self.can_handshake(requester, disk);
            let link = self.net.next_link;
            self.net.next_link += 1;
            let boot_id = self.disks[&disk].boot_id;
            let fresh = Connection { link, up, boot_id, check_scheduled: !up };
            self.net.connections.insert((requester, disk), fresh);
            if !up {
                self.notify_connection(requester, disk, false);
                self.schedule(RECONNECT_US, Event::Connection { requester, disk });
            }
        }
        let connection = &self.net.connections[&(requester, disk)];
        if !connection.up {
            return;
        }
        let link = connection.link;
        self.counts.messages += 1;
        let deliveries = 1 + u64::from(self.rng.permille(self.plan.duplicate_permille));
        for _ in 0..deliveries {
            let mut delay = self.delay();
            if matches!(request, Request::CopyRead { .. }) && !self.healing {
                delay += self.rng.below(self.plan.resync_delay_us_max);
            }
            let request = request.clone();
            self.schedule(delay, Event::ToMember { disk, requester, link, request_id, request });
        }
    }

    pub fn send_reply(
        &mut self,
        requester: Requester,
        disk: DiskId,
        link: u64,
        id: u64,
        reply: Reply,
    ) {
        let reply = self.net.maybe_swap_blocks(reply);
        self.counts.messages += 1;
        let deliveries = 1 + u64::from(self.rng.permille(self.plan.duplicate_permille));
        for _ in 0..deliveries {
            let delay = self.delay();
            let reply = reply.clone();
            self.schedule(
                delay,
                Event::ToRequester { requester, disk, link, request_id: id, reply },
            );
        }
    }

    pub fn deliver_request(
        &mut self,
        disk: DiskId,
        requester: Requester,
        link: u64,
        request_id: u64,
        request: Request,
    ) {
        let retry = |request| Event::ToMember { disk, requester, link, request_id, request };
        let current = self.net.is_current(requester, disk, link);
        // A request on a broken connection may still arrive, even after its sender has crashed.
        if !current && (self.rng.percent(50) || self.net.is_link_stale(disk, link)) {
            return;
        }
        let from = self.requester_peer(requester);
        if from.is_some_and(|from| !self.net.carries(from, self.plan.peer_of(disk))) {
            if current {
                self.schedule(RESEND_US, retry(request));
            }
            return;
        }
        if let Some(wait) = self.remaining_pause_us(self.plan.peer_of(disk)) {
            return self.defer(wait, retry(request));
        }
        let boot_id = self.disks[&disk].boot_id;
        let old = current && self.net.connections[&(requester, disk)].boot_id != boot_id;
        if old || self.disks[&disk].member.is_none() {
            return self.break_connection(requester, disk);
        }
        self.member_request(disk, requester, link, request_id, request);
    }

    pub fn deliver_reply(
        &mut self,
        requester: Requester,
        disk: DiskId,
        link: u64,
        request_id: u64,
        reply: Reply,
    ) {
        let Some(to) = self.requester_peer(requester) else { return };
        if !self.net.is_current(requester, disk, link) {
            return;
        }
        let retry = |reply| Event::ToRequester { requester, disk, link, request_id, reply };
        if !self.net.carries(self.plan.peer_of(disk), to) {
            return self.schedule(RESEND_US, retry(reply));
        }
        if let Some(wait) = self.remaining_pause_us(to) {
            return self.defer(wait, retry(reply));
        }
        match requester {
            Requester::Head(head) => {
                self.head_event(head, HeadEvent::Reply { disk, request_id, reply });
            }
            Requester::Member(joiner) => {
                self.member_event(joiner, MemberEvent::RemoteReply { disk, request_id, reply });
            }
        }
    }

    /// Marks a connection as broken, notifies the requester and schedules a reconnect.
    pub fn break_connection(&mut self, requester: Requester, disk: DiskId) {
        let Some(connection) = self.net.connections.get_mut(&(requester, disk)) else { return };
        if !connection.up {
            return;
        }
        connection.up = false;
        let needs_check = !std::mem::replace(&mut connection.check_scheduled, true);
        self.notify_connection(requester, disk, false);
        if needs_check {
            self.schedule(RECONNECT_US, Event::Connection { requester, disk });
        }
    }

    pub fn check_connection(&mut self, requester: Requester, disk: DiskId) {
        if !self.net.connections.contains_key(&(requester, disk)) {
            return;
        }
        let reachable = self.can_connect(requester, disk);
        let handshake_ok = self.can_handshake(requester, disk);
        let boot_id = self.disks[&disk].boot_id;
        let link = self.net.next_link;
        let connection = self.net.connections.get_mut(&(requester, disk)).expect("checked above");
        connection.check_scheduled = false;
        let is_same = if connection.up { connection.boot_id == boot_id } else { handshake_ok };
        match (connection.up, reachable && is_same) {
            (true, false) => self.break_connection(requester, disk),
            (false, true) => {
                connection.up = true;
                connection.link = link;
                connection.boot_id = boot_id;
                self.net.next_link += 1;
                self.notify_connection(requester, disk, true);
            }
            (false, false) => {
                connection.check_scheduled = true;
                self.schedule(RECONNECT_US, Event::Connection { requester, disk });
            }
            (true, true) => {}
        }
    }

    /// Schedules a check of the connection, which models a timeout.
    pub fn schedule_connection_check(&mut self, requester: Requester, disk: DiskId, after_us: u64) {
        if let Some(connection) = self.net.connections.get_mut(&(requester, disk)) {
            connection.check_scheduled = true;
            self.schedule(after_us, Event::Connection { requester, disk });
        }
    }

    fn notify_connection(&mut self, requester: Requester, disk: DiskId, up: bool) {
        match requester {
            Requester::Head(head) => {
                let event = if up {
                    HeadEvent::Connected { disk }
                } else {
                    HeadEvent::Disconnected { disk }
                };
                self.head_event_soon(head, event);
            }
            Requester::Member(joiner) => {
                let event = if up {
                    MemberEvent::Connected { disk }
                } else {
                    MemberEvent::Disconnected { disk }
                };
                self.member_event_soon(joiner, event);
            }
        }
    }
}
