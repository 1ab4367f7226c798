//! Lets a lane copy the data of a request from or to the client's memory (rule L10). That copy would
//! otherwise be the largest part of the work that remains on a divided volume's home thread.
//!
//! A front end submits a [`Loan`] in place of an operation, and keeps its [`Lender`]. A lane may outlive the
//! request, whose memory the client then uses for another. The lender therefore ends the loan when it is
//! dropped, and waits for a copy that is running.

use std::mem::MaybeUninit;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use shoal_engine::client::{ClientOp, ClientReply, OpResult, Segment};
use shoal_engine::head::Transfer;
use shoal_types::buffer::BufferPool;
use shoal_types::{BLOCK_BYTES, mutant};

/// The buffers of one request of a client.
///
/// # Safety
/// If `take` returns true, it must have initialized all of `into`.
pub unsafe trait ClientMemory: Send + 'static {
    /// Copies the data of a write. Returns whether that has succeeded.
    fn take(&self, into: &mut [MaybeUninit<u8>]) -> bool;

    /// Copies the whole result of a read. Returns whether that has succeeded.
    fn give(&self, segments: &[Segment]) -> bool;
}

/// The memory of a loan, until it is recalled.
trait Recallable: Send {
    fn get(&self) -> Option<&dyn ClientMemory>;
    fn recall(&mut self);
}

impl<M: ClientMemory> Recallable for Option<M> {
    fn get(&self) -> Option<&dyn ClientMemory> {
        Some(self.as_ref()?)
    }

    fn recall(&mut self) {
        *self = None;
    }
}

struct State<R: ?Sized> {
    is_refused: bool,
    memory: R,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<State<dyn Recallable>>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State<dyn Recallable>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A read or a write whose data is still, or only, in the client's memory.
pub struct Loan {
    pub transfer: Transfer,
    shared: Shared,
}

/// The front end's side of a [`Loan`]. It must be dropped before the request is answered or repeated.
pub struct Lender(Shared);

impl Loan {
    /// Returns the loan to submit, and the lender to keep until its result arrives.
    ///
    /// # Panics
    /// If the transfer is empty.
    pub fn new(transfer: Transfer, memory: impl ClientMemory) -> (Self, Lender) {
        assert!(transfer.len > 0, "only a delivered read has no segments");
        let shared =
            Shared(Arc::new(Mutex::new(State { is_refused: false, memory: Some(memory) })));
        (Self { transfer, shared: shared.clone() }, Lender(shared))
    }

    /// Returns the ordinary operation, for a request that no single lane can have now. Returns `None` as
    /// [`Self::take`] does.
    pub fn into_op(self, pool: &BufferPool) -> Option<ClientOp> {
        let data = if self.transfer.is_write { Some(self.take(pool)?) } else { None };
        Some(self.transfer.into_op(data))
    }

    /// Copies the data of a write, so that block boundaries in memory match those of the volume. Returns
    /// `None` if the loan has ended or the copy has failed. The write must then fail without an effect.
    pub(super) fn take(&self, pool: &BufferPool) -> Option<Bytes> {
        let lead = (self.transfer.offset % BLOCK_BYTES as u64) as usize;
        let len = self.transfer.len as usize;
        let mut buffer = pool.take(lead + len);
        buffer.extend_zeros(lead);
        let mut state = self.shared.lock();
        if !state.memory.get().is_some_and(|memory| memory.take(&mut buffer.spare_mut()[..len])) {
            state.is_refused = true;
            return None;
        }
        // SAFETY: the buffer holds `lead` zeros, followed by the bytes that were just copied.
        unsafe { buffer.set_len(lead + len) };
        Some(buffer.freeze().slice(lead..))
    }

    /// Copies the data of a successful read to the client, and removes it from `result`. If that is not
    /// possible, the data stays there, for the front end to copy.
    pub(super) fn deliver(self, result: &mut OpResult) {
        if let Ok(ClientReply::Read(segments)) = result
            && self.shared.lock().memory.get().is_some_and(|memory| memory.give(segments))
        {
            *segments = Vec::new();
        }
    }
}

impl Lender {
    /// Makes the client's memory inaccessible to the lane. The request still gets a result.
    pub fn recall(&self) {
        mutant!(LoanNotRecalled => return);
        self.0.lock().memory.recall();
    }

    /// Returns whether the write has failed only because its data was not copied.
    pub fn is_refused(&self) -> bool {
        self.0.lock().is_refused
    }
}

impl Drop for Lender {
    fn drop(&mut self) {
        self.recall();
    }
}
