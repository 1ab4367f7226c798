//! Tracks the blocks that a production store cannot read, from its operations and their results.
//!
//! A report of corruption counts only if the store has read a damaged sector, or has met a read error.
//! Any other is a fault of the store, and the EIO that it causes fails the run.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{BlockState, Body, LayerId, PgId, StoreError, StoreOp, StoreReply, VolumeId};

use super::image::BlockKey;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// An operation stored the block as lost, without data.
    StoredAsLost,
    /// The last read of the block has failed.
    Corrupt,
}

#[derive(Default)]
pub struct UnreadableBlocks {
    blocks: BTreeMap<BlockKey, Cause>,
    /// The first block of each read in flight, by its token.
    reads: BTreeMap<u64, BlockKey>,
    has_met_damage: bool,
}

impl UnreadableBlocks {
    pub fn contains(&self, key: &BlockKey) -> bool {
        self.blocks.contains_key(key)
    }

    pub fn all(&self) -> BTreeSet<BlockKey> {
        self.blocks.keys().copied().collect()
    }

    pub fn has_stored_as_lost(&self) -> bool {
        self.blocks.values().any(|cause| *cause == Cause::StoredAsLost)
    }

    /// Records that the store has read a damaged sector, or has met a read error.
    pub fn on_damage_read(&mut self) {
        self.has_met_damage = true;
    }

    pub fn on_closed(&mut self) {
        self.reads.clear();
    }

    fn store(&mut self, (pg, layer, first): BlockKey, blocks: u32, is_lost: bool) {
        for key in (first..).take(blocks as usize).map(|block| (pg, layer, block)) {
            if is_lost {
                self.blocks.insert(key, Cause::StoredAsLost);
            } else {
                self.blocks.remove(&key);
            }
        }
    }

    /// Records an operation. `volume_of` returns the volume of a layer.
    pub fn on_submitted(
        &mut self,
        token: u64,
        op: &StoreOp,
        volume_of: impl Fn(LayerId) -> Option<VolumeId>,
    ) {
        let is_lost = |body: &Body| matches!(body, Body::Lost { .. });
        match op {
            StoreOp::Read { pg, layer, block, .. }
            | StoreOp::ReadVersioned { pg, layer, block, .. } => {
                self.reads.insert(token, (*pg, *layer, *block));
            }
            StoreOp::Write { pg, layer, block, body, .. } => {
                self.store((*pg, *layer, *block), body.blocks(), is_lost(body));
            }
            StoreOp::Assign(op) => {
                for (first, blocks) in &op.removals {
                    self.store((op.pg, op.layer, *first), *blocks, false);
                }
                for (first, body) in &op.writes {
                    self.store((op.pg, op.layer, *first), body.blocks(), is_lost(body));
                }
            }
            StoreOp::Copy { pg, layer, items, .. } => {
                for item in items {
                    let is_lost = matches!(item.state, BlockState::Lost { .. });
                    self.store((*pg, *layer, item.block), 1, is_lost);
                }
            }
            StoreOp::Repair { pg, layer, block, .. } => self.store((*pg, *layer, *block), 1, false),
            StoreOp::SplitPg(split) => {
                let pg_of = |(pg, layer, block): BlockKey| -> PgId {
                    let is_upper = volume_of(layer).is_some_and(|of| split.is_upper(of, block));
                    if pg == split.pg && is_upper { split.upper() } else { pg }
                };
                let blocks = std::mem::take(&mut self.blocks).into_iter();
                self.blocks =
                    blocks.map(|(key, cause)| ((pg_of(key), key.1, key.2), cause)).collect();
            }
            StoreOp::DropPg { pg } => self.blocks.retain(|(of, ..), _| of != pg),
            StoreOp::DeleteLayer { layer } => self.blocks.retain(|(_, of, _), _| of != layer),
            _ => {}
        }
    }

    pub fn on_done(&mut self, token: u64, result: &Result<StoreReply, StoreError>) {
        let Some((pg, layer, first)) = self.reads.remove(&token) else { return };
        let is_lost = |state: &BlockState| matches!(state, BlockState::Lost { .. });
        let outcomes: Vec<(u64, bool)> = match result {
            Ok(StoreReply::Blocks(all)) => (first..).zip(all.iter().map(is_lost)).collect(),
            Ok(StoreReply::Versioned(all)) => {
                (first..).zip(all.iter().map(|(.., state)| is_lost(state))).collect()
            }
            Err(StoreError::BadBlock { block }) => vec![(*block, true)],
            _ => Vec::new(),
        };
        for (block, has_failed) in outcomes {
            let key = (pg, layer, block);
            if has_failed && self.has_met_damage {
                self.blocks.entry(key).or_insert(Cause::Corrupt);
            } else if self.blocks.get(&key) == Some(&Cause::Corrupt) {
                self.blocks.remove(&key);
            }
        }
    }
}
