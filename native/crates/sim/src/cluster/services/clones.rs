//! The fault "peer cloned": a second metadata service starts from a copy of a running peer's
//! directory, at another address. Its connections pass the production `ProcessGate` of each
//! recipient, as do those of ordinary processes (docs/internals/protocol.md, rule 35).
//!
//! A clone that is rightly accepted, because the original is gone, is a peer that was restored from
//! a snapshot. Another fault covers that, so no message of a clone is delivered. Clones thus never
//! affect a correct run. They have their own random stream, and start together with other faults.

use shoal_meta::hex::{Hex, ProcessNonce};
use shoal_meta::local::Admission;
use shoal_meta::service::{Output, SessionState};
use shoal_types::rng::SeededRng;

use super::sim_peer::Service;
use super::{id_of, number_of};
use crate::cluster::SimCluster;
use crate::cluster::event::Event;

/// The probability, in percent, that a clone starts together with another fault.
const CLONE_PERCENT: u64 = 15;
/// The number of ticks of a clone per lease duration, and in its whole life.
const TICKS_PER_LEASE: u64 = 10;
const TICKS_MAX: u64 = 3 * TICKS_PER_LEASE;

/// The state of the fault. One clone runs at a time.
pub struct Clones {
    rng: SeededRng,
    running: Option<PeerClone>,
}

struct PeerClone {
    peer: u64,
    nonce: u64,
    service: Service,
    ticks: u64,
}

impl Clones {
    pub fn new(seed: u64) -> Self {
        Self { rng: SeededRng::new(seed ^ 0x636c_6f6e_6573), running: None }
    }
}

/// Returns the nonce that a process presents in its hello.
fn hello_nonce(process: ProcessNonce) -> u64 {
    u64::from_le_bytes(*process.0.first_chunk().expect("a nonce has 16 bytes"))
}

impl SimCluster {
    /// Sometimes starts a clone of a random running peer.
    pub fn maybe_clone_peer(&mut self) {
        let Clones { rng, running } = &mut self.clones;
        let peer = rng.below(self.plan.peers);
        let seed = rng.next_u64();
        let is_due = running.is_none() && rng.percent(CLONE_PERCENT);
        if !is_due || self.read(peer, |_| ()).is_none() {
            return;
        }
        let process = Hex::from_u128(u128::from(seed) << 64 | u128::from(seed));
        let dir = self.sim_peer(peer).dir.copy();
        let Ok(service) = self.open_service(peer, dir, process, seed) else { return };
        self.note(|| format!("fault: peer {peer} is cloned"));
        *self.counts.faults.entry("peer cloned").or_default() += 1;
        self.clones.running =
            Some(PeerClone { peer, nonce: hello_nonce(process), service, ticks: 0 });
        self.schedule(0, Event::CloneTick);
    }

    pub fn tick_clone(&mut self) {
        let Some(mut clone) = self.clones.running.take() else { return };
        let now = self.now_of(clone.peer);
        clone.ticks += 1;
        if self.healing || clone.ticks > TICKS_MAX || clone.service.tick(now).is_err() {
            return;
        }
        clone.service.announce_incarnation(now);
        for output in clone.service.take_outputs() {
            if let Output::Send { to, .. } = output
                && self.connect_clone(&clone, number_of(to)) == Admission::Duplicate
            {
                return;
            }
        }
        self.clones.running = Some(clone);
        self.schedule(self.plan.lease_ms * 1_000 / TICKS_PER_LEASE, Event::CloneTick);
    }

    /// Lets `to` decide on the clone, and checks that it does not displace a running original.
    fn connect_clone(&mut self, clone: &PeerClone, to: u64) -> Admission {
        let peer = clone.peer;
        if !self.peers[to as usize].alive || self.remaining_pause_us(to).is_some() {
            return Admission::Deferred;
        }
        let answer = self.identify(to, peer);
        let now_ms = self.now_of(to).boot_ms;
        let mut gate = self.process(to).gate.clone();
        let admission = gate.admit(id_of(peer), clone.nonce, answer, now_ms, self.plan.lease_ms);
        self.counts.refused_clones += u64::from(admission == Admission::Duplicate);
        if admission == Admission::Accepted && (answer.is_some() || self.has_lease_from(peer, to)) {
            self.fail(format!("peer {to} accepts a clone of peer {peer}, which is still serving"));
        }
        admission
    }

    /// Returns whether `peer` may serve reads under a lease that `leader` has granted.
    fn has_lease_from(&mut self, peer: u64, leader: u64) -> bool {
        let own_ms = self.now_of(peer).boot_ms;
        let leader_ms = self.now_of(leader).boot_ms;
        let sessions = self.process(leader).service.as_ref().map(|s| s.sessions(leader_ms));
        let session = sessions.and_then(|sessions| sessions.get(&id_of(peer)).copied());
        let relies_on_it = |service: &Service| {
            service.lease_until_ms() > own_ms && service.leader().is_none_or(|l| l == id_of(leader))
        };
        // Clocks may jump and stop in runs with confirmed reads.
        !self.plan.confirmed_reads
            && self.leader() == Some(leader)
            && matches!(session, Some((SessionState::Live, _)))
            && self.process(peer).service.as_ref().is_some_and(relies_on_it)
    }

    /// Returns the process that answers when `from` dials the registered address of `peer`.
    fn identify(&mut self, from: u64, peer: u64) -> Option<u64> {
        let answers = self.peers[peer as usize].alive
            && self.remaining_pause_us(peer).is_none()
            && self.net.is_connected(from, peer)
            && self.handshake_succeeds(from, peer);
        answers.then(|| hello_nonce(self.process(peer).nonce))
    }

    /// Returns whether `peer` accepts a message from the ordinary process of `sender`. A process that
    /// has merely restarted must never be taken for a clone.
    pub fn admits_process(&mut self, peer: u64, sender: u64) -> bool {
        // The message was sent before the crash, over a connection that had been admitted.
        if !self.peers[sender as usize].alive {
            return true;
        }
        let nonce = hello_nonce(self.process(sender).nonce);
        let now_ms = self.now_of(peer).boot_ms;
        if self.process(peer).gate.record_contact(id_of(sender), nonce, now_ms) {
            return true;
        }
        let answer = self.identify(peer, sender);
        let lease_ms = self.plan.lease_ms;
        let admission =
            self.process(peer).gate.admit(id_of(sender), nonce, answer, now_ms, lease_ms);
        if admission == Admission::Duplicate {
            self.fail(format!("peer {peer} takes peer {sender} for a clone"));
        }
        admission == Admission::Accepted
    }
}
