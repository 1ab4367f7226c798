//! The holder's side of the session lease. Each peer owns one [`Holder`], which determines until
//! when its heads may serve reads without a confirmation round (rule 28).

/// The validity period of this peer's session lease, on this peer's clock.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    valid_until_ms: u64,
    /// The peer has held a lease without interruption since this time.
    since_ms: u64,
}

impl Holder {
    /// Creates a holder without a lease.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records a grant. `sent_ms` must have been read before the corresponding request was sent. A
    /// late or reordered grant never shortens the lease.
    pub fn record_grant(&mut self, sent_ms: u64, duration_ms: u64) {
        if !self.is_valid(sent_ms) {
            self.since_ms = sent_ms;
        }
        self.valid_until_ms = self.valid_until_ms.max(sent_ms.saturating_add(duration_ms));
    }

    /// Ends the lease immediately, after it was released or a renewal was refused.
    pub fn end(&mut self) {
        self.valid_until_ms = 0;
    }

    /// Returns the expiry time, or 0 if the lease was never granted or was ended.
    pub fn valid_until_ms(&self) -> u64 {
        self.valid_until_ms
    }

    /// Returns whether the lease is valid at `now_ms`.
    pub fn is_valid(&self, now_ms: u64) -> bool {
        now_ms < self.valid_until_ms
    }

    /// Returns the start of the latest uninterrupted lease period, or `None` if that period ended
    /// `pause_ms` or more ago.
    pub fn held_since_ms(&self, now_ms: u64, pause_ms: u64) -> Option<u64> {
        let is_recent = now_ms < self.valid_until_ms.saturating_add(pause_ms);
        is_recent.then_some(self.since_ms)
    }
}
