//! The reference model of a store: plain maps that are updated one op at a time.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::message::{BlockState, Body};
use shoal_types::store_op::Assignment;
use shoal_types::{CopyItem, HeadEpoch, LayerId, PgEpoch, PgId, StoreOp, Version, VolumeId};

use super::workload::BLOCKS;

/// The content of a block. Test data is generated from a seed, which its first bytes hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    Zero,
    /// Reads as the layer below.
    Pass,
    Data(u64),
    /// A lost block with this checksum.
    Lost(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModelBlock {
    pub value: Value,
    pub version: Version,
    pub epoch: PgEpoch,
}

#[derive(Clone, Default, Debug)]
pub struct Model {
    pub blocks: BTreeMap<(LayerId, u64), (PgId, ModelBlock)>,
    pub heads: BTreeMap<VolumeId, HeadEpoch>,
    pub pgs: BTreeMap<PgId, PgEpoch>,
    pub watermarks: BTreeMap<(VolumeId, PgId), Version>,
    /// Newest versions that were raised without a block.
    pub newest: BTreeMap<(VolumeId, PgId), Version>,
    pub layers: BTreeMap<LayerId, VolumeId>,
    pub deleted: BTreeSet<LayerId>,
    pub forgotten: BTreeSet<LayerId>,
    /// Blocks stored as lost since the last start, which the original write may still restore.
    pub lost_blocks: BTreeSet<(LayerId, u64)>,
    /// Whether any far chunk was written (see `workload::FAR_CHUNKS`).
    pub far: bool,
    /// Whether the area of pending shards was written.
    pub has_pending: bool,
    /// Head epochs including those of forgotten volumes, whose rows the store removes lazily.
    pub heads_ever: BTreeMap<VolumeId, HeadEpoch>,
}

impl Model {
    pub fn apply(&mut self, op: &StoreOp) {
        match op {
            StoreOp::Write {
                volume, pg, layer, block, version, stamp, watermark, body, ..
            } => {
                if self.layers.get(layer) != Some(volume) || self.deleted.contains(layer) {
                    return;
                }
                self.write(*volume, *pg, *layer, *block, *version, *stamp, body);
                self.raise_head(*volume, version.head_epoch);
                self.raise_pg(*pg, *stamp);
                if let Some(watermark) = watermark {
                    self.raise_watermark(*volume, *pg, *watermark);
                }
            }
            StoreOp::Copy { volume, pg, layer, items } => {
                if self.layers.get(layer) != Some(volume) || self.deleted.contains(layer) {
                    return;
                }
                self.raise_pg(*pg, PgEpoch::ZERO);
                self.far |= items.iter().any(|item| item.block >= BLOCKS);
                for item in items {
                    let key = (*layer, item.block);
                    self.track_lost(key, !matches!(item.state, BlockState::Lost { .. }));
                    let value = match &item.state {
                        BlockState::Absent => {
                            self.blocks.remove(&key);
                            continue;
                        }
                        BlockState::Zero => Value::Zero,
                        BlockState::Pass => Value::Pass,
                        BlockState::Data { data, .. } => Value::Data(seed_of(data)),
                        BlockState::Lost { crc } => Value::Lost(*crc),
                    };
                    let stored = ModelBlock { value, version: item.version, epoch: item.stamp };
                    self.blocks.insert(key, (*pg, stored));
                }
            }
            StoreOp::Assign(assignment) => self.assign(assignment),
            StoreOp::Raise(raise) => {
                raise.volumes.iter().for_each(|(v, e)| self.raise_head(*v, *e));
                raise.pgs.iter().for_each(|(p, e)| self.raise_pg(*p, *e));
                raise.watermarks.iter().for_each(|(v, p, w)| self.raise_watermark(*v, *p, *w));
                raise.newest.iter().for_each(|(v, p, n)| self.raise_newest(*v, *p, *n));
            }
            StoreOp::OpenLayer { volume, layer } => {
                self.layers.entry(*layer).or_insert(*volume);
            }
            StoreOp::DeleteLayer { layer } => self.delete(*layer),
            StoreOp::ForgetLayer { layer } => {
                self.delete(*layer);
                self.forget(*layer);
            }
            StoreOp::DropPg { pg } => {
                self.blocks.retain(|_, (p, _)| p != pg);
                self.watermarks.retain(|(_, p), _| p != pg);
                self.newest.retain(|(_, p), _| p != pg);
            }
            _ => {}
        }
    }

    fn write(
        &mut self,
        volume: VolumeId,
        pg: PgId,
        layer: LayerId,
        block: u64,
        version: Version,
        epoch: PgEpoch,
        body: &Body,
    ) {
        let mark = self.watermarks.get(&(volume, pg)).copied().unwrap_or_default();
        for i in 0..u64::from(body.blocks()) {
            let value = match body {
                Body::Zero { .. } | Body::Clear { .. } => Value::Zero,
                Body::Pass { .. } => Value::Pass,
                Body::Lost { crc } => Value::Lost(*crc),
                Body::Data { data, .. } => Value::Data(seed_of(&data[i as usize * 4096..])),
            };
            let key = (layer, block + i);
            let stored = self.blocks.get(&key).map(|(_, h)| (h.version, h.epoch));
            let is_lost = self.lost_blocks.contains(&key);
            let accepts = match stored {
                Some((v, e)) if v == version => epoch > e || (epoch == e && is_lost),
                Some((v, _)) => version > v,
                None => true,
            };
            // A clear leaves an absent block absent.
            let has_effect = !matches!(body, Body::Clear { .. }) || stored.is_some();
            if accepts && has_effect && version > mark {
                self.track_lost(key, !matches!(body, Body::Lost { .. }));
                self.blocks.insert(key, (pg, ModelBlock { value, version, epoch }));
            }
        }
    }

    fn assign(&mut self, assignment: &Assignment) {
        let Assignment { volume, pg, layer, version, stamp, .. } = *assignment;
        if self.layers.get(&layer) != Some(&volume) || self.deleted.contains(&layer) {
            return;
        }
        let item = |block, state| CopyItem { block, version, stamp, state };
        let mut items = Vec::new();
        for (first, blocks) in &assignment.removals {
            items.extend((*first..).take(*blocks as usize).map(|at| item(at, BlockState::Absent)));
        }
        for (first, body) in &assignment.writes {
            items.extend(
                (*first..).zip(0..body.blocks() as usize).map(|(at, i)| item(at, body.state_at(i))),
            );
        }
        let far = self.far;
        self.apply(&StoreOp::Copy { volume, pg, layer, items });
        self.far = far;
        self.has_pending = true;
        self.raise_head(volume, assignment.head_epoch);
        self.raise_pg(pg, stamp);
        assignment.watermark.into_iter().for_each(|mark| self.raise_watermark(volume, pg, mark));
    }

    fn track_lost(&mut self, key: (LayerId, u64), has_data: bool) {
        if has_data {
            self.lost_blocks.remove(&key)
        } else {
            self.lost_blocks.insert(key)
        };
    }

    fn delete(&mut self, layer: LayerId) {
        let Some(volume) = self.layers.get(&layer).copied() else { return };
        self.deleted.insert(layer);
        self.blocks.retain(|(l, _), _| *l != layer);
        if self.has_only(volume, &self.deleted) {
            self.watermarks.retain(|(of, _), _| *of != volume);
            self.newest.retain(|(of, _), _| *of != volume);
        }
    }

    fn forget(&mut self, layer: LayerId) {
        let Some(volume) = self.layers.get(&layer).copied() else { return };
        self.forgotten.insert(layer);
        if self.has_only(volume, &self.forgotten) {
            self.heads.remove(&volume);
        }
    }

    /// Returns whether all layers of the volume are in `gone`. The store may then drop its rows at
    /// any time.
    fn has_only(&self, volume: VolumeId, gone: &BTreeSet<LayerId>) -> bool {
        let mut layers = self.layers.iter().filter(|(_, of)| **of == volume).peekable();
        layers.peek().is_some() && layers.all(|(layer, _)| gone.contains(layer))
    }

    fn raise_head(&mut self, volume: VolumeId, epoch: HeadEpoch) {
        let kept = (!self.has_only(volume, &self.forgotten)).then_some(&mut self.heads);
        for heads in kept.into_iter().chain([&mut self.heads_ever]) {
            let seen = heads.entry(volume).or_default();
            *seen = epoch.max(*seen);
        }
    }

    fn raise_pg(&mut self, pg: PgId, epoch: PgEpoch) {
        let seen = self.pgs.entry(pg).or_default();
        *seen = epoch.max(*seen);
    }

    fn raise_watermark(&mut self, volume: VolumeId, pg: PgId, watermark: Version) {
        self.raise_pg(pg, PgEpoch::ZERO);
        if !self.has_only(volume, &self.deleted) {
            let seen = self.watermarks.entry((volume, pg)).or_default();
            *seen = watermark.max(*seen);
        }
    }

    fn raise_newest(&mut self, volume: VolumeId, pg: PgId, version: Version) {
        if !self.has_only(volume, &self.deleted) {
            let seen = self.newest.entry((volume, pg)).or_default();
            *seen = version.max(*seen);
        }
    }
}

/// A seed with this bit generates a block that is mostly zeros.
pub const COMPRESSIBLE: u64 = 1 << 60;

/// Returns the 4 KiB block that `seed` generates.
pub fn fill(seed: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(4096);
    let mut x = seed;
    for _ in 0..if seed & COMPRESSIBLE == 0 { 512 } else { 144 } {
        out.extend_from_slice(&x.to_le_bytes());
        x = x.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(1);
    }
    out.resize(4096, 0);
    out
}

pub fn seed_of(data: &[u8]) -> u64 {
    u64::from_le_bytes(data[..8].try_into().expect("a block"))
}
