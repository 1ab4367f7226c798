//! The NBD front end. It serves the clients of exports, and the kernel's nbd client where there is no
//! ublk. The crate `nbd` implements the protocol and [`StreamFront`] owns the sockets; this module
//! connects them, and translates between NBD requests and the operations of a port.

mod exports;
mod local;
mod session;
#[cfg(test)]
mod tests;
pub mod tls;
mod translate;

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use shoal_budget::RequestBudget;
use shoal_engine::client::{ClientError, ClientOp, ClientReply, OpKind, OpResult, Segment};
use shoal_nbd::{Command, Connection, Errno, Export, Exports, Limits, enlarge_send_buffer};
use shoal_types::VolumeId;
use shoal_types::buffer::BufferPool;

pub use exports::{Aliases, ExportDirectory, ExportTarget};
use exports::{CommonExports, SingleExport};
pub use local::ExportIds;
use local::LocalVisitor;
pub(super) use session::Session;

use super::stream::{
    ClientToken, Connection as _, Event, MovedClient, Protocol, Reaction, Request, StreamFront,
};
use super::{FrontEnd, FrontMessage, FrontParts, VolumeChange};
use crate::clients::LocalClients;
use crate::threads::io::volumes::{Completed, PortKey};

type NbdFront = StreamFront<Nbd>;

pub(super) fn front_end(parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(NbdFront::new(Nbd::new(parts), parts))
}

/// Returns the message that makes an I/O thread accept NBD clients on a listening socket, instead of any
/// earlier one.
pub fn listen(listener: impl Into<OwnedFd>) -> FrontMessage {
    NbdFront::listen(listener.into(), None)
}

/// Returns the message that makes the NBD front end listen on a socket whose clients can select
/// only the export of `volume`.
pub fn listen_for(volume: VolumeId, listener: impl Into<OwnedFd>) -> FrontMessage {
    NbdFront::listen(listener.into(), Some(volume))
}

/// Returns the message that closes the socket of [`listen_for`]. Its clients stay connected.
pub fn stop_listening_for(volume: VolumeId) -> FrontMessage {
    NbdFront::stop_listening_for(volume)
}

/// Returns the message that makes the thread of `port` serve the kernel's nbd client on `socket`. The
/// thread drops `token` when the connection has ended.
pub fn serve_kernel(
    port: PortKey,
    socket: OwnedFd,
    connection: Connection,
    token: ClientToken,
) -> FrontMessage {
    FrontMessage::new(move |front: &mut NbdFront, io| {
        let connection = Session::for_kernel(connection.with_budget(&front.protocol().budget));
        front.adopt(MovedClient { port, socket: Arc::new(socket), connection, token }, io);
    })
}

/// The NBD protocol, of which each I/O thread has one instance.
pub(super) struct Nbd {
    directory: Arc<ExportDirectory>,
    clients: Arc<LocalClients>,
    pool: BufferPool,
    budget: RequestBudget,
}

/// An operation that was submitted for an NBD request.
#[derive(Clone, Copy)]
pub(super) struct PendingOp {
    tag: shoal_nbd::Tag,
    kind: OpKind,
    offset: u64,
    length: u64,
    /// The bytes still to write after this piece, for a `WRITE_ZEROES` with `NO_HOLE`.
    left: u64,
}

impl Nbd {
    pub(super) fn new(parts: &FrontParts) -> Self {
        let directory = parts.exports.clone();
        let clients = parts.clients.clone();
        Self { directory, clients, pool: parts.pool.clone(), budget: parts.budget.clone() }
    }

    /// Starts a session on `export`. Returns `None` if the export has ended or changed
    /// since the connection looked it up.
    fn open(&self, session: &mut Session, export: &Export) -> Option<Event<PendingOp>> {
        let target = self.directory.get(&export.name)?;
        if let Some(visitor) = &session.visitor {
            session.access = visitor.open(&target, export.read_only).ok()?;
        }
        Some(Event::Opened { port: target.port, thread: target.thread })
    }
}

impl Protocol for Nbd {
    type Connection = Session;
    type Op = PendingOp;

    fn accept(&self, owner: &Arc<OwnedFd>, only: Option<VolumeId>) -> Option<Session> {
        let socket = owner.as_fd();
        let directory = self.directory.clone();
        let offered: Arc<dyn Exports + Send + Sync> = match only {
            Some(volume) => Arc::new(SingleExport { directory, volume }),
            // Backups and mirrors connect as soon as a volume has an export of any kind.
            None if self.clients.is_from_control(socket) => directory,
            None => Arc::new(CommonExports { directory }),
        };
        let visitor = self.clients.identify(socket).ok()?.map(|process| {
            Arc::new(LocalVisitor {
                offered: offered.clone(),
                is_on_own_socket: only.is_some(),
                process,
                socket: Arc::downgrade(owner),
                directory: self.directory.clone(),
                clients: self.clients.clone(),
            })
        });
        // The control process, which reads snapshots for backups and mirrors, is no visitor.
        if visitor.is_none() {
            enlarge_send_buffer(socket);
        }
        let exports: Arc<dyn Exports + Send + Sync> = match &visitor {
            Some(visitor) => visitor.clone(),
            None => offered,
        };
        let connection = Connection::new(exports, Limits::default(), self.pool.clone());
        let mut session = Session::new(connection.with_budget(&self.budget));
        session.visitor = visitor;
        Some(session)
    }

