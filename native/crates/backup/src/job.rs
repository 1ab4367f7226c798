//! The state that a running transfer shares with the thread that watches it: its progress, and the
//! means to cancel it. Every connection to an export is opened here.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shoal_nbd::client::{Client, ClientError};

/// The data process publishes an export shortly after the cluster has committed it.
const OPEN_INTERVAL: Duration = Duration::from_millis(10);
const OPEN_ATTEMPTS_MAX: u32 = 3_000;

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
}

#[derive(Default)]
struct State {
    progress: (u64, u64),
    is_cancelled: bool,
    /// Duplicates of the open connections, through which a blocked request is interrupted.
    sockets: Vec<UnixStream>,
}

impl Job {
    /// Returns the bytes done and the total, which is 0 until it is known.
    pub fn progress(&self) -> (u64, u64) {
        self.state().progress
    }

    /// Closes the job's connections, which makes a running transfer fail. Call it also after the
    /// transfer has ended.
    pub fn cancel(&self) {
        let mut state = self.state();
        state.is_cancelled = true;
        state.sockets.drain(..).for_each(|socket| _ = socket.shutdown(Shutdown::Both));
        self.cancelled.notify_all();
    }

    pub(crate) fn set_progress(&self, done: u64, total: u64) {
        self.state().progress = (done, total);
    }

    /// Fails if the job was cancelled.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.state().check()
    }

    /// Connects to an export, and waits up to 30 s for it to be published.
    pub(crate) fn open(&self, export: &Export, base: Option<&str>) -> Result<Client, ClientError> {
        for _ in 0..OPEN_ATTEMPTS_MAX {
            let socket = UnixStream::connect(&export.socket)?;
            let mut state = self.state();
            state.check()?;
            state.sockets.push(socket.try_clone()?);
            drop(state);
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
