//! The session lease. Each peer holds one, which covers all of its heads.
//!
//! Times are in milliseconds on each side's own monotonic clock, which must include time spent in
//! suspend (`CLOCK_BOOTTIME`). The holder counts from before it sent the request. The granter
//! counts from after it received the request, and adds the drift bound. The holder therefore stops
//! before the granter lets another head start.
//!
//! Before it grants, the granter must confirm that it is still the leader, in a round that starts
//! after the request arrived. A new leader then has to wait only for the longest possible lease.

mod granter;
mod holder;

pub use granter::Granter;
pub use holder::Holder;

/// The maximum error of a clock's rate, in percent of real time.
pub const DRIFT_PERCENT: u64 = 5;

/// Returns how long the granter must wait before it treats a lease of `duration_ms` as expired.
/// This is the lease on the slowest holder's clock, as measured by the fastest granter's clock.
pub fn granter_wait_ms(duration_ms: u64) -> u64 {
    (duration_ms * (100 + DRIFT_PERCENT)).div_ceil(100 - DRIFT_PERCENT)
}

#[cfg(test)]
mod tests;
