//! The connections between forwarders and heads. Like TCP, a link delivers in order and retransmits
//! while the network is blocked, until it breaks. What was in flight then is lost, or arrives late.

use std::collections::VecDeque;

use shoal_engine::shared::{FromHead, SharedEvent, ToHead};

use super::SharedTask;
use crate::cluster::SimCluster;
use crate::cluster::services::id_of;

/// Interval between two retransmissions over a blocked link.
const RESEND_US: u64 = 25_000;
/// A link whose oldest message has waited this long for the network breaks.
const TIMEOUT_US: u64 = 1_500_000;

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

pub(super) struct Link {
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

impl SimCluster {
    pub(super) fn connect(&mut self, id: u64, to: u64, attempt: u64) {
        let Some((peer, volume)) = self.endpoint(id).map(|one| (one.peer, one.volume)) else {
            return;
        };
        let is_reachable = self.net.is_connected(peer, to)
            && self.remaining_pause_us(to).is_none()
            && self.handshake_succeeds(peer, to);
        let target = self.endpoints_where(|one| (one.peer, one.volume) == (to, volume));
        if !is_reachable {
            return self.shared_event(id, SharedEvent::Disconnected { attempt });
        }
        let Some(&target) = target.first() else {
            return self.shared_event(id, SharedEvent::Disconnected { attempt });
        };
        // The dials of one forwarder may finish in any order.
        let current = self.endpoint(id).and_then(|one| one.outbound);
        if current
            .and_then(|link| self.shared().links.get(&link))
            .is_some_and(|l| l.attempt > attempt)
        {
            return;
        }
        let shared = self.shared();
        let stalled_until_us = shared.endpoints[&id].stalled_until_us;
        shared.next_link += 1;
        let link = shared.next_link;
        let to_head = Pipe { endpoint: target, peer: to, stalled_until_us, ..Pipe::default() };
        let to_forwarder = Pipe { endpoint: id, peer, ..Pipe::default() };
        shared.links.insert(link, Link { attempt, to_head, to_forwarder, is_broken: false });
        self.endpoint_mut(id).expect("found above").outbound = Some(link);
        self.shared_event(id, SharedEvent::Connected { attempt });
    }

    pub(super) fn send_to_head(&mut self, id: u64, message: ToHead) {
        let Some(endpoint) = self.endpoint(id) else { return };
        let peer = id_of(endpoint.peer);
        let link = endpoint.outbound.expect("it has connected");
        if self.shared().links.get(&link).is_some_and(|one| !one.is_broken) {
            self.transmit(link, true, SharedEvent::ToHead { link, peer, message });
        }
    }

    pub(super) fn send_to_forwarder(&mut self, link: u64, message: FromHead) {
        let open = self.shared().links.get(&link).filter(|one| !one.is_broken);
        if let Some(attempt) = open.map(|one| one.attempt) {
            self.transmit(link, false, SharedEvent::FromHead { attempt, message });
        }
    }

    fn transmit(&mut self, link: u64, to_head: bool, event: SharedEvent) {
        let now_us = self.now_us;
        let delay = self.delay();
        let pipe = self.shared().links.get_mut(&link).expect("the link exists").pipe(to_head);
        pipe.queue.push_back((now_us, event));
        let peer = pipe.peer;
        self.schedule_shared(peer, delay, SharedTask::Deliver { link, to_head });
    }

    pub(super) fn deliver(&mut self, id: u64, to_head: bool) {
        let now_us = self.now_us;
        let Some(link) = self.shared().links.get_mut(&id) else { return };
        let from = link.pipe(!to_head).peer;
        let is_broken = link.is_broken;
        let Pipe { endpoint, peer, stalled_until_us, ref queue } = *link.pipe(to_head);
        let Some(&(sent_us, _)) = queue.front() else { return };
        let is_blocked = !is_broken && !self.net.carries(from, peer);
        if is_blocked && sent_us + TIMEOUT_US < now_us {
            self.break_link(id);
        }
        if is_blocked || now_us < stalled_until_us {
            let wait = stalled_until_us.saturating_sub(now_us).max(RESEND_US);
            return self.schedule_shared(peer, wait, SharedTask::Deliver { link: id, to_head });
        }
        let link = self.shared().links.get_mut(&id).expect("found above");
        let (_, event) = link.pipe(to_head).queue.pop_front().expect("checked above");
        if is_broken && link.to_head.queue.is_empty() && link.to_forwarder.queue.is_empty() {
            self.shared().links.remove(&id);
        }
        self.shared_event(endpoint, event);
    }

    pub(super) fn hang_up(&mut self, id: u64) {
        if let Some(link) = self.endpoint_mut(id).and_then(|endpoint| endpoint.outbound.take()) {
            self.break_link(link);
        }
    }

    /// Loses the newest messages in each direction. Each end learns of the break after the others.
    pub(super) fn break_link(&mut self, id: u64) {
        let Some(link) = self.shared().links.get_mut(&id).filter(|link| !link.is_broken) else {
            return;
        };
        link.is_broken = true;
        let attempt = link.attempt;
        let ends = [SharedEvent::LinkClosed { link: id }, SharedEvent::Disconnected { attempt }];
        for (to_head, end) in [true, false].into_iter().zip(ends) {
            let lost = self.rng.below(4) as usize;
            let pipe = self.shared().links.get_mut(&id).expect("found above").pipe(to_head);
            pipe.queue.truncate(pipe.queue.len().saturating_sub(lost));
            self.transmit(id, to_head, end);
        }
    }

    pub(super) fn break_links_of(&mut self, endpoint: u64) {
        let is_own = |link: &Link| [&link.to_head, &link.to_forwarder].map(|pipe| pipe.endpoint);
        let links = self.shared().links.iter().filter(|(_, link)| is_own(link).contains(&endpoint));
        let links: Vec<u64> = links.map(|(id, _)| *id).collect();
        links.into_iter().for_each(|link| self.break_link(link));
    }

    /// Returns a random open link, and the endpoint of its head.
    pub(super) fn random_link(&mut self) -> Option<(u64, u64)> {
        let open = self.shared().links.iter().filter(|(_, link)| !link.is_broken);
        let open: Vec<(u64, u64)> = open.map(|(id, link)| (*id, link.to_head.endpoint)).collect();
        self.rng.pick(&open).copied()
    }

    /// Holds back the head's messages on a link for `for_us`, and often the forwarder's resent
    /// requests too.
    pub(super) fn stall_answers(&mut self, link: u64, for_us: u64) {
        let until_us = self.now_us + for_us;
        let delays_resending = self.rng.percent(60);
        let pipe = self.shared().links.get_mut(&link).expect("the link is open").pipe(false);
        pipe.stalled_until_us = until_us;
        let forwarder = pipe.endpoint;
        if delays_resending && let Some(endpoint) = self.endpoint_mut(forwarder) {
            endpoint.stalled_until_us = until_us;
        }
    }
}
