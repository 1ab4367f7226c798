//! Accepts connections on the control socket. It tracks the connected clients so that the
//! supervisor can broadcast events to them.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use shoal_control::Event;

use super::client::{self, Call, Link};
use crate::os::socket_file;

const MODE: u32 = 0o600;

type Clients = Arc<Mutex<HashMap<u64, Arc<Link>>>>;

/// The listening control socket. Dropping it removes the socket file.
pub struct ControlServer {
    path: PathBuf,
    acceptor: Arc<Acceptor>,
    /// The socket of the accepting thread.
    listener: Mutex<Arc<UnixListener>>,
}

/// What the accepting thread needs to serve a new client.
struct Acceptor {
    clients: Clients,
    next_key: AtomicU64,
    on_call: Arc<dyn Fn(Call) + Send + Sync>,
}

impl ControlServer {
    /// Listens at `path` with mode 0600, and passes every request to `on_call`. A stale socket is
    /// replaced, so the caller must hold the lock of the peer directory.
    ///
    /// # Errors
    /// If the socket cannot be bound or the accepting thread cannot be started.
    pub fn start(path: &Path, on_call: impl Fn(Call) + Send + Sync + 'static) -> io::Result<Self> {
        let (clients, next_key) = Default::default();
        let acceptor = Arc::new(Acceptor { clients, next_key, on_call: Arc::new(on_call) });
        let listener = Mutex::new(acceptor.spawn(socket_file::listen(path, MODE)?)?);
        Ok(Self { path: path.to_owned(), acceptor, listener })
    }

    /// Listens again if the socket's file has been deleted, and returns whether it was.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn restore(&self) -> io::Result<bool> {
        let Some(new) = socket_file::listen_if_deleted(&self.path, MODE)? else { return Ok(false) };
        let mut listener = self.listener.lock().expect("control listener poisoned");
        let old = std::mem::replace(&mut *listener, self.acceptor.spawn(new)?);
        // SAFETY: the descriptor is open. The call ends the `accept` of the old thread with EINVAL.
        unsafe { libc::shutdown(old.as_raw_fd(), libc::SHUT_RDWR) };
        Ok(true)
    }

    /// Sends an event to every connected client, without blocking.
    pub fn broadcast(&self, event: &Event) {
        let message = serde_json::to_value(event).expect("an event serializes to JSON");
        let clients = self.acceptor.clients.lock().expect("control clients poisoned");
        for link in clients.values() {
            link.send(message.clone());
        }
    }
}

impl Drop for ControlServer {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Acceptor {
    fn spawn(self: &Arc<Self>, listener: UnixListener) -> io::Result<Arc<UnixListener>> {
        let listener = Arc::new(listener);
        let (acceptor, accepting) = (self.clone(), listener.clone());
        thread::Builder::new()
            .name("control-accept".into())
            .spawn(move || acceptor.accept_all(&accepting))?;
        Ok(listener)
    }

    fn accept_all(&self, listener: &UnixListener) {
        for stream in listener.incoming() {
            let stream = match stream {
                Ok(stream) => stream,
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                Err(_) => continue,
            };
            let key = self.next_key.fetch_add(1, Ordering::Relaxed);
            let on_call = self.on_call.clone();
            if let Err(error) = admit(key, stream, &self.clients, move |call| on_call(call)) {
                tracing::warn!(%error, "failed to serve a control connection");
            }
        }
    }
}

fn admit(
    key: u64,
    stream: UnixStream,
    clients: &Clients,
    on_call: impl Fn(Call) + Send + 'static,
) -> io::Result<()> {
    // Hold the lock until the client is inserted, so that `on_end` cannot run first.
    let mut table = clients.lock().expect("control clients poisoned");
    let leaving = clients.clone();
    let on_end = move || {
        leaving.lock().expect("control clients poisoned").remove(&key);
    };
    let link = client::serve(stream, on_call, on_end)?;
    table.insert(key, link);
    Ok(())
}
