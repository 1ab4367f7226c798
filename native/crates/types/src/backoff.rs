//! Exponential backoff. It only computes delays: each user counts its own failures, and decides when
//! they are forgotten.

/// A delay that doubles with each retry, up to a limit. The user chooses the unit of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The delay before the first retry.
    pub first: u64,
    /// The longest delay.
    pub max: u64,
}

impl Backoff {
    /// Returns the delay that follows `retries` earlier ones. It never overflows.
    pub fn delay(self, retries: u32) -> u64 {
        self.first.saturating_mul(1 << retries.min(63)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_limit() {
        let delays = [0, 1, 6, 7, 62, u32::MAX].map(|n| Backoff { first: 4, max: 300 }.delay(n));
        assert_eq!(delays, [4, 8, 256, 300, 300, 300]);
    }
}
