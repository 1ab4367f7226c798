//! Formats and opens a store. Each function drives one of the store's startup state machines on a
//! ring and blocks until it finishes.

use std::io;
use std::time::Duration;

use shoal_store::{
    DiskTask, Format, FormatError, FormatParams, IoError, Params, RecoveredStore, Recovery,
    RecoveryError, RecoveryStats, Store,
};
use shoal_types::buffer::BufferPool;

use crate::disk::{DiskFile, port};
use crate::ring::Tag;
use crate::ring::{Completion, Reactor, mailbox};

/// The size of a store thread's submission queue.
pub const RING_ENTRIES: u32 = 512;
/// The idle read buffers that are retained during a recovery.
const READS_IDLE_BYTES: usize = 16 << 20;
/// The longest sleep while a job runs. Any completion ends it early.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Formats `disk` as an empty store.
///
/// # Errors
/// The outer error is a failure of the ring; the inner one is a failure of the format.
pub fn format(disk: &DiskFile, params: FormatParams) -> io::Result<Result<(), FormatError>> {
    let (_sender, inbox) = mailbox::<()>()?;
    let mut reactor = Reactor::new(RING_ENTRIES, inbox.wake_fd())?;
    match Format::new(params) {
        Ok(mut job) => run(&mut job, disk, &mut reactor),
        Err(error) => Ok(Err(error)),
    }
}

/// Reads the store on `disk` and replays its logs. `reactor` must have nothing in flight.
///
/// # Errors
/// The outer error is a failure of the ring; the inner one means that the store cannot be read.
pub fn recover(
    disk: &DiskFile,
    params: Params,
    reactor: &mut Reactor<Tag>,
) -> io::Result<Result<(RecoveredStore, RecoveryStats), RecoveryError>> {
    run(&mut Recovery::new(params), disk, reactor)
}

/// Writes the first log record of a recovered store's new run, and returns the running store.
///
/// # Errors
/// The outer error is a failure of the ring; the inner one is a failed write.
pub fn begin(
    disk: &DiskFile,
    found: RecoveredStore,
    reactor: &mut Reactor<Tag>,
) -> io::Result<Result<Box<Store>, IoError>> {
    run(&mut found.begin(), disk, reactor)
}

fn run<T>(job: &mut DiskTask<T>, disk: &DiskFile, reactor: &mut Reactor<Tag>) -> io::Result<T> {
    let mut done = Vec::new();
    let pool = BufferPool::new(READS_IDLE_BYTES);
    loop {
        while let Some(io) = job.poll() {
            if let Some(pause_ms) = job.pause_ms() {
                #[allow(
                    clippy::disallowed_methods,
                    reason = "a disk does not signal when a retry can succeed"
                )]
                std::thread::sleep(Duration::from_millis(pause_ms));
            }
            match port::prepare(disk, &pool, io) {
                // SAFETY: the tag owns the buffers.
                Ok((entry, op)) => drop(unsafe { reactor.push(entry, Tag::Disk(op)) }),
                Err((id, result)) => job.on_io(id, result),
            }
        }
        if let Some(result) = job.take()
            && reactor.in_flight() == 0
        {
            return Ok(result);
        }
        reactor.wait(Some(WAIT_MAX), &mut done)?;
        for Completion { tag, result } in done.drain(..) {
            if let Tag::Disk(op) = tag {
                let (id, result) = port::finish(op, result);
                job.on_io(id, result);
            }
        }
    }
}
