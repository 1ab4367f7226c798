//! The connections to members. Like TCP, a connection retransmits while its link is blocked, until
//! it is detected as broken. Messages in flight on a broken connection are lost or arrive late.

use std::collections::BTreeMap;

use shoal_engine::head::HeadEvent;
use shoal_engine::member::MemberEvent;
use shoal_types::{BlockState, DiskId, Reply, Request};

use crate::context::{Context, Event, Requester};

/// Interval between two connection attempts.
const RECONNECT_US: u64 = 50_000;
/// Interval between two retransmissions over a blocked link.
const RESEND_US: u64 = 25_000;

#[derive(Default)]
pub struct Connections {
    open: BTreeMap<(Requester, DiskId), Connection>,
    next_link: u64,
    /// The first link number of each member's current process. Lower ones led to an earlier
    /// process.
    first_links: BTreeMap<DiskId, u64>,
    swap_next_reply: bool,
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

impl Connections {
    pub fn new() -> Self {
        Self { next_link: 1, ..Self::default() }
    }

    /// Records that a member has restarted, so that requests to its previous process are dropped.
    pub fn begin(&mut self, disk: DiskId) {
        self.first_links.insert(disk, self.next_link);
    }

    fn is_link_stale(&self, disk: DiskId, link: u64) -> bool {
        self.first_links.get(&disk).is_some_and(|first| link < *first)
    }

    pub fn forget(&mut self, requester: Requester) {
        self.open.retain(|(a, _), _| *a != requester);
    }

    /// Swaps the first and the last block of the next read reply that has data in both, as a memory
    /// or software fault would. Returns `false` if that is already due.
    pub fn fault_swapped_blocks(&mut self) -> bool {
        !std::mem::replace(&mut self.swap_next_reply, true)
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
        self.open.get(&(requester, disk)).is_some_and(|c| c.up && c.link == link)
    }

    /// Returns the connections that satisfy `hit`, in a deterministic order.
    pub fn matching(&self, hit: impl Fn(Requester, DiskId) -> bool) -> Vec<(Requester, DiskId)> {
        self.open.keys().copied().filter(|(a, d)| hit(*a, *d)).collect()
    }

    pub fn send_request(
        &mut self,
        requester: Requester,
        disk: DiskId,
        request_id: u64,
        request: Request,
        cx: &mut Context,
    ) {
        if !self.open.contains_key(&(requester, disk)) {
            let up = can_connect(requester, disk, cx) && can_handshake(requester, disk, cx);
            let link = self.next_link;
            self.next_link += 1;
            let boot_id = cx.disks[&disk].boot_id;
            let fresh = Connection { link, up, boot_id, check_scheduled: !up };
            self.open.insert((requester, disk), fresh);
            if !up {
                notify_connection(requester, disk, false, cx);
                cx.schedule(RECONNECT_US, Event::Connection { requester, disk });
            }
        }
        let connection = &self.open[&(requester, disk)];
        if !connection.up {
            return;
        }
        let link = connection.link;
        cx.counts.messages += 1;
        let deliveries = 1 + u64::from(cx.rng.permille(cx.plan.duplicate_permille));
        for _ in 0..deliveries {
            let mut delay = cx.delay();
            if matches!(request, Request::CopyRead { .. }) && !cx.healing {
                delay += cx.rng.below(cx.plan.resync_delay_us_max);
            }
            let request = request.clone();
            cx.schedule(delay, Event::ToMember { disk, requester, link, request_id, request });
        }
    }

    pub fn send_reply(
        &mut self,
        requester: Requester,
        disk: DiskId,
        link: u64,
        id: u64,
        reply: Reply,
        cx: &mut Context,
    ) {
        let reply = self.maybe_swap_blocks(reply);
        cx.counts.messages += 1;
        let deliveries = 1 + u64::from(cx.rng.permille(cx.plan.duplicate_permille));
        for _ in 0..deliveries {
            let delay = cx.delay();
            let reply = reply.clone();
            cx.schedule(delay, Event::ToRequester { requester, disk, link, request_id: id, reply });
        }
    }

    /// Returns a request that arrives now. Otherwise it is lost or postponed.
    pub fn accept_request(
        &mut self,
        disk: DiskId,
        requester: Requester,
        link: u64,
        request_id: u64,
        request: Request,
        cx: &mut Context,
    ) -> Option<Request> {
        let retry = |request| Event::ToMember { disk, requester, link, request_id, request };
        let current = self.is_current(requester, disk, link);
        // A request on a broken connection may still arrive, even after its sender has crashed.
        if !current && (cx.rng.percent(50) || self.is_link_stale(disk, link)) {
            return None;
        }
        let from = requester_peer(requester, cx);
        if from.is_some_and(|from| !cx.net.carries(from, cx.plan.peer_of(disk))) {
            if current {
                cx.schedule(RESEND_US, retry(request));
            }
            return None;
        }
        if let Some(wait) = cx.remaining_pause_us(cx.plan.peer_of(disk)) {
            cx.defer(wait, retry(request));
            return None;
        }
        let boot_id = cx.disks[&disk].boot_id;
        let old = current && self.open[&(requester, disk)].boot_id != boot_id;
        if old || cx.disks[&disk].member.is_none() {
            self.break_connection(requester, disk, cx);
            return None;
        }
        Some(request)
    }

