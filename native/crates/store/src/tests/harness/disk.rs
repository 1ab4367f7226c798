//! A simulated disk with a volatile cache, which completes commands in random order and injects
//! faults.
//!
//! A write becomes stable if it is durable or a sync follows it.

use std::sync::Arc;

use bytes::Bytes;

use shoal_types::rng::SeededRng;

use crate::DiskCipher;
use crate::io::{Device, DiskIo, IoId, IoKind};

const CELL: usize = 4096;
const SECTOR: usize = 512;
/// Bytes of a cell that survive when its write is kept, lost or torn.
const SURVIVING: [usize; 3] = [CELL, 0, SECTOR];
type Cell = Arc<[u8; CELL]>;

/// The content of a disk. Clones are cheap, because cells are copy-on-write.
#[derive(Clone)]
pub struct Image {
    /// The cells of the disk, followed by those of its log device.
    cells: Vec<Cell>,
    log_cells: usize,
    /// Set if [`Disk`] encrypts what the store writes.
    pub cipher: Option<Arc<DiskCipher>>,
}

impl Image {
    pub fn blank(bytes: u64) -> Self {
        Self::with_log(bytes, 0)
    }

    /// Returns a blank disk with a blank log device.
    pub fn with_log(bytes: u64, log_bytes: u64) -> Self {
        let zero: Cell = Arc::new([0; CELL]);
        let cells = vec![zero; (bytes + log_bytes) as usize / CELL];
        Self { cells, log_cells: log_bytes as usize / CELL, cipher: None }
    }

    pub fn log_bytes(&self) -> Option<u64> {
        (self.log_cells > 0).then_some((self.log_cells * CELL) as u64)
    }

    /// Returns the position in `cells` of the cell at a command's offset.
    fn index(&self, offset: u64) -> usize {
        let (device, position) = Device::locate(offset);
        let (first, bytes) = match device {
            Device::Data => (0, self.bytes()),
            Device::Log => (self.bytes(), self.log_bytes().unwrap_or(0)),
        };
        assert!(position < bytes, "{offset} is inside its device");
        (first + position) as usize / CELL
    }

    pub fn bytes(&self) -> u64 {
        ((self.cells.len() - self.log_cells) * CELL) as u64
    }

    pub fn read(&self, offset: u64, len: u64) -> Bytes {
        let first = self.index(offset);
        let cells = &self.cells[first..first + len as usize / CELL];
        let mut out = Vec::with_capacity(len as usize);
        cells.iter().for_each(|c| out.extend_from_slice(&c[..]));
        Bytes::from(out)
    }

    pub fn write(&mut self, offset: u64, data: &[u8]) {
        for (i, part) in data.chunks(CELL).enumerate() {
            let index = self.index(offset + (i * CELL) as u64);
            let cell = &mut self.cells[index];
            if part.len() == CELL {
                *cell = Arc::new(part.try_into().expect("one cell"));
            }
        }
    }

    pub fn write_sector(&mut self, offset: u64, data: &[u8]) {
        let index = self.index(offset);
        let cell = Arc::make_mut(&mut self.cells[index]);
        let at = offset as usize % CELL;
        cell[at..at + data.len()].copy_from_slice(data);
    }
}

impl Image {
    pub fn flip(&mut self, offset: u64, bits: u8) {
        let index = self.index(offset);
        let cell = Arc::make_mut(&mut self.cells[index]);
        cell[offset as usize % CELL] ^= bits;
    }
}

struct Write {
    offset: u64,
    data: Vec<u8>,
}

/// A write that has completed but is not stable.
struct Cached {
    write: Write,
    /// The write's position in completion order. A sync covers the writes that completed before it
    /// was issued.
    at: u64,
}

enum Command {
    Write { write: Write, durable: bool },
    Sync { device: Device, covers: u64 },
    Read { offset: u64, len: u64 },
    Discard { offset: u64, len: u64 },
}

pub struct Disk {
    stable: Image,
    cached: Vec<Cached>,
    in_flight: Vec<(IoId, Command)>,
    completions: u64,
    pub writes: u64,
    /// (cell, count): that many reads starting at the cell fail.
    pub unreadable: (u64, u32),
    pub fails_all_reads: bool,
    /// Reads and writes that start at this cell do not complete.
    pub stalled_cell: Option<u64>,
    /// If set, other commands usually overtake the oldest one.
    pub lags: bool,
}

