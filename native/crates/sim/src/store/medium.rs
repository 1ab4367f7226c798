//! The bytes of a simulated disk, used by the production store. For each sector that a fault
//! changed, the medium also keeps the correct content, so that the fault atlas can revert the
//! fault.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use shoal_types::rng::SeededRng;

pub const CELL_BYTES: usize = 4096;
pub const SECTOR_BYTES: usize = 512;

type Sector = [u8; SECTOR_BYTES];

#[derive(Clone, Default)]
pub struct Medium {
    cells: BTreeMap<u64, Rc<[u8; CELL_BYTES]>>,
    /// The correct content of each corrupted sector, by sector number.
    correct: BTreeMap<u64, Sector>,
}

impl Medium {
    /// Stores a write without any fault. `offset` is in bytes and sector-aligned.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        for (number, sector) in sectors(offset, data) {
            self.put(number, sector);
            self.correct.remove(&number);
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
            let held = self.get(number);
            self.correct.entry(number).or_insert(held);
            self.put(number, sector);
        }
    }

    /// Flips one random bit.
    pub fn rot(&mut self, rng: &mut SeededRng) {
        let Some(cell) = self.random_cell(rng) else { return };
        let sectors_in_cell = (CELL_BYTES / SECTOR_BYTES) as u64;
        let number = cell * sectors_in_cell + rng.below(sectors_in_cell);
        let mut sector = self.get(number);
        self.correct.entry(number).or_insert(sector);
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
        !self.correct.is_empty()
    }

    /// Restores the correct content of every corrupted sector.
    pub fn undo_damage(&mut self) {
        for (number, sector) in std::mem::take(&mut self.correct) {
            self.put(number, &sector);
        }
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
            self.correct.remove(&number)
        } else {
            self.correct.insert(number, sector.try_into().expect("a sector"))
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
    fn every_fault_is_recorded_and_can_be_undone() {
        let mut rng = SeededRng::new(5);
        let mut medium = Medium::default();
        let old = vec![1; CELL_BYTES];
        let new = vec![2; CELL_BYTES];
        medium.write(0, &old);
        medium.write(CELL_BYTES as u64, &old);
        for fault in 0..4 {
            match fault {
                0 => medium.lose(0, &new),
                1 => medium.tear(0, &new, &mut rng),
                2 => medium.misdirect(0, &new, &mut rng),
                _ => medium.rot(&mut rng),
            }
            assert!(medium.is_damaged(), "fault {fault}");
            medium.undo_damage();
            assert!(!medium.is_damaged());
            assert_eq!(medium.read(0, CELL_BYTES as u64), new);
            assert_eq!(medium.read(CELL_BYTES as u64, CELL_BYTES as u64), old);
            medium.write(0, if fault < 2 { &old } else { &new });
        }
    }
}
