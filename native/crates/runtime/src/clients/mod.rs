//! Binds the processes on this peer to the exports that they have opened, so that the client of an export
//! that has ended cannot continue on a later one (`docs/internals/clients.md`). [`LocalClients`] owns the
//! tickets and their files. The front ends on Unix sockets ask it for a [`Pass`] for each connection, and
//! the supervisor for its report.

mod files;
pub mod hosts;
mod ledger;
mod processes;
pub mod succession;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::{fs, io};

use shoal_types::VolumeId;
use tracing::warn;

use files::TicketFiles;
use ledger::Ledger;
pub use ledger::{Activity, Client, Process, Protocol, Refusal, Ticket};
pub use processes::has_hung_up;

use crate::os::clock;
use crate::os::error::cannot;

/// The export ID that stands for an unknown export. The IDs of real ones begin at 1.
const UNKNOWN_EXPORT: u64 = 0;

/// The answer to a new connection.
pub enum Admission {
    Admitted(Pass),
    /// The client must not write, because it has used an export that has ended. While it stays
    /// connected, the pass keeps it listed in the report of clients.
    Fenced(Pass),
    /// The connection is to be closed, and the client may succeed later.
    Deferred,
}

/// The clients of this peer's exports, shared by all threads. The default stores nothing.
#[derive(Debug, Default)]
pub struct LocalClients {
    ledger: Mutex<Ledger>,
    /// The connections of the writers. It is locked after `ledger`.
    sockets: Mutex<BTreeMap<Ticket, Weak<OwnedFd>>>,
    files: Option<TicketFiles>,
    control_pid_file: Option<PathBuf>,
}

impl LocalClients {
    /// Loads the tickets that earlier data processes have left in the peer's directory `dir`.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn load(dir: &Path) -> io::Result<Self> {
        let files = TicketFiles::new(dir.join("run/clients"), processes::boot_id()?);
        let tickets = files.load().map_err(cannot("read", "run/clients"))?;
        Ok(Self {
            ledger: Mutex::new(Ledger::restore(tickets)),
            sockets: Mutex::default(),
            files: Some(files),
            control_pid_file: Some(dir.join("run/control.pid")),
        })
    }

    /// Returns the process behind a Unix socket, or `None` if it gets no ticket (rule C1).
    ///
    /// # Errors
    /// If that cannot be determined at the moment. The connection must then be closed.
    pub fn identify(&self, socket: BorrowedFd) -> io::Result<Option<Process>> {
        Ok(processes::behind(socket)?.filter(|process| !self.is_control_process(*process)))
    }

    /// Returns whether the control process has connected a Unix socket.
    pub fn is_from_control(&self, socket: BorrowedFd) -> bool {
        processes::behind(socket).ok().flatten().is_some_and(|one| self.is_control_process(one))
    }

    fn is_control_process(&self, Process { pid, start_ticks }: Process) -> bool {
        let text = self.control_pid_file.as_ref().and_then(|path| fs::read_to_string(path).ok());
        text.is_some_and(|text| text.starts_with(&format!("{pid} {start_ticks} ")))
    }

    /// Checks a client without admitting it. `exports` are the IDs of the volume's present exports for
    /// its protocol.
    ///
    /// # Errors
    /// If the client has used another export of the volume.
    pub fn check(&self, client: Client, exports: &[u64]) -> Result<(), Refusal> {
        self.lock().check(client, exports, clock::now_ms())
    }

    /// Checks a client like [`Self::check`], and binds it to `export`, which is one of `exports`.
    pub fn admit(self: &Arc<Self>, client: Client, export: u64, exports: &[u64]) -> Admission {
        let mut ledger = self.lock();
        let (ticket, is_fenced) = match ledger.check(client, exports, clock::now_ms()) {
            Ok(()) => (ledger.ticket_for(client, export), false),
            Err(Refusal::Fenced(ticket)) => (ticket, true),
            Err(Refusal::TooEarly) => return Admission::Deferred,
        };
        match self.issue(&mut ledger, ticket) {
            Some(pass) if is_fenced => Admission::Fenced(pass),
            Some(pass) => Admission::Admitted(pass),
            None => Admission::Deferred,
        }
    }

    /// Returns a running process to which the vhost-user export `export` belongs, even if it is not
    /// connected at the moment (rule C5). Returns `None` if `newcomer` has a ticket of the export itself.
    pub fn other_owner(&self, export: u64, newcomer: Option<Process>) -> Option<Process> {
        let holders = self.lock().holders(export, Protocol::VhostUser);
        if newcomer.is_some_and(|process| holders.contains(&process)) {
            return None;
        }
        holders.into_iter().find(|process| !processes::has_exited(*process))
    }

    /// Returns the process under which an NBD client writes. That is its parent if it was forked from a
    /// program that has opened the volume, as the jobs of fio are (rule C5).
    pub fn program_of(&self, client: Client) -> Process {
        let has_ticket =
            |process: &Process| self.lock().has_ticket(Client { process: *process, ..client });
        processes::forked_from(client.process).filter(has_ticket).unwrap_or(client.process)
    }

    /// Returns another process that writes to the client's volume through one of `exports`. It may be
    /// disconnected at the moment, or have exited and left its connection to others (rule C5).
    pub fn rival_writer(&self, client: Client, exports: &[u64]) -> Option<Process> {
        // The kernel is asked, because the connection's thread may not have noticed its end yet.
        let is_open = |ticket| {
            let socket = self.sockets().get(&ticket).and_then(Weak::upgrade);
            socket.is_some_and(|socket| !has_hung_up(socket.as_fd()))
        };
        let is_running = |process| !processes::has_exited(process);
        self.lock().rival_writer(client, exports, is_running, is_open)
    }

    /// Returns a running process that writes to a volume through one of `exports`.
    pub fn writer(&self, volume: VolumeId, exports: &[u64]) -> Option<Process> {
        let no_process = Process { pid: 0, start_ticks: 0 };
        self.rival_writer(Client { process: no_process, volume, protocol: Protocol::Nbd }, exports)
    }

    /// Records that the connection of `pass` writes for `program`, and returns its second pass. Only the
    /// volume's I/O thread calls this, so no writer can appear between [`Self::rival_writer`] and this call.
    pub fn begin_writing(self: &Arc<Self>, pass: &Pass, program: Process) -> Pass {
        let mut ledger = self.lock();
        let ticket = ledger.ticket_for(pass.as_writer(program), pass.ticket.export);
        // A full system disk must not fail the writes of a client that has been admitted.
        self.issue(&mut ledger, ticket).unwrap_or_else(|| {
            ledger.connect(ticket);
            Pass { clients: self.clone(), ticket, is_first: true, has_departed: false }
        })
    }

    /// Returns the second pass for a connection that replaces a broken one which had written. An orderly
    /// close of the new connection then gives up both tickets.
    pub fn resume_writing(self: &Arc<Self>, pass: &Pass, program: Process) -> Option<Pass> {
        let has_written = self.lock().has_broken_ticket(pass.as_writer(program));
        has_written.then(|| self.begin_writing(pass, program))
    }

    /// Admits a client's connection under `ticket`. Returns `None` if the ticket is new, and cannot
    /// be stored.
    fn issue(self: &Arc<Self>, ledger: &mut Ledger, ticket: Ticket) -> Option<Pass> {
        let is_first = !ledger.contains(ticket);
        if is_first && let Some(Err(error)) = self.files.as_ref().map(|files| files.create(ticket))
        {
            warn!(%error, "failed to store the ticket of a client in run/clients");
            return None;
        }
        ledger.connect(ticket);
        Some(Pass { clients: self.clone(), ticket, is_first, has_departed: false })
    }

    /// Deletes the tickets of the processes that have exited, and returns the others.
    pub fn sweep(&self) -> Vec<(Ticket, Activity)> {
        let mut all: Vec<_> = self.lock().tickets().collect();
        let is_obsolete = |(ticket, activity): &mut (Ticket, Activity)| {
            activity.connections == 0 && processes::has_exited(ticket.client.process)
        };
        for (ticket, _) in all.extract_if(.., is_obsolete) {
            let mut ledger = self.lock();
            if ledger.forget(ticket) {
                self.delete_file(ticket);
            }
        }
        all
    }

    /// Deletes the stored file of a ticket. The caller holds the lock, so that a new connection
    /// cannot store the same ticket meanwhile.
    fn delete_file(&self, ticket: Ticket) {
        if let Some(files) = &self.files {
            files.delete(ticket);
        }
    }

    fn sockets(&self) -> MutexGuard<'_, BTreeMap<Ticket, Weak<OwnedFd>>> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection's reference to its client's ticket, which records that the client has opened an
