//! Answers the listing ops of takeovers and resyncs (`Unsettled`, `Changed`, `Recent` and
//! `ListAreas`).
//!
//! Lists are built from the dirty map and the index, without disk I/O.

use std::collections::BTreeMap;

use shoal_types::erasure::AREA_BLOCKS;
use shoal_types::message::{CopyEntry, EntryInfo, EntryKind};
use shoal_types::{LayerId, PgEpoch, PgId, StoreOp, StoreReply, Version, VolumeId};

use super::lookahead::{Filter, KEYS_PER_PAGE, ListKey, Lookahead};
use crate::index::entry::bits;
use crate::index::{ChunkKey, Entry, Place, Stamp};
use crate::state::dirty::Content;
use crate::state::tables::LayerRow;
use crate::state::{BlockAt, CHUNK, State};
use crate::store::Store;

/// Collects one page of a list: the `limit` smallest keys after the cursor.
struct ListPage<V> {
    after: Option<(LayerId, u64)>,
    limit: usize,
    kept: BTreeMap<(LayerId, u64), V>,
}

impl<V> ListPage<V> {
    fn new(after: Option<(LayerId, u64)>, limit: u32) -> Self {
        Self { after, limit: limit.max(1) as usize, kept: BTreeMap::new() }
    }

    fn wants(&self, key: (LayerId, u64)) -> bool {
        let full = self.kept.len() > self.limit;
        self.after.is_none_or(|after| key > after)
            && (!full || self.kept.last_key_value().is_some_and(|(last, _)| key <= *last))
    }

    fn insert(&mut self, key: (LayerId, u64), value: V, join: impl Fn(&mut V, &V)) {
        if !self.wants(key) {
            return;
        }
        self.kept.entry(key).and_modify(|old| join(old, &value)).or_insert(value);
        if self.kept.len() > self.limit + 1 {
            self.kept.pop_last();
        }
    }

    fn finish(mut self) -> (Vec<V>, bool) {
        let more = self.kept.len() > self.limit;
        if more {
            self.kept.pop_last();
        }
        (self.kept.into_values().collect(), more)
    }
}

impl Store {
    pub(crate) fn answer_list(&mut self, token: u64, op: StoreOp) {
        let reply = match op {
            StoreOp::Unsettled { volume, pg, after, limit } => {
                self.unsettled(volume, pg, ListPage::new(after, limit))
            }
            StoreOp::Changed { pg, since, after, limit } => {
                self.chunks(pg, Filter::Since(since), ListPage::new(after, limit))
            }
            StoreOp::Recent { pg, until, above, after, limit } => {
                let filter = Filter::Recent { until, above: above.into_iter().collect() };
                self.chunks(pg, filter, ListPage::new(after, limit))
            }
            StoreOp::ListAreas { pg, after, limit } => self.areas(pg, ListPage::new(after, limit)),
            _ => unreachable!("not a listing op"),
        };
        self.done(token, Ok(reply));
    }

    fn unsettled(&self, volume: VolumeId, pg: PgId, mut list: ListPage<EntryInfo>) -> StoreReply {
        if let Some(pg) = self.state.tables.pg_number(pg) {
            self.unsettled_dirty(volume, pg, &mut list);
            self.unsettled_indexed(volume, pg, &mut list);
        }
        let (entries, more) = list.finish();
        StoreReply::Unsettled { entries, more }
    }

    fn unsettled_dirty(&self, volume: VolumeId, pg: u32, list: &mut ListPage<EntryInfo>) {
        let watermark = self.state.tables.watermark_row(volume, pg).watermark;
        for (key, chunk) in self.state.dirty.chunks_of_pg(pg) {
            let row = self.state.tables.layer(key.chunk.layer);
            let Some(row) = row.filter(|l| !l.deleted && l.volume == volume) else { continue };
            for (bit, dirty) in chunk.iter().filter(|(_, dirty)| dirty.stamp.version > watermark) {
                let kind = match dirty.content {
                    Content::Inline { .. } | Content::Direct { .. } => EntryKind::Data,
                    Content::Zero => EntryKind::Zero,
                    Content::Pass => EntryKind::Pass,
                    Content::Absent => continue,
                };
                let block = u64::from(key.chunk.chunk) * CHUNK + bit as u64;
                list.insert(
                    (row.layer, block),
                    info(row.layer, block, dirty.stamp, kind),
                    |_, _| {},
                );
            }
        }
    }

