//! A simulated peer: its process, monotonic clock and lease. This module crashes and restarts
//! peers, and exchanges their messages with the oracle.

use shoal_engine::head::HeadEvent;
use shoal_engine::lease::Holder;
use shoal_types::rng::SeededRng;
use shoal_types::{PgView, mutant};

use super::SimCluster;
use super::event::{Event, ToCluster, ToPeer};
use super::members::DiskState;

#[derive(Debug)]
pub struct Peer {
    pub alive: bool,
    /// Incremented at each start of the process.
    pub boot_id: u64,
    pub paused_until_us: u64,
    pub clock: Clock,
    pub lease: Holder,
}

/// A peer's monotonic clock.
#[derive(Debug)]
pub struct Clock {
    /// Speed in thousandths of real time. With lease reads it stays within the lease's drift bound.
    rate: u64,
    /// The real time and the local time of the last jump or stop.
    since_us: (u64, u64),
    stopped_until_us: u64,
}

impl Clock {
    fn new(rng: &mut SeededRng, confirmed_reads: bool) -> Self {
        let rate = if confirmed_reads { rng.range(700, 1400) } else { rng.range(955, 1046) };
        Self { rate, since_us: (0, 0), stopped_until_us: 0 }
    }

    pub fn local_us(&self, now_us: u64) -> u64 {
        let running = now_us.saturating_sub(self.stopped_until_us.max(self.since_us.0));
        self.since_us.1 + running * self.rate / 1000
    }

    /// Returns the real time until the clock reaches `local_us`, assuming no further jump or stop.
    pub fn wait_us(&self, now_us: u64, local_us: u64) -> u64 {
        let left = local_us.saturating_sub(self.local_us(now_us)) * 1000 / self.rate;
        self.stopped_until_us.saturating_sub(now_us) + left + 1
    }

    /// Moves the clock forward. A monotonic clock never goes back.
    pub fn jump(&mut self, now_us: u64, by_us: u64) {
        self.since_us = (now_us, self.local_us(now_us) + by_us);
    }

    pub fn stop(&mut self, now_us: u64, for_us: u64) {
        self.since_us = (now_us, self.local_us(now_us));
        self.stopped_until_us = now_us + for_us;
    }
}

impl Peer {
    pub fn new(rng: &mut SeededRng, confirmed_reads: bool) -> Self {
        let clock = Clock::new(rng, confirmed_reads);
        Self { alive: true, boot_id: 1, paused_until_us: 0, clock, lease: Holder::new() }
    }
}

impl SimCluster {
    /// Returns the remaining time of the peer's pause in microseconds, or `None` if it is not
    /// paused.
    pub fn remaining_pause_us(&self, peer: u64) -> Option<u64> {
        let until = self.peers[peer as usize].paused_until_us;
        (until >= self.now_us && until > 0).then(|| until - self.now_us + 1)
    }

    /// Renews the peer's lease with the oracle, and resends its disk failures and join results.
    pub fn renew(&mut self, peer: u64) {
        let every_us = self.plan.lease_ms * 1000 / 3;
        self.schedule(every_us, Event::Renew { peer });
        let p = &self.peers[peer as usize];
        if !p.alive || self.remaining_pause_us(peer).is_some() {
            return;
        }
        let (sent_ms, boot_id) = (p.clock.local_us(self.now_us) / 1000, p.boot_id);
        self.send_to_cluster(peer, ToCluster::Renew { sent_ms, boot_id });
        for id in self.plan.disks_of(peer) {
            if self.disks[&id].failed {
                self.send_to_cluster(peer, ToCluster::DiskOut { disk: id, for_us: 0 });
            }
            let pending = self.disks[&id].join_messages.values().cloned();
            for message in pending.collect::<Vec<_>>() {
                self.send_to_cluster(peer, message);
            }
        }
    }

    pub fn send_to_cluster(&mut self, peer: u64, message: ToCluster) {
        if self.has_services() {
            return self.submit_to_service(peer, message);
        }
        let delay = self.delay() + self.clog(peer, self.net.voters);
        self.schedule(delay, Event::ToCluster { peer, message });
    }

