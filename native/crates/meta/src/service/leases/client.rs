//! The holder's side of the lease protocol: this peer's lease, its outstanding renewals, and the
//! time of the next one.

use std::collections::BTreeMap;

use shoal_engine::lease::Holder;
use shoal_types::{PeerId, invariant, mutant};

use super::read_leases::read_lease_ms;
use crate::service::Now;

/// The number of unanswered renewals for which a grant is still accepted.
const OUTSTANDING_MAX: usize = 16;
/// The number of consecutive redirects that are followed. Two peers may redirect to each other.
const REDIRECTS_MAX: u32 = 3;

/// A lease that the leader has granted, but that this peer may not use until its cluster state has
/// reached `index`.
#[derive(Debug)]
struct Grant {
    index: u64,
    sent_ms: u64,
    duration_ms: u64,
}

/// This peer's session lease.
#[derive(Debug, Default)]
pub struct LeaseClient {
    holder: Holder,
    /// The part of the session in which the heads may read.
    reads: Holder,
    /// Whether the latest renewal asked the leader for an immediate answer, because a head here
    /// depends on the read lease.
    pub(super) is_urgent: bool,
    /// The sender of the latest grant.
    pub(super) granter: Option<PeerId>,
    /// When each unanswered renewal was sent, by sequence number.
    outstanding: BTreeMap<u64, u64>,
    /// The sequence number of the latest renewal.
    sequence: u64,
    /// The recipient of the latest renewal.
    recipient: Option<PeerId>,
    /// The number of redirects since the last grant.
    redirects: u32,
    next_renewal_ms: u64,
    pending_grants: Vec<Grant>,
    /// Whether this process has released its session, after which it never renews.
    is_released: bool,
}

impl LeaseClient {
    /// Returns the time at which the lease expires, or 0 if there is none.
    pub fn valid_until_ms(&self) -> u64 {
        self.holder.valid_until_ms()
    }

    /// Returns the time at which the read lease expires, or 0 if there is none.
    pub fn reads_until_ms(&self) -> u64 {
        mutant!(ReadsUnderSession => return self.valid_until_ms());
        self.reads.valid_until_ms()
    }

    /// Returns how much of a session of `duration_ms` this peer relies on, and must therefore renew
    /// in time.
    pub(super) fn needed_ms(&self, duration_ms: u64) -> u64 {
        if self.is_urgent { read_lease_ms(duration_ms) } else { duration_ms }
    }

    /// Makes the next renewal of the lease start no later than `at_ms`.
    pub(super) fn renew_by(&mut self, at_ms: u64) {
        self.next_renewal_ms = self.next_renewal_ms.min(at_ms);
    }

    /// Returns since when this peer has held its lease (see [`Holder::held_since_ms`]).
    pub fn held_since_ms(&self, now_ms: u64, pause_ms: u64) -> Option<u64> {
        self.holder.held_since_ms(now_ms, pause_ms)
    }

    /// Stops relying on the current lease. Renewals continue.
    pub fn invalidate(&mut self) {
        self.holder.end();
        self.reads.end();
        self.pending_grants.clear();
    }

    /// Ends the lease and all renewals.
    pub fn release(&mut self) {
        self.invalidate();
        self.is_released = true;
    }

    /// Returns the time at which the next renewal is due, or `u64::MAX` after a release.
    pub fn renewal_due_ms(&self) -> u64 {
        if self.is_released { u64::MAX } else { self.next_renewal_ms }
    }

    pub(super) fn recipient(&self) -> Option<PeerId> {
        self.recipient
    }

    /// Returns whether the latest renewal has received neither a grant nor a redirect.
    pub(super) fn is_unanswered(&self) -> bool {
        self.outstanding.contains_key(&self.sequence)
    }

    /// Returns the time at which an unanswered renewal was sent.
    pub(super) fn sent_ms(&self, sequence: u64) -> Option<u64> {
        self.outstanding.get(&sequence).copied()
    }

    /// Registers a renewal to `leader` and returns its sequence number. The lease counts from
    /// `now_ms`, which precedes the sending.
    pub(super) fn begin_renewal(&mut self, leader: PeerId, now_ms: u64, retry_ms: u64) -> u64 {
        invariant!(!self.is_released, "a released session is never renewed");
        self.next_renewal_ms = now_ms + retry_ms;
        self.sequence += 1;
        self.outstanding.insert(self.sequence, now_ms);
        self.recipient = Some(leader);
        while self.outstanding.len() > OUTSTANDING_MAX {
            self.outstanding.pop_first();
        }
        self.sequence
    }

    /// Schedules an immediate renewal after a redirect. Returns `false` instead if there were too
    /// many redirects in a row.
    pub(super) fn follow_redirect(&mut self, now_ms: u64) -> bool {
        self.redirects += 1;
        if self.redirects > REDIRECTS_MAX {
            self.redirects = 0;
            return false;
        }
        self.outstanding.remove(&self.sequence);
        self.next_renewal_ms = now_ms;
        true
    }

    /// Queues a grant until the state reaches `index`. Returns `false` if it matches no outstanding
    /// renewal or the session was released.
    pub(super) fn accept_grant(
        &mut self,
        sequence: u64,
        duration_ms: u64,
        index: u64,
        now: Now,
    ) -> bool {
        let Some(sent_ms) = self.outstanding.remove(&sequence) else { return false };
        if self.is_released {
            return false;
        }
        self.pending_grants.push(Grant { index, sent_ms, duration_ms });
        self.next_renewal_ms = next_renewal_ms(sent_ms, now, self.needed_ms(duration_ms));
        invariant!(
            self.next_renewal_ms - sent_ms <= (duration_ms / 2).max(1),
            "a lease is renewed in its first half, whatever the wall clock shows"
        );
        self.redirects = 0;
        true
    }

    /// Extends the lease by each grant whose log index this peer has now applied. Its cluster state
    /// then shows every head that was reassigned before those grants.
    pub fn activate_grants(&mut self, applied: u64, has_read_leases: bool) {
        mutant!(GrantBeforeState => let applied = u64::MAX);
        for grant in self.pending_grants.extract_if(.., |grant| grant.index <= applied) {
            self.holder.record_grant(grant.sent_ms, grant.duration_ms);
            let read_ms =
                if has_read_leases { read_lease_ms(grant.duration_ms) } else { grant.duration_ms };
            self.reads.record_grant(grant.sent_ms, read_ms);
        }
        invariant!(
            self.reads.valid_until_ms() <= self.holder.valid_until_ms(),
            "a read lease ends no later than its session"
        );
    }
}

/// Returns the time of the renewal that follows the one sent at `sent_ms`.
///
/// Renewals are aligned to the wall clock, so that an idle leader wakes once for many peers.
/// Whatever the clocks show, the interval is at most half a lease, so that a missing reply is
/// noticed long before the lease expires.
fn next_renewal_ms(sent_ms: u64, now: Now, duration_ms: u64) -> u64 {
    let period_ms = (duration_ms * 4 / 10).max(1);
    let sent_wall_ms = now.wall_ms.saturating_sub(now.boot_ms.saturating_sub(sent_ms));
    let left_ms = period_ms - sent_wall_ms % period_ms;
    // A renewal that was slightly early counts for the upcoming period.
    let is_early = left_ms <= period_ms / 10;
    sent_ms + left_ms + if is_early { period_ms } else { 0 }
}
