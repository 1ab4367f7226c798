//! Selects the seeds of the randomized tests.

/// Returns the range in `SHOAL_SEEDS=A..B`, which is meant for long runs, or else `0..default`.
pub fn seeds(default: u64) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("SHOAL_SEEDS") else { return 0..default };
    let bounds = text.split_once("..").map(|(from, to)| (from.parse(), to.parse()));
    match bounds {
        Some((Ok(from), Ok(to))) if from < to => from..to,
        _ => panic!("SHOAL_SEEDS={text}: expected A..B"),
    }
}