    /// Lists the blocks that were folded while they were above the watermark.
    fn unsettled_indexed(&self, volume: VolumeId, pg: u32, list: &mut ListPage<EntryInfo>) {
        let watermark = self.state.tables.watermark_row(volume, pg).watermark;
        let pages = self.state.index.pages_of(pg).filter(|p| p.maybe_unsettled());
        for entry in pages.flat_map(|p| p.entries()) {
            let row = self.state.tables.layer(entry.key.layer);
            let Some(row) = row.filter(|l| !l.deleted && l.volume == volume) else { continue };
            for bit in bits(unsettled_mask(&entry, watermark)) {
                let block = u64::from(entry.key.chunk) * CHUNK + bit as u64;
                let at = BlockAt { pg, layer: entry.key.layer, block };
                if self.state.dirty.get(at.key(), bit).is_some() {
                    continue;
                }
                let found = entry.found(bit);
                let kind = match found.place {
                    Place::Zero => EntryKind::Zero,
                    Place::Pass => EntryKind::Pass,
                    Place::Cell(_) | Place::Absent => EntryKind::Data,
                };
                let info = info(row.layer, block, found.stamp, kind);
                list.insert((row.layer, block), info, |_, _| {});
            }
        }
    }

    /// Lists the chunks with a block that `filter` accepts.
    fn chunks(&mut self, pg: PgId, filter: Filter, mut list: ListPage<CopyEntry>) -> StoreReply {
        let Some(pg) = self.state.tables.pg_number(pg) else {
            return StoreReply::Changed { entries: Vec::new(), more: false };
        };
        for (key, chunk) in self.state.dirty.chunks_of_pg(pg) {
            let Some(row) = self.state.tables.layer(key.chunk.layer) else { continue };
            let wanted = chunk.iter().filter(|(_, b)| filter.accepts(row.volume, b.stamp));
            let (mask, stamp) = wanted.fold((0, PgEpoch::ZERO), |(mask, stamp), (bit, b)| {
                (mask | 1 << bit, stamp.max(b.stamp.epoch))
            });
            list_chunk(row, key.chunk, mask, stamp, &mut list);
        }
        let kept = list.after.and_then(|after| self.state.lookaheads.take(pg, &filter, after));
        let mut ahead = kept.unwrap_or_else(|| self.scan(pg, filter, list.after, list.limit));
        while let Some(until) = self.list_candidates(pg, &ahead, &mut list) {
            ahead = self.scan(pg, ahead.into_filter(), Some(until), list.limit);
        }
        let (entries, more) = list.finish();
        if more {
            self.state.lookaheads.keep(pg, ahead);
        }
        StoreReply::Changed { entries, more }
    }

    /// Lists index entries until the page is full. If the candidates run out first, it returns the
    /// key after which the index must be scanned again.
    fn list_candidates(
        &self,
        pg: u32,
        ahead: &Lookahead,
        list: &mut ListPage<CopyEntry>,
    ) -> Option<ListKey> {
        let State { tables, index, .. } = &self.state;
        for (layer, block) in ahead.keys() {
            if !list.wants((layer, block)) {
                return None;
            }
            let Some(number) = tables.live_layer(layer) else { continue };
            let key = ChunkKey { layer: number, chunk: (block / CHUNK) as u32 };
            if let Some((row, entry)) = tables.layer(number).zip(index.entry(pg, key)) {
                let is_wanted = |stamp| ahead.filter().accepts(row.volume, stamp);
                let (mask, stamp) = wanted_mask(&entry, is_wanted);
                list_chunk(row, key, mask, stamp, list);
            }
        }
        ahead.until()
    }

