//! The buffers of a request in a form in which another thread can copy their data (rule V14).

use std::mem::MaybeUninit;
use std::sync::Arc;

use crate::mapping::Mapping;
use crate::memory::GuestMemory;
use crate::{Part, Result};

/// A part of a buffer that lies within one region of the guest's memory.
struct Span {
    mapping: Arc<Mapping>,
    offset: u64,
    len: usize,
}

/// The piece of a read or a write that [`Device::lend`](crate::Device::lend) has started.
///
/// It keeps the guest's memory mapped, and can access it at any time. Drop it before any call of the
/// device that ends the piece or handles a message.
pub struct LentPiece {
    /// The start of the range on the disk, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub len: u32,
    /// Whether the data goes to the disk.
    pub is_write: bool,
    spans: Vec<Span>,
}

impl LentPiece {
    /// Finds the memory of `buffers`, which are the addresses and lengths of the piece's data.
    pub(crate) fn new(
        offset: u64,
        is_write: bool,
        buffers: impl Iterator<Item = (u64, usize)>,
        guest: &GuestMemory,
    ) -> Result<Self> {
        let mut piece = Self { offset, len: 0, is_write, spans: Vec::new() };
        for (address, len) in buffers {
            guest.for_each_part(address, len, |mapping, offset, part| {
                piece.spans.push(Span { mapping: mapping.clone(), offset, len: part.len() });
                mapping.require_whole()
            })?;
            piece.len += len as u32;
        }
        Ok(piece)
    }

    /// Copies the data of a write into `target`, all of which is initialized unless it fails.
    ///
    /// # Errors
    /// If the client has truncated the memory.
    ///
    /// # Panics
    /// If `target` does not have the length of the piece.
    pub fn copy_from_guest(&self, mut target: &mut [MaybeUninit<u8>]) -> Result<()> {
        assert_eq!(target.len(), self.len as usize, "a write is copied whole");
        for span in &self.spans {
            let (part, rest) = target.split_at_mut(span.len);
            span.mapping.read_into_uninit(span.offset, part)?;
            target = rest;
        }
        Ok(())
    }

    /// Copies the result of a read to the guest.
    ///
    /// # Errors
    /// If the client has truncated the memory.
    ///
    /// # Panics
    /// If the parts together do not have the length of the piece.
    pub fn copy_to_guest<'a>(&self, mut parts: impl Iterator<Item = Part<'a>>) -> Result<()> {
        let mut rest = Part::Zeros(0);
        for span in &self.spans {
            let mut done = 0;
            while done < span.len {
                if rest.bytes() == 0 {
                    rest = parts.next().expect("a read is answered whole");
                }
                let (part, after) = rest.split_at(rest.bytes().min(span.len - done));
                span.mapping.write(span.offset + done as u64, part)?;
                done += part.bytes();
                rest = after;
            }
        }
        assert_eq!(
            rest.bytes() + parts.map(Part::bytes).sum::<usize>(),
            0,
            "the answer is too long"
        );
        Ok(())
    }
}