    /// Returns a reply that arrives now. Otherwise it is lost or postponed.
    pub fn accept_reply(
        &self,
        requester: Requester,
        disk: DiskId,
        link: u64,
        request_id: u64,
        reply: Reply,
        cx: &mut Context,
    ) -> Option<Reply> {
        let to = requester_peer(requester, cx)?;
        if !self.is_current(requester, disk, link) {
            return None;
        }
        let retry = |reply| Event::ToRequester { requester, disk, link, request_id, reply };
        if !cx.net.carries(cx.plan.peer_of(disk), to) {
            cx.schedule(RESEND_US, retry(reply));
            return None;
        }
        if let Some(wait) = cx.remaining_pause_us(to) {
            cx.defer(wait, retry(reply));
            return None;
        }
        Some(reply)
    }

    /// Marks a connection as broken, notifies the requester and schedules a reconnect.
    pub fn break_connection(&mut self, requester: Requester, disk: DiskId, cx: &mut Context) {
        let Some(connection) = self.open.get_mut(&(requester, disk)) else { return };
        if !connection.up {
            return;
        }
        connection.up = false;
        let needs_check = !std::mem::replace(&mut connection.check_scheduled, true);
        notify_connection(requester, disk, false, cx);
        if needs_check {
            cx.schedule(RECONNECT_US, Event::Connection { requester, disk });
        }
    }

    pub fn check(&mut self, requester: Requester, disk: DiskId, cx: &mut Context) {
        if !self.open.contains_key(&(requester, disk)) {
            return;
        }
        let reachable = can_connect(requester, disk, cx);
        let handshake_ok = can_handshake(requester, disk, cx);
        let boot_id = cx.disks[&disk].boot_id;
        let link = self.next_link;
        let connection = self.open.get_mut(&(requester, disk)).expect("checked above");
        connection.check_scheduled = false;
        let is_same = if connection.up { connection.boot_id == boot_id } else { handshake_ok };
        match (connection.up, reachable && is_same) {
            (true, false) => self.break_connection(requester, disk, cx),
            (false, true) => {
                connection.up = true;
                connection.link = link;
                connection.boot_id = boot_id;
                self.next_link += 1;
                notify_connection(requester, disk, true, cx);
            }
            (false, false) => {
                connection.check_scheduled = true;
                cx.schedule(RECONNECT_US, Event::Connection { requester, disk });
            }
            (true, true) => {}
        }
    }

    /// Schedules a check of the connection, which models a timeout.
    pub fn schedule_check(
        &mut self,
        requester: Requester,
        disk: DiskId,
        after_us: u64,
        cx: &mut Context,
    ) {
        if let Some(connection) = self.open.get_mut(&(requester, disk)) {
            connection.check_scheduled = true;
            cx.schedule(after_us, Event::Connection { requester, disk });
        }
    }

    /// Checks every connection after a random time in this range.
    pub fn time_out_all(&mut self, min_us: u64, max_us: u64, cx: &mut Context) {
        for (requester, disk) in self.matching(|_, _| true) {
            let after = cx.rng.range(min_us, max_us);
            self.schedule_check(requester, disk, after, cx);
        }
    }

    /// Some requesters notice the crash of a member immediately, others after a timeout.
    pub fn on_member_crashed(&mut self, id: DiskId, cx: &mut Context) {
        self.forget(Requester::Member(id));
        for (requester, disk) in self.matching(|_, disk| disk == id) {
            let after = if cx.rng.percent(50) { 0 } else { cx.rng.below(500_000) };
            self.schedule_check(requester, disk, after, cx);
        }
    }
}

fn requester_peer(requester: Requester, cx: &Context) -> Option<u64> {
    match requester {
        Requester::Head(head) => cx.heads.get(&head).map(|h| h.peer),
        Requester::Member(disk) => Some(cx.plan.peer_of(disk)),
    }
}

fn can_connect(requester: Requester, disk: DiskId, cx: &Context) -> bool {
    let Some(from) = requester_peer(requester, cx) else { return false };
    let up = cx.disks.get(&disk).is_some_and(|d| d.member.is_some());
    up && cx.net.is_connected(from, cx.plan.peer_of(disk))
}

/// Returns whether the handshake of a new connection would succeed.
fn can_handshake(requester: Requester, disk: DiskId, cx: &Context) -> bool {
    let from = requester_peer(requester, cx);
    from.is_some_and(|from| cx.handshake_succeeds(from, cx.plan.peer_of(disk)))
}

fn notify_connection(requester: Requester, disk: DiskId, up: bool, cx: &mut Context) {
    match requester {
        Requester::Head(head) => {
            let event =
                if up { HeadEvent::Connected { disk } } else { HeadEvent::Disconnected { disk } };
            cx.head_event_soon(head, event);
        }
        Requester::Member(joiner) => {
            let event = if up {
                MemberEvent::Connected { disk }
            } else {
                MemberEvent::Disconnected { disk }
            };
            cx.member_event_soon(joiner, event);
        }
    }
}
