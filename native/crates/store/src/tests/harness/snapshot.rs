//! Reads a store's complete content through its public interface, and compares it with the model.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::erasure::Area;
use shoal_types::message::{BlockState, EntryKind};
use shoal_types::rng::SeededRng;
use shoal_types::{
    LayerId, LayerSet, PgEpoch, PgId, Presence, StoreError, StoreOp, StoreReply, Version, VolumeId,
};

use super::model::{Model, ModelBlock, Value, fill, seed_of};
use super::rig::Rig;
use super::workload::{BLOCKS, FAR_CHUNKS, far_block, pg_of, pgs};
use crate::LayerState;

/// The blocks, tables and lists that a store reports.
pub struct Snapshot {
    pub blocks: BTreeMap<(LayerId, u64), ModelBlock>,
    live: BTreeSet<LayerId>,
    watermarks: BTreeMap<(VolumeId, PgId), Version>,
    newest: BTreeMap<(VolumeId, PgId), Version>,
    unsettled: BTreeMap<(VolumeId, PgId), BTreeMap<(LayerId, u64), Version>>,
    changed: BTreeSet<(LayerId, u64)>,
    since: PgEpoch,
    heads: BTreeMap<VolumeId, shoal_types::HeadEpoch>,
    pgs: BTreeMap<PgId, PgEpoch>,
}

impl Snapshot {
    /// Reads the store. `all` is the model after every submitted op, which bounds what may exist.
    pub fn take(rig: &mut Rig, all: &Model, rng: &mut SeededRng) -> Result<Self, StoreError> {
        let since = PgEpoch(rng.below(12) as u32);
        let live = rig.store.layers().into_iter().filter(|l| l.2 == LayerState::Live);
        let mut snapshot = Self {
            blocks: BTreeMap::new(),
            live: live.map(|l| l.0).collect(),
            watermarks: BTreeMap::new(),
            newest: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            changed: BTreeSet::new(),
            since,
            heads: rig.store.volumes().into_iter().collect(),
            pgs: rig.store.pgs().into_iter().collect(),
        };
        let near = (0..BLOCKS).step_by(64).map(|block| (block, 64));
        let far = (0..if all.far { FAR_CHUNKS } else { 0 }).map(|chunk| (far_block(chunk), 1));
        let pending = near.clone().map(|(row, rows)| (Area::Pending.address(row), rows));
        let pending: Vec<_> = if all.has_pending { pending.collect() } else { Vec::new() };
        let runs: Vec<(u64, u32)> = near.chain(far).collect();
        for layer in all.layers.keys() {
            snapshot.read_layer(rig, *layer, &runs, rng)?;
            snapshot.read_layer(rig, *layer, &pending, rng)?;
        }
        snapshot.check_chains(rig, all, &runs)?;
        let page = if all.far { 100 } else { 10 };
        for pg in pgs() {
            for volume in [VolumeId(1), VolumeId(2)] {
                snapshot.watermarks.insert((volume, pg), rig.store.watermark(volume, pg));
                snapshot.newest.insert((volume, pg), rig.store.newest_version(volume, pg));
                let list = list_unsettled(rig, volume, pg, 2 * page, rng)?;
                snapshot.unsettled.insert((volume, pg), list);
            }
            snapshot.list_changed(rig, pg, page, rng)?;
        }
        Ok(snapshot)
    }

    /// Returns whether any block is unreadable.
    pub fn has_lost(&self) -> bool {
        self.blocks.values().any(|held| matches!(held.value, Value::Lost(_)))
    }

    fn read_layer(
        &mut self,
        rig: &mut Rig,
        layer: LayerId,
        runs: &[(u64, u32)],
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        for (block, blocks) in runs.iter().copied() {
            let op = StoreOp::ReadVersioned { pg: pg_of(block), layer, block, blocks };
            let end = block + u64::from(blocks);
            let states = match rig.read(op, rng) {
                Err(StoreError::NoLayer) if !self.live.contains(&layer) => return Ok(()),
                Err(StoreError::BadBlock { .. }) => describe(rig, layer, block..end, rng)?,
                Ok(StoreReply::Versioned(states)) => states,
                other => panic!("{other:?}"),
            };

            for ((version, epoch, state), block) in states.into_iter().zip(block..) {
                let value = match state {
                    BlockState::Absent => continue,
                    BlockState::Zero => Value::Zero,
                    BlockState::Pass => Value::Pass,
                    BlockState::Data { data, .. } => {
                        let seed = seed_of(&data);
                        let right = !rng.one_in(8) || data[..] == fill(seed)[..];
                        assert!(right, "wrong bytes were returned");
                        Value::Data(seed)
                    }
                    BlockState::Lost { crc } => Value::Lost(crc),
                };
                self.blocks.insert((layer, block), ModelBlock { value, version, epoch });
            }
        }
        Ok(())
    }