    fn next_event(&self, session: &mut Session) -> Option<Event<PendingOp>> {
        loop {
            match session.nbd.next_event()? {
                shoal_nbd::Event::Opened(export) => match self.open(session, &export) {
                    Some(opened) => return Some(opened),
                    None => session.leave(),
                },
                shoal_nbd::Event::Request(request) => {
                    let shoal_nbd::Request { tag, offset, length, .. } = request;
                    let is_change = matches!(
                        request.command,
                        Command::Write { .. } | Command::Trim { .. } | Command::WriteZeroes { .. }
                    );
                    let is_first_write = is_change && session.lacks_right();
                    if is_first_write && !session.may_write() {
                        session.nbd.reply_error(tag, Errno::NotPermitted);
                        continue;
                    }
                    match translate::client_op(&request, session.nbd.first_context()) {
                        Ok(Some(op)) => {
                            let request = piece(tag, offset, length.into(), op);
                            return Some(if is_first_write {
                                Event::FirstWrite(request)
                            } else {
                                Event::Request(request)
                            });
                        }
                        Ok(None) => session.nbd.reply_ok(tag),
                        Err(errno) => session.nbd.reply_error(tag, errno),
                    }
                }
            }
        }
    }

    fn on_result(
        &self,
        session: &mut Session,
        op: PendingOp,
        result: OpResult,
    ) -> (Completed, Option<Request<PendingOp>>) {
        let mut completed = Completed { kind: op.kind, offset: op.offset, length: op.length };
        let mut next = None;
        // A client may answer this error by closing and reopening the export, so it keeps its ticket.
        if matches!(result, Err(ClientError::Fenced)) {
            session.keep_tickets();
        }
        let nbd = &mut session.nbd;
        match result {
            Ok(ClientReply::Read(segments)) if op.kind == OpKind::Status => {
                // The result may cover only a prefix of the range; the client then asks for the
                // rest.
                completed.length = segments.iter().map(Segment::len).sum::<usize>() as u64;
                let extents = translate::extents(&segments);
                if let Some(context) = nbd.reply_block_status(op.tag, &extents) {
                    let query = translate::block_status(context, op.offset, op.length);
                    next = Some(Request { op: query, pending: op });
                }
            }
            Ok(ClientReply::Read(segments)) => {
                nbd.reply_read(op.tag, translate::read_parts(segments));
            }
            Ok(ClientReply::Written) if op.left > 0 => {
                let offset = op.offset + op.length;
                next =
                    Some(piece(op.tag, offset, op.left, translate::write_zeros(offset, op.left)));
            }
            Ok(ClientReply::Written | ClientReply::Flushed) => nbd.reply_ok(op.tag),
            // The port is closing, probably with the process. Its removal disconnects the client,
            // which resends the request after the restart.
            Err(ClientError::Closed) if !nbd.is_shut_down() => {}
            Err(error) => nbd.reply_error(op.tag, translate::errno(error)),
        }
        (completed, next)
    }

    fn on_change(&self, session: &mut Session, change: VolumeChange) -> Reaction {
        // The kernel's client never gets a shutdown error, because only fencing may make its device
        // fail I/O. It is also the only client that can learn of a new size while it is connected.
        match change {
            VolumeChange::Grown { size_bytes, .. } if session.is_kernel => {
                session.nbd.grow(size_bytes);
            }
            VolumeChange::Disconnected { .. } if session.is_kernel => return Reaction::Close,
            VolumeChange::Disconnected { .. } | VolumeChange::Unexported { .. }
                if !session.is_kernel =>
            {
                session.shut_down();
            }
            _ => {}
        }
        Reaction::Continue
    }

    fn is_device(&self, session: &Session) -> bool {
        session.is_kernel
    }

    fn is_exported(&self, port: PortKey) -> bool {
        self.directory.has(port)
    }
}

/// Returns the request for `op`, which starts the `length` bytes at `offset` that remain of an NBD
/// request. Only a write of zeros can be shorter than that.
fn piece(tag: shoal_nbd::Tag, offset: u64, length: u64, op: ClientOp) -> Request<PendingOp> {
    let kind = op.kind();
    let covered = if kind == OpKind::Write { op.data_bytes() } else { length };
    Request {
        op,
        pending: PendingOp { tag, kind, offset, length: covered, left: length - covered },
    }
}
