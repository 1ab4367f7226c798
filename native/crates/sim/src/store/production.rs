//! The production store on a simulated disk with a volatile write cache. This module executes the
//! store's disk commands against a [`Medium`] and applies the armed faults. A crash keeps, loses or
//! tears (at 512 bytes) each write that is not durable yet.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_engine::member::Recovered;
use shoal_keys::Key;
use shoal_store::{
    Budget, DiskCipher, DiskIo, Format, FormatParams, Identity, IoError, IoKind, LayerState,
    Output, Params, RecoveredStore, Recovery, RecoveryError, Stats, Store,
};
use shoal_types::rng::SeededRng;
use shoal_types::{
    BlockState, DiskId, LayerId, PgEpoch, PgId, Reservation, StoreError, StoreOp, StoreReply,
    Version, VolumeId,
};

use super::image::BlockKey;
use super::medium::{Medium, SECTOR_BYTES};
use super::unreadable::UnreadableBlocks;
use super::{DiskFault, OpenError};
use crate::history::value::value_of;

const CLUSTER: [u8; 16] = [7; 16];
/// Token of the reads that the checkers issue.
const CHECKER: u64 = u64::MAX;
const EIO: IoError = IoError { code: 5 };

/// Rounds of fold and checkpoint after which everything that can be freed is free.
const FOLD_ROUNDS: usize = 3;
/// A store that is still busy after this many rounds of I/O is considered hung.
const DRAIN_ROUNDS_MAX: usize = 20_000;
/// Tolerance of the leak check, in cells, for pages that a restarted store has not written yet.
const LEAK_TOLERANCE_CELLS: u64 = 4;

/// In a run that packs, data is cold after this long.
const COLD_AFTER_MS: u64 = 300;

type Done = (u64, Result<StoreReply, StoreError>);

pub struct ProductionStore {
    pub saved_state: super::SavedCopy,
    device_bytes: u64,
    medium: Medium,
    /// The medium was damaged when the store was last opened.
    was_opened_damaged: bool,
    /// Completed writes that no sync has covered yet: (completion number, offset, data).
    cached: Vec<(u64, u64, Vec<u8>)>,
    /// Commands in flight, each with the number of completions at the time it was issued.
    issued: Vec<(DiskIo, u64)>,
    completions: u64,
    /// The store between `open` and `begin`, while it is read-only.
    found: Option<RecoveredStore>,
    store: Option<Box<Store>>,
    done: VecDeque<Done>,
    now_ms: u64,
    starts: u64,
    formats: u8,
    armed: Vec<DiskFault>,
    unreadable: UnreadableBlocks,
    /// The PGs that had lost an index page when the store last ran.
    damaged: Vec<PgId>,
    /// The highest log position that the store had when it was closed.
    last_position: u64,
    rng: SeededRng,
    /// See [`crate::plan::Plan::pack_percent`].
    pub pack_percent: u64,
    pub may_upgrade: bool,
    /// What the pack job wrote before the store was last closed.
    packed_bytes: u64,
    /// The key of an encrypted disk, and the cipher of its current store.
    key: Option<Key>,
    cipher: Option<DiskCipher>,
}

impl ProductionStore {
    pub fn new(disk: DiskId, device_bytes: u64, is_encrypted: bool) -> Self {
        let mut fresh = Self {
            saved_state: None,
            device_bytes,
            medium: Medium::default(),
            was_opened_damaged: false,
            cached: Vec::new(),
            issued: Vec::new(),
            completions: 0,
            found: None,
            store: None,
            done: VecDeque::new(),
            now_ms: 0,
            starts: 0,
            formats: 0,
            armed: Vec::new(),
            unreadable: UnreadableBlocks::default(),
            damaged: Vec::new(),
            last_position: 0,
            rng: SeededRng::new(disk.0),
            pack_percent: 0,
            may_upgrade: false,
            packed_bytes: 0,
            key: is_encrypted.then(|| Key::new(&std::array::from_fn(|at| at as u8 ^ disk.0 as u8))),
            cipher: None,
        };
        fresh.format(disk, 0);
        fresh
    }

