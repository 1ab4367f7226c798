//! Latencies of one measurement, of which quantiles are asked for.

/// Steps between a number and its double: a quantile is right to 1.6 %.
const STEPS: u64 = 64;
const BUCKETS: usize = ((u64::BITS - STEPS.ilog2() + 1) as u64 * STEPS) as usize;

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
    pub fn record(&mut self, microseconds: u64) {
        self.counts[bucket_of(microseconds)] += 1;
        self.total += 1;
        self.max_us = self.max_us.max(microseconds);
    }

    pub fn count(&self) -> u64 {
        self.total
    }

    pub fn max_us(&self) -> u64 {
        self.max_us
    }

    /// Microseconds within which this share of them ended; 0 when there are none.
    pub fn within_us(&self, share: f64) -> u64 {
        let wanted = (self.total as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let reached = self.counts.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        reached.map_or(0, |bucket| bound_of(bucket).min(self.max_us))
    }
}

/// Numbers below two times `STEPS` have a bucket each; every further doubling has `STEPS`.
fn bucket_of(microseconds: u64) -> usize {
    let shift = microseconds.max(STEPS).ilog2() - STEPS.ilog2();
    (u64::from(shift) * STEPS + (microseconds >> shift)) as usize
}

/// The largest number of a bucket.
fn bound_of(bucket: usize) -> u64 {
    let shift = (bucket as u64 / STEPS).saturating_sub(1);
    let step = bucket as u64 - shift * STEPS;
    (step << shift) | ((1 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_is_in_a_bucket_that_ends_soon_after_it() {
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
        assert_eq!(latencies.within_us(0.5), 0);
        (1..=1000).for_each(|us| latencies.record(us));
        for (share, exact) in [(0.0, 1), (0.1, 100), (0.5, 500), (0.99, 990), (1.0, 1000)] {
            let found = latencies.within_us(share);
            assert!(found >= exact && found - exact <= exact / STEPS, "{share}: {found}");
        }
        assert_eq!((latencies.count(), latencies.max_us()), (1000, 1000));
    }
}
