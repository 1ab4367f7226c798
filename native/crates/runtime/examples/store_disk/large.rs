//! Measures a dense, aged store of terabytes in a sparse file. Its blocks are zeros, which the holes
//! of the file supply; only its metadata takes space, about 3 GiB per TiB.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use shoal_store::Budget;
use shoal_types::checksum::block_crc;
use shoal_types::rng::SeededRng;
use shoal_types::{BLOCK_BYTES, Body, LayerId, PgEpoch, PgId, Raise, StoreOp, Version, VolumeId};

use crate::bench::{BLOCKS_PER_EXTENT, Bench, LAYER, PGS, VOLUME, pg_of};
use crate::{PROCESS, cpu_us};

const BLOCKS_PER_GIB: u64 = 1 << 18;
/// The timed writes go to this many blocks, which are written once before, because a write into a
/// hole is slow.
const ALLOCATED_BLOCKS: u64 = 1 << 16;
const WRITES_PER_SECOND: u32 = 5_000;
const DEPTH: u64 = 64;

/// Builds the fixture with `gib` of data, and prints one figure per line.
pub fn measure(path: &Path, gib: u64) -> Result<(), Box<dyn Error>> {
    let blocks = gib * BLOCKS_PER_GIB;
    Bench::format_sparse(path, gib * (9 << 27))?;
    let (mut bench, _) = Bench::open(path, budget(gib))?;
    fill(&mut bench, blocks);
    age(&mut bench, blocks);
    drop(bench);

    let before_us = cpu_us(PROCESS);
    let (mut bench, _) = Bench::open(path, budget(gib))?;
    print("open_cpu_s", (cpu_us(PROCESS) - before_us) as f64 / 1e6);
    let memory = bench.store.stats().memory;
    let fixed = memory.index + memory.crc_overlay + memory.free_map + memory.tables;
    print("fixed_gib_per_tib", fixed as f64 / f64::from(1 << 20) / gib as f64);
    bench.stamp = PgEpoch(2);
    empty_volume(&mut bench);
    reads(&mut bench, blocks);
    checkpoint_under_load(&mut bench);
    drop(bench);
    fill_scattered(path, gib.div_ceil(128))
}

/// Returns what a peer gives such a disk by default.
fn budget(gib: u64) -> Budget {
    let bytes = (gib * (9 << 16)).max(512 << 20);
    let dirty_bytes = (bytes / 4).min(256 << 20);
    let crc_cache_bytes = bytes / 16;
    let index_bytes = bytes - dirty_bytes - crc_cache_bytes;
    Budget { dirty_bytes, crc_cache_bytes, index_bytes, ..Budget::default() }
}

fn print(name: &str, value: f64) {
    println!("{{\"{name}\":{value:.4}}}");
}

fn pgs() -> impl Iterator<Item = PgId> {
    (0..PGS).map(|extent| pg_of(extent * BLOCKS_PER_EXTENT))
}

/// Runs ops one at a time, and then the background work. Returns the time in seconds.
fn run(bench: &mut Bench, ops: impl IntoIterator<Item = StoreOp>) -> f64 {
    let started = Instant::now();
    for op in ops {
        bench.store.submit(0, op);
        bench.run_until(1);
    }
    bench.settle();
    started.elapsed().as_secs_f64()
}

fn fill(bench: &mut Bench, blocks: u64) {
    bench.open_layer();
    let raise = |pg| StoreOp::Raise(Raise { pgs: vec![(pg, PgEpoch(1))], ..Raise::default() });
    run(bench, pgs().map(raise));
    // A CRC is affine, so that of a block follows from those of its extent and of its offset.
    let crc = |block| block_crc(LAYER, block, &[0; BLOCK_BYTES]);
    let by_offset: Vec<u32> = (0..BLOCKS_PER_EXTENT).map(|offset| crc(offset) ^ crc(0)).collect();
    for block in (0..blocks).step_by(BLOCKS_PER_EXTENT as usize) {
        let first = crc(block);
        let crcs: Vec<u32> = by_offset.iter().map(|offset| first ^ offset).collect();
        bench.store.preload((pg_of(block), LAYER, block), (Version::new(1, 1), PgEpoch(1)), &crcs);
        bench.settle();
    }
    bench.store.checkpoint();
    bench.settle();
}

/// Writes zeros to random blocks below `blocks`, without touching the file, until `is_done`.
fn scatter(bench: &mut Bench, blocks: u64, is_done: impl Fn(&Bench) -> bool) {
    bench.omits_data = true;
    while !is_done(bench) {
        for _ in 0..DEPTH {
            let block = bench.next_random() % blocks;
            let op = bench.write(block, 1);
            bench.store.submit(0, op);
        }
        bench.run_until(DEPTH as usize);
    }
    bench.settle();
    bench.store.fold();
    bench.settle();
}

/// Overwrites blocks under a newer epoch until the next checkpoint is near.
fn age(bench: &mut Bench, blocks: u64) {
    bench.stamp = PgEpoch(2);
    let checkpoints = bench.store.stats().checkpoints;
    scatter(bench, blocks, |bench| {
        let stats = bench.store.stats();
        stats.meta_log_used * 100 > stats.meta_log_bytes * 42 || stats.checkpoints > checkpoints
    });
}