impl Disk {
    pub fn new(image: Image) -> Self {
        let cached = Vec::new();
        let in_flight = Vec::new();
        let unreadable = (0, 0);
        let stalled_cell = None;
        Self {
            stable: image,
            cached,
            in_flight,
            completions: 0,
            writes: 0,
            unreadable,
            fails_all_reads: false,
            stalled_cell,
            lags: false,
        }
    }

    pub fn issue(&mut self, io: DiskIo) {
        let out = match io.kind {
            IoKind::Read { offset, len } => Command::Read { offset, len },
            IoKind::Write { offset, bufs, durable } => {
                self.writes += 1;
                assert!(offset.is_multiple_of(CELL as u64), "aligned");
                assert!(bufs.iter().all(|b| b.len().is_multiple_of(CELL) && !b.is_empty()));
                let data = match &self.stable.cipher {
                    Some(cipher) => cipher.encrypt(offset, &bufs).to_vec(),
                    None => bufs.concat(),
                };
                self.stable.index(offset + data.len() as u64 - 1);
                Command::Write { write: Write { offset, data }, durable }
            }
            IoKind::Sync(device) => Command::Sync { device, covers: self.completions },
            IoKind::Discard { offset, len } => Command::Discard { offset, len },
        };
        self.in_flight.push((io.id, out));
    }

    /// Completes one randomly chosen command.
    pub fn complete_one(&mut self, rng: &mut SeededRng) -> Option<(IoId, Option<Bytes>)> {
        let is_stalled = |(_, out): &mut (IoId, Command)| match out {
            Command::Read { offset, .. } | Command::Write { write: Write { offset, .. }, .. } => {
                self.stalled_cell == Some(*offset / CELL as u64)
            }
            _ => false,
        };
        let stalled: Vec<_> = self.in_flight.extract_if(.., is_stalled).collect();
        let completion = self.complete_any(rng);
        self.in_flight.extend(stalled);
        completion
    }

    fn complete_any(&mut self, rng: &mut SeededRng) -> Option<(IoId, Option<Bytes>)> {
        if self.in_flight.is_empty() {
            return None;
        }
        let overtaken = u64::from(self.lags && self.in_flight.len() > 1 && !rng.one_in(40));
        let chosen = overtaken + rng.below(self.in_flight.len() as u64 - overtaken);
        let (id, out) = self.in_flight.remove(chosen as usize);
        self.completions += 1;
        let bytes = match out {
            Command::Read { offset, .. } if self.is_unreadable(offset) => None,
            Command::Read { offset, len } => Some(self.read(offset, len)),
            Command::Write { write, durable } => {
                self.complete(write, durable);
                None
            }
            Command::Sync { device, covers } => {
                self.flush(|c| c.at <= covers && Device::locate(c.write.offset).0 == device);
                None
            }
            Command::Discard { offset, len } => {
                self.complete(Write { offset, data: vec![0xdd; len as usize] }, true);
                None
            }
        };
        Some((id, bytes))
    }

    fn is_unreadable(&mut self, offset: u64) -> bool {
        let (cell, left) = &mut self.unreadable;
        let fails = offset / CELL as u64 == *cell && *left > 0;
        *left -= u32::from(fails);
        fails || self.fails_all_reads
    }

    pub fn bytes(&self) -> u64 {
        self.stable.bytes()
    }

    pub fn log_bytes(&self) -> Option<u64> {
        self.stable.log_bytes()
    }

    /// Returns the number of commands in flight.
    pub fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// Flushes the cache, then flips bits on the media.
    pub fn rot(&mut self, offset: u64, bits: u8) {
        self.flush(|_| true);
        self.stable.flip(offset, bits);
    }

    /// Simulates a misdirected write by copying cell `from`, or a lost write by zeroing the cell.
    pub fn misplace(&mut self, cell: u64, from: Option<u64>) {
        self.flush(|_| true);
        let bytes = match from {
            Some(from) => self.stable.read(from * CELL as u64, CELL as u64),
            None => Bytes::from(vec![0; CELL]),
        };
        self.stable.write(cell * CELL as u64, &bytes);
    }

    fn complete(&mut self, write: Write, durable: bool) {
        if !durable {
            return self.cache(write);
        }
        // A durable write supersedes older cached writes of the same cells.
        let end = write.offset + write.data.len() as u64;
        self.cached.retain(|c| c.write.offset < write.offset || c.write.offset >= end);
        self.stable.write(write.offset, &write.data);
    }

