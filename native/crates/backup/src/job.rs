//! The state that a running transfer shares with the thread that watches it: its progress, and the
//! means to cancel it. Every connection to an export is opened here.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use shoal_nbd::client::{Client, ClientError};

/// The data process publishes an export shortly after the cluster has committed it.
const OPEN_INTERVAL: Duration = Duration::from_millis(10);
const OPEN_ATTEMPTS_MAX: u32 = 3_000;

/// The number of requests in flight. A background job leaves most of the disks' queues to clients.
const DEPTH: usize = 32;
const BACKGROUND_DEPTH: usize = 4;
const LIMITED_READ_BYTES: u64 = 128 << 10;

/// An NBD export of this peer.
#[derive(Clone, Debug)]
pub struct Export {
    /// The path of the NBD socket.
    pub socket: PathBuf,
    /// The name of the export.
    pub name: String,
}

/// The progress and the cancellation of one transfer.
#[derive(Default)]
pub struct Job {
    state: Mutex<State>,
    cancelled: Condvar,
    is_background: bool,
    /// The highest rate of compressed output, in bytes per second.
    limit: Option<u64>,
    /// Replaces the usual number of requests in flight.
    depth: Option<usize>,
}

#[derive(Default)]
struct State {
    progress: (u64, u64),
    position: u64,
    /// The time until which the limit is used up by the output so far.
    paced_until: Option<Instant>,
    is_cancelled: bool,
    /// Duplicates of the open connections, through which a blocked request is interrupted.
    sockets: Vec<OwnedFd>,
}

impl Job {
    /// Creates a job that yields to clients. `limit` bounds its compressed output, in bytes per second.
    pub fn background(limit: Option<u64>) -> Self {
        Self { is_background: true, limit: limit.filter(|rate| *rate > 0), ..Self::default() }
    }

    /// Lets the job keep this many requests in flight.
    pub fn with_depth(self, depth: usize) -> Self {
        Self { depth: Some(depth), ..self }
    }

    /// Returns whether the job yields to clients.
    pub fn is_background(&self) -> bool {
        self.is_background
    }

    /// Returns the byte below which a receiver has made a stream of ascending records durable.
    pub fn position(&self) -> u64 {
        self.state().position
    }

    /// Returns the bytes done and the total, which is 0 until it is known.
    pub fn progress(&self) -> (u64, u64) {
        self.state().progress
    }

    /// Closes the job's connections, which makes a running transfer fail. Call it also after the
    /// transfer has ended.
    pub fn cancel(&self) {
        let mut state = self.state();
        state.is_cancelled = true;
        for socket in state.sockets.drain(..) {
            // SAFETY: the descriptor is open, and the call takes no pointer.
            unsafe { libc::shutdown(socket.as_raw_fd(), libc::SHUT_RDWR) };
        }
        self.cancelled.notify_all();
    }

    /// Lets the connections of the transfers that have ended close, so that the job can be used again.
    pub fn release_connections(&self) {
        self.state().sockets.clear();
    }

    pub(crate) fn set_progress(&self, done: u64, total: u64) {
        self.state().progress = (done, total);
    }

    pub(crate) fn set_position(&self, position: u64) {
        self.state().position = position;
    }

    /// Returns the size of the reads. A job with a limit needs no speed, and a client then waits less for one.
    pub(crate) fn read_bytes(&self) -> u64 {
        if self.has_limit() { LIMITED_READ_BYTES } else { crate::REQUEST_BYTES_MAX }
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.limit.is_some()
    }

    pub(crate) fn depth(&self) -> usize {
        self.depth.unwrap_or(if self.is_background { BACKGROUND_DEPTH } else { DEPTH })
    }

    /// Waits until the limit allows for `bytes` more. Unused time is not saved up beyond 0.1 s.
    #[allow(clippy::disallowed_methods, reason = "a transfer runs outside the simulator")]
    pub(crate) fn pace(&self, bytes: usize) -> io::Result<()> {
        let Some(limit) = self.limit else { return Ok(()) };
        let (mut state, now) = (self.state(), Instant::now());
        let start =
            state.paced_until.map_or(now, |until| until.max(now - Duration::from_millis(100)));
        let until = start + Duration::from_secs_f64(bytes as f64 / limit as f64);
        state.paced_until = Some(until);
        let wait = until.saturating_duration_since(now);
        drop(self.cancelled.wait_timeout_while(state, wait, |state| !state.is_cancelled));
        self.check()
    }

    /// Keeps the duplicate of a connection, in order to interrupt it if the job is cancelled.
    pub(crate) fn watch(&self, socket: OwnedFd) -> io::Result<()> {
        let mut state = self.state();
        state.check()?;
        state.sockets.push(socket);
        Ok(())
    }

    /// Fails if the job was cancelled.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.state().check()
    }

    /// Connects to an export, and waits up to 30 s for it to be published.
    pub(crate) fn open(&self, export: &Export, base: Option<&str>) -> Result<Client, ClientError> {
        for _ in 0..OPEN_ATTEMPTS_MAX {
            let socket = UnixStream::connect(&export.socket)?;
            self.watch(socket.try_clone()?.into())?;
            match Client::open(socket, &export.name, base) {
                Err(ClientError::NotOffered) => {
                    let mut state = self.state();
                    state.sockets.pop();
                    drop(self.cancelled.wait_timeout(state, OPEN_INTERVAL));
                }
                result => return result,
            }
        }
        Err(ClientError::NotOffered)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn check(&self) -> io::Result<()> {
        if self.is_cancelled { Err(io::Error::other("the transfer was cancelled")) } else { Ok(()) }
    }
}
