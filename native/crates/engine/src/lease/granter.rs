//! The granter's side of the session lease. The leader of the cluster owns one [`Granter`], and
//! uses it to determine when a peer can no longer hold a valid lease.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::PeerId;

use super::granter_wait_ms;

/// Tracks the leases that this leader granted, and how long those of earlier leaders may last.
#[derive(Clone, Debug)]
pub struct Granter {
    duration_ms: u64,
    /// Leases from earlier granters may be valid until this time.
    inherited_until_ms: u64,
    expiry_ms: BTreeMap<PeerId, u64>,
    /// The peers that have released their lease, so that no inherited lease can be valid.
    released: BTreeSet<PeerId>,
}

impl Granter {
    /// Creates a granter of leases that last `duration_ms`. It does not know what earlier granters
    /// issued, so it assumes that every peer holds a full lease from `now_ms`.
    pub fn new(now_ms: u64, duration_ms: u64) -> Self {
        Self {
            duration_ms,
            inherited_until_ms: now_ms.saturating_add(granter_wait_ms(duration_ms)),
            expiry_ms: BTreeMap::new(),
            released: BTreeSet::new(),
        }
    }

    /// Replaces the bound on inherited leases: earlier granters issued them before `since_ms`, for
    /// at most `longest_ms`.
    pub fn inherit(&mut self, since_ms: u64, longest_ms: u64) {
        self.inherited_until_ms = since_ms.saturating_add(granter_wait_ms(longest_ms));
    }

    /// Returns the time from which no lease of an earlier granter can be valid.
    pub fn inherited_until_ms(&self) -> u64 {
        self.inherited_until_ms
    }

    /// Returns the duration of new leases.
    pub fn duration_ms(&self) -> u64 {
        self.duration_ms
    }

    /// Sets the duration of new leases. Existing leases keep their expiry.
    pub fn set_duration(&mut self, duration_ms: u64) {
        self.duration_ms = duration_ms;
    }

    /// Grants or renews a lease. `received_ms` must have been read after the request was received.
    pub fn grant(&mut self, peer: PeerId, received_ms: u64) {
        let expiry = received_ms.saturating_add(granter_wait_ms(self.duration_ms));
        let kept = self.expiry_ms.entry(peer).or_insert(expiry);
        *kept = (*kept).max(expiry);
    }

    /// Records that the peer released its lease. Its heads must have stopped serving reads before
    /// it sent the release.
    pub fn release(&mut self, peer: PeerId) {
        self.expiry_ms.remove(&peer);
        self.released.insert(peer);
    }

    /// Returns whether a lease from this granter may still be valid.
    pub fn is_held(&self, peer: PeerId, now_ms: u64) -> bool {
        self.expiry_ms.get(&peer).is_some_and(|expiry| *expiry > now_ms)
    }

    /// Returns whether no lease of this peer, from any granter, can be valid any more.
    pub fn is_expired(&self, peer: PeerId, now_ms: u64) -> bool {
        self.expires_at_ms(peer) <= now_ms
    }

    /// Returns the expiry of the lease from this granter, or 0 if the peer has none.
    pub fn granted_until_ms(&self, peer: PeerId) -> u64 {
        self.expiry_ms.get(&peer).copied().unwrap_or(0)
    }

    /// Returns the time from which no lease of this peer, from any granter, can be valid.
    pub fn expires_at_ms(&self, peer: PeerId) -> u64 {
        let own = self.expiry_ms.get(&peer).copied();
        let inherited = if self.released.contains(&peer) { 0 } else { self.inherited_until_ms };
        // Both this granter's lease and any inherited one must have expired.
        own.unwrap_or(0).max(inherited)
    }

    /// Removes the expired leases and returns their peers. Each expiry is returned once.
    pub fn expire(&mut self, now_ms: u64) -> Vec<PeerId> {
        let expired: Vec<PeerId> =
            self.expiry_ms.keys().copied().filter(|p| self.is_expired(*p, now_ms)).collect();
        for peer in &expired {
            self.expiry_ms.remove(peer);
        }
        expired
    }
}
