//! A block that others could not read is written, or copied, as *lost*: a checksum without bytes. THE LAST
//! GOOD ONES MAY BE HERE: this disk was away, or out of reach for whoever looked for them. So the store is
//! asked for its own block first, and if that has the checksum, only version and stamp are new
//! (docs/internals/protocol.md, "Bad blocks").

use shoal_types::message::{Encoding, WriteRequest};
use shoal_types::{BlockState, Body, PgEpoch, StoreOp, Version};

use super::job::Job;
use super::{Member, ReplyTo};
use crate::cover::cover;
use crate::mutants::{Mutant, is_enabled};

impl Member {
    /// Until the answer is there the write counts as not yet come: `loss_looked_at` judges it anew.
    pub(super) fn look_before_loss(&mut self, to: ReplyTo, write: WriteRequest) {
        let (pg, layer, block) = (write.pg, write.layer, write.block);
        let write = Box::new(write);
        self.submit(Job::Look { to, write }, StoreOp::Describe { pg, layer, block });
    }

    pub(super) fn loss_looked_at(
        &mut self,
        to: ReplyTo,
        mut write: WriteRequest,
        own: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        let Body::Lost { crc } = write.body else { unreachable!("only losses are looked at") };
        if let BlockState::Data { data, crc } = kept_of(own, crc) {
            write.body = Body::Data { data, crcs: vec![crc], encoding: Encoding::PLAIN };
        }
        self.take_write(to, write);
    }
}

/// What a block that others lost is to be here, given what the store holds of it.
pub(super) fn kept_of(own: Vec<(Version, PgEpoch, BlockState)>, lost: u32) -> BlockState {
    match own.into_iter().next() {
        Some((_, _, BlockState::Data { data, crc }))
            if crc == lost && !is_enabled(Mutant::LostBlockOverwritesData) =>
        {
            cover!("bytes kept that others lost");
            BlockState::Data { data, crc }
        }
        _ => BlockState::Lost { crc: lost },
    }
}
