//! Tests the index against a `BTreeMap`, with inserts, updates of every size, removals, page splits
//! and merges, and reloads.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::rng::SeededRng;
use shoal_types::{BlockState, CopyItem, LayerId, PgEpoch, PgId, StoreOp, Version, VolumeId};

use crate::index::{ChunkKey, Entry, Group, Index, Page, Place, Stamp};
use crate::mutants::{Mutant, enable};
use crate::ondisk::codec::Seal;
use crate::tests::harness::disk::Disk;
use crate::tests::harness::rig::{Rig, recover};

const UUID: [u8; 16] = [3; 16];

fn random_entry(key: ChunkKey, rng: &mut SeededRng) -> Entry {
    let mut entry = Entry::new(key);
    let stamp = |rng: &mut SeededRng| Stamp {
        version: Version::new(rng.below(5) as u32, rng.below(1 << 48)),
        epoch: PgEpoch(rng.below(100) as u32),
    };
    entry.base = stamp(rng);
    entry.exact = rng.one_in(4);
    let fragmented = rng.one_in(4);
    let mut next = rng.below(1 << 30);
    for bit in 0..32 {
        if fragmented {
            next += rng.below(3);
        }
        entry.places[bit] = match rng.below(8) {
            0 => Place::Absent,
            1 => Place::Zero,
            _ => {
                next += 1;
                Place::Cell(next)
            }
        };
        if fragmented && entry.places[bit] != Place::Absent && rng.one_in(2) {
            entry.groups.push(Group { mask: 1 << bit, stamp: stamp(rng) });
        }
    }
    entry
}

#[test]
fn the_index_agrees_with_a_map() {
    for seed in 0..6 {
        let mut rng = SeededRng::new(seed);
        let mut index = Index::new(&UUID);
        let mut map: BTreeMap<(u32, ChunkKey), Entry> = BTreeMap::new();
        // The index grows and shrinks twice. Each pair is (changes, removals per ten changes).
        for (changes, removals) in [(6000, 2), (4000, 8), (3000, 3), (6000, 9)] {
            for _ in 0..changes {
                let key = ChunkKey { layer: rng.below(3) as u32, chunk: rng.below(400) as u32 };
                change(&mut index, &mut map, (rng.below(2) as u32, key), removals, &mut rng);
            }
            compare(&index, &map);
            compare(&reloaded(&index), &map);
        }
        index.drop_pg(1);
        map.retain(|(pg, _), _| *pg != 1);
        compare(&index, &map);
        for (pg, key) in map.into_keys() {
            index.remove(pg, key);
        }
        assert_eq!(index.page_count(), 0, "an empty index has no pages");
    }
}

fn change(
    index: &mut Index,
    map: &mut BTreeMap<(u32, ChunkKey), Entry>,
    (pg, key): (u32, ChunkKey),
    removals: u64,
    rng: &mut SeededRng,
) {
    let entry = if rng.below(10) < removals { Entry::new(key) } else { random_entry(key, rng) };
    index.set(pg, &entry);
    if entry.is_empty() {
        map.remove(&(pg, key));
    } else {
        map.insert((pg, key), entry);
    }
}

/// Removing most entries frees most pages, and reinserting a removed entry does not split a page.
#[test]
fn removing_entries_merges_pages() {
    let mut rng = SeededRng::new(1);
    let mut index = Index::new(&UUID);
    let entries: Vec<Entry> =
        (0..4000).map(|chunk| random_entry(ChunkKey { layer: 1, chunk }, &mut rng)).collect();
    entries.iter().for_each(|entry| index.set(0, entry));
    let full = index.page_count();
    let (stay, go) = entries.split_at(1000);
    go.iter().for_each(|entry| index.remove(0, entry.key));
    let left = index.page_count();
    assert!(left * 5 < full * 2, "{left} of {full} pages for a quarter of the entries");
    for entry in stay {
        index.remove(0, entry.key);
        let merged = index.page_count();
        index.set(0, entry);
        assert_eq!(index.page_count(), merged, "a reinserted entry fits");
    }
}

/// A scrub walks the pages while they split and merge, and must visit every entry that is not
/// removed.
#[test]
fn page_walk_visits_every_stable_entry() {
    for seed in 0..20 {
        let mut rng = SeededRng::new(seed);
        let mut index = Index::new(&UUID);
        let key = |chunk| ChunkKey { layer: 1, chunk };
        for chunk in 0..1200 {
            index.set(chunk % 3, &random_entry(key(chunk), &mut rng));
        }
        let (mut at, mut seen) = (None, BTreeSet::new());
        while let Some(page) = index.page_after(at) {
            at = Some((page.pg(), page.last()));
            seen.extend(page.keys().map(|key| key.chunk));
            for _ in 0..60 {
                // Every tenth chunk is never changed.
                let chunk = rng.below(1200) as u32;
                match chunk % 10 {
                    0 => {}
                    1..6 => index.remove(chunk % 3, key(chunk)),
                    _ => index.set(chunk % 3, &random_entry(key(chunk), &mut rng)),
                }
            }
        }
        assert!((0..1200).step_by(10).all(|chunk| seen.contains(&chunk)), "seed {seed}");
    }
}