    /// Formats a new store whose log starts beyond `previous_log_position`, the old store's last
    /// known position.
    pub fn format(&mut self, disk: DiskId, previous_log_position: u64) {
        self.replace_medium(Medium::default());
        self.armed.clear();
        self.unreadable = UnreadableBlocks::default();
        self.damaged.clear();
        self.formats += 1;
        // The cipher recognizes superblocks by their UUID, including those of an older image.
        let store_uuid = [if self.key.is_some() { 1 } else { self.formats }; 16];
        let identity = Identity { cluster_id: CLUSTER, disk, store_uuid, incarnation: 1 };
        let params = FormatParams {
            identity,
            device_bytes: self.device_bytes,
            previous_log_position,
            log: None,
        };
        let layout = params.layout().ok();
        let encrypt = |key: &Key| DiskCipher::new(key.cipher(), store_uuid, layout.as_ref());
        self.cipher = self.key.as_ref().map(encrypt);
        let mut format = Format::new(params).expect("the disk is large enough");
        loop {
            while let Some(io) = format.poll() {
                let read = self.execute(&io, u64::MAX);
                format.on_io(io.id, Ok(read));
            }
            if let Some(outcome) = format.take() {
                return outcome.expect("a healthy disk can be formatted");
            }
        }
    }

    /// Runs the store's recovery and returns the state that it found.
    pub fn open(&mut self, disk: DiskId) -> Result<Recovered, OpenError> {
        self.starts += 1;
        self.was_opened_damaged = self.medium.is_damaged();
        let params = Params {
            cluster_id: CLUSTER,
            disk: Some(disk),
            device_bytes: self.device_bytes,
            log_bytes: None,
            start_id: self.starts,
            // After every other start, the cache holds only a few index pages.
            budget: Budget {
                dirty_bytes: 1 << 20,
                memory_bytes: if self.starts.is_multiple_of(2) { 12_000 } else { 2 << 20 },
                ..Budget::default()
            },
        };
        let mut recovery = Recovery::new(params);
        let found = loop {
            while let Some(io) = recovery.poll() {
                let read = self.execute(&io, u64::MAX);
                recovery.on_io(io.id, Ok(read));
            }
            match recovery.take() {
                None => {}
                Some(Ok((found, _))) => break found,
                Some(Err(RecoveryError::OtherDisk { found })) => {
                    return Err(OpenError::OtherDisk { found });
                }
                Some(Err(error)) => return Err(OpenError::Damaged(format!("{error:?}"))),
            }
        };
        let recovered = recovered(&found);
        self.damaged = found.damaged_pgs();
        self.found = Some(found);
        Ok(recovered)
    }

    pub fn begin(&mut self) {
        let mut opening = self.found.take().expect("the store was opened").begin();
        while let Some(io) = opening.poll() {
            let read = self.execute(&io, u64::MAX);
            opening.on_io(io.id, Ok(read));
        }
        let store = opening.take().expect("all commands completed");
        self.store = Some(store.expect("no command failed"));
    }

    /// Returns whether undetected corruption may have made recovery stop before the end of the log.
    pub fn may_have_lost_writes(&self) -> bool {
        self.was_opened_damaged && self.position() < self.last_position
    }

    pub fn position(&self) -> u64 {
        let found = self.found.as_ref().map(|found| found.log_position());
        let open = self.store.as_ref().map(|store| store.log_position());
        found.or(open).unwrap_or(self.last_position)
    }

    pub fn packed_bytes(&self) -> u64 {
        self.packed_bytes + self.store.as_ref().map_or(0, |store| store.stats().pack_written_bytes)
    }

    /// Has the store compress all of its volumes, and now and then without waiting.
    fn pack(&mut self, rng: &mut SeededRng) {
        let volumes = self.volumes();
        self.open_store().set_compressed(volumes.clone(), COLD_AFTER_MS);
        if rng.percent(self.pack_percent) {
            volumes.into_iter().for_each(|volume| self.open_store().pack_now(volume));
        }
    }

    pub fn set_reservations(&mut self, rows: &[Reservation]) {
        self.open_store().set_reservations(rows);
    }

    pub fn close(&mut self) {
        self.last_position = self.last_position.max(self.position());
        self.packed_bytes = self.packed_bytes();
        self.found = None;
        self.store = None;
        self.done.clear();
        self.unreadable.on_closed();
    }

    pub fn submit(&mut self, token: u64, op: StoreOp) {
        let store = self.store.as_ref().expect("a member's store is open");
        let volume_of = |layer| store.layers().iter().find(|row| row.0 == layer).map(|row| row.1);
        self.unreadable.on_submitted(token, &op, volume_of);
        self.open_store().submit(token, op);
        self.pump();
    }

    pub fn has_lost_blocks(&self) -> bool {
        self.unreadable.has_stored_as_lost() || !self.damaged.is_empty()
    }

    pub fn bad_blocks(&self) -> BTreeSet<BlockKey> {
        self.unreadable.all()
    }

    pub fn damaged_pgs(&self) -> &[PgId] {
        &self.damaged
    }

