//! Accepts connections on the control socket. It tracks the connected clients so that the
//! supervisor can broadcast events to them.

use std::collections::HashMap;
use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use shoal_control::Event;

use super::client::{self, Call, Link};
use crate::os::socket_file;

type Clients = Arc<Mutex<HashMap<u64, Arc<Link>>>>;

/// The listening control socket. Dropping it removes the socket file.
pub struct ControlServer {
    path: PathBuf,
    clients: Clients,
}

impl ControlServer {
    /// Listens at `path` with mode 0600, and passes every request to `on_call`. A stale socket is
    /// replaced, so the caller must hold the lock of the peer directory.
    ///
    /// # Errors
    /// If the socket cannot be bound or the accepting thread cannot be started.
    pub fn start(
        path: &Path,
        on_call: impl Fn(Call) + Send + Sync + Clone + 'static,
    ) -> io::Result<Self> {
        let listener = socket_file::listen(path, 0o600)?;
        let clients = Clients::default();
        let accepting = clients.clone();
        thread::Builder::new()
            .name("control-accept".into())
            .spawn(move || accept_all(&listener, &accepting, &on_call))?;
        Ok(Self { path: path.to_owned(), clients })
    }

    /// Sends an event to every connected client, without blocking.
    pub fn broadcast(&self, event: &Event) {
        let message = serde_json::to_value(event).expect("an event serializes to JSON");
        let clients = self.clients.lock().expect("control clients poisoned");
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

fn accept_all(
    listener: &UnixListener,
    clients: &Clients,
    on_call: &(impl Fn(Call) + Send + Clone + 'static),
) {
    for (key, stream) in (0u64..).zip(listener.incoming()) {
        let Ok(stream) = stream else { continue };
        if let Err(error) = admit(key, stream, clients, on_call.clone()) {
            tracing::warn!(%error, "failed to serve a control connection");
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