/// export. Dropping it counts as a broken connection, which keeps the ticket.
pub struct Pass {
    clients: Arc<LocalClients>,
    ticket: Ticket,
    is_first: bool,
    has_departed: bool,
}

impl Pass {
    /// Returns whether the ticket was created for this connection, and not left by a broken one.
    pub fn is_first(&self) -> bool {
        self.is_first
    }

    fn as_writer(&self, process: Process) -> Client {
        Client { process, protocol: Protocol::NbdWriter, ..self.ticket.client }
    }

    /// Makes the ticket count for as long as `socket` is open, even after its process has exited.
    pub fn extend_to(self, socket: Weak<OwnedFd>) -> Self {
        self.clients.sockets().insert(self.ticket, socket);
        self
    }

    /// Gives the ticket up, because the client has closed the export in an orderly way (rule C1).
    pub fn depart(mut self) {
        self.has_departed = true;
    }

    /// Records for the report whether the connection has writes that wait for space.
    pub fn set_waiting(&self, waits_for_space: bool) {
        self.clients.lock().set_waiting(self.ticket, waits_for_space);
    }

    /// Fences the client by moving its ticket to an export that has ended. Call it if the client
    /// turns out to have come from such an export.
    pub fn revoke(&mut self) {
        let ended = Ticket { export: UNKNOWN_EXPORT, ..self.ticket };
        let fenced = self.clients.issue(&mut self.clients.lock(), ended);
        if let Some(fenced) = fenced {
            std::mem::replace(self, fenced).depart();
        }
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut ledger = self.clients.lock();
        self.clients.sockets().remove(&self.ticket);
        if ledger.disconnect(self.ticket, self.has_departed) {
            self.clients.delete_file(self.ticket);
        }
    }
}
