//! Resolves the pending writes that a collect round found in an erasure-coded PG (rules E7 and E8).
//!
//! A write that k in-sync members have is completed under its own version, and any other is voided.
//! Members keep their committed shards until then, so a void loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shoal_types::message::EntryKind;
use shoal_types::{DiskId, LayerId, Version, mutant};

use super::write::{Content, RowWrite, encode};
use crate::common::Key;
use crate::cover::cover;
use crate::head::Head;
use crate::head::collect::Holders;
use crate::head::pg::{Pg, PgRef};
use crate::head::sub_request::{Owner, Stage, SubRequest, Work};

/// A write above the watermark of every member, which may or may not have been acknowledged.
#[derive(Clone, Debug)]
pub(in crate::head) struct InDoubt {
    layer: LayerId,
    version: Version,
    rows: Range<u64>,
    /// The in-sync members that have all of its rows.
    holders: Vec<DiskId>,
    /// Whether the PG has a joiner that lacks some of its rows.
    joiner_lacks: bool,
    /// What the members that listed it hold.
    kinds: BTreeSet<EntryKind>,
}

impl InDoubt {
    pub(in crate::head) fn version(&self) -> Version {
        self.version
    }

    pub(super) fn holders(&self) -> &[DiskId] {
        &self.holders
    }

    fn is_kept(&self, pg: &Pg) -> bool {
        let view = pg.view.as_ref().expect("a PG is collected under a view");
        let holders = view.count_in_sync(|disk| self.holders.contains(&disk));
        mutant!(PendingAlwaysVoided => return false);

        // A write changes more than m shards, so k holders without content have a void.
        holders >= view.needed() && self.kinds.iter().any(|kind| *kind != EntryKind::Absent)
    }
}

impl Head {
    /// Starts resolving the entries of a finished collect round. `watermark` is the highest one that any
    /// target reported, and the writes up to it need nothing but that watermark.
    pub(in crate::head) fn resolve_pending(
        &mut self,
        pg_ref: PgRef,
        items: BTreeMap<(LayerId, u64), Holders>,
        watermark: Version,
    ) {
        mutant!(TakeoverIgnoresWatermarks => let watermark = Version::ZERO);
        let mut by_write = BTreeMap::<(LayerId, Version), Vec<_>>::new();
        for ((layer, _), entries) in
            items.into_iter().filter(|((layer, _), _)| self.layers.is_live(*layer))
        {
            // An older entry of the row is either below the watermark, or withdrawn by the newest.
            let newest = entries.iter().map(|(_, entry)| entry.version).max();
            if let Some(version) = newest.filter(|version| *version > watermark) {
                let listed = entries.into_iter().filter(|(_, entry)| entry.version == version);
                by_write.entry((layer, version)).or_default().extend(listed);
            }
        }
        let pg = &mut self.pgs[pg_ref];
        pg.uncommitted.raise_floor(watermark);
        let describe = |((layer, version), entries): (_, Holders)| {
            let rows = entries[0].1.block..entries[entries.len() - 1].1.block + 1;
            let has_all = |disk: &DiskId| {
                let listed: BTreeSet<u64> =
                    entries.iter().filter(|(of, _)| of == disk).map(|(_, e)| e.block).collect();
                listed.len() as u64 == rows.end - rows.start
            };
            let holders = pg.in_sync().iter().copied().filter(has_all).collect();
            let joiner_lacks = !pg.targets[pg.in_sync().len()..].iter().all(has_all);
            let kinds = entries.iter().map(|(_, entry)| entry.kind).collect();
            InDoubt { layer, version, rows, holders, joiner_lacks, kinds }
        };
        let in_doubt = by_write.into_iter().map(describe).collect();
        self.start_resolving(pg_ref, in_doubt);
    }

    pub(in crate::head) fn resolve_write(&mut self, pg_ref: PgRef, write: InDoubt) {
        let pg = &self.pgs[pg_ref];
        let content = match write.is_kept(pg) {
            false => Some(Content::Void),
            true if write.holders.len() == pg.in_sync().len() && !write.joiner_lacks => {
                Some(Content::Restamp)
            }
            true => write.kinds.contains(&EntryKind::Pass).then_some(Content::Pass),
        };
        let blocks = pg.layout.expect("the PG is erasure-coded").blocks_of(write.rows.clone());
        let (layer, count) = (write.layer, (blocks.end - blocks.start) as u32);
        let work = Work::Complete(Box::new(write));
        let mut sub = SubRequest::new(Owner::RollForward, pg_ref, layer, blocks.start, count, work);
        (sub.stage, sub.is_bottom) = (Stage::Fetching, self.layers.is_bottom(layer));
        let key = self.sub_requests.insert(sub);
        self.enter_active(key);
        match content {
            Some(content) => self.send_resolution(key, content),
            None => self.try_fetch(key),
        }
    }

    /// Encodes the rows that were read from the holders of a write, and sends them to all targets.
    pub(in crate::head) fn complete_write(&mut self, key: Key) {
        cover!("shards: takeover completes a write");
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let Work::Complete(write) = &sub.work else { unreachable!("fetched for a takeover") };
        let layout = self.pgs[sub.pg].layout.expect("the PG is erasure-coded");
        let content =
            encode(layout, sub.layer, write.rows.clone(), &std::mem::take(&mut sub.fetch.found), 0);
        self.send_resolution(key, content);
    }

    /// Handles a write whose holders cannot decode it, and returns whether that resolved it.
    ///
    /// If an in-sync member lacks the write, it was never acknowledged. Otherwise only the joiner does,
    /// and the takeover needs no data once its join is cancelled.
    pub(in crate::head) fn abandon_completion(&mut self, key: Key) -> bool {
        let sub = self.sub_requests.get(key).expect("sub-request exists");
        let Work::Complete(write) = &sub.work else { return false };
        let (pg_ref, pg) = (sub.pg, &self.pgs[sub.pg]);
        if write.holders.len() < pg.in_sync().len() {
            self.send_resolution(key, Content::Void);
            return true;
        }
        self.report_full(*pg.targets.last().expect("the PG has a joiner"), pg_ref);
        false
    }

    fn send_resolution(&mut self, key: Key, content: Content) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let Work::Complete(write) = &sub.work else {
            unreachable!("only a takeover resolves writes")
        };
        let (version, is_void) = (write.version, matches!(content, Content::Void));
        sub.work = RowWrite::work(write.rows.clone(), content);
        if is_void {
            cover!("shards: takeover voids a write");
            return self.send_new_version(key);
        }
        (sub.stage, sub.write.version, sub.write.is_inherited) = (Stage::Writing, version, true);
        self.send_to_all(key);
    }
}