    /// Returns the watermark and the newest version of the volume in the PG, if the store is open.
    pub fn marks(&self, pg: PgId, volume: VolumeId) -> Option<(Version, Version)> {
        let mut rows = self.store.as_ref()?.watermarks().into_iter();
        rows.find(|row| (row.0, row.1) == (volume, pg)).map(|row| (row.2, row.3))
    }

    pub fn is_block_lost(&self, key: &BlockKey) -> bool {
        self.unreadable.contains(key) || self.damaged.contains(&key.0)
    }

    fn open_store(&mut self) -> &mut Store {
        self.store.as_mut().expect("a member's store is open")
    }

    fn pump(&mut self) {
        while let Some(output) = self.open_store().poll() {
            match output {
                Output::Io(io) => self.issued.push((io, self.completions)),
                Output::Done { token, result } => {
                    self.unreadable.on_done(token, &result);
                    self.done.push_back((token, result));
                }
                Output::More => {}
            }
        }
        self.damaged = self.open_store().damaged_pgs();
    }

    /// Returns whether the store needs no further `commit`. A paced fold, and writes that wait for
    /// it, can be pending without any command in flight.
    ///
    /// # Panics
    /// If such a store has no deadline, because nothing would wake it.
    pub fn is_idle(&self) -> bool {
        let is_quiet = self.issued.is_empty() && self.done.is_empty();
        let waits = |store: &Store| is_quiet && !store.is_idle() && !store.is_fenced();
        let waiting = self.store.as_deref().filter(|store| waits(store));
        assert!(waiting.is_none_or(|store| store.next_deadline().is_some()), "the store is hung");
        is_quiet && waiting.is_none()
    }

    /// Completes up to `count` disk commands in random order, and returns the operations that
    /// finished.
    pub fn commit(&mut self, count: usize, now_ms: u64, rng: &mut SeededRng) -> Vec<Done> {
        self.now_ms = self.now_ms.max(now_ms);
        self.open_store().tick(now_ms);
        if rng.permille(5) {
            self.open_store().fold();
        }
        if self.may_upgrade && rng.percent(5) {
            self.open_store().upgrade();
        }
        if self.pack_percent > 0 {
            self.pack(rng);
        }
        self.pump();
        for _ in 0..count {
            if self.issued.is_empty() {
                break;
            }
            let (io, covers) = self.issued.remove(rng.below(self.issued.len() as u64) as usize);
            let result =
                if self.inject_error(&io) { Err(EIO) } else { Ok(self.execute(&io, covers)) };
            self.open_store().on_io(io.id, result);
            self.pump();
        }
        self.done.drain(..).collect()
    }

    /// Consumes an armed error that matches `io`, if any. A failed write may be partly stored.
    fn inject_error(&mut self, io: &DiskIo) -> bool {
        let fault = match io.kind {
            IoKind::Read { .. } => DiskFault::ReadError,
            _ => DiskFault::WriteError,
        };
        let Some(at) = self.armed.iter().position(|f| *f == fault) else { return false };
        self.armed.remove(at);
        if fault == DiskFault::ReadError {
            self.unreadable.on_damage_read();
        }
        if let IoKind::Write { offset, bufs, .. } = &io.kind {
            let mut rng = self.rng.clone();
            self.interrupt(*offset, &self.stored(*offset, bufs), &mut rng);
            self.rng = rng;
        }
        true
    }

    fn execute(&mut self, io: &DiskIo, covers: u64) -> Option<Bytes> {
        self.completions += 1;
        match &io.kind {
            IoKind::Read { offset, len } => {
                if self.medium.is_damaged_in(*offset, *len) {
                    self.unreadable.on_damage_read();
                }
                Some(self.read_plain(*offset, *len))
            }
            IoKind::Write { offset, bufs, durable } => {
                let data = self.stored(*offset, bufs);
                if *durable {
                    // Cached writes to the same range are older, so they must reach the medium
                    // first.
                    self.flush_overlapping(*offset, data.len() as u64);
                    self.persist(*offset, &data);
                } else {
                    self.cached.push((self.completions, *offset, data));
                }
                None
            }
            IoKind::Sync(_) => {
                let (stable, kept): (Vec<_>, Vec<_>) =
                    self.cached.drain(..).partition(|(at, ..)| *at <= covers);
                self.cached = kept;
                stable.iter().for_each(|(_, offset, data)| self.persist(*offset, data));
                None
            }
            IoKind::Discard { .. } => None,
        }
    }

