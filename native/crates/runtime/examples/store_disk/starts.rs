//! Measures how long a store with a large index takes to open, with an empty and with a full log.

use std::error::Error;
use std::path::Path;
use std::time::Instant;

use shoal_store::Budget;

use crate::bench::Bench;

const CHUNK_BLOCKS: u64 = shoal_types::geometry::CHUNK_BLOCKS_DEFAULT as u64;
/// One block is written per chunk, which gives the largest index for this amount of data.
const CHUNKS: u64 = 400_000;
const DEPTH: usize = 64;
/// Roughly the number of blocks that this store's log holds before a fold.
const LOG_BLOCKS: u64 = 30_000;

/// Formats `path`, runs both measurements and prints the results.
pub fn measure(path: &Path, budget: Budget) -> Result<(), Box<dyn Error>> {
    Bench::format(path)?;
    let (mut bench, _) = Bench::open(path, budget)?;
    bench.open_layer();
    write(&mut bench, CHUNKS, |bench| bench.seq);
    bench.store.fold();
    bench.settle();
    bench.store.checkpoint();
    bench.settle();
    drop(bench);
    let mut bench = open(path, budget, "large index, empty log")?;
    write(&mut bench, LOG_BLOCKS, Bench::next_random);
    drop(bench);
    open(path, budget, "the same, with a log to replay")?;
    Ok(())
}

/// Writes the first block of `count` chunks, which `pick_chunk` selects.
fn write(bench: &mut Bench, count: u64, mut pick_chunk: impl FnMut(&mut Bench) -> u64) {
    let mut sent = 0;
    let mut out = 0;
    while sent < count || out > 0 {
        while sent < count && out < DEPTH {
            let chunk = pick_chunk(bench) % CHUNKS;
            let op = bench.write(chunk * CHUNK_BLOCKS, 1);
            bench.store.submit(0, op);
            sent += 1;
            out += 1;
        }
        out -= bench.run_once().len();
    }
}

fn open(path: &Path, budget: Budget, name: &str) -> Result<Bench, Box<dyn Error>> {
    let begun = Instant::now();
    let (bench, read) = Bench::open(path, budget)?;
    println!(
        "{{\"start\":\"{name}\",\"ms\":{:.1},\"root_bytes\":{},\"index_pages\":{},\
         \"log_bytes\":{},\"dirty_blocks\":{},\"index_memory_bytes\":{}}}",
        begun.elapsed().as_secs_f64() * 1000.0,
        read.root_bytes,
        read.index_pages,
        read.meta_log_bytes + read.data_log_bytes,
        read.dirty_blocks,
        bench.store.stats().memory.index
    );
    Ok(bench)
}
