//! The view that one process on a Unix socket has of the exports. It refuses the volumes of which the
//! process has used an export that has ended, and lets one process write to a volume that is not shared
//! (`docs/internals/clients.md`).

use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use shoal_nbd::{Export, ExportEntry, Exports, LookupError};
use shoal_types::VolumeId;

use super::{ExportDirectory, ExportTarget};
use crate::clients::{Admission, Client, LocalClients, Pass, Process, Protocol, Refusal};

/// The IDs of the exports through which a volume is served, without those of transfers, and whom they
/// admit.
#[derive(Clone, Debug, Default)]
pub struct ExportIds {
    pub all: Vec<u64>,
    /// The export to which a client of the common socket is bound.
    pub on_common_socket: Option<u64>,
    /// The export to which a client of the volume's own socket is bound.
    pub on_own_socket: Option<u64>,
    /// Whether none of its exports is on the common socket, which then does not offer the volume.
    pub is_off_common_socket: bool,
    /// Whether several processes may write at once.
    pub is_shared: bool,
}

/// The tickets of a connection that may write.
pub struct Access {
    volume: VolumeId,
    pass: Pass,
    writing: Writing,
    /// The connection, which keeps the right to write after its process has exited (rule C5).
    socket: Weak<OwnedFd>,
}

enum Writing {
    NotYet,
    Begun(Pass),
    /// Another process wrote first.
    Refused,
}

impl Access {
    /// Returns whether the connection has the right to write already.
    #[inline]
    pub fn is_writing(&self) -> bool {
        matches!(self.writing, Writing::Begun(_))
    }

    /// Gives the tickets up, because the client has closed the export in an orderly way (rule C1).
    pub fn depart(self) {
        self.pass.depart();
        if let Writing::Begun(pass) = self.writing {
            pass.depart();
        }
    }
}

pub struct LocalVisitor {
    /// The exports that the client may select on the socket to which it has connected.
    pub offered: Arc<dyn Exports + Send + Sync>,
    pub is_on_own_socket: bool,
    pub process: Process,
    pub socket: Weak<OwnedFd>,
    pub directory: Arc<ExportDirectory>,
    pub clients: Arc<LocalClients>,
}

impl LocalVisitor {
    /// Records that the client process has opened the export which it has selected, so that it can
    /// be fenced when that export ends. Returns its tickets, or `None` if it cannot write and so needs
    /// none.
    ///
    /// # Errors
    /// If the export has changed since the negotiation, or the ticket cannot be stored.
    pub fn open(
        &self,
        target: &ExportTarget,
        is_read_only: bool,
    ) -> Result<Option<Access>, LookupError> {
        let ids = &target.ids;
        let selected = if self.is_on_own_socket { ids.on_own_socket } else { ids.on_common_socket };
        let (Some(export), false) = (selected, is_read_only) else {
            return self.check(target).map(|()| None);
        };
        let pass = match self.clients.admit(self.client(target), export, &ids.all) {
            Admission::Admitted(pass) => pass,
            Admission::Fenced(_) => return Err(LookupError::Fenced),
            Admission::Deferred => return Err(LookupError::Refused),
        };
        let resumed = self.clients.resume_writing(&pass, self.writer(target.volume).process);
        let socket = self.socket.clone();
        let writing = resumed.map(|pass| Writing::Begun(pass.extend_to(socket.clone())));
        let writing = writing.unwrap_or(Writing::NotYet);
        Ok(Some(Access { volume: target.volume, pass, writing, socket }))
    }

    /// Returns whether a connection may write. Its first write decides that (rule C5). A process that is
    /// refused is fenced, because what it has read is outdated even after the other one has exited.
    pub fn may_write(&self, access: &mut Access) -> bool {
        if let Writing::NotYet = access.writing {
            let target = self.directory.of_volume(access.volume);
            access.writing = if target.is_some_and(|target| self.has_rival(&target)) {
                access.pass.revoke();
                Writing::Refused
            } else {
                let program = self.writer(access.volume).process;
                let pass = self.clients.begin_writing(&access.pass, program);
                Writing::Begun(pass.extend_to(access.socket.clone()))
            };
        }
        access.is_writing()
    }

    /// Returns the client under whose name this one writes to a volume.
    fn writer(&self, volume: VolumeId) -> Client {
        let client = Client { process: self.process, volume, protocol: Protocol::Nbd };
        Client { process: self.clients.program_of(client), ..client }
    }

    fn has_rival(&self, target: &ExportTarget) -> bool {
        let ids = &target.ids;
        let has_host = self.directory.tls.writers.lock().writer_of(target.volume).is_some();
        let has_process =
            || self.clients.rival_writer(self.writer(target.volume), &ids.all).is_some();
        !ids.is_shared && (has_host || has_process())
    }

    fn check(&self, target: &ExportTarget) -> Result<(), LookupError> {
        self.clients.check(self.client(target), &target.ids.all).map_err(|refusal| match refusal {
            Refusal::Fenced(_) => LookupError::Fenced,
            Refusal::TooEarly => LookupError::Refused,
        })
    }

    fn client(&self, target: &ExportTarget) -> Client {
        Client { process: self.process, volume: target.volume, protocol: Protocol::Nbd }
    }
}

impl Exports for LocalVisitor {
    fn list(&self) -> Vec<ExportEntry> {
        self.offered.list()
    }

    /// Looks an export up by name, and refuses a fenced client. The refusal belongs in the
    /// negotiation, because QEMU would take its success for a reconnection, and never report an
    /// error. While another process writes, the export is read-only, so that a second virtual machine
    /// fails to start.
    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let export = self.offered.find(name)?;
        let target = self.directory.get(&export.name).ok_or(LookupError::Unknown)?;
        self.check(&target)?;
        Ok(Export { read_only: export.read_only || self.has_rival(&target), ..export })
    }
}
