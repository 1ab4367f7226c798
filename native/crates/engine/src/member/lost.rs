//! A block that others could not read is written, or copied, as *lost_crc*: a checksum without
//! bytes. THE LAST GOOD ONES MAY BE HERE: this disk was away, or out of reach for whoever looked
//! for them. So the store is asked for its own block first, and if that has the checksum, only
//! version and stamp are new (docs/internals/protocol.md, "Bad blocks").

use shoal_types::message::{Encoding, WriteRequest};
use shoal_types::{BlockState, Body, PgEpoch, StoreOp, Version, mutant};

use super::job::Job;
use super::{Member, ReplyTo};
use crate::cover::cover;

impl Member {
    /// Reads the local block before a write marks it as lost. The write counts as not yet received
    /// until `on_own_block_checked` validates it.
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
        let Body::Lost { crc } = write.body else { unreachable!("only lost blocks are checked") };
        if let BlockState::Data { data, crc } = kept_of(own, crc) {
            write.body = Body::Data { data, crcs: vec![crc], encoding: Encoding::PLAIN };
        }
        self.take_write(to, write);
    }
}

/// Returns the state to store for a block that other members consider lost: the local data if it
/// has the expected checksum, and `Lost` otherwise.
pub(super) fn kept_of(own: Vec<(Version, PgEpoch, BlockState)>, lost_crc: u32) -> BlockState {
    mutant!(LostBlockOverwritesData => return BlockState::Lost { crc: lost_crc });
    match own.into_iter().next() {
        Some((_, _, BlockState::Data { data, crc })) if crc == lost_crc => {
            cover!("local data kept for a lost block");
            BlockState::Data { data, crc }
        }
        _ => BlockState::Lost { crc: lost_crc },
    }
}