fn reloaded(index: &Index) -> Index {
    let seal = Seal::new(&UUID);
    let mut again = Index::new(&UUID);
    for (id, page) in index.all() {
        let (image, crc) = page.page.image(seal);
        let page = Page::load(&image, seal).expect("its own image");
        again.load(page, u64::from(id), crc);
        let mut torn = image;
        torn[1000] ^= 1;
        assert!(Page::load(&torn, seal).is_none());
    }
    assert_eq!(again.untiled_pg(), None);
    again.merge_all();
    assert_eq!(again.page_count(), index.page_count(), "no merge was missed");
    again
}

fn compare(index: &Index, map: &BTreeMap<(u32, ChunkKey), Entry>) {
    let listed: usize = index.all().map(|(_, page)| page.page.len()).sum();
    assert_eq!(listed, map.len());
    for ((pg, key), entry) in map {
        assert_eq!(index.entry(*pg, *key).as_ref(), Some(entry));
        for bit in 0..32 {
            let block = u64::from(key.chunk) * 32 + bit as u64;
            assert_eq!(index.find(*pg, key.layer, block), Some(entry.found(bit)));
        }
    }
}

/// Recovery must notice a missing page.
#[test]
fn gaps_between_pages_are_detected() {
    let mut rng = SeededRng::new(1);
    let mut index = Index::new(&UUID);
    for chunk in 0..2000 {
        index.set(0, &random_entry(ChunkKey { layer: 1, chunk }, &mut rng));
    }
    let seal = Seal::new(&UUID);
    let count = index.page_count();
    assert!(count > 20);
    for missing in 0..count {
        let mut again = Index::new(&UUID);
        for (id, page) in index.all().filter(|(id, _)| u64::from(*id) != missing) {
            let (image, crc) = page.page.image(seal);
            again.load(Page::load(&image, seal).expect("its own image"), u64::from(id), crc);
        }
        assert_eq!(again.untiled_pg(), Some(0), "page {missing} is missing");
    }
}

/// A page that absorbed its sibling is written by the next checkpoint, even if it is otherwise
/// unchanged.
#[test]
fn merged_pages_survive_a_power_cut() {
    assert_eq!(entries_survive_a_merge(None), Some(true));
    let broken = entries_survive_a_merge(Some(Mutant::JoinUnwritten));
    assert_ne!(broken, Some(true), "the JoinUnwritten mutant was not caught");
}

/// Returns whether all entries survive a merge and a power cut, or `None` if recovery fails.
fn entries_survive_a_merge(mutant: Option<Mutant>) -> Option<bool> {
    let mut rng = SeededRng::new(1);
    let mut rig = Rig::fresh(&mut rng);
    let (volume, layer, pg) = (VolumeId(1), LayerId(10), PgId::new(1, 0));
    let copy_and_fold = |rig: &mut Rig, chunks: &[u32], state: BlockState, rng: &mut SeededRng| {
        let (version, stamp) = (Version::new(1, 1), PgEpoch(1));
        let item = |chunk: &u32| CopyItem {
            block: u64::from(*chunk) * 32,
            version,
            stamp,
            state: state.clone(),
        };
        let items = chunks.iter().map(item).collect();
        rig.submit(StoreOp::Copy { volume, pg, layer, items });
        rig.settle(rng);
        rig.store.fold();
        rig.settle(rng);
    };
    rig.submit(StoreOp::OpenLayer { volume, layer });
    let mut chunks = 0;
    while rig.store.state.index.page_count() < 2 {
        copy_and_fold(&mut rig, &[chunks], BlockState::Zero, &mut rng);
        chunks += 1;
    }
    rig.store.checkpoint();
    rig.settle(&mut rng);

    let high = rig.store.state.index.all().last().expect("two pages").1;
    let keys: Vec<u32> = high.page.keys().map(|key| key.chunk).collect();
    let mut gone = keys.iter();
    enable(mutant);
    while rig.store.state.index.page_count() == 2 {
        let chunk = gone.next().expect("the pages merge before one is empty");
        copy_and_fold(&mut rig, &[*chunk], BlockState::Absent, &mut rng);
    }
    enable(None);
    let kept = chunks as usize - (keys.len() - gone.len());
    rig.store.checkpoint();
    rig.settle(&mut rng);
    let (_, store) = recover(Disk::new(rig.disk.power_cut(&mut rng)), &mut rng, |_, _| {});
    let index = &store.ok()?.0.state.index;
    let left: usize = index.all().map(|(_, page)| page.page.len()).sum();
    Some(left == kept)
}