/// Runs the store's part of attaching, discarding and deleting a volume without data.
fn empty_volume(bench: &mut Bench) {
    let (volume, layer) = (VolumeId(2), LayerId(2));
    let list = |pg| StoreOp::Unsettled { volume, pg, after: None, limit: 1024 };
    let open = StoreOp::OpenLayer { volume, layer };
    print("attach_s", run(bench, [open].into_iter().chain(pgs().map(list))));
    let extents = |pg| {
        let above = vec![(volume, Version::ZERO)];
        StoreOp::Recent { pg, until: PgEpoch(u32::MAX), above, after: None, limit: 1024 }
    };
    let clear = StoreOp::Write {
        volume,
        pg: pg_of(0),
        layer,
        block: 0,
        version: Version::new(1, 1),
        stamp: bench.stamp,
        watermark: None,
        body: Body::Clear { blocks: 256 },
        origin: Default::default(),
    };
    print("first_discard_s", run(bench, pgs().map(extents).chain([clear])));
    print("deletion_s", run(bench, [StoreOp::DeleteLayer { layer }]));
}

fn reads(bench: &mut Bench, blocks: u64) {
    const COUNT: u64 = 2048;
    let before = bench.store.stats();
    let sequential: Vec<_> =
        (0..COUNT).map(|chunk| bench.read(blocks / 2 + chunk * 32, 32)).collect();
    run(bench, sequential);
    let crc_reads = bench.store.stats().crc_reads - before.crc_reads;
    print("checksum_reads_per_128_kib", crc_reads as f64 / COUNT as f64);

    // The sequence that aged the store would find its blocks in the overlay, and read no page.
    let mut rng = SeededRng::new(2);
    let full = bench.store.budget();
    let index_bytes = before.memory.index + before.index_bytes / 10;
    bench.store.set_budget(Budget { index_bytes, ..full });
    let mut random = |count: u64| {
        let blocks: Vec<u64> = (0..count).map(|_| rng.below(blocks)).collect();
        let ops: Vec<_> = blocks.into_iter().map(|block| bench.read(block, 1)).collect();
        let before = bench.store.stats().index_reads;
        let seconds = run(bench, ops);
        (count as f64 / seconds, (bench.store.stats().index_reads - before) as f64 / count as f64)
    };
    random(before.index_bytes / 4096 / 4);
    let (iops, page_reads) = random(COUNT * 4);
    print("small_cache_read_iops", iops);
    print("small_cache_page_reads_per_read", page_reads);
    bench.store.set_budget(full);
}

/// Writes at a fixed rate until `is_done`, and returns the longest latency in milliseconds.
fn longest_write_ms(bench: &mut Bench, is_done: impl Fn(&Bench, Duration) -> bool) -> f64 {
    let started = Instant::now();
    let due = |number: usize| Duration::from_secs(number as u64) / WRITES_PER_SECOND;
    let (mut sent, mut finished, mut longest) = (0, 0, Duration::ZERO);
    let mut has_ended = false;
    while !has_ended || finished < sent {
        has_ended |= is_done(bench, started.elapsed());
        while !has_ended && due(sent) <= started.elapsed() {
            let block = bench.next_random() % ALLOCATED_BLOCKS;
            let op = bench.write(block, 1);
            bench.store.submit(sent as u64, op);
            sent += 1;
        }
        for number in bench.run_for(due(1)) {
            longest = longest.max(started.elapsed() - due(number));
            finished += 1;
        }
    }
    longest.as_secs_f64() * 1000.0
}

fn checkpoint_under_load(bench: &mut Bench) {
    for first in (0..ALLOCATED_BLOCKS).step_by(8) {
        let op = bench.write(first, 8);
        run(bench, [op]);
    }
    bench.store.fold();
    bench.settle();
    assert!(
        bench.store.newest_version(VOLUME, pg_of(0)) > Version::new(1, 1),
        "writes take effect"
    );
    let (checkpoints, started) = (bench.store.stats().checkpoints, Instant::now());
    bench.store.checkpoint();
    bench.longest_step_us = Some(0);
    let across = longest_write_ms(bench, |bench, _| bench.store.stats().checkpoints > checkpoints);
    let took = started.elapsed();
    print("checkpoint_s", took.as_secs_f64());
    print("longest_step_ms", bench.longest_step_us.take().unwrap_or(0) as f64 / 1000.0);
    print("longest_write_across_checkpoint_ms", across);
    print("longest_write_without_checkpoint_ms", longest_write_ms(bench, |_, time| time > took));
}

/// Fills a store of `gib` with single blocks of a thin volume that is four times as large.
fn fill_scattered(path: &Path, gib: u64) -> Result<(), Box<dyn Error>> {
    Bench::format_sparse(path, gib << 30)?;
    let (mut bench, _) = Bench::open(path, budget(gib))?;
    bench.open_layer();
    scatter(&mut bench, 4 * gib * BLOCKS_PER_GIB, |bench| bench.refused > 0);
    let used = bench.store.stats().blocks_stored as f64 / bench.store.capacity_blocks() as f64;
    print("scattered_use_at_first_enospc", used);
    Ok(())
}
