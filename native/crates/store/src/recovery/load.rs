//! The first phase of recovery: finds the newest valid root and loads its index pages and tables.

use crate::error::{Damage, RecoveryError};
use crate::index::{Index, Page};
use crate::ondisk::codec::Seal;
use crate::ondisk::layout::{CELL_BYTES, Layout};
use crate::ondisk::root::{IndexRef, Root, RootHeader};
use crate::ondisk::superblock::Superblock;
use crate::params::Params;
use crate::recovery::replay::Replay;
use crate::space::Space;
use crate::state::State;
use crate::state::crc_table::CrcTable;
use crate::state::dirty::Dirty;
use crate::state::tables::Tables;
use crate::stats::RecoveryStats;
use crate::task::Disk;

/// Number of index pages read concurrently.
const PAGE_READS: usize = 64;

/// Returns the newest valid root. Falling back to the previous generation is safe after an
/// interrupted checkpoint, because its cells are not reused until the next root is durable.
pub(super) async fn find_root(
    disk: &Disk,
    layout: &Layout,
    seal: Seal,
    stats: &mut RecoveryStats,
) -> Result<Root, RecoveryError> {
    let room = layout.root_bytes() - CELL_BYTES;
    let places: Vec<u64> = (0..4).map(|i| layout.root_copy(i / 2, i % 2).offset()).collect();
    let wanted: Vec<(u64, u64)> = places.iter().map(|offset| (*offset, CELL_BYTES)).collect();
    let headers = disk.read_all(&wanted).await;
    let mut found: Vec<(RootHeader, u64)> = headers
        .iter()
        .zip(places)
        .filter_map(|(h, place)| Some((RootHeader::parse(h.as_ref().ok()?, seal, room)?, place)))
        .collect();
    found.sort_by_key(|(header, _)| std::cmp::Reverse(header.generation));
    for (header, place) in found {
        let len = (header.body_bytes as u64).next_multiple_of(CELL_BYTES);
        let body = match len {
            0 => bytes::Bytes::new(),
            _ => match disk.read(place + CELL_BYTES, len).await {
                Ok(body) => body,
                Err(_) => continue,
            },
        };
        stats.root_bytes += CELL_BYTES + len;
        if let Some(root) = Root::decode(&header, &body, seal) {
            return Ok(root);
        }
    }
    Err(RecoveryError::Damaged { what: Damage::Root })
}

/// Loads the index pages and tables. Checksum pages are read later, on demand.
pub(super) async fn load_pages(
    disk: &Disk,
    superblock: &Superblock,
    params: &Params,
    root: &Root,
    stats: &mut RecoveryStats,
) -> Result<Replay, RecoveryError> {
    let seal = Seal::new(&superblock.identity.store_uuid);
    let space = Space::new(superblock.layout.cells);
    let mut index = Index::new(&superblock.identity.store_uuid);
    for refs in root.index.chunks(PAGE_READS) {
        if let Some(bad) = refs.iter().find(|r| !space.contains(r.cell)) {
            return Err(damaged(Damage::CellRange { cell: bad.cell }));
        }
        let wanted: Vec<(u64, u64)> =
            refs.iter().map(|r| (r.cell * CELL_BYTES, CELL_BYTES)).collect();
        let images = disk.read_all(&wanted).await;
        for (page, image) in refs.iter().zip(images) {
            let loaded = image.ok().and_then(|i| load_page(page, &i, seal));
            let loaded = loaded.ok_or(damaged(Damage::IndexPage { cell: page.cell }))?;
            stats.index_entries += loaded.len() as u64;
            stats.index_bytes += CELL_BYTES;
            index.load(loaded, page.cell, page.crc);
        }
    }
    if let Some(pg) = index.untiled_pg() {
        return Err(damaged(Damage::IndexTiling { pg }));
    }
    let mut crcs = CrcTable::new(params.budget.crc_cache_bytes);
    for page in &root.crcs {
        crcs.load(page.number, page.cell, page.crc);
    }
    let mut tables = Tables::default();
    root.tables.iter().for_each(|item| tables.apply(*item));
    tables.clear_changes();
    let state = State {
        tables,
        index,
        crcs,
        space,
        dirty: Dirty::default(),
        layer_blocks: Default::default(),
        overlays: Default::default(),
        lookaheads: Default::default(),
    };
    Ok(Replay::new(state, root.data))
}

fn load_page(expected: &IndexRef, image: &[u8], seal: Seal) -> Option<Page> {
    let page = Page::load(image, seal)?;
    let same = page.pg() == expected.pg
        && page.start() == expected.start
        && page.depth() == expected.depth
        && page.image(seal).1 == expected.crc;
    same.then_some(page)
}

pub(super) fn damaged(what: Damage) -> RecoveryError {
    RecoveryError::Damaged { what }
}
