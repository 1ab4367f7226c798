//! The test rig: drives a store on a simulated disk and records its ops for comparison with the
//! model.

use std::collections::BTreeMap;

use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgEpoch, StoreError, StoreOp, StoreReply, Version, VolumeId};

use super::disk::{Disk, Image};
use super::model::Model;
use crate::layout::Layout;
use crate::records::root::INDEX_REF_BYTES;
use crate::{
    Budget, DiskCipher, Format, FormatParams, Identity, LogDevice, Output, Params, RecoveredStore,
    Recovery, RecoveryError, RecoveryStats, Store,
};

pub const DISK_BYTES: u64 = 8 << 20;
pub const LOG_BYTES: u64 = (288 + 5) * 4096;
/// Number of disk completions after which a store counts as stuck.
const COMPLETIONS_MAX: u64 = 2_000_000;

pub fn identity() -> Identity {
    Identity {
        cluster_id: [7; 16],
        disk: shoal_types::DiskId(5),
        store_uuid: [9; 16],
        incarnation: 1,
    }
}

pub fn params(image_bytes: u64, start_id: u64) -> Params {
    let budget = Budget {
        dirty_bytes: 1 << 20,
        // The caches hold a few index pages or none, and one page of checksums.
        memory_bytes: if start_id.is_multiple_of(2) { 12_000 } else { 0 },
        background_depth: 4,
        gentle_depth: 4,
        discard_rate: 0,
    };
    let cluster_id = identity().cluster_id;
    Params { cluster_id, disk: None, device_bytes: image_bytes, log_bytes: None, start_id, budget }
}

pub fn formatted(bytes: u64) -> Image {
    reformatted(bytes, 0)
}

pub fn reformatted(bytes: u64, previous_log_position: u64) -> Image {
    format(Image::blank(bytes), previous_log_position)
}

/// Formats a disk, together with its log device if it has one.
pub fn format(image: Image, previous_log_position: u64) -> Image {
    let identity = identity();
    let device_bytes = image.bytes();
    let log = image.log_bytes().map(|bytes| LogDevice { bytes, path: "/dev/log-device".into() });
    let params = FormatParams { identity, device_bytes, previous_log_position, log };
    let mut format = Format::new(params).expect("large enough");
    let mut disk = Disk::new(image);
    let mut rng = SeededRng::new(1);
    loop {
        while let Some(io) = format.poll() {
            disk.issue(io);
        }
        if let Some(outcome) = format.take() {
            outcome.expect("a healthy disk");
            return disk.settle();
        }
        let (id, bytes) = disk.complete_one(&mut rng).expect("a format that is not stuck");
        format.on_io(id, Ok(bytes));
    }
}

/// Recovers and opens a store. `at_step` sees the disk before each completion.
pub fn recover(
    mut disk: Disk,
    rng: &mut SeededRng,
    mut at_step: impl FnMut(&Disk, &mut SeededRng),
) -> (Disk, Result<(Box<Store>, RecoveryStats), RecoveryError>) {
    let (found, stats) = match find(&mut disk, rng, &mut at_step) {
        Ok(found) => found,
        Err(error) => return (disk, Err(error)),
    };
    let mut opening = found.begin();
    loop {
        while let Some(io) = opening.poll() {
            disk.issue(io);
        }
        at_step(&disk, rng);
        if let Some(store) = opening.take() {
            return (disk, store.map(|store| (store, stats)).map_err(RecoveryError::Io));
        }
        let (id, bytes) = disk.complete_one(rng).expect("an opening that is not stuck");
        opening.on_io(id, Ok(bytes));
    }
}

/// Recovers a store without opening it.
pub fn find(
    disk: &mut Disk,
    rng: &mut SeededRng,
    mut at_step: impl FnMut(&Disk, &mut SeededRng),
) -> Result<(RecoveredStore, RecoveryStats), RecoveryError> {
    let params = Params { log_bytes: disk.log_bytes(), ..params(disk.bytes(), rng.next_u64()) };
    let mut recovery = Recovery::new(params);
    loop {
        while let Some(io) = recovery.poll() {
            disk.issue(io);
        }
        if let Some(outcome) = recovery.take() {
            return outcome;
        }
        at_step(disk, rng);
        let (id, bytes) = disk.complete_one(rng).expect("a recovery that is not stuck");
        recovery.on_io(id, Ok(bytes));
    }
}

