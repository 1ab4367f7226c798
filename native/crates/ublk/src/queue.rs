//! One hardware queue of a device. It tracks the state of each tag and owns no ring. Its owner,
//! which must always be the same thread, submits the entries that it builds and passes their
//! completions back.
//!
//! A tag cycles from `fetch_all` to the kernel, through `on_cqe` to the server, and through
//! `commit` back to the kernel. When the device is stopped, the kernel aborts every tag.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use io_uring::types::Fd;
use io_uring::{opcode, squeue};
use libublk_rs_sys::{self as sys, ublksrv_io_cmd};

use crate::device::Device;
use crate::request::{Limits, Request};

mod data;
mod descriptors;
pub use data::RequestData;
use descriptors::Descriptors;

/// The server's side of one ublk queue.
pub struct Queue {
    device: Arc<Device>,
    index: u16,
    descriptors: Option<Descriptors>,
    tags: Box<[Tag]>,
    /// The number of tags that the kernel has not aborted or failed.
    open: u16,
    limits: Limits,
    fenced: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tag {
    Unused,
    /// A fetch is pending. The kernel completes it when a request arrives.
    Fetching,
    /// The server holds a request and must commit a result.
    Held,
    Closed,
}

/// The meaning of a completion, as [`Queue::on_cqe`] returns it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The owner must perform this request and then commit its tag.
    Request(Request),
    /// The request is invalid or the queue is fenced. The owner must commit the error.
    Refuse {
        /// The request's tag.
        tag: u16,
        /// The positive errno to commit.
        errno: i32,
    },
    /// The device was stopped. This tag is closed, but others of the queue are still open.
    Draining,
    /// The device was stopped and all tags are closed. The owner drops the queue.
    Closed,
    /// The kernel rejected a fetch or a commit. The queue cannot continue.
    Failed {
        /// The tag, which is now closed.
        tag: u16,
        /// The positive errno that the kernel returned.
        errno: i32,
    },
}

impl Queue {
    /// Creates queue `index` of `device`. Call [`Queue::fetch_all`] and then [`Queue::map`] next.
    ///
    /// # Panics
    /// If the device has no such queue.
    pub fn new(device: Arc<Device>, index: u16) -> Self {
        let info = device.info();
        assert!(index < info.queues, "queue {index} of {}", info.queues);
        let open = info.depth;
        let tags = vec![Tag::Unused; usize::from(open)].into_boxed_slice();
        let limits = *device.limits();
        Self { device, index, descriptors: None, tags, open, limits, fenced: false }
    }