    /// Returns what reaches the disk when the store writes `bufs`.
    ///
    /// # Panics
    /// If an encrypted disk would hold a sector of a client in the clear.
    fn stored(&self, offset: u64, bufs: &[Bytes]) -> Vec<u8> {
        let Some(cipher) = &self.cipher else { return bufs.concat() };
        let data = cipher.encrypt(offset, bufs).to_vec();
        let is_plain = |sector| value_of(sector).is_some_and(|value| value != 0);
        assert!(!data.chunks(SECTOR_BYTES).any(is_plain), "plaintext is written at {offset}");
        data
    }

    fn read_plain(&self, offset: u64, len: u64) -> Bytes {
        let stored = self.read_through_cache(offset, len);
        let Some(cipher) = &self.cipher else { return stored };
        let mut cells = Vec::from(stored);
        cipher.decrypt(offset, &mut cells);
        cells.into()
    }

    /// Writes to the medium, applying an armed lost, torn or misdirected write.
    fn persist(&mut self, offset: u64, data: &[u8]) {
        let is_silent_fault =
            |f: &DiskFault| !matches!(f, DiskFault::WriteError | DiskFault::ReadError);
        let Some(at) = self.armed.iter().position(is_silent_fault) else {
            return self.medium.write(offset, data);
        };
        match self.armed.remove(at) {
            DiskFault::TornWrite => self.medium.tear(offset, data, &mut self.rng),
            DiskFault::MisdirectedWrite => self.medium.misdirect(offset, data, &mut self.rng),
            _ => self.medium.lose(offset, data),
        }
    }

    fn flush_overlapping(&mut self, offset: u64, len: u64) {
        let overlaps = |(_, at, data): &(u64, u64, Vec<u8>)| {
            *at < offset + len && offset < at + data.len() as u64
        };
        let (stable, kept): (Vec<_>, Vec<_>) = self.cached.drain(..).partition(overlaps);
        stable.iter().for_each(|(_, offset, data)| self.medium.write(*offset, data));
        self.cached = kept;
    }

    /// Reads the medium with the cached writes applied on top.
    fn read_through_cache(&self, offset: u64, len: u64) -> Bytes {
        let overlaps = |at: u64, data: &[u8]| at < offset + len && offset < at + data.len() as u64;
        if !self.cached.iter().any(|(_, at, data)| overlaps(*at, data)) {
            return self.medium.read(offset, len);
        }
        let mut seen = Medium::default();
        seen.write(offset, &self.medium.read(offset, len));
        for (_, at, data) in self.cached.iter().filter(|(_, at, data)| overlaps(*at, data)) {
            seen.write(*at, data);
        }
        seen.read(offset, len)
    }

    pub fn crash(&mut self, rng: &mut SeededRng) {
        let cached = std::mem::take(&mut self.cached);
        cached.into_iter().for_each(|(_, offset, data)| self.interrupt(offset, &data, rng));
        for (io, _) in std::mem::take(&mut self.issued) {
            if let IoKind::Write { offset, bufs, .. } = io.kind {
                self.interrupt(offset, &self.stored(offset, &bufs), rng);
            }
        }
        self.armed.clear();
        self.close();
    }

    /// Applies an interrupted write: completely, not at all, as random bytes, or only some sectors.
    fn interrupt(&mut self, offset: u64, data: &[u8], rng: &mut SeededRng) {
        match rng.below(7) {
            0 | 1 => self.medium.write(offset, data),
            2 | 3 => {}
            4 => self.medium.scramble(offset, data, rng),
            _ => {
                for (i, sector) in data.chunks(SECTOR_BYTES).enumerate() {
                    if rng.percent(50) {
                        let at = offset + (i * SECTOR_BYTES) as u64;
                        self.medium.write(at, sector);
                    }
                }
            }
        }
    }

    pub fn arm(&mut self, fault: DiskFault) {
        match fault {
            DiskFault::Rot => self.medium.rot(&mut self.rng),
            other => self.armed.push(other),
        }
    }

    pub fn is_damaged(&self) -> bool {
        self.medium.is_damaged() || self.armed.iter().any(|f| *f != DiskFault::WriteError)
    }

    pub fn disarm(&mut self) {
        self.armed.retain(|f| *f == DiskFault::WriteError);
    }

    pub fn snapshot(&self) -> Medium {
        let mut medium = self.medium.clone();
        self.cached.iter().for_each(|(_, offset, data)| medium.write(*offset, data));
        medium
    }

    /// Replaces the disk's content with `medium`, which may be of any age.
    pub fn restore(&mut self, medium: Medium) {
        self.replace_medium(medium);
    }

    /// Replaces the medium and drops all cached and in-flight writes to the previous one.
    fn replace_medium(&mut self, medium: Medium) {
        self.cached.clear();
        self.issued.clear();
        self.medium = medium;
    }

