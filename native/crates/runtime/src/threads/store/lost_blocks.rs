//! Lost blocks of which this store has a copy: it says when one can be read again. Each is read once when
//! it is first heard of, for that may have been long ago, and again when something was put there: A DISK
//! THAT FAILS MAY TAKE SECONDS FOR EACH TRY.

use std::collections::BTreeSet;

use shoal_store::BadBlock;
use shoal_types::{StoreError, StoreOp, StoreReply};

use super::{StoreNotice, StoreThread};

/// Of its reads; neither the member's nor those of scrubs are so.
const TOKEN: u64 = 1 << 62;

pub(super) fn is_own(token: u64) -> bool {
    token == TOKEN
}

#[derive(Default)]
pub(super) struct LostCopies {
    watched: BTreeSet<BadBlock>,
    unread: BTreeSet<BadBlock>,
    reading: Option<BadBlock>,
}

impl LostCopies {
    pub fn watch(&mut self, blocks: BTreeSet<BadBlock>) {
        self.unread.retain(|block| blocks.contains(block));
        self.unread.extend(blocks.difference(&self.watched));
        self.watched = blocks;
    }

    /// What an op puts in place of a block is read behind it.
    pub fn note(&mut self, op: &StoreOp) {
        if self.watched.is_empty() {
            return;
        }
        match op {
            StoreOp::Write { pg, layer, block, body, .. } => {
                let at = |block| BadBlock { pg: *pg, layer: *layer, block };
                let touched = at(*block)..at(*block + u64::from(body.blocks()));
                self.unread.extend(self.watched.range(touched));
            }
            StoreOp::Repair { pg, layer, block, .. } => {
                let repaired = BadBlock { pg: *pg, layer: *layer, block: *block };
                self.unread.extend(self.watched.get(&repaired));
            }
            // Copies come to who is not in sync: nobody asks it yet.
            _ => {}
        }
    }

    fn next(&mut self) -> Option<StoreOp> {
        if self.reading.is_some() {
            return None;
        }
        let found = self.unread.pop_first()?;
        self.reading = Some(found);
        let BadBlock { pg, layer, block } = found;
        Some(StoreOp::Read { pg, layer, block, blocks: 1 })
    }

    /// The block, if it is lost no more.
    fn on_read(&mut self, result: &Result<StoreReply, StoreError>) -> Option<BadBlock> {
        self.reading.take().filter(|block| result.is_ok() && self.watched.contains(block))
    }
}

impl StoreThread {
    /// True if there is something new for the store.
    pub(super) fn look_at_lost(&mut self) -> bool {
        let read = self.lost.next();
        let is_new = read.is_some();
        read.into_iter().for_each(|op| self.store.submit(TOKEN, op));
        is_new
    }

    pub(super) fn on_lost_read(&mut self, result: &Result<StoreReply, StoreError>) {
        if let Some(block) = self.lost.on_read(result) {
            self.scrubs.forget(block);
            self.tell(StoreNotice::Readable(block));
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::message::Body;
    use shoal_types::{LayerId, PgEpoch, PgId, Version, VolumeId};

    use super::*;

    fn at(block: u64) -> BadBlock {
        BadBlock { pg: PgId::new(1, 0), layer: LayerId(1), block }
    }

    fn read(lost: &mut LostCopies) -> Option<u64> {
        match lost.next()? {
            StoreOp::Read { block, blocks: 1, .. } => Some(block),
            other => panic!("{other:?}"),
        }
    }

    fn zeros(block: u64, blocks: u32) -> StoreOp {
        let BadBlock { pg, layer, .. } = at(block);
        StoreOp::Write {
            volume: VolumeId(1),
            pg,
            layer,
            block,
            version: Version::default(),
            stamp: PgEpoch::ZERO,
            watermark: None,
            body: Body::Zero { blocks },
        }
    }

    #[test]
    fn a_lost_block_is_read_once_and_again_when_it_was_written() {
        let (mut lost, bad) = (LostCopies::default(), Err(StoreError::BadBlock { block: 0 }));
        lost.watch([at(4), at(9)].into());
        for block in [4, 9] {
            assert_eq!(read(&mut lost), Some(block));
            assert_eq!(read(&mut lost), None, "one at a time");
            assert_eq!(lost.on_read(&bad), None);
        }
        lost.watch([at(4), at(9)].into());
        lost.note(&zeros(5, 4));
        assert_eq!(read(&mut lost), None, "nothing was put there");
        lost.note(&zeros(8, 2));
        assert_eq!(read(&mut lost), Some(9));
        assert_eq!(lost.on_read(&Ok(StoreReply::Done)), Some(at(9)));
        assert_eq!(read(&mut lost), None);
    }

    #[test]
    fn what_is_written_while_it_is_read_is_read_again() {
        let mut lost = LostCopies::default();
        lost.watch([at(4)].into());
        assert_eq!(read(&mut lost), Some(4));
        lost.note(&zeros(4, 1));
        assert_eq!(lost.on_read(&Err(StoreError::BadBlock { block: 4 })), None);
        assert_eq!(read(&mut lost), Some(4));
    }
}