    /// Checks that every chain resolves each block to the highest layer in which it was read.
    fn check_chains(
        &self,
        rig: &mut Rig,
        all: &Model,
        runs: &[(u64, u32)],
    ) -> Result<(), StoreError> {
        for (top, volume) in all.layers.iter().map(|(layer, volume)| (*layer, *volume)) {
            let chain: Vec<LayerId> = all
                .layers
                .range(..=top)
                .filter(|(_, of)| **of == volume)
                .map(|(layer, _)| *layer)
                .collect();
            let layers = LayerSet::select(chain.iter().map(|layer| (*layer, true)));
            for (block, blocks) in runs.iter().copied() {
                let expected =
                    (block..block + u64::from(blocks)).map(|at| self.resolve(&chain, at));
                let op = StoreOp::Resolve {
                    volume,
                    pg: pg_of(block),
                    layers: layers.clone(),
                    block,
                    blocks,
                };
                let reply = rig.read(op, &mut SeededRng::new(block))?;
                assert_eq!(
                    reply,
                    StoreReply::Resolved(expected.collect()),
                    "{chain:?} block {block}"
                );
            }
        }
        Ok(())
    }

    fn resolve(&self, chain: &[LayerId], block: u64) -> (LayerId, Presence) {
        let held = |layer: &LayerId| match self.blocks.get(&(*layer, block))?.value {
            Value::Pass => None,
            Value::Zero => Some((*layer, Presence::Zero)),
            Value::Data(_) | Value::Lost(_) => Some((*layer, Presence::Data)),
        };
        chain.iter().rev().find_map(held).unwrap_or((LayerId::default(), Presence::Absent))
    }

    /// Collects the `Changed` list in pages of at most `page` entries.
    fn list_changed(
        &mut self,
        rig: &mut Rig,
        pg: PgId,
        page: u64,
        rng: &mut SeededRng,
    ) -> Result<(), StoreError> {
        let mut after = None;
        loop {
            let limit = 1 + rng.below(page) as u32;
            let reply = rig.read(StoreOp::Changed { pg, since: self.since, after, limit }, rng)?;
            let StoreReply::Changed { entries, more } = reply else { panic!("{reply:?}") };
            assert!(entries.len() <= limit as usize);
            for entry in &entries {
                assert!(after.is_none_or(|a| (entry.layer, entry.block) > a), "in order");
                after = Some((entry.layer, entry.block));
                for bit in crate::index::entry::bits(entry.mask) {
                    self.changed.insert((entry.layer, entry.block + bit as u64));
                }
            }
            if !more {
                return Ok(());
            }
        }
    }

    /// Checks the snapshot against `model`. The tables may be ahead of it, up to `all`.
    pub fn matches(
        &self,
        model: &Model,
        all: &Model,
        dropped: &BTreeSet<PgId>,
    ) -> Result<(), String> {
        for (volume, head) in &model.heads {
            let now = self.heads.get(volume).copied().unwrap_or_default();
            let max_epoch = all.heads_ever.get(volume).copied().unwrap_or_default();
            if now < *head || now > max_epoch {
                return Err(format!("{volume:?} has {now:?}, not {head:?}..{max_epoch:?}"));
            }
        }
        for (pg, epoch) in &model.pgs {
            let now = self.pgs.get(pg).copied().unwrap_or_default();
            if now < *epoch || now > all.pgs.get(pg).copied().unwrap_or_default() {
                return Err(format!("{pg:?} has {now:?}, not {epoch:?}"));
            }
        }
        let may_lack = |volume, pg| dropped.contains(pg) || self.is_gone(volume, all);
        for ((volume, pg), mark) in &model.watermarks {
            let now = self.watermarks[&(*volume, *pg)];
            if now < *mark && !may_lack(volume, pg) {
                return Err(format!("{volume:?} {pg:?} watermark {now:?}, not {mark:?}"));
            }
        }
        for ((volume, pg), newest) in &model.newest {
            let now = self.newest[&(*volume, *pg)];
            if now < *newest && !may_lack(volume, pg) {
                return Err(format!("{volume:?} {pg:?} newest version {now:?}, not {newest:?}"));
            }
        }
        self.match_layers(model, all)?;
        self.match_blocks(model, all, dropped)?;
        self.match_lists(model)
    }

