//! Reads for heads (rule 27) and of single entries in a take-over.

use shoal_types::geometry::MESSAGE_BLOCKS_MAX;
use shoal_types::message::{CopyEntry, EntryInfo};
use shoal_types::{
    BlockState, HeadEpoch, LayerId, PgEpoch, PgId, PgView, Refusal, Reply, StoreOp, Version,
    VolumeId,
};

use super::job::Job;
use super::repair::BlockAt;
use super::{Member, ReplyTo};
use crate::cover::cover;
use crate::mutants::{Mutant, is_enabled};

/// Consecutive blocks of one layer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) pg: PgId,
    pub(super) layer: LayerId,
    pub(super) block: u64,
    pub(super) blocks: u32,
}

impl Run {
    pub(super) fn is_sound(&self) -> bool {
        (1..=MESSAGE_BLOCKS_MAX).contains(&self.blocks)
            && self.block.checked_add(u64::from(self.blocks)).is_some()
    }
}

/// Chunks that are looked through for one page of extents.
const PAGE_CHUNKS: u32 = 16_384;

/// Of which layer, and how large they are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extents {
    pub(super) layer: LayerId,
    pub(super) blocks_per_extent: u32,
}

impl Extents {
    /// Those that a page of chunks falls into. Behind the layer come others: then that was all.
    pub(super) fn of(&self, chunks: &[CopyEntry], more: bool) -> Reply {
        let size = u64::from(self.blocks_per_extent.max(1));
        let own = || chunks.iter().take_while(|chunk| chunk.layer == self.layer);
        let bits = |mask: u32| (0..u64::from(u32::BITS)).filter(move |bit| mask >> bit & 1 == 1);
        let extents = |chunk: &CopyEntry| {
            let first = chunk.block;
            bits(chunk.mask).map(move |bit| (first + bit) / size)
        };
        let mut extents: Vec<u64> = own().flat_map(extents).collect();
        extents.dedup();
        let last = chunks.last().filter(|chunk| more && chunk.layer == self.layer);
        Reply::Extents { extents, after: last.map(|chunk| (chunk.layer, chunk.block)) }
    }
}

impl Member {
    pub(super) fn on_read(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        run: Run,
        head_epoch: HeadEpoch,
        pg_epoch: PgEpoch,
    ) {
        let checked = self
            .check_read((volume, run.pg), run.layer, (head_epoch, pg_epoch))
            .and_then(|()| if run.is_sound() { Ok(()) } else { Err(Refusal::NotFound) });
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        let Run { pg, layer, block, blocks } = run;
        let op = StoreOp::Read { pg, layer, block, blocks };
        self.submit(Job::Read { to, pg, layer, pg_epoch, wide: blocks > 1 }, op);
    }

    /// Rule 27.
    fn check_read(
        &self,
        (volume, pg): (VolumeId, PgId),
        layer: LayerId,
        (head_epoch, pg_epoch): (HeadEpoch, PgEpoch),
    ) -> Result<(), Refusal> {
        self.check_fit(pg)?;
        self.check_serves(volume, head_epoch)?;
        self.check_pg(pg, pg_epoch)?;
        self.check_in_sync(pg, pg_epoch)?;
        self.check_layer(volume, layer)
    }

    /// Rule 33. What a resync would copy is all there is: from the index in memory, without the data.
    pub(super) fn on_extents(
        &mut self,
        to: ReplyTo,
        (volume, pg): (VolumeId, PgId),
        within: Extents,
        epochs: (HeadEpoch, PgEpoch),
        after: Option<(LayerId, u64)>,
    ) {
        if let Err(refusal) = self.check_read((volume, pg), within.layer, epochs) {
            return self.refuse(to, refusal);
        }
        let before_layer = || within.layer.0.checked_sub(1).map(|layer| (LayerId(layer), u64::MAX));
        let (since, after) = (PgEpoch::ZERO, after.or_else(before_layer));
        let op = StoreOp::Changed { pg, since, after, limit: PAGE_CHUNKS };
        self.submit(Job::Extents { to, within }, op);
    }

