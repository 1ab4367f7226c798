//! The connections between forwarders and heads. Like TCP, a link delivers in order and retransmits
//! while the network is blocked, until it breaks. What was in flight then is lost, or arrives late.

use std::collections::{BTreeMap, VecDeque};

use shoal_engine::shared::{FromHead, SharedEvent, ToHead};

use crate::context::{Context, Endpoint, ServiceEvent, SharedTask, id_of, watch_route};

/// Interval between two retransmissions over a blocked link.
const RESEND_US: u64 = 25_000;
/// A link whose oldest message has waited this long for the network breaks.
const TIMEOUT_US: u64 = 1_500_000;

#[derive(Default)]
pub struct SharedLinks {
    open: BTreeMap<u64, Link>,
    next_link: u64,
}

/// One direction of a link.
#[derive(Default)]
struct Pipe {
    endpoint: u64,
    peer: u64,
    /// The events for the receiving endpoint, each with the time at which it was sent.
    queue: VecDeque<(u64, SharedEvent)>,
    /// Nothing arrives until this time.
    stalled_until_us: u64,
}

struct Link {
    attempt: u64,
    to_head: Pipe,
    to_forwarder: Pipe,
    is_broken: bool,
}

impl Link {
    fn pipe(&mut self, to_head: bool) -> &mut Pipe {
        if to_head { &mut self.to_head } else { &mut self.to_forwarder }
    }
}

impl SharedLinks {
    /// Completes a dial, and returns its result for the forwarder.
    pub fn connect(
        &mut self,
        id: u64,
        to: u64,
        attempt: u64,
        cx: &mut Context,
    ) -> Option<SharedEvent> {
        let Endpoint { peer, volume, outbound, stalled_until_us, .. } = *cx.endpoints.get(&id)?;
        let is_reachable = cx.net.is_connected(peer, to)
            && cx.remaining_pause_us(to).is_none()
            && cx.handshake_succeeds(peer, to);
        let target = cx.endpoints_where(|one| (one.peer, one.volume) == (to, volume));
        let (true, Some(&target)) = (is_reachable, target.first()) else {
            return Some(SharedEvent::Disconnected { attempt });
        };
        // The dials of one forwarder may finish in any order.
        if outbound.and_then(|link| self.open.get(&link)).is_some_and(|l| l.attempt > attempt) {
            return None;
        }
        self.next_link += 1;
        let link = self.next_link;
        let to_head = Pipe { endpoint: target, peer: to, stalled_until_us, ..Pipe::default() };
        let to_forwarder = Pipe { endpoint: id, peer, ..Pipe::default() };
        self.open.insert(link, Link { attempt, to_head, to_forwarder, is_broken: false });
        cx.endpoints.get_mut(&id).expect("found above").outbound = Some(link);
        Some(SharedEvent::Connected { attempt })
    }

    pub fn send_to_head(&mut self, id: u64, message: ToHead, cx: &mut Context) {
        let Some(endpoint) = cx.endpoints.get(&id) else { return };
        let peer = id_of(endpoint.peer);
        let link = endpoint.outbound.expect("it has connected");
        if self.open.get(&link).is_some_and(|one| !one.is_broken) {
            self.transmit(link, true, SharedEvent::ToHead { link, peer, message }, cx);
        }
    }

    pub fn send_to_forwarder(&mut self, link: u64, message: FromHead, cx: &mut Context) {
        let open = self.open.get(&link).filter(|one| !one.is_broken);
        if let Some(attempt) = open.map(|one| one.attempt) {
            self.transmit(link, false, SharedEvent::FromHead { attempt, message }, cx);
        }
    }

    fn transmit(&mut self, link: u64, to_head: bool, event: SharedEvent, cx: &mut Context) {
        let now_us = cx.now_us;
        let delay = cx.delay();
        let pipe = self.open.get_mut(&link).expect("the link exists").pipe(to_head);
        pipe.queue.push_back((now_us, event));
        let peer = pipe.peer;
        schedule_shared(peer, delay, SharedTask::Deliver { link, to_head }, cx);
    }