    /// Returns whether all layers of the volume were deleted, possibly by a batch that was lost
    /// (docs/internals/store.md, "Crash safety"). Its watermarks may then be gone too.
    fn is_gone(&self, volume: &VolumeId, all: &Model) -> bool {
        let mut layers = all.layers.iter().filter(|(_, of)| *of == volume).map(|(layer, _)| layer);
        let has_lost = layers.clone().any(|layer| all.deleted.contains(layer));
        has_lost && !layers.any(|layer| self.live.contains(layer))
    }

    fn match_layers(&self, model: &Model, all: &Model) -> Result<(), String> {
        for layer in model.layers.keys() {
            let live = self.live.contains(layer);
            let may_be_deleted = all.deleted.contains(layer);
            let must_be_deleted = model.deleted.contains(layer);
            if (live && must_be_deleted) || (!live && !may_be_deleted) {
                return Err(format!("{layer:?} live: {live}"));
            }
        }
        match self.live.iter().find(|l| !all.layers.contains_key(l)) {
            Some(layer) => Err(format!("{layer:?} was never opened")),
            None => Ok(()),
        }
    }

    fn match_blocks(
        &self,
        model: &Model,
        all: &Model,
        dropped: &BTreeSet<PgId>,
    ) -> Result<(), String> {
        for (key, (pg, held)) in &model.blocks {
            let Some(now) = self.blocks.get(key) else {
                if all.deleted.contains(&key.0) && !self.live.contains(&key.0) {
                    continue;
                }
                if dropped.contains(pg) && !self.blocks.keys().any(|k| pg_of(k.1) == *pg) {
                    continue;
                }
                return Err(format!("{key:?} is lost: {held:?}"));
            };
            let volume = model.layers[&key.0];
            let mark = self.watermarks[&(volume, *pg)];
            let exact = held.version > mark;
            let fits = now.value == held.value
                && if exact {
                    now.version == held.version && now.epoch == held.epoch
                } else {
                    now.version >= held.version && now.epoch >= held.epoch && now.version <= mark
                };
            if !fits {
                return Err(format!("{key:?} is {now:?}, not {held:?}, watermark {mark:?}"));
            }
        }
        match self.blocks.iter().find(|(key, _)| !model.blocks.contains_key(key)) {
            Some((key, now)) => Err(format!("{key:?} is {now:?}, not absent")),
            None => Ok(()),
        }
    }

    /// Checks that the lists contain exactly the unsettled blocks, and at least the changed ones.
    fn match_lists(&self, model: &Model) -> Result<(), String> {
        let mut left: usize = self.unsettled.values().map(BTreeMap::len).sum();
        for (key, held) in &self.blocks {
            let volume = model.layers.get(&key.0).ok_or("a layer without volume")?;
            let pg = pg_of(key.1);
            let mark = self.watermarks[&(*volume, pg)];
            let listed = self.unsettled[&(*volume, pg)].get(key);
            left -= usize::from(listed.is_some());
            if listed.copied() != (held.version > mark).then_some(held.version) {
                return Err(format!(
                    "{key:?} {held:?} is listed as {listed:?}, watermark {mark:?}"
                ));
            }
            let expected = model.blocks.get(key).map(|b| b.1.epoch);
            if expected.is_some_and(|e| e >= self.since) && !self.changed.contains(key) {
                return Err(format!("{key:?} {held:?} is not listed since {:?}", self.since));
            }
        }
        if left == 0 { Ok(()) } else { Err(format!("{left} listed blocks do not exist")) }
    }
}

