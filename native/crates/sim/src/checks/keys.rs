//! The checks that need the keys of encrypted volumes (`docs/internals/encryption.md`).

use shoal_meta::state::WrappedKey;
use shoal_types::cipher::is_hole;
use shoal_types::{BlockState, Body, LayerId, Request, VolumeId};

use super::Checks;
use crate::context::Context;
use crate::history::value::{SECTOR_BYTES, SECTORS, value_of};

impl Checks {
    /// Checks that the newest recovery file opens every key of the state (rule K6).
    pub fn check_recovery_file(&self, cx: &Context) {
        let locked = cx.newest(|state| {
            let held = state.keys().current.into_iter().collect();
            let is_locked = |key: &&WrappedKey| self.keys.unwrap(state, key, &held).is_none();
            state.wrapped_keys().find(is_locked).map(|key| key.id)
        });
        if let Some(id) = locked.flatten() {
            cx.fail(format!("the current cluster key does not open the key {id}"));
        }
    }

    /// Checks that a head sends no plaintext for an encrypted layer (rule K1).
    pub fn check_ciphertext(&self, request: &Request, cx: &Context) {
        let (volume, layer, body) = match request {
            Request::Write(write) => (write.volume, write.layer, Some(&write.body)),
            Request::WriteShard(write) => (write.volume, write.layer, write.body.as_ref()),
            _ => return,
        };
        let is_plain = |sector: &[u8; SECTOR_BYTES]| !is_hole(sector) && value_of(sector).is_some();
        if let Some(Body::Data { data, .. }) = body
            && self.keys.key_of(volume, layer).is_some()
            && data.as_chunks::<SECTOR_BYTES>().0.iter().any(is_plain)
        {
            cx.fail(format!("a head sends plaintext for {layer} of volume {volume}"));
        }
    }

    /// Returns the value of one sector of a stored block, or `None` if it is lost or corrupt.
    pub fn stored_value(
        &self,
        (volume, layer): (VolumeId, LayerId),
        state: &BlockState,
        sector: u64,
    ) -> Option<u64> {
        match (self.keys.key_of(volume, layer), state) {
            (Some(key), BlockState::Data { data, crc }) if !is_hole(data) => {
                let mut plain = data.to_vec();
                key.cipher().decrypt(sector / SECTORS, &mut plain);
                held_value(&BlockState::Data { data: plain.into(), crc: *crc }, sector)
            }
            _ => held_value(state, sector),
        }
    }
}

/// Returns the value of one sector of a block, or `None` if it is lost or corrupt.
pub fn held_value(state: &BlockState, sector: u64) -> Option<u64> {
    match state {
        BlockState::Lost { .. } => None,
        BlockState::Absent | BlockState::Zero | BlockState::Pass => Some(0),
        BlockState::Data { data, .. } => {
            let at = (sector % SECTORS) as usize * SECTOR_BYTES;
            value_of(&data[at..at + SECTOR_BYTES])
        }
    }
}
