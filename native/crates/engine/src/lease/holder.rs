//! The holder's side: until when may it answer reads without asking anybody?

/// Lease of this peer's session, as its holder may use it.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    valid_until_ms: u64,
    /// Since then there was always one.
    since_ms: u64,
}

impl Holder {
    pub fn new() -> Self {
        Self::default()
    }

    /// A grant arrived. `sent_ms` is when the request that it answers was about to be sent.
    /// Grants may arrive late or out of order: the lease never gets shorter by one.
    pub fn record_grant(&mut self, sent_ms: u64, duration_ms: u64) {
        if !self.is_valid(sent_ms) {
            self.since_ms = sent_ms;
        }
        self.valid_until_ms = self.valid_until_ms.max(sent_ms.saturating_add(duration_ms));
    }

    /// Released or refused: over at once.
    pub fn end(&mut self) {
        self.valid_until_ms = 0;
    }

    pub fn valid_until_ms(&self) -> u64 {
        self.valid_until_ms
    }

    pub fn is_valid(&self, now_ms: u64) -> bool {
        now_ms < self.valid_until_ms
    }

    /// Since when this peer has had a lease all the time, where one ran within the last `pause_ms`.
    pub fn held_since_ms(&self, now_ms: u64, pause_ms: u64) -> Option<u64> {
        let is_recent = now_ms < self.valid_until_ms.saturating_add(pause_ms);
        is_recent.then_some(self.since_ms)
    }
}