    pub fn send_to_peer(&mut self, peer: u64, message: ToPeer) {
        let delay = self.delay() + self.clog(self.net.voters, peer);
        let boot_id = self.peers[peer as usize].boot_id;
        self.schedule(delay, Event::ToPeer { peer, boot_id, message });
    }

    pub fn deliver_to_peer(&mut self, peer: u64, boot_id: u64, message: ToPeer) {
        if let Some(wait) = self.remaining_pause_us(peer) {
            return self.defer(wait, Event::ToPeer { peer, boot_id, message });
        }
        let p = &mut self.peers[peer as usize];
        if !p.alive || p.boot_id != boot_id || !self.net.carries(self.net.voters, peer) {
            return;
        }
        match message {
            ToPeer::Leased { sent_ms, heads } => {
                // A lease that is renewed after it expired must not cover a head that was granted
                // to another peer meanwhile.
                self.revoke_older_heads(peer, &heads);
                let p = &mut self.peers[peer as usize];
                mutant!(LeaseFromReply => let sent_ms = p.clock.local_us(self.now_us) / 1000);
                p.lease.record_grant(sent_ms, self.plan.lease_ms);
                let valid_until_us = p.lease.valid_until_ms() * 1000;
                self.send_to_heads(peer, HeadEvent::Lease { valid_until_us });
            }
            ToPeer::View(view) => {
                self.send_view_to_members(peer, &view);
                self.send_to_heads(peer, HeadEvent::View(view));
            }
            ToPeer::RefreshedView { head, view, refresh_id } => {
                self.send_view_to_members(peer, &view);
                self.send_to_heads(peer, HeadEvent::View(view.clone()));
                self.head_event(head, HeadEvent::ViewRefreshed { view, refresh_id });
            }
            ToPeer::Granted { volume, head_epoch, views, used } => {
                self.start_head(peer, volume, head_epoch, views, used);
            }
            ToPeer::Resized { volume, used } => self.resize_heads(peer, volume, used),
            ToPeer::Deleted { volumes, forgotten } => {
                self.on_volumes_deleted(peer, &volumes, &forgotten);
            }
            ToPeer::Revoked { head } => {
                if let Some((volume, head_epoch)) = self.revoke_head(head) {
                    self.send_to_cluster(peer, ToCluster::Released { volume, head_epoch });
                }
            }
        }
    }

    pub fn crash_peer(&mut self, peer: u64) {
        self.peers[peer as usize].alive = false;
        self.peers[peer as usize].lease = Holder::new();
        self.peers[peer as usize].paused_until_us = 0;
        for head in self.heads_on(peer) {
            self.drop_head(head);
        }
        self.endpoints_on(peer).into_iter().for_each(|id| self.drop_endpoint(id));
        self.plan.disks_of(peer).into_iter().for_each(|disk| self.crash_member(disk));
        if self.has_services() {
            self.crash_service(peer);
        }
    }

    pub fn restart_peer(&mut self, peer: u64) {
        if self.is_kept_off(peer) {
            return;
        }
        let has_joined = self.has_joined(peer);
        let p = &mut self.peers[peer as usize];
        if p.alive || !has_joined {
            return;
        }
        p.alive = true;
        p.boot_id += 1;
        self.restore_peer_snapshot(peer);
        if self.has_services() {
            self.start_service(peer);
        }
        self.plan.disks_of(peer).into_iter().for_each(|disk| self.start_member(disk));
    }

    fn send_view_to_members(&mut self, peer: u64, view: &PgView) {
        for disk in self.plan.disks_of(peer) {
            if view.members.contains(&disk) || self.plan.scenario.disks_per_peer == 1 {
                self.member_view(disk, view);
            }
        }
    }

    /// Crashes the peer and schedules its restart, unless it has restarted since `boot_id`.
    pub fn bounce_peer(&mut self, peer: u64, boot_id: u64) {
        let p = &self.peers[peer as usize];
        if p.alive && p.boot_id == boot_id {
            self.crash_peer(peer);
            let down = self.rng.range(1_000, 300_000);
            self.schedule(down, Event::Restart { peer });
        }
    }

    pub fn disk(&mut self, disk: shoal_types::DiskId) -> &mut DiskState {
        self.disks.get_mut(&disk).expect("every peer has its disk")
    }
}
