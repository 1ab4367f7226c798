//! The sockets that serve a single NBD export, so that a virtual machine's process can be kept away
//! from the other volumes of its host. [`ExportSockets`] owns their files, and
//! [`Heads`](super::Heads) has it follow the cluster state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use shoal_meta::local::Scope;
use shoal_meta::state::{ClusterState, Endpoint};
use shoal_types::VolumeId;
use tracing::warn;

use crate::os::socket_file;
use crate::supervisor::Context;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::nbd;

/// Returns whether `path` is an allowed location for a socket that serves only one NBD export.
pub fn is_private(context: &Context, path: &Path) -> bool {
    socket_file::is_in(socket_file::EXPORT_DIR, &context.config.nbd_socket, path)
}

/// The open sockets, at most one per volume.
#[derive(Default)]
pub struct ExportSockets {
    open: BTreeMap<VolumeId, PathBuf>,
}

impl ExportSockets {
    /// Opens and closes sockets to match this peer's exports. One that fails to open is tried again
    /// by the next pass of its volume.
    pub fn reconcile(&mut self, context: &Context, scope: &Scope) {
        let Some(wanted) = context.meta.read(|state| wanted_sockets(context, state, scope)) else {
            return;
        };
        for volume in scope.keys_of(&self.open) {
            if wanted.get(&volume) == self.open.get(&volume) {
                continue;
            }
            let path = self.open.remove(&volume).expect("the socket is open");
            context.io_threads[0].send(IoMessage::Front(nbd::stop_listening_for(volume)));
            if let Err(error) = fs::remove_file(&path) {
                warn!(%error, path = %path.display(), "failed to remove the socket of an export");
            }
        }
        for (volume, path) in wanted {
            if self.open.contains_key(&volume) {
                continue;
            }
            match listen(context, volume, &path) {
                Ok(()) => drop(self.open.insert(volume, path)),
                Err(error) => warn!(%error, "failed to open the socket of an export"),
            }
        }
    }

    /// Listens again on the sockets whose files have been deleted, and returns whether there were any.
    pub fn restore(&self, context: &Context) -> io::Result<bool> {
        let mut has_restored = false;
        for (volume, path) in &self.open {
            let mode = context.config.nbd_socket_mode;
            if let Some(listener) = socket_file::listen_if_deleted(path, mode)? {
                context.io_threads[0].send(IoMessage::Front(nbd::listen_for(*volume, listener)));
                has_restored = true;
            }
        }
        Ok(has_restored)
    }
}

fn wanted_sockets(
    context: &Context,
    state: &ClusterState,
    scope: &Scope,
) -> BTreeMap<VolumeId, PathBuf> {
    let me = context.peer_id().unwrap_or_default();
    let mut wanted = BTreeMap::new();
    for export in scope.exports(state, me) {
        if let Endpoint::NbdUnix { path } = &export.endpoint
            && is_private(context, Path::new(path))
        {
            wanted.entry(export.volume).or_insert_with(|| PathBuf::from(path));
        }
    }
    wanted
}

fn listen(context: &Context, volume: VolumeId, path: &Path) -> io::Result<()> {
    fs::create_dir_all(context.config.nbd_socket.with_file_name(socket_file::EXPORT_DIR))?;
    let listener = socket_file::listen(path, context.config.nbd_socket_mode)?;
    context.io_threads[0].send(IoMessage::Front(nbd::listen_for(volume, listener)));
    Ok(())
}
