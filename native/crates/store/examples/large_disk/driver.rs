//! Drives a store on a medium the way a store thread would, and builds the ops of one volume.

use bytes::Bytes;
use shoal_store::{Format, FormatParams, Output, Params, RecoveredStore, Recovery, Store};
use shoal_types::checksum::block_crc;
use shoal_types::message::{Body, Encoding};
use shoal_types::rng::SeededRng;
use shoal_types::split::PgMapping;
use shoal_types::{
    LayerId, PgEpoch, PgId, PolicyId, StoreError, StoreOp, StoreReply, Version, VolumeId,
};

use crate::media::{Medium, ZEROS};

const BLOCKS_PER_EXTENT: u64 = 1024;
pub const VOLUME: VolumeId = VolumeId(1);
pub const MAPPING: PgMapping = PgMapping {
    policy: PolicyId(1),
    pg_count: 128,
    splits: 0,
    extent_len: BLOCKS_PER_EXTENT as u32,
};
const SECOND_US: u64 = 1_000_000;

/// Runs a `Format`, a `Recovery` or an `Opening` to its result.
macro_rules! run_task {
    ($task:expr, $medium:expr) => {{
        let mut task = $task;
        loop {
            while let Some(io) = task.poll() {
                $medium.submit(io);
            }
            if let Some(result) = task.take() {
                break result.expect("the medium holds an intact store");
            }
            for (id, data) in $medium.wait($medium.now_us() + SECOND_US) {
                task.on_io(id, Ok(data));
            }
        }
    }};
}

pub fn format(medium: &mut impl Medium, params: FormatParams) {
    run_task!(Format::new(params).expect("the size is supported"), medium)
}

pub fn recover(medium: &mut impl Medium, params: Params) -> RecoveredStore {
    run_task!(Recovery::new(params), medium).0
}

/// An open store with its medium.
pub struct Driver<M> {
    pub medium: M,
    pub store: Box<Store>,
    pub mapping: PgMapping,
    /// The layer and the PG epoch of the writes.
    pub layer: LayerId,
    pub stamp: PgEpoch,
    /// The number of ops that were rejected for lack of space.
    pub refused: u64,
    /// The reply of the last op that has succeeded.
    pub last_reply: StoreReply,
    /// The processor time of each call of the store, in microseconds, if that is measured.
    pub steps_us: Option<Vec<u32>>,
    pub random: SeededRng,
    seq: u64,
}

impl<M: Medium> Driver<M> {
    pub fn open(mut medium: M, params: Params) -> Self {
        let store = run_task!(recover(&mut medium, params).begin(), medium);
        // Start far above any sequence number of an earlier run.
        let seq = store.newest_version(VOLUME, PgId::new(1, 0)).seq.0 + (1 << 32);
        let layer = LayerId(1);
        let stamp = PgEpoch(2);
        let random = SeededRng::new(seq);
        Self {
            medium,
            store,
            mapping: MAPPING,
            layer,
            stamp,
            refused: 0,
            last_reply: StoreReply::Done,
            steps_us: None,
            random,
            seq,
        }
    }

    pub fn now_us(&self) -> u64 {
        self.medium.now_us()
    }

    pub fn pg_of(&self, block: u64) -> PgId {
        self.mapping.pg_of(VOLUME, block)
    }

    fn call<T>(&mut self, step: impl FnOnce(&mut Store) -> T) -> T {
        let Some(steps_us) = &mut self.steps_us else { return step(&mut self.store) };
        let before_us = thread_cpu_us();
        let result = step(&mut self.store);
        steps_us.push((thread_cpu_us() - before_us) as u32);
        result
    }

    pub fn submit(&mut self, token: u64, op: StoreOp) {
        self.call(|store| store.submit(token, op));
    }

    /// Submits a write of zeros to one block.
    pub fn write(&mut self, token: u64, block: u64) {
        let crcs = vec![block_crc(self.layer, block, &ZEROS)];
        let data = Bytes::from_static(&ZEROS);
        self.submit_body(token, block, Body::Data { data, crcs, encoding: Encoding::PLAIN });
    }

    /// Submits the volume's next write.
    pub fn submit_body(&mut self, token: u64, block: u64, body: Body) {
        self.seq += 1;
        let write = StoreOp::Write {
            volume: VOLUME,
            pg: self.pg_of(block),
            layer: self.layer,
            block,
            version: Version::new(1, self.seq),
            stamp: self.stamp,
            watermark: Some(Version::new(1, self.seq - 1)),
            body,
            origin: Default::default(),
        };
        self.submit(token, write);
    }

    pub fn read(&self, block: u64, blocks: u32) -> StoreOp {
        StoreOp::Read { pg: self.pg_of(block), layer: self.layer, block, blocks }
    }

    /// Polls the store, and then waits for the medium at most until `until_us` unless there is more
    /// to do. Returns the tokens of the ops that have completed.
    pub fn step(&mut self, mut until_us: u64) -> Vec<u64> {
        let mut finished = Vec::new();
        while let Some(output) = self.call(Store::poll) {
            match output {
                Output::Io(io) => self.medium.submit(io),
                Output::Done { token, result } => {
                    match result {
                        Ok(reply) => self.last_reply = reply,
                        Err(StoreError::NoSpace) => self.refused += 1,
                        Err(error) => panic!("{error:?}"),
                    }
                    finished.push(token);
                    until_us = 0;
                }
                Output::More => {
                    until_us = 0;
                    break;
                }
            }
        }
        let due_us = self.store.next_deadline().map_or(u64::MAX, |ms| ms * 1000);
        let completions = self.medium.wait(until_us.min(due_us));
        self.store.tick(self.medium.now_us() / 1000);
        for (id, data) in completions {
            self.call(|store| store.on_io(id, Ok(data)));
        }
        finished
    }

    /// Runs until `count` ops have completed.
    pub fn finish(&mut self, mut count: usize) {
        while count > 0 {
            count -= self.step(self.now_us() + SECOND_US).len();
        }
    }

    /// Runs until the requested background work has started and finished.
    pub fn settle(&mut self) {
        loop {
            self.step(0);
            if self.store.is_idle() {
                return;
            }
            self.step(self.now_us() + 100);
        }
    }

    /// Runs ops one at a time, and then the background work. Returns the time in seconds.
    pub fn run(&mut self, ops: impl IntoIterator<Item = StoreOp>) -> f64 {
        let started_us = self.now_us();
        for op in ops {
            self.submit(0, op);
            self.finish(1);
        }
        self.settle();
        (self.now_us() - started_us) as f64 / 1e6
    }

    pub fn fold(&mut self) {
        self.settle();
        self.store.fold();
        self.settle();
    }
}

/// Returns the user and system time of this thread.
pub fn thread_cpu_us() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: a plain system call that fills `time`.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}
