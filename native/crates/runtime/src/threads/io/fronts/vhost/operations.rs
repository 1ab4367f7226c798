//! Translates the work of a guest into the operations of a port, and their results back.

use std::mem::MaybeUninit;

use shoal_engine::client::{ClientOp, OpKind, Segment};
use shoal_engine::head::Transfer;
use shoal_vhost::{LentPiece, Part, Work};

use crate::threads::io::fronts::discard;
use crate::threads::io::volumes::{ClientMemory, Completed, Lender, Loan};

/// Returns the operation for a piece of work, or `None` if there is nothing to do.
pub fn client_op(work: Work) -> Option<ClientOp> {
    match work {
        Work::Read { offset, len } => Some(ClientOp::Read { offset, len }),
        Work::Write { offset, data } => Some(ClientOp::Write { offset, data }),
        Work::Discard { offset, len } => discard(offset, len),
        Work::Zero { offset, len } => Some(ClientOp::Zero { offset, len }),
        Work::Flush => Some(ClientOp::Flush),
    }
}

/// Returns the loan for a piece, and what the metrics record of it.
pub fn lend(piece: LentPiece) -> (Loan, Lender, Completed) {
    let LentPiece { offset, len, is_write, .. } = piece;
    let kind = if is_write { OpKind::Write } else { OpKind::Read };
    let (loan, lender) = Loan::new(Transfer { offset, len, is_write }, piece);
    (loan, lender, Completed { kind, offset, length: len.into() })
}

// SAFETY: `copy_from_guest` initializes all of its buffer, or fails.
unsafe impl ClientMemory for LentPiece {
    fn take(&self, into: &mut [MaybeUninit<u8>]) -> bool {
        self.copy_from_guest(into).is_ok()
    }

    fn give(&self, segments: &[Segment]) -> bool {
        self.copy_to_guest(segments.iter().map(part)).is_ok()
    }
}

pub fn part(segment: &Segment) -> Part<'_> {
    match segment {
        Segment::Data(data) => Part::Data(data),
        Segment::Zeros(len) => Part::Zeros(*len),
        Segment::Allocated(_) | Segment::Unchanged(_) => unreachable!("a read returns its data"),
    }
}
