//! Encrypts the cells of a store on their way to the disk (`docs/internals/encryption.md`, rule K7).
//! The store does not know about it: its driver converts each transfer.

use std::ops::Range;

use bytes::Bytes;
use shoal_types::AlignedBuf;
use shoal_types::cipher::{Cipher, is_hole};

use crate::layout::{CELL_BYTES, Layout};
use crate::{Device, Superblock};

/// The encryption of one store, on its disk and its log device.
#[derive(Debug)]
pub struct DiskCipher {
    cipher: Cipher,
    store_uuid: [u8; 16],
    /// The cells that back up the cluster state. It holds this disk's key, so it has its own encryption.
    state_backup: Range<u64>,
}

impl DiskCipher {
    /// Creates the cipher of one store. `layout` is `None` if the superblock is unreadable.
    pub fn new(cipher: Cipher, store_uuid: [u8; 16], layout: Option<&Layout>) -> Self {
        let state_backup = layout.map_or(0..0, |layout| layout.map.first..layout.map.end());
        Self { cipher, store_uuid, state_backup }
    }

    /// Returns what to write in place of `bufs`, at the store's byte `offset`.
    pub fn encrypt(&self, offset: u64, bufs: &[Bytes]) -> Bytes {
        let mut joined = AlignedBuf::with_capacity(bufs.iter().map(Bytes::len).sum());
        bufs.iter().for_each(|buf| joined.extend_from_slice(buf));
        self.secret_cells(offset, &mut joined).for_each(|(at, cell)| self.cipher.encrypt(at, cell));
        joined.freeze()
    }

    /// Decrypts the cells that were read at the store's byte `offset`.
    pub fn decrypt(&self, offset: u64, cells: &mut [u8]) {
        self.secret_cells(offset, cells).for_each(|(at, cell)| self.cipher.decrypt(at, cell));
    }

    /// Iterates over the cells in a buffer that are encrypted on the disk, each with its number.
    /// The others are stored in the clear, and ciphertext is never mistaken for one of them.
    fn secret_cells<'a>(
        &'a self,
        offset: u64,
        cells: &'a mut [u8],
    ) -> impl Iterator<Item = (u64, &'a mut [u8])> {
        let is_whole = |bytes: u64| bytes.is_multiple_of(CELL_BYTES);
        assert!(is_whole(offset) && is_whole(cells.len() as u64), "a store transfers whole cells");
        let (cells, _) = cells.as_chunks_mut::<{ CELL_BYTES as usize }>();
        (offset / CELL_BYTES..).zip(cells.iter_mut().map(|cell| cell.as_mut_slice())).filter(
            |(number, cell)| {
                let is_first = Device::locate(number * CELL_BYTES).1 == 0;
                let is_signature = is_first || Superblock::identifies(cell, &self.store_uuid);
                !is_signature && !self.state_backup.contains(number) && !is_hole(cell)
            },
        )
    }
}