/// Reads blocks one by one, so that lost ones do not fail the rest.
fn describe(
    rig: &mut Rig,
    layer: LayerId,
    blocks: std::ops::Range<u64>,
    rng: &mut SeededRng,
) -> Result<Vec<(Version, PgEpoch, BlockState)>, StoreError> {
    let mut states = Vec::new();
    for block in blocks {
        match rig.read(StoreOp::Describe { pg: pg_of(block), layer, block }, rng)? {
            StoreReply::Versioned(state) => states.extend(state),
            other => panic!("{other:?}"),
        }
    }
    Ok(states)
}

fn list_unsettled(
    rig: &mut Rig,
    volume: VolumeId,
    pg: PgId,
    page: u64,
    rng: &mut SeededRng,
) -> Result<BTreeMap<(LayerId, u64), Version>, StoreError> {
    let mut found = BTreeMap::new();
    let mut after = None;
    loop {
        let limit = 1 + rng.below(page) as u32;
        let reply = rig.read(StoreOp::Unsettled { volume, pg, after, limit }, rng)?;
        let StoreReply::Unsettled { entries, more } = reply else { panic!("{reply:?}") };
        assert!(entries.len() <= limit as usize);
        for entry in &entries {
            assert!(entry.kind != EntryKind::Absent);
            assert!(after.is_none_or(|a| (entry.layer, entry.block) > a), "in order");
            after = Some((entry.layer, entry.block));
            found.insert((entry.layer, entry.block), entry.version);
        }
        if !more {
            return Ok(found);
        }
    }
}

/// Returns the model of the prefix of `before`'s ops that the store holds, or the reasons why no
/// prefix matches.
pub fn identify(rig: &mut Rig, before: &Rig, rng: &mut SeededRng) -> Result<Model, String> {
    let (acked, submitted) = before.prefix();
    let all = before.model_at(submitted);
    let snapshot = Snapshot::take(rig, &all, rng).map_err(|e| format!("{e:?}"))?;
    let later = before.ops[acked..].iter().filter_map(|(op, _)| match op {
        StoreOp::DropPg { pg } => Some(*pg),
        _ => None,
    });
    let dropped: BTreeSet<_> = later.collect();
    let mut why = String::new();
    for count in (acked..=submitted).rev() {
        let model = before.model_at(count);
        match snapshot.matches(&model, &all, &dropped) {
            Ok(()) => return Ok(snapshot.adopt(model, &all)),
            Err(error) => why = format!("{why}\n after {count} of {acked}..{submitted}: {error}"),
        }
    }
    let ops = before.ops[acked..].iter().map(|(op, result)| format!("\n {} {result:?}", brief(op)));
    Err(format!("{why}{}", ops.collect::<String>()))
}

/// Describes an op without its data.
fn brief(op: &StoreOp) -> String {
    match op {
        StoreOp::Write { pg, layer, block, version, stamp, watermark, body, .. } => {
            let blocks = body.blocks();
            format!("write {pg} {layer} {block}+{blocks} {version:?} {stamp:?} {watermark:?}")
        }
        StoreOp::Copy { layer, items, .. } => {
            let all = items.iter().map(|i| (i.block, i.version, i.stamp));
            format!("copy {layer} {:?}", all.collect::<Vec<_>>())
        }
        other => format!("{other:?}"),
    }
}

impl Snapshot {
    /// Updates the model to the store's tables, which may be ahead of the prefix.
    fn adopt(&self, mut model: Model, all: &Model) -> Model {
        model.heads.extend(&self.heads);
        model.heads_ever.extend(&self.heads);
        model.pgs.extend(&self.pgs);
        model.watermarks = self
            .watermarks
            .iter()
            .filter(|(_, m)| **m > Version::ZERO)
            .map(|(k, m)| (*k, *m))
            .collect();
        let raised = self.newest.iter().filter(|(_, newest)| **newest > Version::ZERO);
        model.newest = raised.map(|(key, newest)| (*key, *newest)).collect();
        let opened = all.layers.iter().filter(|(layer, _)| self.live.contains(layer));
        model.layers.extend(opened);
        let gone: Vec<LayerId> =
            model.layers.keys().copied().filter(|l| !self.live.contains(l)).collect();
        for layer in gone {
            model.apply(&if all.forgotten.contains(&layer) {
                StoreOp::ForgetLayer { layer }
            } else {
                StoreOp::DeleteLayer { layer }
            });
        }
        model.blocks.retain(|key, _| self.blocks.contains_key(key));
        model
    }
}
