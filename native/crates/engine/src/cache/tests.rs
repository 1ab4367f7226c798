//! Tests of the index against a device in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_types::BLOCK_BYTES;

use super::*;

const SOURCE: Source = Source::Head { volume: VolumeId(1), epoch: HeadEpoch(1) };

struct Device {
    index: CacheIndex,
    slots: BTreeMap<u32, Bytes>,
}

fn fill_of(blocks: Range<u64>) -> Fill {
    let state = |block| BlockState::Data { data: vec![block as u8; BLOCK_BYTES].into(), crc: 0 };
    Fill::new(blocks.map(|block| (block, state(block))).collect())
}

impl Device {
    fn new(slots: u32) -> Self {
        Self { index: CacheIndex::new(slots), slots: BTreeMap::new() }
    }

    fn insert(&mut self, blocks: Range<u64>) {
        for SlotWrite { slots, blocks } in self.index.insert(SOURCE, fill_of(blocks)) {
            self.slots.extend(slots.clone().zip(blocks));
            self.index.end_write(slots);
        }
    }

    fn verify(&self, hit: &Hit) -> Option<Vec<BlockState>> {
        let slots = hit.runs().into_iter().flatten();
        hit.verify(slots.flat_map(|slot| self.slots[&slot].clone()).collect())
    }

    /// Returns whether the block is cached, and inserts it if not.
    fn read(&mut self, block: u64) -> bool {
        let Some(hit) = self.index.lookup(SOURCE, &[block]) else {
            self.insert(block..block + 1);
            return false;
        };
        assert!(self.verify(&hit).is_some(), "block {block} is corrupt");
        self.index.end_read(hit);
        true
    }
}

#[test]
fn a_block_is_found_only_after_its_write_and_until_its_invalidation() {
    let mut index = CacheIndex::new(16);
    let writes = index.insert(SOURCE, fill_of(4..8));
    assert_eq!(writes.len(), 1, "adjacent slots are written together");
    assert!(index.lookup(SOURCE, &[4]).is_none());
    index.invalidate(SOURCE, 5..6);
    index.end_write(writes[0].slots.clone());
    assert_eq!(index.lookup(SOURCE, &[4, 6, 7]).unwrap().runs(), [0..1, 2..4]);
    assert!(index.lookup(SOURCE, &[4, 5]).is_none());
    assert_eq!(index.stats(), CacheStats { hits: 1, misses: 2, written_blocks: 4, used_blocks: 3 });
    index.forget(SOURCE);
    index.insert(SOURCE, Fill::new(vec![(9, BlockState::Absent)]));
    assert!(index.lookup(SOURCE, &[4]).is_none());
    assert!(index.lookup(SOURCE, &[9]).unwrap().runs().is_empty(), "a hole needs no slot");
}

#[test]
fn a_slot_keeps_its_contents_while_it_is_read() {
    let mut device = Device::new(4);
    device.insert(0..1);
    let hit = device.index.lookup(SOURCE, &[0]).unwrap();
    device.index.invalidate(SOURCE, 0..1);
    (1..20).for_each(|block| device.insert(block..block + 1));
    assert!(device.verify(&hit).is_some());
    device.slots.insert(0, vec![1; BLOCK_BYTES].into());
    assert!(device.verify(&hit).is_none());
}

#[test]
fn blocks_that_are_read_once_do_not_displace_the_working_set() {
    let mut device = Device::new(256);
    let hits = |device: &mut Device| (0..100).filter(|block| device.read(*block)).count();
    assert_eq!([hits(&mut device), hits(&mut device)], [0, 100]);
    (1_000..5_000).for_each(|block| _ = device.read(block));
    assert_eq!(hits(&mut device), 100);
    assert_eq!(device.index.stats().written_blocks, 4_100, "no slot has leaked");
}