    /// Caches a write cell by cell, since each may reach the media independently.
    fn cache(&mut self, write: Write) {
        for (i, data) in write.data.chunks(CELL).enumerate() {
            let write = Write { offset: write.offset + (i * CELL) as u64, data: data.to_vec() };
            self.cached.push(Cached { write, at: self.completions });
        }
    }

    fn flush(&mut self, is_covered: impl Fn(&Cached) -> bool) {
        let (stable, cached): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.cached).into_iter().partition(is_covered);
        stable.iter().for_each(|c| self.stable.write(c.write.offset, &c.write.data));
        self.cached = cached;
    }

    pub fn read(&self, offset: u64, len: u64) -> Bytes {
        let stored = self.read_stored(offset, len);
        let Some(cipher) = &self.stable.cipher else { return stored };
        let mut cells = Vec::from(stored);
        cipher.decrypt(offset, &mut cells);
        cells.into()
    }

    fn read_stored(&self, offset: u64, len: u64) -> Bytes {
        let end = offset + len;
        let hit = |c: &&Cached| {
            c.write.offset < end && offset < c.write.offset + c.write.data.len() as u64
        };
        if self.cached.iter().find(hit).is_none() {
            return self.stable.read(offset, len);
        }
        let mut image = self.stable.clone();
        self.cached.iter().for_each(|c| image.write(c.write.offset, &c.write.data));
        image.read(offset, len)
    }

    /// Returns the image after a power cut, in which each unstable sector survives or not.
    pub fn power_cut(&self, rng: &mut SeededRng) -> Image {
        let mut image = self.stable.clone();
        let mode = rng.below(5);
        self.unstable().for_each(|write| apply_partially(&mut image, write, mode, rng));
        image
    }

    /// Enumerates the images after a power cut in which each unstable cell is kept, lost or torn.
    /// If there are more than `parts_max` cells, adjacent ones share an outcome.
    pub fn every_power_cut(&self, parts_max: usize) -> impl Iterator<Item = Image> {
        let cells = self
            .unstable()
            .flat_map(|write| (write.offset..).step_by(CELL).zip(write.data.chunks(CELL)));
        let cells: Vec<(u64, &[u8])> = cells.collect();
        let parts = cells.len().min(parts_max);
        (0..SURVIVING.len().pow(parts as u32)).map(move |outcomes| {
            let mut image = self.stable.clone();
            for (at, (offset, bytes)) in cells.iter().enumerate() {
                let part = (at * parts / cells.len()) as u32;
                let outcome = outcomes / SURVIVING.len().pow(part) % SURVIVING.len();
                image.write_sector(*offset, &bytes[..SURVIVING[outcome]]);
            }
            image
        })
    }

    fn unstable(&self) -> impl Iterator<Item = &Write> {
        let in_flight = self.in_flight.iter().filter_map(|(_, out)| match out {
            Command::Write { write, .. } => Some(write),
            _ => None,
        });
        self.cached.iter().map(|cached| &cached.write).chain(in_flight)
    }

    /// Simulates a killed process: the writes that it had issued still reach the cache, in order.
    pub fn process_kill(mut self) -> Self {
        for (_, out) in std::mem::take(&mut self.in_flight) {
            if let Command::Write { write, .. } = out {
                self.completions += 1;
                self.cache(write);
            }
        }
        self
    }

    /// Makes every issued write stable and returns the image.
    pub fn settle(mut self) -> Image {
        self = self.process_kill();
        self.flush(|_| true);
        self.stable
    }
}

/// Applies all, part or none of an unstable write. `mode` selects the disk's behavior in this
/// crash.
fn apply_partially(image: &mut Image, write: &Write, mode: u64, rng: &mut SeededRng) {
    let sectors = (write.data.len() / SECTOR) as u64;
    let whole = match mode {
        0 => Some(true),
        1 => Some(false),
        2 => Some(rng.one_in(2)),
        _ => match rng.below(3) {
            0 => Some(true),
            1 => Some(false),
            _ => None,
        },
    };
    let cut = rng.below(sectors + 1);
    let shape = rng.below(3);
    for i in 0..sectors {
        let survives = whole.unwrap_or_else(|| match shape {
            0 => i < cut,
            1 => i >= cut,
            _ => rng.one_in(2),
        });
        if survives {
            let at = i as usize * SECTOR;
            let bytes = &write.data[at..at + SECTOR];
            image.write_sector(write.offset + at as u64, bytes);
        }
    }
}