    /// Returns the initial fetch entry of each tag.
    ///
    /// The entries of all queues of a device must be submitted in one `io_uring_enter` call.
    /// Otherwise Linux 6.12 can panic during a later recovery (docs/internals/formats/ublk.md,
    /// recovery rule 1).
    ///
    /// # Panics
    /// If the queue has already been fetched.
    pub fn fetch_all(&mut self) -> impl Iterator<Item = (u16, squeue::Entry)> + '_ {
        assert!(self.tags.iter().all(|tag| *tag == Tag::Unused), "a queue is fetched once");
        (0..self.tags.len() as u16).map(|tag| {
            self.tags[usize::from(tag)] = Tag::Fetching;
            (tag, self.entry(sys::UBLK_U_IO_FETCH_REQ, tag, 0))
        })
    }

    /// Maps the request descriptors.
    ///
    /// Call it after submitting the fetches, or Linux 6.12 may be unable to recover the device
    /// (docs/internals/formats/ublk.md, recovery rule 2). Call it before START_DEV or
    /// END_USER_RECOVERY, after which requests arrive.
    ///
    /// # Errors
    /// The error of `mmap`.
    ///
    /// # Panics
    /// If the queue has not been fetched.
    pub fn map(&mut self) -> io::Result<()> {
        assert!(self.tags.iter().all(|tag| *tag != Tag::Unused), "fetch first, then map");
        self.descriptors = Some(Descriptors::map(&self.device, self.index)?);
        Ok(())
    }

    /// Handles the completion of this queue's entry for `tag`. `result` is the CQE's result.
    ///
    /// # Panics
    /// If the tag has no entry in the kernel, or a request arrives before [`Queue::map`].
    pub fn on_cqe(&mut self, tag: u16, result: i32) -> Event {
        let state = &mut self.tags[usize::from(tag)];
        assert_eq!(*state, Tag::Fetching, "completion of tag {tag} that was not fetched");
        if result != 0 {
            *state = Tag::Closed;
            self.open -= 1;
            return match result {
                sys::UBLK_IO_RES_ABORT if self.open == 0 => Event::Closed,
                sys::UBLK_IO_RES_ABORT => Event::Draining,
                _ => Event::Failed { tag, errno: -result },
            };
        }
        *state = Tag::Held;
        if self.fenced {
            return Event::Refuse { tag, errno: libc::EIO };
        }
        let descriptors = self.descriptors.as_ref().expect("a request comes after the mapping");
        match Request::decode(tag, &descriptors.read(tag), &self.limits) {
            Ok(request) => Event::Request(request),
            Err(errno) => Event::Refuse { tag, errno },
        }
    }

    /// Accepts requests up to `size_bytes` from now on. The limit never decreases.
    pub fn grow(&mut self, size_bytes: u64) {
        self.limits.size_bytes = self.limits.size_bytes.max(size_bytes);
    }

    /// Returns the entry that completes a held request and fetches the next. `result` is the number
    /// of bytes read or written (0 for other operations), or a positive errno.
    ///
    /// # Panics
    /// If the tag holds no request.
    pub fn commit(&mut self, tag: u16, result: Result<u32, i32>) -> squeue::Entry {
        let state = &mut self.tags[usize::from(tag)];
        assert_eq!(*state, Tag::Held, "commit of tag {tag}, which holds no request");
        *state = Tag::Fetching;
        let result = match result {
            Ok(bytes) => i32::try_from(bytes).expect("a request has less than 2 GiB"),
            Err(errno) => -errno,
        };
        self.entry(sys::UBLK_U_IO_COMMIT_AND_FETCH_REQ, tag, result)
    }

    /// Refuses all further requests with EIO. The owner must still commit those that are held.
    pub fn fence(&mut self) {
        self.fenced = true;
    }

    /// Returns whether [`Queue::fence`] has been called.
    pub fn is_fenced(&self) -> bool {
        self.fenced
    }

    /// Returns whether all tags are closed, so that no more completions will arrive.
    pub fn is_closed(&self) -> bool {
        self.open == 0
    }

    /// Returns the tags whose requests have not been committed yet.
    pub fn held(&self) -> impl Iterator<Item = u16> + '_ {
        let held = self.tags.iter().enumerate().filter(|(_, state)| **state == Tag::Held);
        held.map(|(tag, _)| tag as u16)
    }

    /// Returns the queue's index within its device.
    pub fn index(&self) -> u16 {
        self.index
    }

    /// Returns the device that the queue belongs to.
    pub fn device(&self) -> &Arc<Device> {
        &self.device
    }

    fn entry(&self, op: u32, tag: u16, result: i32) -> squeue::Entry {
        // With user copy, a command has no buffer.
        let payload = payload(ublksrv_io_cmd { q_id: self.index, tag, result, addr: 0 });
        // The file must not be registered with the ring. Linux 6.12 releases a registered file only
        // after all older commands of the ring have completed, so the pending fetches of other
        // devices would block DEL_DEV indefinitely.
        let fd = Fd(self.device.as_raw_fd());
        opcode::UringCmd16::new(fd, op).cmd(payload).build()
    }
}

fn payload(command: ublksrv_io_cmd) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[0..2].copy_from_slice(&command.q_id.to_ne_bytes());
    bytes[2..4].copy_from_slice(&command.tag.to_ne_bytes());
    bytes[4..8].copy_from_slice(&command.result.to_ne_bytes());
    bytes[8..16].copy_from_slice(&command.addr.to_ne_bytes());
    bytes
}

#[cfg(test)]
mod tests;
