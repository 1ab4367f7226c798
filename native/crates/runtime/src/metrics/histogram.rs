//! A lock-free latency histogram for Prometheus. One thread records; any thread may render it.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Exposition;

/// The upper bound of the first bucket. Each further bound is twice the previous one.
const FIRST_BOUND_US: u64 = 16;
/// The number of finite buckets: 16 us, 32 us, … 16.8 s.
const BUCKETS: usize = 21;

/// Latency counts in power-of-two buckets.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The count per bucket. The last bucket is `+Inf`.
    buckets: [AtomicU64; BUCKETS + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Adds one observation.
    pub fn record(&self, microseconds: u64) {
        let bucket = bucket_of(microseconds);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(microseconds, Ordering::Relaxed);
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Writes the cumulative buckets and the sum, in seconds, and the count. `labels` has the form
    /// `key="value",…`, without braces.
    pub fn render(&self, out: &mut Exposition, name: &'static str, help: &str, labels: &str) {
        let out = out.family(name, help, "histogram");
        let mut total = 0;
        for (index, bucket) in self.buckets.iter().enumerate() {
            total += bucket.load(Ordering::Relaxed);
            let bound = match index {
                BUCKETS => "+Inf".to_owned(),
                _ => format!("{}", (FIRST_BOUND_US << index) as f64 / 1e6),
            };
            let _ = writeln!(out, "{name}_bucket{{{labels},le=\"{bound}\"}} {total}");
        }
        let sum = self.sum_us.load(Ordering::Relaxed) as f64 / 1e6;
        let _ = writeln!(out, "{name}_sum{{{labels}}} {sum}");
        let _ = writeln!(out, "{name}_count{{{labels}}} {total}");
    }
}

/// Returns the index of the first bucket whose bound is at least `microseconds`.
fn bucket_of(microseconds: u64) -> usize {
    let wide = microseconds.saturating_sub(1) / FIRST_BOUND_US;
    let index = (u64::BITS - wide.leading_zeros()) as usize;
    index.min(BUCKETS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_falls_into_the_narrowest_bucket_that_holds_it() {
        for (value, bucket) in [(0, 0), (1, 0), (16, 0), (17, 1), (32, 1), (33, 2), (1 << 24, 20)] {
            assert_eq!(bucket_of(value), bucket, "{value}");
        }
        assert_eq!(bucket_of(FIRST_BOUND_US << 20), 20);
        assert_eq!(bucket_of((FIRST_BOUND_US << 20) + 1), BUCKETS);
        assert_eq!(bucket_of(u64::MAX), BUCKETS);
    }

    #[test]
    fn the_text_is_cumulative() {
        let histogram = Histogram::default();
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
    }
}
