//! The sockets of this peer's vhost-user exports. [`VhostSockets`] owns their files, and keeps the I/O
//! threads informed. [`Heads`](super::Heads) has it follow the cluster state.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use shoal_meta::local::{HeadEntry, Scope};
use shoal_meta::state::{ClusterState, Endpoint};
use shoal_types::VolumeId;
use shoal_vhost::{Attachment, Disk};
use tracing::warn;

use super::exports;
use crate::os::socket_file;
use crate::supervisor::Context;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::{FrontMessage, vhost};
use crate::threads::io::volumes::PortKey;

/// This label of a volume replaces the serial number of its disk. A restore keeps labels, but not IDs.
const SERIAL_LABEL: &str = "virtio.serial";

/// Returns whether `path` is an allowed location for the socket of a vhost-user export.
pub fn is_valid(context: &Context, path: &Path) -> bool {
    socket_file::is_in(socket_file::VHOST_DIR, &context.config.nbd_socket, path)
}

/// A vhost-user export that this peer should serve, according to the cluster state.
struct Wanted {
    id: u64,
    path: PathBuf,
    disk: Disk,
    is_snapshot: bool,
}

struct Served {
    export: Wanted,
    listener: Arc<OwnedFd>,
    thread: usize,
}

impl Served {
    fn send(&self, context: &Context, message: FrontMessage) {
        context.io_threads[self.thread].send(IoMessage::Front(message));
    }

    fn start(&self, context: &Context, volume: VolumeId, port: PortKey) {
        let Wanted { id, ref disk, is_snapshot, .. } = self.export;
        let listener = self.listener.clone();
        self.send(context, vhost::serve(id, volume, port, disk.clone(), listener, is_snapshot));
    }
}

/// The open sockets, at most one per volume.
#[derive(Default)]
pub struct VhostSockets {
    served: BTreeMap<VolumeId, Served>,
}

impl VhostSockets {
    /// Opens, updates and closes sockets to match this peer's exports, whose heads are `entries`. A
    /// socket that fails to open is tried again by the next pass of its volume.
    pub fn reconcile(
        &mut self,
        context: &Context,
        scope: &Scope,
        entries: &BTreeMap<VolumeId, HeadEntry>,
    ) {
        let Some(wanted) = context.meta.read(|state| wanted_exports(context, state, scope)) else {
            return;
        };
        let identity = |export: &Wanted| (export.id, export.disk.attachment);
        for volume in scope.keys_of(&self.served) {
            self.close_if(context, volume, |export| {
                wanted.get(&volume).map(identity) != Some(identity(export))
            });
        }
        for (volume, export) in wanted {
            let generation = export.disk.attachment.generation;
            let entry = entries.get(&volume).filter(|entry| entry.generation == generation);
            // The export waits for the head of its attachment.
            let Some(entry) = entry else { continue };
            // The guest must not learn of a size before the head does.
            let disk = Disk { size_bytes: entry.size_bytes, ..export.disk };
            let export = Wanted { disk, ..export };
            if let Err(error) = self.serve(context, volume, PortKey(entry.key), export) {
                warn!(%error, "failed to open the socket of an export");
            }
        }
    }

    /// Listens again on the sockets whose files have been deleted, and returns whether there were any.
    pub fn restore(&mut self, context: &Context) -> io::Result<bool> {
        let mut has_restored = false;
        for (volume, served) in &mut self.served {
            let mode = context.config.nbd_socket_mode;
            if let Some(listener) = socket_file::listen_if_deleted(&served.export.path, mode)? {
                served.listener = Arc::new(listener.into());
                served.send(context, vhost::set_listener(*volume, served.listener.clone()));
                has_restored = true;
            }
        }
        Ok(has_restored)
    }

    /// Closes the sockets of a volume's earlier attachment. This must precede the creation of a
    /// port, to which the front end would otherwise pass the parked requests of that attachment.
    pub fn on_new_port(&mut self, context: &Context, volume: VolumeId, generation: u64) {
        self.close_if(context, volume, |export| export.disk.attachment.generation != generation);
    }

    fn serve(
        &mut self,
        context: &Context,
        volume: VolumeId,
        port: PortKey,
        export: Wanted,
    ) -> io::Result<()> {
        let thread = context.io_thread_of(volume);
        let Some(served) = self.served.get_mut(&volume) else {
            fs::create_dir_all(context.config.nbd_socket.with_file_name(socket_file::VHOST_DIR))?;
            let listener = socket_file::listen(&export.path, context.config.nbd_socket_mode)?;
            let served = Served { export, listener: Arc::new(listener.into()), thread };
            self.served.entry(volume).or_insert(served).start(context, volume, port);
            return Ok(());
        };
        let previous = std::mem::replace(&mut served.export, export);
        if served.thread != thread {
            served.send(context, vhost::hand_over(volume));
            served.thread = thread;
            served.start(context, volume, port);
        } else if previous.disk != served.export.disk {
            served.send(context, vhost::update(volume, served.export.disk.clone()));
        }
        Ok(())
    }

    fn close_if(
        &mut self,
        context: &Context,
        volume: VolumeId,
        has_ended: impl Fn(&Wanted) -> bool,
    ) {
        for (_, served) in self.served.extract_if(volume..=volume, |_, one| has_ended(&one.export))
        {
            served.send(context, vhost::withdraw(volume));
            let path = served.export.path;
            if let Err(error) = fs::remove_file(&path) {
                warn!(%error, path = %path.display(), "failed to remove the socket of an export");
            }
        }
    }
}

fn wanted_exports(
    context: &Context,
    state: &ClusterState,
    scope: &Scope,
) -> BTreeMap<VolumeId, Wanted> {
    let me = context.peer_id().unwrap_or_default();
    let mut wanted = BTreeMap::new();
    for export in scope.exports(state, me) {
        if let Endpoint::VhostUser { path } = &export.endpoint
            && is_valid(context, Path::new(path))
            && let Some(volume) = state.volumes().get(&export.volume)
            && let Some(held) = volume.attachment_of(export.peer)
            && let Some(claim) = state.volumes().nbd_claim(export.volume)
        {
            let serial = volume.labels.get(SERIAL_LABEL).cloned();
            let disk = Disk {
                attachment: Attachment { volume: volume.id.0, generation: held.generation },
                size_bytes: volume.size_bytes,
                block_bytes: volume.block_size,
                is_read_only: exports::is_read_only(state, volume, export.peer),
                serial: serial.unwrap_or_else(|| format!("shoal-{}", claim.owner)),
            };
            let path = path.into();
            let is_snapshot = volume.reader.is_some();
            wanted.entry(volume.id).or_insert(Wanted { id: export.id, path, disk, is_snapshot });
        }
    }
    wanted
}
