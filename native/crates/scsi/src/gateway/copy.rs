//! The progress of one EXTENDED COPY (rule G19). It reads a piece, and then writes its data and zeroes its
//! holes, so that the destination is as thin as the source. Its task sends the requests, one at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_engine::client::{ClientOp, Segment};
use shoal_types::AlignedBuf;

use crate::commands::{CopyList, CopySegment, CopyState, CopyStatus};
use crate::{Designator, Response, TRANSFER_BYTES_MAX};

#[derive(Debug)]
pub(super) struct CopyProgress {
    list: CopyList,
    /// The index of the current segment, and the number of its bytes that have been copied.
    segment: usize,
    copied_bytes: u64,
    /// The writes that remain of the current piece. It has not been read if there are none.
    writes: VecDeque<ClientOp>,
    written_bytes: u32,
}

impl CopyProgress {
    pub(super) fn new(list: CopyList) -> Self {
        let writes = VecDeque::new();
        let mut copy = Self { list, segment: 0, copied_bytes: 0, writes, written_bytes: 0 };
        copy.skip_copied_segments();
        copy
    }

    fn skip_copied_segments(&mut self) {
        while self.current().is_some_and(|segment| segment.bytes == self.copied_bytes) {
            self.segment += 1;
            self.copied_bytes = 0;
        }
    }

    fn current(&self) -> Option<CopySegment> {
        self.list.segments.get(self.segment).copied()
    }

    /// Returns the offset of the current piece in its segment, and its length, in bytes. A segment that
    /// would overwrite its own source is copied from its end.
    fn piece(&self, CopySegment { source, destination, bytes }: CopySegment) -> (u64, u64) {
        let remaining = bytes - self.copied_bytes;
        let length = remaining.min(TRANSFER_BYTES_MAX.into());
        let is_backwards = source.unit == destination.unit
            && (source.offset..source.offset + bytes).contains(&destination.offset);
        (if is_backwards { remaining - length } else { self.copied_bytes }, length)
    }

    /// Returns the next request, with its unit if that is another one. `None` ends the copy.
    pub(super) fn next_request(&self) -> Option<(Option<Designator>, ClientOp)> {
        let segment = self.current()?;
        if let Some(write) = self.writes.front() {
            return Some((segment.destination.unit, write.clone()));
        }
        let (start, length) = self.piece(segment);
        let offset = segment.source.offset + start;
        Some((segment.source.unit, ClientOp::Read { offset, len: length as u32 }))
    }

    /// Records the success of [`Self::next_request`]. `contents` is the result of a read.
    pub(super) fn on_success(&mut self, contents: &[Segment]) {
        let segment = self.current().expect("a request belongs to a segment");
        let (start, length) = self.piece(segment);
        let Some(write) = self.writes.pop_front() else {
            self.writes = writes_of(contents, segment.destination.offset + start);
            return assert!(!self.writes.is_empty(), "a piece is not empty");
        };
        self.written_bytes += (write.range().end - write.range().start) as u32;
        if self.writes.is_empty() {
            self.copied_bytes += length;
            self.skip_copied_segments();
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.current().is_none()
    }

    /// Returns the response to a copy that is complete.
    pub(super) fn response(&self) -> Response {
        Response::good(self.list.list_bytes)
    }

    /// Returns the list identifier and the status of a copy that the initiator may ask about.
    pub(super) fn status(&self, has_ended: bool) -> Option<(u8, CopyStatus)> {
        let state = match (self.is_complete(), has_ended) {
            (true, _) => CopyState::Completed,
            (false, true) => CopyState::Failed,
            (false, false) => CopyState::InProgress,
        };
        let segments = self.list.segments.len().min(self.segment + 1) as u16;
        Some((self.list.id?, CopyStatus { state, segments, written_bytes: self.written_bytes }))
    }
}

/// Returns the requests that reproduce the result of a read from byte `offset` on.
fn writes_of(contents: &[Segment], mut offset: u64) -> VecDeque<ClientOp> {
    let is_hole = |segment: &Segment| matches!(segment, Segment::Zeros(_));
    let mut writes = VecDeque::new();
    for run in contents.chunk_by(|a, b| is_hole(a) == is_hole(b)) {
        let len = run.iter().map(Segment::len).sum::<usize>();
        writes.push_back(if is_hole(&run[0]) {
            ClientOp::Zero { offset, len: len as u64 }
        } else {
            ClientOp::Write { offset, data: concatenate(run, len) }
        });
        offset += len as u64;
    }
    writes
}

fn concatenate(run: &[Segment], len: usize) -> Bytes {
    let mut buffer = AlignedBuf::with_capacity(len);
    for segment in run {
        let Segment::Data(data) = segment else { unreachable!("a read returns its data") };
        buffer.extend_from_slice(data);
    }
    buffer.freeze()
}
