//! Looks into a store's index without disturbing its cache, by reading the pages from the disk.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{LayerId, PgId};

use super::rig::Rig;
use crate::index::page::Run;
use crate::index::{Entry, Image, Key, Place};
use crate::ondisk::layout::CELL_BYTES;
use crate::state::dirty::Content;

impl Rig {
    /// Returns every entry of the index.
    pub fn entries(&self) -> BTreeMap<Key, Entry> {
        let read = |pg, image: Image| {
            let bytes = self.disk.read(image.cell * CELL_BYTES, CELL_BYTES);
            Run::decode_page(&bytes, pg).unwrap_or_default()
        };
        self.store.cx.state.index.all_entries(read)
    }

    /// Returns the cell that the index records for a block.
    pub fn cell_of(&self, pg: PgId, layer: LayerId, block: u64) -> Option<u64> {
        let at = self.store.cx.state.tables.locate(pg, layer, block)?;
        match self.entries().get(&at.key())?.places[at.bit()] {
            Place::Cell(cell) => Some(cell),
            _ => None,
        }
    }

    /// Returns the cells of the index pages.
    pub fn index_cells(&self) -> Vec<u64> {
        self.store.cx.state.index.pages_from(Key::MIN).map(|(.., image)| image.cell).collect()
    }

    /// Maps each used cell to its kind of owner. Fails if a cell has two owners or none, or if the
    /// totals that the root stores differ from the entries. No write may be in flight.
    pub fn owners(&self) -> Result<BTreeMap<u64, &'static str>, String> {
        let state = &self.store.cx.state;
        let entries = self.entries();
        self.check_stored_totals(&entries)?;
        let dirty = state.dirty.from(Key::MIN).flat_map(|(_, chunk)| chunk.iter());
        let direct = dirty.filter_map(|(_, block)| match block.content {
            Content::Direct { cell, .. } => Some(cell),
            _ => None,
        });
        let all = entries.values().flat_map(Entry::cells).map(|cell| (cell, "data"));
        let all = all.chain(self.index_cells().into_iter().map(|cell| (cell, "index page")));
        let all =
            all.chain(state.crcs.pages_from(0).map(|(_, image)| (image.cell, "checksum page")));
        let all = all.chain(state.space.retired_pages().iter().map(|cell| (*cell, "retired page")));
        let mut owners = BTreeMap::new();
        for (cell, what) in all.chain(direct.map(|cell| (cell, "direct write"))) {
            if let Some(other) = owners.insert(cell, what) {
                return Err(format!("cell {cell} is a {what} and a {other}"));
            }
        }
        let used = self.store.stats().cells_total - state.space.free();
        let on_log = self.store.cx.layout.pages.map_or(0, |pages| pages.cells);
        let used = used + on_log - state.space.free_on_log();
        let discarding = self.store.discards.withheld_cells() + self.store.wipes.withheld_cells();
        let owned = (owners.len() + discarding) as u64 + state.space.quarantined();
        if used != owned {
            return Err(format!("{used} cells are used, but {owned} have an owner"));
        }
        Ok(owners)
    }

    /// Fails if a logged block has neither a cell to overwrite nor a reservation. A running fold
    /// changes both, so nothing is checked then.
    pub fn check_reservations(&self) -> Result<(), String> {
        if self.store.background.fold_scope().is_some() || self.store.background.purge_is_pending()
        {
            return Ok(());
        }
        let entries = self.entries();
        for (key, chunk) in self.store.cx.state.dirty.from(Key::MIN) {
            let cells = entries.get(&key).map_or(0, Entry::cell_mask);
            for (bit, block) in chunk.iter().filter(|(_, block)| !block.reserves) {
                if matches!(block.content, Content::Inline { .. }) && cells >> bit & 1 == 0 {
                    return Err(format!("block {bit} of {key:?} has no cell and reserves none"));
                }
            }
        }
        Ok(())
    }

    fn check_stored_totals(&self, entries: &BTreeMap<Key, Entry>) -> Result<(), String> {
        let state = &self.store.cx.state;
        let region = self.store.cx.layout.cells;
        let derived: BTreeSet<u64> = entries.values().flat_map(Entry::cells).collect();
        let stored = (region.first..region.end()).filter(|cell| state.space.is_indexed(*cell));
        if !stored.eq(derived.iter().copied()) {
            return Err("the stored free map differs from the entries".to_owned());
        }
        let blocks: u64 = entries.values().map(|entry| entry.usage().blocks as u64).sum();
        if self.store.stats().blocks_logical != blocks {
            return Err(format!("{:?} does not count {blocks} blocks", self.store.stats()));
        }
        let mut bytes = Vec::new();
        entries.values().for_each(|entry| entry.encode(&mut bytes));
        let totals = (state.blocks_stored(), state.index.entry_bytes());
        if totals != (derived.len() as u64, bytes.len() as u64) {
            return Err(format!(
                "{totals:?} are counted, not {} blocks and {} bytes",
                derived.len(),
                bytes.len()
            ));
        }
        Ok(())
    }
}
