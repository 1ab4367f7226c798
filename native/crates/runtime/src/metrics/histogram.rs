//! A lock-free, log-linear latency histogram, in one resolution for Prometheus and another for the
//! built-in benchmark. One thread records; any thread may read it.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use shoal_control::reply::LatencyBucket;

use super::Exposition;

/// The histogram of the metrics, whose bounds are 16 µs, 32 µs, … 16.8 s.
pub type CoarseHistogram = Histogram<16, 1, 22>;
/// A histogram whose quantiles are accurate to 1.6%, up to 71 minutes.
pub type FineHistogram = Histogram<1, 64, { 27 * 64 + 1 }>;

/// Counts latencies in `BUCKETS` buckets, of which the last has no upper bound.
///
/// The first `2 * STEPS` buckets are `UNIT_US` wide, and every further power of two has `STEPS`
/// buckets, as in HdrHistogram. `STEPS` is a power of two. An upper bound belongs to its bucket.
#[derive(Debug)]
pub struct Histogram<const UNIT_US: u64, const STEPS: u64, const BUCKETS: usize> {
    buckets: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl<const UNIT_US: u64, const STEPS: u64, const BUCKETS: usize> Default
    for Histogram<UNIT_US, STEPS, BUCKETS>
{
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum_us: AtomicU64::new(0) }
    }
}

impl<const UNIT_US: u64, const STEPS: u64, const BUCKETS: usize>
    Histogram<UNIT_US, STEPS, BUCKETS>
{
    /// Adds one observation.
    pub fn record(&self, microseconds: u64) {
        self.buckets[Self::bucket_of(microseconds)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(microseconds, Ordering::Relaxed);
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Returns the upper bound of the bucket that holds the quantile `share` (0 to 1). It is 0 without
    /// observations, and `u64::MAX` for the last bucket.
    pub fn quantile_us(&self, share: f64) -> u64 {
        let wanted = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let reached = self.cumulative().find(|(_, total)| *total >= wanted);
        reached.map_or(0, |(bound_us, _)| bound_us.unwrap_or(u64::MAX))
    }

    /// Returns the sum of the observations, in microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us.load(Ordering::Relaxed)
    }

    /// Returns the buckets that are not empty, in ascending order.
    pub fn occupied_buckets(&self) -> Vec<LatencyBucket> {
        let buckets = self.buckets.iter().enumerate().map(|(index, count)| LatencyBucket {
            bound_us: Self::bound_us(index),
            count: count.load(Ordering::Relaxed),
        });
        buckets.filter(|bucket| bucket.count > 0).collect()
    }

    /// Writes the cumulative buckets and the sum, in seconds, and the count. `labels` has the form
    /// `key="value",…`, without braces.
    pub fn render(&self, out: &mut Exposition, name: &'static str, help: &str, labels: &str) {
        let out = out.family(name, help, "histogram");
        let mut count = 0;
        for (bound_us, total) in self.cumulative() {
            let bound = bound_us.map_or("+Inf".to_owned(), |us| (us as f64 / 1e6).to_string());
            let _ = writeln!(out, "{name}_bucket{{{labels},le=\"{bound}\"}} {total}");
            count = total;
        }
        let sum = self.sum_us.load(Ordering::Relaxed) as f64 / 1e6;
        let _ = writeln!(out, "{name}_sum{{{labels}}} {sum}");
        let _ = writeln!(out, "{name}_count{{{labels}}} {count}");
    }

    /// Returns the upper bound of each bucket, with the number of observations up to that bound.
    fn cumulative(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let mut total = 0;
        self.buckets.iter().enumerate().map(move |(index, bucket)| {
            total += bucket.load(Ordering::Relaxed);
            (Self::bound_us(index), total)
        })
    }

    /// Returns the index of the first bucket whose bound is at least `microseconds`.
    fn bucket_of(microseconds: u64) -> usize {
        let units = microseconds.saturating_sub(1) / UNIT_US;
        let shift = units.max(STEPS).ilog2() - STEPS.ilog2();
        let index = u64::from(shift) * STEPS + (units >> shift);
        (index as usize).min(BUCKETS - 1)
    }

    /// Returns the largest value in a bucket, or `None` for the last one.
    fn bound_us(index: usize) -> Option<u64> {
        if index == BUCKETS - 1 {
            return None;
        }
        let shift = (index as u64 / STEPS).saturating_sub(1);
        let step = index as u64 - shift * STEPS;
        Some(((step + 1) << shift) * UNIT_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_falls_into_the_narrowest_bucket_that_holds_it() {
        let last = [(16 << 20, 20), ((16 << 20) + 1, 21), (u64::MAX, 21)];
        for (value, bucket) in
            [(0, 0), (1, 0), (16, 0), (17, 1), (32, 1), (33, 2)].iter().chain(&last)
        {
            assert_eq!(CoarseHistogram::bucket_of(*value), *bucket, "{value}");
        }
        for index in 0..21 {
            assert_eq!(CoarseHistogram::bound_us(index), Some(16 << index));
        }
    }

    #[test]
    fn fine_bounds_have_a_small_relative_error() {
        let bound_of = |us| FineHistogram::bound_us(FineHistogram::bucket_of(us));
        for power in 0..32 {
            for us in [1 << power, (1 << power) + 1, (2 << power) - 1, 2 << power] {
                let bound = bound_of(us).unwrap();
                assert!(bound >= us && bound - us <= us / 64, "{us}: {bound}");
            }
        }
        assert_eq!(bound_of((1 << 32) + 1), None);
    }

    #[test]
    fn quantiles_are_those_of_a_sorted_list() {
        let histogram = FineHistogram::default();
        assert_eq!(histogram.quantile_us(0.5), 0);
        (1..=1000).for_each(|us| histogram.record(us));
        for (share, exact) in [(0.0, 1), (0.1, 100), (0.5, 500), (0.99, 990), (1.0, 1000)] {
            let found = histogram.quantile_us(share);
            assert!(found >= exact && found - exact <= exact / 64, "{share}: {found}");
        }
    }

    #[test]
    fn the_text_is_cumulative() {
        let histogram = CoarseHistogram::default();
        [10, 20, 20, 1_000_000_000].iter().for_each(|us| histogram.record(*us));
        let mut out = Exposition::default();
        histogram.render(&mut out, "x", "Time.", "op=\"read\"");
        let text = out.text();
        assert!(text.starts_with("# HELP x Time.\n# TYPE x histogram\n"), "{text}");
        assert!(text.contains("x_bucket{op=\"read\",le=\"0.000016\"} 1\n"), "{text}");
        assert!(text.contains("x_bucket{op=\"read\",le=\"0.000032\"} 3\n"));
        assert!(text.contains("x_bucket{op=\"read\",le=\"+Inf\"} 4\n"));
        assert!(text.contains("x_sum{op=\"read\"} 1000.00005\n"));
        assert_eq!(histogram.count(), 4);
        let buckets = histogram.occupied_buckets().into_iter().map(|one| (one.bound_us, one.count));
        assert!(buckets.eq([(Some(16), 1), (Some(32), 2), (None, 1)]));
    }
}
