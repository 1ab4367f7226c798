//! Answers to requests, in any order. Each request gets exactly one answer; a read may get it
//! in chunks. Answers after the connection has failed, or was left, are dropped.

use crate::connection::{Connection, Phase};
use crate::constants::{cmd, cmd_flag};
use crate::error::{CloseReason, Errno};
use crate::reply::{self, Extent, ReadPart};
use crate::request::{Header, Tag};

impl Connection {
    /// Success of anything but a read or a block status query.
    pub fn reply_ok(&mut self, tag: Tag) {
        let pending = self.requests.remove(tag);
        let with_content = matches!(pending.command, cmd::READ | cmd::BLOCK_STATUS);
        assert!(!with_content, "{tag:?} is answered with content");
        self.send_result(pending.cookie, pending.command, Ok(()));
        self.resume();
    }

    pub fn reply_error(&mut self, tag: Tag, errno: Errno) {
        let pending = self.requests.remove(tag);
        // ENOTSUP means "not fast" and is only for those who asked.
        let asked_fast = pending.flags & cmd_flag::FAST_ZERO != 0;
        let unasked = errno == Errno::NotSupported && !asked_fast;
        let errno = if unasked { Errno::Invalid } else { errno };
        self.send_result(pending.cookie, pending.command, Err(errno));
        self.resume();
    }

    /// All that was read, in order of offset, exactly as long as the request. No byte is copied.
    pub fn reply_read(&mut self, tag: Tag, parts: Vec<ReadPart>) {
        let pending = self.requests.remove(tag);
        let length: u64 = parts.iter().map(ReadPart::len).sum();
        let untouched = pending.command == cmd::READ && pending.covered == 0 && !pending.failed;
        assert!(untouched, "{tag:?} is not a fresh read");
        assert_eq!(length, u64::from(pending.length), "{tag:?} is answered whole");
        if self.is_sending() {
            if self.structured() {
                let whole = pending.flags & cmd_flag::DF != 0;
                let form = (whole, true);
                reply::read_chunks(&mut self.out, pending.cookie, pending.offset, parts, form);
            } else {
                reply::simple_read(&mut self.out, pending.cookie, parts);
            }
        }
        self.resume();
    }

    /// Whether this read may be answered in chunks; if not, `reply_read` is the only way.
    pub fn can_chunk(&mut self, tag: Tag) -> bool {
        let pending = self.requests.get_mut(tag);
        let read = pending.command == cmd::READ && pending.flags & cmd_flag::DF == 0;
        read && self.structured()
    }

    /// Part of a read, while the rest is still on its way. Parts must not overlap.
    pub fn read_chunk(&mut self, tag: Tag, offset: u64, part: ReadPart) {
        assert!(self.can_chunk(tag), "{tag:?} is answered whole");
        let pending = self.requests.get_mut(tag);
        let end = offset + part.len();
        let inside = offset >= pending.offset && end <= pending.offset + u64::from(pending.length);
        assert!(inside, "{tag:?}: chunk {offset}..{end} is outside the request");
        pending.covered += part.len();
        // What is queued counts there from now on.
        let cost = part.len().min(pending.cost);
        pending.cost -= cost;
        let cookie = pending.cookie;
        self.requests.refund(cost);
        if self.is_sending() {
            let form = (false, false);
            reply::read_chunks(&mut self.out, cookie, offset, vec![part], form);
        }
    }

    /// The bytes from `offset` on could not be read; other parts of the answer stay valid.
    pub fn read_chunk_error(&mut self, tag: Tag, offset: u64, errno: Errno) {
        assert!(self.can_chunk(tag), "{tag:?} is answered whole");
        let pending = self.requests.get_mut(tag);
        let inside = offset.checked_sub(pending.offset);
        let inside = inside.is_some_and(|from| from < u64::from(pending.length));
        assert!(inside, "{tag:?}: {offset} is outside the request");
        pending.failed = true;
        let cookie = pending.cookie;
        if self.is_sending() {
            reply::error_at(&mut self.out, cookie, errno, offset);
        }
    }

    /// Ends an answer given in chunks: all is there, or an error was among them.
    pub fn reply_done(&mut self, tag: Tag) {
        let pending = self.requests.remove(tag);
        let complete = pending.covered == u64::from(pending.length);
        assert!(complete || pending.failed, "{tag:?} is not complete");
        if self.is_sending() {
            reply::done(&mut self.out, pending.cookie);
        }
        self.resume();
    }

    /// Allocation from the request's offset on: at least one extent; what lies beyond the
    /// request is cut off, and a list that ends early makes the client ask again.
    pub fn reply_block_status(&mut self, tag: Tag, extents: &[Extent]) {
        let pending = self.requests.remove(tag);
        assert_eq!(pending.command, cmd::BLOCK_STATUS, "{tag:?}");
        if self.is_sending() {
            let one = pending.flags & cmd_flag::REQ_ONE != 0;
            reply::block_status(&mut self.out, &pending, one, extents);
        }
        self.resume();
    }

    /// Answers a request that is never handed out.
    pub(super) fn answer(&mut self, header: &Header, result: Result<(), Errno>) {
        self.send_result(header.cookie, header.command, result);
    }

    fn send_result(&mut self, cookie: u64, command: u16, result: Result<(), Errno>) {
        if !self.is_sending() {
            return;
        }
        let structured = self.structured();
        match result {
            // Four bytes less than a chunk, and allowed where there is no content.
            Ok(()) if !(structured && command == cmd::READ) => {
                reply::simple(&mut self.out, cookie, 0);
            }
            Ok(()) => reply::done(&mut self.out, cookie),
            Err(errno) if structured => reply::error(&mut self.out, cookie, errno),
            Err(errno) => reply::simple(&mut self.out, cookie, errno.code()),
        }
    }

    pub(super) fn is_sending(&self) -> bool {
        !matches!(self.closing, Some(CloseReason::Violation(_) | CloseReason::Left))
    }

    fn structured(&self) -> bool {
        match &self.phase {
            Phase::Transmission(negotiated) => negotiated.structured,
            Phase::ClientFlags | Phase::Options(_) => false,
        }
    }
}