    /// The head may not know of a member that came in sync since and holds a good copy: it hears of
    /// the newer view first, and only then that this copy is bad.
    pub(super) fn refuse_bad_read(&mut self, to: ReplyTo, pg: PgId, pg_epoch: PgEpoch) {
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        match view.map(|view| view.epoch).filter(|seen| *seen > pg_epoch) {
            Some(seen) => {
                cover!("bad block under an older view");
                self.refuse(to, Refusal::StalePg { seen });
            }
            None => self.refuse(to, Refusal::BadBlock),
        }
    }

    /// A head that may have to give the block up needs its checksum: WITHOUT IT NO BYTES EVER FIT AGAIN. One
    /// that has other copies to ask does not wait until this disk has tried once more. Whether it has, only a
    /// view as new as the head's can say.
    pub(super) fn describe_damage(&mut self, to: ReplyTo, at: BlockAt, pg_epoch: PgEpoch) {
        let BlockAt { pg, layer, block } = at;
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        let has_others = |view: &PgView| view.joining.is_none() && view.in_sync.len() > 1;
        let needs_none =
            |view: &PgView| view.epoch > pg_epoch || (view.epoch == pg_epoch && has_others(view));
        if view.is_some_and(needs_none) {
            return self.refuse_bad_read(to, pg, pg_epoch);
        }
        self.submit(Job::Damage { to, pg, pg_epoch }, StoreOp::Describe { pg, layer, block });
    }

    pub(super) fn tell_damage(
        &mut self,
        to: ReplyTo,
        pg: PgId,
        pg_epoch: PgEpoch,
        known: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        let view = self.pgs.get(&pg).and_then(|p| p.view.as_ref());
        let blocks: Vec<BlockState> = known.into_iter().map(|(_, _, state)| state).collect();
        let is_lost = matches!(blocks[..], [BlockState::Lost { .. }]);
        if is_lost && view.is_some_and(|view| view.epoch > pg_epoch) {
            return self.refuse_bad_read(to, pg, pg_epoch);
        }
        self.reply(to, Reply::Blocks { blocks });
    }

    /// Exactly the head's epoch, neither older nor newer.
    pub(super) fn check_serves(
        &self,
        volume: VolumeId,
        head_epoch: HeadEpoch,
    ) -> Result<(), Refusal> {
        self.check_head(volume, head_epoch)?;
        let installed = self.head_epoch(volume);
        if installed == head_epoch { Ok(()) } else { Err(Refusal::NotInstalled { installed }) }
    }

    /// Never by a joiner, nor by one that knows that it is out.
    fn check_in_sync(&self, pg: PgId, pg_epoch: PgEpoch) -> Result<(), Refusal> {
        let Some(view) = self.pgs.get(&pg).and_then(|p| p.view.as_ref()) else { return Ok(()) };
        if is_enabled(Mutant::JoinerServesReads)
            || view.epoch < pg_epoch
            || view.is_in_sync(self.config.disk)
        {
            return Ok(());
        }
        if view.epoch > pg_epoch {
            return Err(Refusal::StalePg { seen: view.epoch });
        }
        Err(Refusal::NotMember)
    }

    fn check_layer(&self, volume: VolumeId, layer: LayerId) -> Result<(), Refusal> {
        if self.layers.get(&layer) == Some(&volume) { Ok(()) } else { Err(Refusal::Deleted) }
    }

    pub(super) fn on_read_entry(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        pg: PgId,
        head_epoch: HeadEpoch,
        entry: EntryInfo,
    ) {
        let checked = self
            .check_fit(pg)
            .and_then(|()| self.check_serves(volume, head_epoch))
            .and_then(|()| self.check_layer(volume, entry.layer));
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        let (layer, block) = (entry.layer, entry.block);
        let op = StoreOp::ReadVersioned { pg, layer, block, blocks: 1 };
        self.submit(Job::Entry { to, pg, entry }, op);
    }

    pub(super) fn entry_read(
        &mut self,
        to: ReplyTo,
        entry: EntryInfo,
        blocks: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        match blocks.into_iter().next() {
            Some((version, _, state)) if version == entry.version => {
                self.reply(to, Reply::Entry { state });
            }
            _ => {
                cover!("entry gone before it was read");
                self.refuse(to, Refusal::NotFound);
            }
        }
    }
}
