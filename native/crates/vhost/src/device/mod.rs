//! The state of one connection, and the path of its requests. `control` handles the client's messages.

mod control;

use std::collections::{BTreeSet, VecDeque};
use std::os::fd::OwnedFd;

use shoal_types::buffer::BufferPool;
use slab::Slab;

use crate::block::{Request, Status};
use crate::memory::GuestMemory;
use crate::queue::{Layout, Queue, Shared};
use crate::{Disk, LentPiece, Part, Result, Work};

/// The number of open requests at which a device starts no more work (rule V4). The next constant
/// limits the bytes in flight in the same way.
const OPEN_REQUESTS_MAX: usize = 1024;
pub const BYTES_IN_FLIGHT_MAX: u64 = 16 << 20;

/// I/O that the caller has to perform, in order.
#[derive(Debug)]
pub enum Output {
    /// Send these bytes to the client, with the descriptor if there is one.
    Reply(Vec<u8>, Option<OwnedFd>),
    /// Call [`Device::kick`] whenever the queue's eventfd is signalled. It replaces the previous one.
    Kick(u8, Option<OwnedFd>),
    /// This eventfd interrupts the guest for the queue from now on.
    Call(u8, Option<OwnedFd>),
    /// Signal the queue's eventfd from [`Self::Call`], which interrupts the guest.
    Interrupt(u8),
    /// This socket carries [`Self::Notice`] from now on.
    Channel(OwnedFd),
    /// Send these bytes on the channel, if there is one. They have no reply.
    Notice(Vec<u8>),
}

/// The result of [`Device::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Perform the work, and pass the key to `complete`, `fail`, `retry` or `hold`.
    Start(usize, Work),
    /// A request needed no work, or a queue was empty.
    Continue,
    /// Nothing can be started at the moment.
    Idle,
}

/// What the client has set up for one queue.
#[derive(Default)]
struct Ring {
    /// Where the parts of the ring lie, as addresses in the client's process.
    layout: Layout,
    base: u16,
    is_enabled: bool,
    running: Option<Queue>,
}

struct OpenRequest {
    queue: u8,
    head: u16,
    request: Request,
}

/// One client's block device. After a method has failed, the device must be dropped.
pub struct Device {
    disk: Disk,
    is_fenced: bool,
    features: u64,
    protocol_features: u64,
    shared: Shared,
    rings: Vec<Ring>,
    /// The running queues that may have requests. They take turns.
    kicked: VecDeque<u8>,
    /// The running queues that have completed a request since the last flush.
    completed: Vec<u8>,
    /// The queue whose `GET_VRING_BASE` has not been answered yet.
    stopping: Option<u8>,
    open: Slab<OpenRequest>,
    /// The open requests whose next piece has not been started.
    ready: VecDeque<usize>,
    /// The open requests whose current piece has found no space, including those that are being repeated.
    refused: BTreeSet<usize>,
    /// The requests that have found no space, and wait for their turn to be repeated.
    held: VecDeque<usize>,
    bytes_in_flight: u64,
    outputs: VecDeque<Output>,
}

impl Device {
    /// Returns the device for a client that has just connected.
    pub fn new(disk: Disk) -> Self {
        Self {
            disk,
            is_fenced: false,
            features: 0,
            protocol_features: 0,
            shared: Shared::default(),
            rings: Vec::new(),
            kicked: VecDeque::new(),
            completed: Vec::new(),
            stopping: None,
            open: Slab::new(),
            ready: VecDeque::new(),
            refused: BTreeSet::new(),
            held: VecDeque::new(),
            bytes_in_flight: 0,
            outputs: VecDeque::new(),
        }
    }

    /// Returns whether every request fails, because the client belongs to an attachment that has ended.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Returns whether the client is blocked until the requests of a queue have completed.
    pub fn is_draining(&self) -> bool {
        self.stopping.is_some()
    }

    /// Records that a queue may have new requests.
    pub fn kick(&mut self, queue: u8) {
        let is_running =
            self.rings.get(usize::from(queue)).is_some_and(|one| one.running.is_some());
        if is_running && !self.kicked.contains(&queue) {
            self.kicked.push_back(queue);
        }
    }

    /// Returns whether [`Self::step`] would do anything.
    pub fn has_work(&self) -> bool {
        let may_take = !self.kicked.is_empty() && self.open.len() < OPEN_REQUESTS_MAX;
        (may_take || !self.ready.is_empty())
            && self.bytes_in_flight < BYTES_IN_FLIGHT_MAX
            && (!self.shared.guest.awaits_log() || self.is_draining())
    }

    /// Continues an open request, or takes one from a queue. A guest can keep this busy for ever, so the
    /// caller has to limit the number of calls. A write is copied into a buffer of `pool`.
    ///
    /// # Errors
    /// If a ring or a request is invalid.
    pub fn step(&mut self, pool: &BufferPool) -> Result<Step> {
        if !self.has_work() {
            return Ok(Step::Idle);
        }
        if self.ready.is_empty() {
            self.take_request()?;
        }
        let Some(key) = self.ready.pop_front() else { return Ok(Step::Continue) };
        let request = &self.open[key].request;
        self.bytes_in_flight += request.piece_bytes();
        Ok(Step::Start(key, request.work(&self.shared.guest, pool)?))
    }

