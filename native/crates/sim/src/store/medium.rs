//! The bytes of a simulated disk, used by the production store. The medium also records which
//! sectors a fault has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use shoal_types::rng::SeededRng;

pub const CELL_BYTES: usize = 4096;
pub const SECTOR_BYTES: usize = 512;

type Sector = [u8; SECTOR_BYTES];

#[derive(Clone, Default)]
pub struct Medium {
    cells: BTreeMap<u64, Rc<[u8; CELL_BYTES]>>,
    /// The numbers of the corrupted sectors.
    damaged: BTreeSet<u64>,
}

impl Medium {
    /// Stores a write without any fault. `offset` is in bytes and sector-aligned.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        for (number, sector) in sectors(offset, data) {
            self.put(number, sector);
            self.damaged.remove(&number);
        }
    }

    /// Simulates a lost write: nothing is stored.
    pub fn lose(&mut self, offset: u64, data: &[u8]) {
        sectors(offset, data).for_each(|(number, sector)| self.skip_sector(number, sector));
    }

    /// Simulates a torn write: each sector is stored with a probability of one half.
    pub fn tear(&mut self, offset: u64, data: &[u8], rng: &mut SeededRng) {
        for (number, sector) in sectors(offset, data) {
            if rng.percent(50) {
                self.write(number * SECTOR_BYTES as u64, sector)
            } else {
                self.skip_sector(number, sector)
            }
        }
    }

    /// Simulates a misdirected write: it is lost, and its first cell overwrites a random cell.
    pub fn misdirect(&mut self, offset: u64, data: &[u8], rng: &mut SeededRng) {
        self.lose(offset, data);
        let Some(cell) = self.random_cell(rng) else { return };
        let victim = cell * CELL_BYTES as u64;
        for (number, sector) in sectors(victim, &data[..CELL_BYTES]) {
            self.damaged.insert(number);
            self.put(number, sector);
        }
    }

    /// Flips one random bit.
    pub fn rot(&mut self, rng: &mut SeededRng) {
        let Some(cell) = self.random_cell(rng) else { return };
        let sectors_in_cell = (CELL_BYTES / SECTOR_BYTES) as u64;
        let number = cell * sectors_in_cell + rng.below(sectors_in_cell);
        let mut sector = self.get(number);
        self.damaged.insert(number);
        sector[rng.below(SECTOR_BYTES as u64) as usize] ^= 1 << rng.below(8);
        self.put(number, &sector);
    }

    /// Fills the range of a write with noise, as a power failure may. This does not count as
    /// damage.
    pub fn scramble(&mut self, offset: u64, data: &[u8], rng: &mut SeededRng) {
        let noise = rng.next_u64().to_le_bytes().repeat(data.len() / 8);
        self.write(offset, &noise);
    }

    pub fn is_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Returns whether a sector in this range of bytes is corrupted.
    pub fn is_damaged_in(&self, offset: u64, len: u64) -> bool {
        let sector = SECTOR_BYTES as u64;
        self.damaged.range(offset / sector..(offset + len) / sector).next().is_some()
    }

    /// Reads whole cells. `offset` and `len` are in bytes, and unwritten cells read as zeros.
    pub fn read(&self, offset: u64, len: u64) -> Bytes {
        let first = offset / CELL_BYTES as u64;
        let mut bytes = Vec::with_capacity(len as usize);
        for cell in first..first + len / CELL_BYTES as u64 {
            match self.cells.get(&cell) {
                Some(cell) => bytes.extend_from_slice(&cell[..]),
                None => bytes.resize(bytes.len() + CELL_BYTES, 0),
            }
        }
        Bytes::from(bytes)
    }

    fn random_cell(&self, rng: &mut SeededRng) -> Option<u64> {
        let count = self.cells.len() as u64;
        if count == 0 {
            return None;
        }
        self.cells.keys().nth(rng.below(count) as usize).copied()
    }

    fn skip_sector(&mut self, number: u64, sector: &[u8]) {
        if self.get(number)[..] == *sector {
            self.damaged.remove(&number)
        } else {
            self.damaged.insert(number)
        };
    }

    fn get(&self, number: u64) -> Sector {
        let at = number as usize * SECTOR_BYTES;
        let cell = self.cells.get(&((at / CELL_BYTES) as u64));
        let bytes = cell.map(|c| &c[at % CELL_BYTES..][..SECTOR_BYTES]);
        bytes.map_or([0; SECTOR_BYTES], |b| b.try_into().expect("a sector"))
    }

    fn put(&mut self, number: u64, sector: &[u8]) {
        let at = number as usize * SECTOR_BYTES;
        let cell = self.cells.entry((at / CELL_BYTES) as u64);
        let cell = cell.or_insert_with(|| Rc::new([0; CELL_BYTES]));
        Rc::make_mut(cell)[at % CELL_BYTES..][..SECTOR_BYTES].copy_from_slice(sector);
    }
}

fn sectors(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let first = offset / SECTOR_BYTES as u64;
    data.chunks(SECTOR_BYTES).enumerate().map(move |(i, sector)| (first + i as u64, sector))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_recorded_until_its_sectors_are_overwritten() {
        let mut rng = SeededRng::new(5);
        let cell = CELL_BYTES as u64;
        for fault in 0..4 {
            let mut medium = Medium::default();
            let new = vec![2; CELL_BYTES];
            medium.write(0, &[1; CELL_BYTES]);
            match fault {
                0 => medium.lose(0, &new),
                1 => medium.tear(0, &new, &mut rng),
                2 => medium.misdirect(0, &new, &mut rng),
                _ => medium.rot(&mut rng),
            }
            assert!(medium.is_damaged_in(0, cell), "fault {fault}");
            assert!(!medium.is_damaged_in(cell, cell));
            medium.write(0, &new);
            assert!(!medium.is_damaged());
        }
    }
}
