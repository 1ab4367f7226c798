//! Counts what small random requests cost a full disk that has only the default memory per byte.
//!
//! The disk is simulated and its memory is scaled down with it, so the counts hold for a real disk
//! of 1 TiB and do not depend on the machine. Only the processor times do.

use shoal_store::Params;
use shoal_types::rng::SeededRng;
use shoal_types::{Body, LayerId, LayerSet, StoreOp, StoreReply};

use crate::driver::{Driver, VOLUME, thread_cpu_us};
use crate::fixture::{BLOCKS_PER_GIB, PIECE_BLOCKS, budget, build, params, preload, scatter};
use crate::media::{Commands, Model};
use crate::print;

const CHUNK_BLOCKS: u64 = 32;
/// The share of a full disk that holds data, in percent.
const FULL_PERCENT: u64 = 97;
const SNAPSHOTS: u64 = 4;
const WRITE_DEPTH: usize = 32;
/// A prime above any number of chunks, so that multiplying by it permutes them.
const SCATTERING_PRIME: u64 = 2_654_435_761;

/// Where the requests of a load go.
#[derive(Clone, Copy)]
enum Load {
    /// Uniformly to the first of this many equal parts of the volume.
    Part(u64),
    /// To scattered chunks, of which the n-th most popular one gets a share of 1/n (Zipf's law).
    Skewed,
}

impl Load {
    fn next_block(self, blocks: u64, random: &mut SeededRng) -> u64 {
        match self {
            Self::Part(parts) => random.below(blocks / parts),
            Self::Skewed => {
                let chunks = blocks / CHUNK_BLOCKS;
                let rank = (chunks as f64).powf(random.next_u64() as f64 / u64::MAX as f64) as u64;
                rank * SCATTERING_PRIME % chunks * CHUNK_BLOCKS + random.below(CHUNK_BLOCKS)
            }
        }
    }
}

/// A store with one volume, and the name under which its figures are printed.
struct Disk {
    name: &'static str,
    driver: Driver<Model>,
    blocks: u64,
    peak_memory_bytes: u64,
}

/// Prints the figures of a freshly filled disk and of an aged one, each with `gib` of data.
pub fn measure(gib: u64) {
    let blocks = gib * BLOCKS_PER_GIB;
    let memory_bytes = (gib << 30) * 100 / FULL_PERCENT / 2048;
    // The logs take a larger share of a small disk, so the disk has some room to spare.
    let params = Params { budget: budget(memory_bytes), ..params(gib * (5 << 28), None) };
    for name in ["full", "aged"] {
        let driver = match name {
            "full" => build(Model::in_memory(), params, blocks),
            _ => build_aged(params, blocks),
        };
        let mut disk = Disk { name, driver, blocks, peak_memory_bytes: 0 };
        disk.read("quarter", Load::Part(4));
        disk.read("whole", Load::Part(1));
        let index_bytes = disk.driver.store.stats().memory.index_cache;
        print(&format!("{name}_index_cache_mib_per_tib"), index_bytes as f64 / 1024.0 / gib as f64);
        disk.read("skewed", Load::Skewed);
        disk.write("whole", Load::Part(1));
        disk.write("skewed", Load::Skewed);
        disk.write("thousandth", Load::Part(1024));
        assert_eq!(disk.driver.refused, 0, "the disk has room for the writes");
        let share = disk.peak_memory_bytes as f64 / memory_bytes as f64;
        print(&format!("{name}_peak_share_of_budget"), share);
    }
}

/// Fills a volume in random order. It then overwrites one block per chunk on average, discards 2 %
/// of the data, and takes snapshots, after each of which 0.25 % of the blocks change.
fn build_aged(params: Params, blocks: u64) -> Driver<Model> {
    let mut driver = build(Model::in_memory(), params, 0);
    let pieces = blocks / PIECE_BLOCKS;
    preload(&mut driver, (0..pieces).map(|piece| piece * SCATTERING_PRIME % pieces));
    scatter(&mut driver, blocks, |_, written| written >= blocks / CHUNK_BLOCKS);
    for _ in 0..pieces / 50 {
        let block = driver.random.below(pieces) * PIECE_BLOCKS;
        driver.submit_body(0, block, Body::Clear { blocks: PIECE_BLOCKS as u32 });
        driver.finish(1);
    }
    for _ in 0..SNAPSHOTS {
        driver.layer.0 += 1;
        driver.run([StoreOp::OpenLayer { volume: VOLUME, layer: driver.layer }]);
        scatter(&mut driver, blocks, |_, written| written >= blocks / 400);
    }
    driver.fold();
    driver
}

