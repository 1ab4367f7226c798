//! The front end for NBD over TCP, whose clients must use TLS and a host's certificate
//! (docs/internals/formats/nbd.md, "TLS"). It wraps the plain [`Nbd`] protocol, and adds the encryption
//! and the check of each client's access.

mod directory;
mod session;
mod write_gate;

use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_engine::client::{ClientError, OpKind, OpResult};
use shoal_nbd::{Connection, Errno, Limits};
use shoal_types::VolumeId;

pub use directory::{HostGrant, TlsDirectory, TlsExport, TlsTable};
use session::TlsSession;
use write_gate::Decision;

use super::{Nbd, PendingOp, Session};
use crate::threads::io::fronts::stream::{Event, Protocol, Reaction, Request, StreamFront};
use crate::threads::io::fronts::{FrontEnd, FrontMessage, FrontParts, VolumeChange};
use crate::threads::io::volumes::{Completed, PortKey};
use crate::warnings::Warnings;

type TlsFront = StreamFront<NbdTls>;

pub(in crate::threads::io::fronts) fn front_end(parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(TlsFront::new(NbdTls(Nbd::new(parts), parts.warnings.clone()), parts))
}

/// Returns the message that replaces a thread's listening TCP sockets.
pub fn set_listeners(listeners: Vec<OwnedFd>) -> FrontMessage {
    TlsFront::set_listeners(listeners)
}

/// Returns the message that closes the sessions which the directory no longer permits, or which stall, and
/// that decides the held writes again.
pub fn check_sessions() -> FrontMessage {
    TlsFront::revisit_clients()
}

struct NbdTls(Nbd, Warnings);

impl Protocol for NbdTls {
    type Connection = TlsSession;
    type Op = PendingOp;

    fn accept(&self, socket: &Arc<OwnedFd>, _only: Option<VolumeId>) -> Option<TlsSession> {
        let Nbd { directory, pool, budget, .. } = &self.0;
        // These calls fail if the client has reset the connection already.
        let socket = TcpStream::from(socket.try_clone().ok()?);
        crate::net::set_client_options(&socket).ok()?;
        let address = socket.local_addr().ok()?;
        let source = socket.peer_addr().ok()?;
        // A machine outside the networks of all hosts cannot even occupy a slot.
        if !directory.tls.table().is_expected(address, source.ip()) {
            directory.tls.report(source, "access", "no export admits a host at this address");
            return None;
        }
        let nbd = Connection::requiring_tls(Limits::default(), pool.clone());
        let plain = Session::new(nbd.with_budget(budget));
        Some(TlsSession::new(plain, directory.clone(), address, source))
    }

    fn next_event(&self, session: &mut TlsSession) -> Option<Event<PendingOp>> {
        session.check_access();
        session.check_progress();
        loop {
            let held = session.held.take().map(Event::Request);
            let request = match held.or_else(|| self.0.next_event(&mut session.plain))? {
                Event::Opened { port, thread } => {
                    return session.open(port).map(|()| Event::Opened { port, thread });
                }
                Event::Request(request) | Event::FirstWrite(request) => request,
            };
            let decision = match &mut session.gate {
                Some(gate) if request.op.is_write() => gate.decide(&self.0.clients, &self.1),
                Some(gate) => {
                    gate.note_read();
                    Decision::Submit
                }
                None => Decision::Submit,
            };
            match decision {
                Decision::Submit => {
                    session.count_request();
                    return Some(Event::Request(request));
                }
                Decision::Hold => {
                    session.held = Some(request);
                    return None;
                }
                Decision::Refuse => {
                    session.plain.nbd.reply_error(request.pending.tag, Errno::NotPermitted);
                }
            }
        }
    }

    fn on_result(
        &self,
        session: &mut TlsSession,
        op: PendingOp,
        mut result: OpResult,
    ) -> (Completed, Option<Request<PendingOp>>) {
        if session.is_floating && matches!(result, Err(ClientError::Fenced)) {
            session.hand_over();
            result = Err(ClientError::Closed);
        }
        let (completed, next) = self.0.on_result(&mut session.plain, op, result);
        session.count_result();
        if next.is_some() {
            session.count_request();
        } else if matches!(op.kind, OpKind::Write | OpKind::Zero)
            && let Some(gate) = &mut session.gate
        {
            gate.end_write();
        }
        (completed, next)
    }

    fn on_change(&self, session: &mut TlsSession, change: VolumeChange) -> Reaction {
        let has_ended =
            matches!(change, VolumeChange::Disconnected { .. } | VolumeChange::Unexported { .. });
        if session.is_floating && has_ended {
            session.hand_over();
            return Reaction::Close;
        }
        if session.held.is_some() && has_ended {
            return Reaction::Close;
        }
        self.0.on_change(&mut session.plain, change)
    }

    fn is_device(&self, _session: &TlsSession) -> bool {
        false
    }

    fn is_exported(&self, port: PortKey) -> bool {
        self.0.is_exported(port)
    }
}