    pub fn free_blocks(&self) -> u32 {
        let free = self.store.as_ref().map_or(0, |s| s.free_blocks_soft());
        free.min(u64::from(u32::MAX)) as u32
    }

    /// Looks for leaked cells and log space. It folds everything, then compares the free space with
    /// that of a restarted store, which recomputes it.
    pub fn find_leak(&mut self) -> Option<String> {
        self.store.as_ref()?;
        for _ in 0..FOLD_ROUNDS {
            self.open_store().fold();
            self.open_store().checkpoint();
            let is_drained = self.drain();
            if self.open_store().stats().fenced {
                // An armed write error fenced the store, so it cannot fold any more.
                return None;
            }
            if !is_drained {
                return Some("the store does not become idle".to_owned());
            }
        }
        let id = self.open_store().identity().disk;
        let kept = self.open_store().stats();
        self.close();
        if let Err(error) = self.open(id) {
            // Injected corruption can be in structures that only recovery reads.
            let is_corrupted = self.medium.is_damaged();
            return (!is_corrupted).then(|| format!("the store fails to reopen: {error:?}"));
        }
        self.begin();
        let found = self.open_store().stats();
        let free = |s: &Stats| s.cells_free + s.cells_quarantined;
        let cells_leak = free(&kept) + LEAK_TOLERANCE_CELLS < free(&found) || kept.memory.dirty > 0;
        let leaks = cells_leak || kept.data_log_used > kept.data_log_bytes / 4;
        leaks.then(|| format!("space leaked: {kept:?}, but after a restart {found:?}"))
    }

    pub fn newest_stamp(&self, pg: PgId) -> PgEpoch {
        self.found.as_ref().map_or(PgEpoch::ZERO, |found| found.newest_stamp(pg))
    }

    pub fn volumes(&self) -> BTreeSet<VolumeId> {
        let Some(store) = &self.store else { return BTreeSet::new() };
        let heads = store.volumes().into_iter().map(|(volume, _)| volume);
        let marks = store.watermarks().into_iter().filter(|(volume, ..)| volume.0 > 0);
        heads.chain(marks.map(|(volume, ..)| volume)).collect()
    }

    /// Runs all pending work to completion. Returns `false` if the store does not become idle.
    fn drain(&mut self) -> bool {
        for _ in 0..DRAIN_ROUNDS_MAX {
            self.now_ms += 10;
            let now_ms = self.now_ms;
            self.open_store().tick(now_ms);
            self.pump();
            if self.issued.is_empty() && self.open_store().is_idle() {
                return true;
            }
            for (io, covers) in std::mem::take(&mut self.issued) {
                let result = self.execute(&io, covers);
                self.open_store().on_io(io.id, Ok(result));
            }
        }
        false
    }

    /// Reads one block through the store, executing disk commands until the read finishes.
    pub fn read_block(
        &mut self,
        pg: PgId,
        layer: LayerId,
        block: u64,
    ) -> Result<BlockState, StoreError> {
        self.submit(CHECKER, StoreOp::Read { pg, layer, block, blocks: 1 });
        loop {
            if let Some(at) = self.done.iter().position(|(token, _)| *token == CHECKER) {
                let (_, result) = self.done.remove(at).expect("the index is valid");
                return match result {
                    Ok(StoreReply::Blocks(mut blocks)) => Ok(blocks.remove(0)),
                    Ok(other) => panic!("a read returned {other:?}"),
                    Err(StoreError::NoLayer) => Ok(BlockState::Absent),
                    Err(error) => Err(error),
                };
            }
            if self.issued.is_empty() {
                // The read of an index page waits for its retry.
                self.now_ms = self.open_store().next_deadline().expect("a read hangs");
                let now_ms = self.now_ms;
                self.open_store().tick(now_ms);
                self.pump();
                continue;
            }
            let (io, covers) = self.issued.remove(0);
            let read = self.execute(&io, covers);
            self.open_store().on_io(io.id, Ok(read));
            self.pump();
        }
    }
}

fn recovered(store: &Store) -> Recovered {
    let heads = store.volumes();
    let pgs = store.pgs();
    let watermarks = store.watermarks();
    let named = |wanted: LayerState| {
        let found = store.layers().into_iter().filter(|(.., state)| *state == wanted);
        found.map(|(layer, volume, _)| (volume, layer)).collect()
    };
    let layers = named(LayerState::Live);
    let deleted_layers = named(LayerState::Deleted);
    Recovered { heads, pgs, watermarks, layers, deleted_layers, ..Recovered::default() }
}
