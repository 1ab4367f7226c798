//! Measures the time to map an extent to the members of its PG.
//!
//! Run it with `cargo run --release -p shoal-types --example placement_lookup`.

use shoal_types::VolumeId;
use shoal_types::placement_hash::pg_index;

const PGS: u32 = 65_536;
const WIDTH: usize = 3;
const LOOKUPS: u64 = 200_000;
/// The fastest of this many runs is reported, which filters out other load on the machine.
const RUNS: u32 = 500;

#[allow(clippy::disallowed_methods)] // A benchmark needs the real clock.
fn main() {
    let slots: Vec<u16> = (0..PGS * WIDTH as u32).map(|i| (i * 7 % 10_000) as u16).collect();
    let mut best = f64::INFINITY;
    for _ in 0..RUNS {
        let start = std::time::Instant::now();
        let mut sum = 0u64;
        for extent in 0..LOOKUPS {
            let first = pg_index(VolumeId(12_345), extent, PGS) as usize * WIDTH;
            sum += slots[first..first + WIDTH].iter().map(|disk| u64::from(*disk)).sum::<u64>();
        }
        assert!(std::hint::black_box(sum) > 0);
        best = best.min(start.elapsed().as_secs_f64());
    }
    println!("{:.1} ns per lookup", best * 1e9 / LOOKUPS as f64);
}
