//! Decides which process may speak for each peer, so that a clone of a running peer cannot displace
//! it (`docs/internals/protocol.md`, rule 35). Every peer has one [`ProcessGate`], which it consults
//! for each incoming connection. A process is identified by the nonce in its hello.

use std::collections::BTreeMap;

use shoal_types::{PeerId, mutant};

/// An unreachable process is replaced once it has been silent for this many lease durations. Any
/// lease that this peer granted to it has expired by then.
const SILENT_LEASES: u64 = 2;

/// The decision on a process that presents the identity of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The process speaks for the peer from now on.
    Accepted,
    /// The previous process may still be running. The new one must try again.
    Deferred,
    /// Another process is running at the peer's registered address. The new one must stop.
    Duplicate,
}

/// The process that currently speaks for each peer, as far as the local peer knows.
#[derive(Clone, Debug, Default)]
pub struct ProcessGate {
    current: BTreeMap<PeerId, Current>,
}

#[derive(Clone, Copy, Debug)]
struct Current {
    nonce: u64,
    contact_ms: u64,
}

impl ProcessGate {
    /// Returns whether the process has been accepted and not replaced since.
    pub fn is_current(&self, peer: PeerId, nonce: u64) -> bool {
        self.current.get(&peer).is_some_and(|current| current.nonce == nonce)
    }

    /// Records a message of a process. Returns `false` if that process has been replaced, in which
    /// case the caller must drop the message and close its connection.
    pub fn record_contact(&mut self, peer: PeerId, nonce: u64, now_ms: u64) -> bool {
        let current = self.current.get_mut(&peer).filter(|current| current.nonce == nonce);
        current.map(|current| current.contact_ms = now_ms).is_some()
    }

    /// Accepts the process that answered a dial of the peer's registered address.
    pub fn record_answer(&mut self, peer: PeerId, nonce: u64, now_ms: u64) {
        self.current.insert(peer, Current { nonce, contact_ms: now_ms });
    }

    /// Lets the next process of `peer` in at once. This is only for a restricted client, which runs no head
    /// and is never dialled, once its connection has closed.
    pub fn forget(&mut self, peer: PeerId) {
        self.current.remove(&peer);
    }

    /// Decides on a process that is not current.
    ///
    /// The caller first dials the peer's registered addresses, after the process has connected.
    /// `answer` is the process that answered there, if any. `lease_ms` is the duration of the leases
    /// that the local peer grants as the leader.
    pub fn admit(
        &mut self,
        peer: PeerId,
        nonce: u64,
        answer: Option<u64>,
        now_ms: u64,
        lease_ms: u64,
    ) -> Admission {
        mutant!(CloneAccepted => let answer = answer.map(|_| nonce));
        let is_recent = |other: &Current| {
            other.nonce != nonce && now_ms < other.contact_ms + SILENT_LEASES * lease_ms
        };
        let may_be_running = self.current.get(&peer).is_some_and(is_recent);
        mutant!(SilenceNotAwaited => let may_be_running = false);
        match answer {
            Some(running) if running != nonce => Admission::Duplicate,
            // Only an answer proves a duplicate. The peer may have restarted at another address.
            None if may_be_running => Admission::Deferred,
            Some(_) | None => {
                self.record_answer(peer, nonce, now_ms);
                Admission::Accepted
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = PeerId(3);

    #[test]
    fn the_process_at_the_registered_address_is_the_peer() {
        let mut gate = ProcessGate::default();
        assert_eq!(gate.admit(PEER, 9, Some(1), 0, 100), Admission::Duplicate);
        assert_eq!(gate.admit(PEER, 1, Some(1), 0, 100), Admission::Accepted);
        assert_eq!(gate.admit(PEER, 9, Some(1), 5_000, 100), Admission::Duplicate);
        assert!(gate.record_contact(PEER, 1, 5_000) && !gate.is_current(PEER, 9));
        assert_eq!(gate.admit(PEER, 2, Some(2), 5_001, 100), Admission::Accepted, "a restart");
        assert!(!gate.record_contact(PEER, 1, 5_002));
    }

    #[test]
    fn a_process_at_another_address_waits_until_its_predecessor_is_silent() {
        let mut gate = ProcessGate::default();
        assert_eq!(gate.admit(PEER, 1, None, 0, 100), Admission::Accepted);
        assert!(gate.record_contact(PEER, 1, 1_000));
        assert_eq!(gate.admit(PEER, 2, None, 1_199, 100), Admission::Deferred);
        assert_eq!(gate.admit(PEER, 2, None, 1_200, 100), Admission::Accepted);
        assert!(!gate.is_current(PEER, 1));
    }
}
