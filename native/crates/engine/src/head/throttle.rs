//! Holds client requests back to keep a volume within its limits
//! (`docs/internals/fair-sharing.md`).
//!
//! Requests wait here in arrival order, before they have a lock or a version. Only a request that
//! waits for the limit on reads, or for that on writes, lets those of the other kind pass. The head's
//! ticks release them; a tick is shorter than the burst, so no capacity is lost between two.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use super::api::{ClientError, ClientOp, OpTrace};
use super::chain::{ProjectRates, Rate, RateLimits};
use super::context::Env;

/// How much unused allowance an idle volume can always save up for a burst, as the nanoseconds that
/// its rate limit needs to earn it.
const BURST_NS: u64 = 100_000_000;

/// Enforces a volume's IOPS and bandwidth limits, by queueing the requests that exceed them.
#[derive(Clone, Debug, Default)]
pub(super) struct Throttle {
    limits: RateLimits,
    /// Counts all requests against the limits of the volume or its policy.
    own: Meter,
    /// Counts all requests against the limits of the project.
    total: Meter,
    /// The reads, and then the writes.
    directions: [Direction; 2],
    /// The number of requests that have been queued so far.
    arrivals: u64,
}

/// The waiting reads or the waiting writes, with the project's limit on them.
#[derive(Clone, Debug, Default)]
struct Direction {
    meter: Meter,
    waiting: VecDeque<Held>,
}

/// A client request that the volume's rate limits have delayed.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) op_id: u64,
    pub(super) op: ClientOp,
    /// The timing of the request so far. Only `arrived_us` is set.
    pub(super) trace: OpTrace,
    /// Its position among all queued requests.
    arrival: u64,
}

/// The token buckets of one [`Rate`].
#[derive(Clone, Copy, Debug, Default)]
struct Meter {
    rate: Rate,
    burst_ns: u64,
    requests: TokenBucket,
    bytes: TokenBucket,
}

impl Meter {
    /// Changes the limit. The debt under another one is forgiven, so the change applies at once.
    fn set(&mut self, rate: Rate, burst_ms: u64) {
        let burst_ns = burst_ms.saturating_mul(1_000_000).max(BURST_NS);
        if (rate, burst_ns) != (self.rate, self.burst_ns) {
            *self = Self { rate, burst_ns, ..Self::default() };
        }
    }

    fn is_in_debt(&self, now_ns: u64) -> bool {
        self.requests.paid_at_ns.max(self.bytes.paid_at_ns) > now_ns
    }

    fn count(&mut self, op: &ClientOp, now_ns: u64) {
        let saved_since_ns = now_ns.saturating_sub(self.burst_ns);
        self.requests.take(1, self.rate.iops, saved_since_ns);
        self.bytes.take(op.data_bytes(), self.rate.bandwidth, saved_since_ns);
    }
}

/// A token bucket that admits any amount unless it is in debt.
#[derive(Clone, Copy, Debug, Default)]
struct TokenBucket {
    /// The time, in nanoseconds, at which the bucket's rate will have made up for all tokens taken
    /// so far. Until then, the bucket is in debt.
    paid_at_ns: u64,
}

impl TokenBucket {
    fn take(&mut self, amount: u64, rate: Option<NonZeroU64>, saved_since_ns: u64) {
        let Some(rate) = rate else { return };
        let cost_ns = amount.saturating_mul(1_000_000_000).div_ceil(rate.get());
        self.paid_at_ns = self.paid_at_ns.max(saved_since_ns).saturating_add(cost_ns);
    }
}

impl Throttle {
    pub(super) fn new(limits: RateLimits) -> Self {
        let mut throttle = Self::default();
        throttle.set_limits(limits);
        throttle
    }

    /// Changes the limits. Those that stay keep their debt, so a user who may lower the limit of a
    /// volume gains no new burst of its project by that.
    pub(super) fn set_limits(&mut self, limits: RateLimits) {
        let ProjectRates { total, read, write, burst_ms, .. } = limits.project;
        self.limits = limits;
        self.own.set(Rate { iops: limits.iops, bandwidth: limits.bandwidth }, 0);
        self.total.set(total, burst_ms);
        for (direction, rate) in self.directions.iter_mut().zip([read, write]) {
            direction.meter.set(rate, burst_ms);
        }
    }

    /// Returns whether the request must fail, because the volume's project is suspended.
    pub(super) fn forbids(&self, op: &ClientOp) -> bool {
        self.limits.project.is_suspended && (op.is_write() || matches!(op, ClientOp::Read { .. }))
    }

    /// Returns whether every new request passes at once.
    pub(super) fn is_unlimited(&self) -> bool {
        self.limits == RateLimits::default() && !self.has_requests()
    }

    /// Queues a new request of a limited volume. Otherwise it returns the request, for the caller to admit.
    pub(super) fn hold(&mut self, op_id: u64, op: ClientOp, now_us: u64) -> Option<ClientOp> {
        if self.is_unlimited() || matches!(op, ClientOp::Flush) {
            return Some(op);
        }
        let trace = OpTrace { arrived_us: now_us, ..OpTrace::default() };
        let direction = &mut self.directions[usize::from(op.is_write())];
        direction.waiting.push_back(Held { op_id, op, trace, arrival: self.arrivals });
        self.arrivals += 1;
        None
    }

    pub(super) fn len(&self) -> usize {
        self.directions.iter().map(|direction| direction.waiting.len()).sum()
    }

    pub(super) fn oldest_arrived_us(&self) -> Option<u64> {
        let oldest = self.directions.iter().filter_map(|direction| direction.waiting.front());
        oldest.map(|held| held.trace.arrived_us).min()
    }

    pub(super) fn has_requests(&self) -> bool {
        self.len() > 0
    }

    /// Removes and returns the oldest delayed request that the rate limits now allow, and counts it
    /// against those limits.
    pub(super) fn release_due(&mut self, now_us: u64) -> Option<Held> {
        let now_ns = now_us.saturating_mul(1000);
        if self.own.is_in_debt(now_ns) || self.total.is_in_debt(now_ns) {
            return None;
        }
        let allowed = self.directions.iter_mut().filter(|one| !one.meter.is_in_debt(now_ns));
        let direction = with_oldest_request(allowed)?;
        let held = direction.waiting.pop_front()?;
        for meter in [&mut self.own, &mut self.total, &mut direction.meter] {
            meter.count(&held.op, now_ns);
        }
        Some(held)
    }

    /// Removes and returns the oldest delayed request, without counting it against the rate limits.
    pub(super) fn release_free(&mut self) -> Option<Held> {
        with_oldest_request(self.directions.iter_mut())?.waiting.pop_front()
    }

    /// Removes and returns the delayed request with this ID, if there is one, without counting it
    /// against the rate limits.
    pub(super) fn release(&mut self, op_id: u64) -> Option<Held> {
        self.directions.iter_mut().find_map(|Direction { waiting, .. }| {
            let position = waiting.iter().rposition(|held| held.op_id == op_id)?;
            waiting.remove(position)
        })
    }

    pub(super) fn fail_all(&mut self, error: ClientError, env: &mut Env) {
        while let Some(held) = self.release_free() {
            env.refuse(held.op_id, error);
        }
    }
}

fn with_oldest_request<'a>(
    directions: impl Iterator<Item = &'a mut Direction>,
) -> Option<&'a mut Direction> {
    directions
        .filter(|direction| !direction.waiting.is_empty())
        .min_by_key(|direction| direction.waiting[0].arrival)
}
