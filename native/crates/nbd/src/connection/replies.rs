//! The reply methods of `Connection`. Each request gets exactly one reply, in any order, and a
//! read's reply may consist of several chunks. Replies are dropped after a protocol violation or
//! `leave`.

use crate::connection::{Connection, Phase};
use crate::constants::{cmd, cmd_flag};
use crate::context::MetaContext;
use crate::error::{CloseReason, Errno};
use crate::reply::{self, Extent, ReadPart};
use crate::request::{Header, Tag};

impl Connection {
    /// Replies with success to a request that returns no content.
    ///
    /// # Panics
    /// If `tag` is not in flight, or is a read or a block status query.
    pub fn reply_ok(&mut self, tag: Tag) {
        let pending = self.requests.remove(tag);
        let with_content = matches!(pending.command, cmd::READ | cmd::BLOCK_STATUS);
        assert!(!with_content, "{tag:?} needs a reply with content");
        self.send_result(pending.cookie, pending.command, Ok(()));
        self.resume();
    }

    /// Fails a request with `errno`.
    ///
    /// # Panics
    /// If `tag` is not in flight.
    pub fn reply_error(&mut self, tag: Tag, errno: Errno) {
        let pending = self.requests.remove(tag);
        // ENOTSUP means "not fast", and is allowed only for a request with FAST_ZERO.
        let asked_fast = pending.flags & cmd_flag::FAST_ZERO != 0;
        let unasked = errno == Errno::NotSupported && !asked_fast;
        let errno = if unasked { Errno::Invalid } else { errno };
        self.send_result(pending.cookie, pending.command, Err(errno));
        self.resume();
    }

    /// Replies to a read with all its data, in offset order. The data is not copied.
    ///
    /// # Panics
    /// If `tag` is not a read in flight, a chunk has already been sent for it, or `parts` do not
    /// add up to its length.
    pub fn reply_read(&mut self, tag: Tag, parts: Vec<ReadPart>) {
        let pending = self.requests.remove(tag);
        let length: u64 = parts.iter().map(ReadPart::len).sum();
        let untouched = pending.command == cmd::READ && pending.covered == 0 && !pending.failed;
        assert!(untouched, "{tag:?} is not an unanswered read");
        assert_eq!(length, u64::from(pending.length), "{tag:?} needs one complete reply");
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

    /// Returns whether `tag` is a read that may be answered in chunks. Otherwise the owner must use
    /// [`Connection::reply_read`].
    ///
    /// # Panics
    /// If `tag` is not in flight.
    pub fn can_chunk(&mut self, tag: Tag) -> bool {
        let pending = self.requests.get_mut(tag);
        let read = pending.command == cmd::READ && pending.flags & cmd_flag::DF == 0;
        read && self.structured()
    }

    /// Sends one chunk of a read, at byte `offset` of the export. Chunks must not overlap.
    ///
    /// # Panics
    /// If [`Connection::can_chunk`] is false, or the chunk is outside the request.
    pub fn read_chunk(&mut self, tag: Tag, offset: u64, part: ReadPart) {
        assert!(self.can_chunk(tag), "{tag:?} needs one complete reply");
        let pending = self.requests.get_mut(tag);
        let end = offset + part.len();
        let inside = offset >= pending.offset && end <= pending.offset + u64::from(pending.length);
        assert!(inside, "{tag:?}: chunk {offset}..{end} is outside the request");
        pending.covered += part.len();
        // The outbox accounts for these bytes from now on.
        let cost = part.len().min(pending.cost);
        pending.cost -= cost;
        let cookie = pending.cookie;
        self.requests.refund(cost);
        if self.is_sending() {
            let form = (false, false);
            reply::read_chunks(&mut self.out, cookie, offset, vec![part], form);
        }
    }

    /// Reports that a read failed at byte `offset` of the export. Its other chunks remain valid.
    ///
    /// # Panics
    /// If [`Connection::can_chunk`] is false, or `offset` is outside the request.
    pub fn read_chunk_error(&mut self, tag: Tag, offset: u64, errno: Errno) {
        assert!(self.can_chunk(tag), "{tag:?} needs one complete reply");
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

    /// Completes a read that was answered in chunks.
    ///
    /// # Panics
    /// If `tag` is not in flight, or its chunks neither cover the request nor include an error.
    pub fn reply_done(&mut self, tag: Tag) {
        let pending = self.requests.remove(tag);
        let complete = pending.covered == u64::from(pending.length);
        assert!(complete || pending.failed, "{tag:?} is not complete");
        if self.is_sending() {
            reply::done(&mut self.out, pending.cookie);
        }
        self.resume();
    }

    /// Returns the context that each block status query must describe first, if any is selected.
    pub fn first_context(&self) -> Option<MetaContext> {
        self.phase.contexts().first().copied()
    }

    /// Replies to a block status query for one context. `extents` start at the request's offset and
    /// are clipped to its end. If they end earlier, the client queries the rest.
    ///
    /// Returns the next context if the client has selected another. The request then stays in
    /// flight, until it gets this reply for the last context or an error.
    ///
    /// # Panics
    /// If `tag` is not a block status query in flight, or `extents` cover no byte.
    pub fn reply_block_status(&mut self, tag: Tag, extents: &[Extent]) -> Option<MetaContext> {
        let pending = *self.requests.get_mut(tag);
        assert_eq!(pending.command, cmd::BLOCK_STATUS, "{tag:?}");
        let contexts = self.phase.contexts();
        if self.is_sending() {
            reply::block_status(&mut self.out, &pending, contexts, extents);
        }
        let next = contexts.get(pending.covered as usize + 1).copied();
        if next.is_some() {
            self.requests.get_mut(tag).covered += 1;
        } else {
            self.requests.remove(tag);
            self.resume();
        }
        next
    }

    /// Replies to a request that is never passed to the owner.
    pub(super) fn reply_immediately(&mut self, header: &Header, result: Result<(), Errno>) {
        self.send_result(header.cookie, header.command, result);
    }

    fn send_result(&mut self, cookie: u64, command: u16, result: Result<(), Errno>) {
        if !self.is_sending() {
            return;
        }
        let structured = self.structured();
        match result {
            // A simple reply is four bytes shorter than a chunk, and is allowed without content.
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
            Phase::ClientFlags(_) | Phase::Options(_) => false,
        }
    }
}

impl Phase {
    fn contexts(&self) -> &[MetaContext] {
        match self {
            Self::Transmission(negotiated) => &negotiated.contexts,
            Self::ClientFlags(_) | Self::Options(_) => &[],
        }
    }
}