/// A running store, its last verified state, and the ops submitted since.
pub struct Rig {
    pub disk: Disk,
    pub store: Box<Store>,
    pub base: Model,
    /// The mutations since `base`, each with its result once it has completed.
    pub ops: Vec<(StoreOp, Option<Result<(), StoreError>>)>,
    next_read: u64,
    /// Number of times that the store returned `Output::More`.
    pub yields: u64,
    pub replies: BTreeMap<u64, Result<StoreReply, StoreError>>,
}

/// The first token of reads; lower tokens are indexes into `ops`.
const READS: u64 = 1 << 40;

impl Rig {
    pub fn new(disk: Disk, store: Box<Store>, base: Model) -> Self {
        let replies = BTreeMap::new();
        Self { disk, store, base, ops: Vec::new(), next_read: READS, yields: 0, replies }
    }

    pub fn fresh(rng: &mut SeededRng) -> Self {
        let (disk, store) = recover(Disk::new(formatted(DISK_BYTES)), rng, |_, _| {});
        Self::new(disk, store.expect("a fresh store").0, Model::default())
    }

    /// Returns a store with a log device, which has room for only a few pages.
    pub fn with_log(rng: &mut SeededRng) -> Self {
        let image = format(Image::with_log(DISK_BYTES, LOG_BYTES), 0);
        let (disk, store) = recover(Disk::new(image), rng, |_, _| {});
        Self::new(disk, store.expect("a fresh store").0, Model::default())
    }

    /// Returns a store on an encrypted disk.
    pub fn encrypted(rng: &mut SeededRng) -> Self {
        let key = shoal_keys::Key::new(&std::array::from_fn(|at| at as u8));
        let layout = Layout::choose(DISK_BYTES).ok();
        let cipher = DiskCipher::new(key.cipher(), identity().store_uuid, layout.as_ref());
        let mut blank = Image::blank(DISK_BYTES);
        blank.cipher = Some(cipher.into());
        let (disk, store) = recover(Disk::new(format(blank, 0)), rng, |_, _| {});
        Self::new(disk, store.expect("a fresh store").0, Model::default())
    }

    /// Returns a store with only about `free` cells left, so that freed cells are soon reused.
    pub fn crowded(free: u64, rng: &mut SeededRng) -> Self {
        let mut rig = Self::fresh(rng);
        let volume = VolumeId(3);
        let layer = LayerId(99);
        let pg = shoal_types::PgId::new(9, 9);
        rig.submit(StoreOp::OpenLayer { volume, layer });
        let mut block = 0;
        while rig.store.cx.state.space.free() > free + 40 {
            // Every block in the test has unique content.
            let seeds: Vec<u64> = (0..32).map(|i| (1 << 50) + block + i).collect();
            let body = super::workload::data(layer, block, &seeds);
            let version = Version::new(1, block + 1);
            let stamp = PgEpoch(1);
            let watermark = Some(version);
            rig.submit(StoreOp::Write {
                volume,
                pg,
                layer,
                block,
                version,
                stamp,
                watermark,
                body,
                origin: Default::default(),
            });
            block += 32;
            rig.settle(rng);
        }
        rig.store.fold();
        rig.settle(rng);
        rig.base.layers.insert(layer, volume);
        rig.ops.clear();
        rig
    }

    /// Opens empty layers until the root has room for only about `pages` more index pages before it
    /// rejects new blocks.
    pub fn fill_root(&mut self, pages: u64, rng: &mut SeededRng) {
        let mut id = 1 << 20;
        while self.store.stats().root_bytes + pages * INDEX_REF_BYTES
            < self.store.stats().root_bytes_max
        {
            self.submit(StoreOp::OpenLayer { volume: VolumeId(id), layer: LayerId(id) });
            self.settle(rng);
            self.ops.clear();
            id += 1;
        }
    }