impl Disk {
    fn read(&mut self, name: &str, load: Load) {
        let count = self.blocks / CHUNK_BLOCKS;
        // The first reads fill the caches.
        (0..count).for_each(|_| self.read_one(load));
        let before = self.costs();
        (0..count / 4).for_each(|_| self.read_one(load));
        let (commands, cpu_us) = self.costs_since(before);
        let print = self.printer(format!("{name}_read"), count / 4);
        print("disk_reads", commands.reads);
        print("cpu_us", cpu_us);
        self.sample_memory();
    }

    /// Reads a block from the highest layer that holds it, as a member does.
    fn read_one(&mut self, load: Load) {
        let driver = &mut self.driver;
        let block = load.next_block(self.blocks, &mut driver.random);
        let pg = driver.pg_of(block);
        let mut layer = driver.layer;
        if layer > LayerId(1) {
            let layers = LayerSet::from_ranges(vec![(LayerId(1), layer)]).expect("it is one range");
            driver.submit(0, StoreOp::Resolve { volume: VOLUME, pg, layers, block, blocks: 1 });
            driver.finish(1);
            let StoreReply::Resolved(found) = &driver.last_reply else { panic!("not resolved") };
            layer = found[0].0;
        }
        driver.submit(0, StoreOp::Read { pg, layer, block, blocks: 1 });
        driver.finish(1);
    }

    /// Measures the writes from the end of one checkpoint to that of the next, or else as many as
    /// the volume has chunks.
    fn write(&mut self, name: &str, load: Load) {
        self.driver.store.checkpoint();
        self.write_until_checkpoint(load);
        let before = self.costs();
        let count = self.write_until_checkpoint(load);
        let (commands, cpu_us) = self.costs_since(before);
        let print = self.printer(format!("{name}_write"), count);
        print("disk_reads", commands.reads);
        print("disk_writes", commands.writes);
        print("read_bytes", commands.read_bytes);
        print("written_bytes", commands.written_bytes);
        print("cpu_us", cpu_us);
    }

    /// Returns the number of writes.
    fn write_until_checkpoint(&mut self, load: Load) -> u64 {
        let checkpoints = self.driver.store.stats().checkpoints;
        let mut count = 0;
        while self.driver.store.stats().checkpoints == checkpoints
            && count < self.blocks / CHUNK_BLOCKS
        {
            for _ in 0..WRITE_DEPTH {
                let block = load.next_block(self.blocks, &mut self.driver.random);
                self.driver.write(0, block);
            }
            self.driver.finish(WRITE_DEPTH);
            count += WRITE_DEPTH as u64;
            self.sample_memory();
        }
        count
    }

    fn sample_memory(&mut self) {
        let bytes = self.driver.store.stats().memory.total();
        self.peak_memory_bytes = self.peak_memory_bytes.max(bytes);
    }

    /// Returns the disk commands and the processor time so far, the latter in microseconds.
    fn costs(&self) -> (Commands, u64) {
        (self.driver.medium.commands, thread_cpu_us())
    }

    fn costs_since(&self, (commands, cpu_us): (Commands, u64)) -> (Commands, u64) {
        (self.driver.medium.commands.since(commands), thread_cpu_us() - cpu_us)
    }

    /// Returns a function that prints a total of `count` requests as a figure per request.
    fn printer(&self, load: String, count: u64) -> impl Fn(&str, u64) + use<> {
        let disk = self.name;
        move |what, total| print(&format!("{disk}_{load}_{what}"), total as f64 / count as f64)
    }
}
