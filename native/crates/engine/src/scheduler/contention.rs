//! Detects whether several volumes are using a resource. Until they do, it is not worth sharing.

/// A volume counts as active for this long after a request.
const ACTIVE_US: u64 = 100_000;

/// The recent users of one resource.
#[derive(Default)]
pub(super) struct Contention {
    /// The flow of the previous request, and when it arrived.
    last: Option<(u64, u64)>,
    until_us: u64,
}

impl Contention {
    pub fn on_request(&mut self, flow: u64, now_us: u64) {
        if let Some((last_flow, last_us)) = self.last.replace((flow, now_us))
            && last_flow != flow
            && now_us < last_us + ACTIVE_US
        {
            self.until_us = now_us + ACTIVE_US;
        }
    }

    /// Returns until when several volumes count as active.
    pub fn until_us(&self) -> u64 {
        self.until_us
    }
}