    /// Returns the next message of one direction with its endpoint, if it arrives now.
    pub fn deliver(
        &mut self,
        id: u64,
        to_head: bool,
        cx: &mut Context,
    ) -> Option<(u64, SharedEvent)> {
        let now_us = cx.now_us;
        let link = self.open.get_mut(&id)?;
        let from = link.pipe(!to_head).peer;
        let is_broken = link.is_broken;
        let Pipe { endpoint, peer, stalled_until_us, ref queue } = *link.pipe(to_head);
        let (sent_us, _) = *queue.front()?;
        let is_blocked = !is_broken && !cx.net.carries(from, peer);
        watch_route(from, peer, cx);
        if is_blocked && sent_us + TIMEOUT_US < now_us {
            self.break_link(id, cx);
        }
        if is_blocked || now_us < stalled_until_us {
            let wait = stalled_until_us.saturating_sub(now_us).max(RESEND_US);
            schedule_shared(peer, wait, SharedTask::Deliver { link: id, to_head }, cx);
            return None;
        }
        let link = self.open.get_mut(&id).expect("found above");
        let (_, event) = link.pipe(to_head).queue.pop_front().expect("checked above");
        if is_broken && link.to_head.queue.is_empty() && link.to_forwarder.queue.is_empty() {
            self.open.remove(&id);
        }
        Some((endpoint, event))
    }

    pub fn hang_up(&mut self, id: u64, cx: &mut Context) {
        if let Some(link) = cx.endpoints.get_mut(&id).and_then(|endpoint| endpoint.outbound.take())
        {
            self.break_link(link, cx);
        }
    }

    /// Loses the newest messages in each direction. Each end learns of the break after the others.
    pub fn break_link(&mut self, id: u64, cx: &mut Context) {
        let Some(link) = self.open.get_mut(&id).filter(|link| !link.is_broken) else {
            return;
        };
        link.is_broken = true;
        let attempt = link.attempt;
        let ends = [SharedEvent::LinkClosed { link: id }, SharedEvent::Disconnected { attempt }];
        for (to_head, end) in [true, false].into_iter().zip(ends) {
            let lost = cx.rng.below(4) as usize;
            let pipe = self.open.get_mut(&id).expect("found above").pipe(to_head);
            pipe.queue.truncate(pipe.queue.len().saturating_sub(lost));
            self.transmit(id, to_head, end, cx);
        }
    }

    pub fn break_links_of(&mut self, endpoint: u64, cx: &mut Context) {
        let is_own = |link: &Link| [&link.to_head, &link.to_forwarder].map(|pipe| pipe.endpoint);
        let links = self.open.iter().filter(|(_, link)| is_own(link).contains(&endpoint));
        let links: Vec<u64> = links.map(|(id, _)| *id).collect();
        links.into_iter().for_each(|link| self.break_link(link, cx));
    }

    /// Returns a random open link, and the endpoint of its head.
    pub fn random_link(&self, cx: &mut Context) -> Option<(u64, u64)> {
        let open = self.open.iter().filter(|(_, link)| !link.is_broken);
        let open: Vec<(u64, u64)> = open.map(|(id, link)| (*id, link.to_head.endpoint)).collect();
        cx.rng.pick(&open).copied()
    }

    /// Holds back the head's messages to a forwarder until this time.
    pub fn stall_answers_to(&mut self, endpoint: u64, until_us: u64, cx: &Context) {
        let link = cx.endpoints.get(&endpoint).and_then(|one| self.open.get_mut(&one.outbound?));
        link.into_iter().for_each(|link| link.to_forwarder.stalled_until_us = until_us);
    }

    /// Holds back the head's messages on a link for `for_us`, and often the forwarder's resent
    /// requests too.
    pub fn stall_answers(&mut self, link: u64, for_us: u64, cx: &mut Context) {
        let until_us = cx.now_us + for_us;
        let delays_resending = cx.rng.percent(60);
        let pipe = self.open.get_mut(&link).expect("the link is open").pipe(false);
        pipe.stalled_until_us = until_us;
        let forwarder = pipe.endpoint;
        if delays_resending && let Some(endpoint) = cx.endpoints.get_mut(&forwarder) {
            endpoint.stalled_until_us = until_us;
        }
    }
}

pub fn schedule_shared(peer: u64, delay_us: u64, task: SharedTask, cx: &mut Context) {
    cx.schedule_service_event(peer, delay_us, ServiceEvent::Shared(task));
}