    pub fn submit(&mut self, op: StoreOp) {
        self.store.submit(self.ops.len() as u64, op.clone());
        self.ops.push((op, None));
        self.drain();
    }

    /// Has the store pack both volumes of the workload, once their data has not changed for 20 ms.
    /// Now and then it lets that time pass, or asks for a volume at once.
    pub fn pack_at_random(&mut self, rng: &mut SeededRng) {
        self.store.set_compressed([VolumeId(1), VolumeId(2)].into(), 20);
        match rng.below(24) {
            volume @ 1..=2 => self.store.pack_now(VolumeId(volume)),
            3..8 => self.store.tick(self.store.cx.now_ms + 10),
            _ => {}
        }
        self.drain();
        self.check_reservations().unwrap_or_else(|why| panic!("{why}"));
    }

    pub fn outstanding(&self) -> usize {
        self.ops.iter().rev().take_while(|(_, r)| r.is_none()).count()
    }

    /// Polls the store until it has no more output.
    pub fn drain(&mut self) {
        while let Some(output) = self.store.poll() {
            match output {
                Output::Io(io) => self.disk.issue(io),
                Output::Done { token, result } if token >= READS => {
                    self.replies.insert(token, result);
                }
                Output::Done { token, result } => self.record_result(token as usize, result),
                Output::More => self.yields += 1,
            }
        }
    }

    fn record_result(&mut self, op: usize, result: Result<StoreReply, StoreError>) {
        let slot = &mut self.ops[op].1;
        assert!(slot.is_none(), "an op completes once");
        *slot = Some(result.map(|_| ()));
        if slot == &Some(Ok(())) {
            let earlier = self.ops[..op].iter();
            assert!(earlier.clone().all(|(_, r)| r.is_some()), "ops complete in order");
        }
    }

    /// Completes one disk command. If none is in flight, it ends the pause of a paced fold, of a
    /// page read, of packing or of a wipe, or else returns false.
    pub fn step(&mut self, rng: &mut SeededRng) -> bool {
        let Store { background, queue, index_reads, wipes, cx, .. } = &*self.store;
        let pause = background.pacing_deadline(queue, cx).or(index_reads.retry_at());
        let pause = pause.or(background.packer.pause(cx.now_ms)).or(wipes.deadline(cx));
        match (self.disk.complete_one(rng), pause) {
            (Some((id, bytes)), _) => self.store.on_io(id, Ok(bytes)),
            (None, Some(due_ms)) => self.store.tick(due_ms),
            (None, None) => return false,
        }
        self.drain();
        true
    }

    pub fn settle(&mut self, rng: &mut SeededRng) {
        self.drain();
        let mut remaining = COMPLETIONS_MAX;
        while self.step(rng) {
            remaining -= 1;
            assert!(remaining > 0, "the store never becomes idle");
        }
        assert!(self.store.is_idle(), "busy without I/O in flight: {:?}", self.store.stats());
        assert!(self.ops.iter().all(|(_, r)| r.is_some()), "every op completes");
    }

    pub fn submit_read(&mut self, op: StoreOp) -> u64 {
        let token = self.next_read;
        self.next_read += 1;
        self.store.submit(token, op);
        self.drain();
        token
    }

    /// Runs a read or list to completion.
    pub fn read(&mut self, op: StoreOp, rng: &mut SeededRng) -> Result<StoreReply, StoreError> {
        let token = self.submit_read(op);
        while !self.replies.contains_key(&token) {
            assert!(self.step(rng), "the read is stuck");
        }
        self.replies.remove(&token).expect("checked above")
    }

    /// Returns the length of the acknowledged prefix of `ops`, and the number submitted.
    pub fn prefix(&self) -> (usize, usize) {
        let acked = self.ops.iter().rposition(|(_, r)| r == &Some(Ok(())));
        (acked.map_or(0, |i| i + 1), self.ops.len())
    }

    /// Returns the model after the first `count` ops, excluding rejected ones.
    pub fn model_at(&self, count: usize) -> Model {
        let mut model = self.base.clone();
        for (op, result) in &self.ops[..count] {
            if !matches!(result, Some(Err(_))) {
                model.apply(op);
            }
        }
        model
    }
}
