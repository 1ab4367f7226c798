//! A high-resolution, log-linear histogram from which the built-in benchmark computes quantiles.

/// The number of buckets per power of two. Quantiles are accurate to 1.6%.
const STEPS: u64 = 64;
const BUCKETS: usize = ((u64::BITS - STEPS.ilog2() + 1) as u64 * STEPS) as usize;

/// The latency distribution of one benchmark run.
pub struct Latencies {
    counts: Vec<u64>,
    total: u64,
    max_us: u64,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { counts: vec![0; BUCKETS], total: 0, max_us: 0 }
    }
}

impl Latencies {
    /// Adds one observation.
    pub fn record(&mut self, microseconds: u64) {
        self.counts[bucket_of(microseconds)] += 1;
        self.total += 1;
        self.max_us = self.max_us.max(microseconds);
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.total
    }

    /// Returns the exact maximum, or 0 without observations.
    pub fn max_us(&self) -> u64 {
        self.max_us
    }

    /// Returns the quantile `share` (0 to 1), or 0 without observations.
    pub fn quantile_us(&self, share: f64) -> u64 {
        let wanted = (self.total as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let reached = self.counts.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        reached.map_or(0, |bucket| bound_of(bucket).min(self.max_us))
    }
}

/// Values below `2 * STEPS` have a bucket each. Every further power of two has `STEPS` buckets.
fn bucket_of(microseconds: u64) -> usize {
    let shift = microseconds.max(STEPS).ilog2() - STEPS.ilog2();
    (u64::from(shift) * STEPS + (microseconds >> shift)) as usize
}

/// Returns the largest value in a bucket.
fn bound_of(bucket: usize) -> u64 {
    let shift = (bucket as u64 / STEPS).saturating_sub(1);
    let step = bucket as u64 - shift * STEPS;
    (step << shift) | ((1 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_have_a_small_relative_error() {
        for power in 0..64 {
            for number in
                [1 << power, (1 << power) + 1, (1u64 << power).wrapping_mul(2).wrapping_sub(1)]
            {
                let bound = bound_of(bucket_of(number));
                assert!(bound >= number && bound - number <= number / STEPS, "{number}: {bound}");
            }
        }
        assert_eq!((bucket_of(0), bucket_of(u64::MAX)), (0, BUCKETS - 1));
    }

    #[test]
    fn quantiles_are_those_of_a_sorted_list() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile_us(0.5), 0);
        (1..=1000).for_each(|us| latencies.record(us));
        for (share, exact) in [(0.0, 1), (0.1, 100), (0.5, 500), (0.99, 990), (1.0, 1000)] {
            let found = latencies.quantile_us(share);
            assert!(found >= exact && found - exact <= exact / STEPS, "{share}: {found}");
        }
        assert_eq!((latencies.count(), latencies.max_us()), (1000, 1000));
    }
}