    /// Finds the candidates that follow `after`, for at least one page of `limit` chunks. It does not
    /// decode the entries, because a PG may have millions.
    fn scan(&mut self, pg: u32, filter: Filter, after: Option<ListKey>, limit: usize) -> Lookahead {
        let State { tables, index, lookaheads, .. } = &mut self.state;
        lookaheads.scans += 1;
        let capacity = (index.pages_of(pg).count() * KEYS_PER_PAGE).max(limit + 2);
        Lookahead::collect(filter, after, capacity, |filter, add| {
            for page in index.pages_of(pg).filter(|page| filter.may_accept(page)) {
                for at in 0..page.len() {
                    let chunk = page.key_at(at);
                    let Some(row) = tables.layer(chunk.layer).filter(|row| !row.deleted) else {
                        continue;
                    };
                    let key = (row.layer, first_block(chunk));
                    if Some(key) > after
                        && page.stamps_at(at).any(|stamp| filter.accepts(row.volume, stamp))
                    {
                        add(key);
                    }
                }
            }
        })
    }

    /// Lists the chunks with entries beyond the addresses of ordinary blocks.
    fn areas(&self, pg: PgId, mut list: ListPage<CopyEntry>) -> StoreReply {
        if let Some(pg) = self.state.tables.pg_number(pg) {
            let indexed = self.state.index.pages_of(pg).flat_map(|page| page.keys());
            let dirty = self.state.dirty.chunks_of_pg(pg).map(|(key, _)| key.chunk);
            for key in indexed.chain(dirty).filter(|key| first_block(*key) >= AREA_BLOCKS) {
                let Some(row) = self.state.tables.layer(key.layer) else { continue };
                let at = |bit| BlockAt { pg, layer: key.layer, block: first_block(key) + bit };
                let present = (0..CHUNK).filter(|bit| !self.state.is_absent(at(*bit)));
                let mask = present.fold(0, |mask, bit| mask | 1 << bit);
                list_chunk(row, key, mask, PgEpoch::ZERO, &mut list);
            }
        }
        let (entries, more) = list.finish();
        StoreReply::Changed { entries, more }
    }
}

fn list_chunk(
    row: &LayerRow,
    key: ChunkKey,
    mask: u32,
    stamp: PgEpoch,
    list: &mut ListPage<CopyEntry>,
) {
    if row.deleted || mask == 0 {
        return;
    }
    let block = first_block(key);
    let entry = CopyEntry { volume: row.volume, layer: row.layer, block, mask, stamp };
    list.insert((row.layer, block), entry, |old, new| {
        old.mask |= new.mask;
        old.stamp = old.stamp.max(new.stamp);
    });
}

fn first_block(key: ChunkKey) -> u64 {
    u64::from(key.chunk) * CHUNK
}

/// Returns the mask of the blocks whose exact version is above the watermark.
fn unsettled_mask(entry: &Entry, watermark: Version) -> u32 {
    let grouped = entry.groups.iter().fold(0, |mask, g| mask | g.mask);
    let above = entry.groups.iter().filter(|g| g.stamp.version > watermark);
    let base = entry.exact && entry.base.version > watermark;
    let rest = if base { entry.present_mask() & !grouped } else { 0 };
    above.fold(rest, |mask, g| mask | g.mask)
}

/// Returns the mask of the blocks with a wanted stamp, and their newest PG epoch.
fn wanted_mask(entry: &Entry, is_wanted: impl Fn(Stamp) -> bool) -> (u32, PgEpoch) {
    let grouped = entry.groups.iter().fold(0, |mask, g| mask | g.mask);
    let base = is_wanted(entry.base);
    let rest = if base { entry.present_mask() & !grouped } else { 0 };
    let stamp = if base { entry.base.epoch } else { PgEpoch::ZERO };
    let others = entry.groups.iter().filter(|g| is_wanted(g.stamp));
    others.fold((rest, stamp), |(m, s), g| (m | g.mask, s.max(g.stamp.epoch)))
}

fn info(layer: LayerId, block: u64, stamp: Stamp, kind: EntryKind) -> EntryInfo {
    EntryInfo { layer, block, version: stamp.version, stamp: stamp.epoch, kind }
}