    /// Like [`Self::step`], but starts only a read or a write of at least one block, and leaves the copy
    /// of its data to the caller. After `None`, the next work needs `step`, if there is any.
    ///
    /// # Errors
    /// As for [`Self::step`].
    pub fn lend(&mut self) -> Result<Option<(usize, LentPiece)>> {
        if !self.has_work() {
            return Ok(None);
        }
        if self.ready.is_empty() {
            self.take_request()?;
        }
        let Some(&key) = self.ready.front() else { return Ok(None) };
        let Some(piece) = self.open[key].request.lend(&self.shared.guest)? else { return Ok(None) };
        self.ready.pop_front();
        self.bytes_in_flight += u64::from(piece.len);
        Ok(Some((key, piece)))
    }

    fn take_request(&mut self) -> Result<()> {
        let index = self.kicked.pop_front().expect("the device has work");
        let is_stopping = self.stopping == Some(index);
        let is_enabled = self.is_enabled(index);
        let queue = running(&mut self.rings, index);
        let recovered = if is_enabled || is_stopping { queue.take_recovered() } else { None };
        let head = match recovered {
            None if is_enabled && !is_stopping => queue.take(&self.shared)?,
            other => other,
        };
        let Some(head) = head else { return Ok(()) };
        self.kicked.push_back(index);
        let chain = queue.chain(head, &self.shared.guest)?;
        let (request, status) = Request::parse(chain, &self.disk, &self.shared.guest)?;
        let key = self.open.insert(OpenRequest { queue: index, head, request });
        match status {
            _ if self.is_fenced => self.finish(key, Status::IoError)?,
            Some(status) => self.finish(key, status)?,
            None => self.ready.push_back(key),
        }
        Ok(())
    }

    /// Accepts the success of started work. `parts` is the data of a read, which is copied to the guest.
    ///
    /// # Errors
    /// If a buffer or a ring is outside the guest's memory.
    pub fn complete<'a>(
        &mut self,
        key: usize,
        parts: impl Iterator<Item = Part<'a>>,
    ) -> Result<()> {
        self.end_piece(key, |request, guest| request.advance(parts, guest))
    }

    /// Accepts the success of a lent read, whose data the caller has copied to the guest.
    ///
    /// # Errors
    /// As for [`Self::complete`].
    pub fn complete_lent(&mut self, key: usize) -> Result<()> {
        self.end_piece(key, Request::advance_lent)
    }

    /// `advance` returns whether the piece was the last of its request.
    fn end_piece(
        &mut self,
        key: usize,
        advance: impl FnOnce(&mut Request, &GuestMemory) -> Result<bool>,
    ) -> Result<()> {
        if self.refused.remove(&key) {
            // There is space again.
            self.ready.append(&mut self.held);
        }
        let request = &mut self.open[key].request;
        self.bytes_in_flight -= request.piece_bytes();
        if advance(request, &self.shared.guest)? {
            return self.finish(key, Status::Ok);
        }
        self.ready.push_back(key);
        Ok(())
    }

    /// Fails the request of started work.
    ///
    /// # Errors
    /// As for [`Self::complete`].
    pub fn fail(&mut self, key: usize) -> Result<()> {
        self.bytes_in_flight -= self.open[key].request.piece_bytes();
        self.finish(key, Status::IoError)
    }

    /// Makes [`Self::step`] start the same work again, because its outcome is unknown.
    pub fn retry(&mut self, key: usize) {
        self.bytes_in_flight -= self.open[key].request.piece_bytes();
        self.ready.push_back(key);
    }

    /// Keeps the request of started work open, because it has found no space (rule V12). It takes no memory
    /// meanwhile, so reads and discards continue.
    pub fn hold(&mut self, key: usize) {
        self.bytes_in_flight -= self.open[key].request.piece_bytes();
        self.refused.insert(key);
        self.held.push_back(key);
    }

    /// Returns whether a request has found no space, and has not succeeded since.
    pub fn waits_for_space(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Makes [`Self::step`] repeat the request that was held longest. If it succeeds, the others follow.
    pub fn probe_for_space(&mut self) {
        self.ready.extend(self.held.pop_front());
    }

    /// Fails the open requests and all later ones (rule V6). The keys of started work become invalid.
    ///
    /// # Errors
    /// As for [`Self::complete`].
    pub fn fence(&mut self) -> Result<()> {
        self.is_fenced = true;
        self.ready.clear();
        self.held.clear();
        self.bytes_in_flight = 0;
        let keys: Vec<usize> = self.open.iter().map(|(key, _)| key).collect();
        keys.into_iter().try_for_each(|key| self.finish(key, Status::IoError))
    }

    fn finish(&mut self, key: usize, status: Status) -> Result<()> {
        let OpenRequest { queue, head, request } = self.open.remove(key);
        self.refused.remove(&key);
        let written = request.finish(status, &self.shared.guest)?;
        if !self.completed.contains(&queue) {
            self.completed.push(queue);
        }
        running(&mut self.rings, queue).complete(head, written, &self.shared)
    }

    /// Ends a batch of completions, with at most one interrupt per queue.
    ///
    /// # Errors
    /// If a ring is outside the guest's memory.
    pub fn flush(&mut self) -> Result<()> {
        for index in self.completed.drain(..) {
            if running(&mut self.rings, index).take_interrupt(&self.shared.guest)? {
                self.outputs.push_back(Output::Interrupt(index));
            }
        }
        self.stop_if_drained();
        Ok(())
    }

    /// Removes the oldest output.
    pub fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}

fn running(rings: &mut [Ring], index: u8) -> &mut Queue {
    rings[usize::from(index)].running.as_mut().expect("a queue stops only when it has drained")
}
