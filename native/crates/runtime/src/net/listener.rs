//! Accepts peers. Each connection gets a short-lived thread for its handshake, a bounded number at
//! once, and is then handed to whoever serves its purpose.

#[cfg(test)]
mod tests;

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread;

use shoal_wire::frame::Kind;
use shoal_wire::hello::Purpose;
use shoal_wire::identity::PublicKey;
use shoal_wire::identity::join::{JoinRefusal, JoinReply, JoinRequest};
use shoal_wire::link::LinkError;

use super::Established;
use super::handshake::{Handshake, HandshakeError};
use super::handshake_slots::{Place, Places};
use super::trust_root::TrustRoot;

/// Where accepted connections go.
pub trait AcceptHandler: Send + Sync + 'static {
    /// Whether this purpose is served here now.
    fn serves(&self, purpose: Purpose) -> bool;
    /// Take over an established connection of a member.
    fn receive(&self, purpose: Purpose, established: Established);
    /// A stranger shows a token. Blocks until the cluster has decided.
    fn join(&self, request: &JoinRequest, joiner: &PublicKey) -> JoinReply;
    /// Somebody was refused; said once, with the reason, on our side only.
    fn refused(&self, from: SocketAddr, why: &HandshakeError);
}

pub struct Listener {
    socket: Arc<TcpListener>,
}

impl Listener {
    /// Listen on `address` and serve until the process ends.
    pub fn start(
        address: &str,
        trust: Arc<TrustRoot>,
        receptionist: Arc<dyn AcceptHandler>,
    ) -> io::Result<Self> {
        let socket = Arc::new(TcpListener::bind(address)?);
        let listener = socket.clone();
        thread::Builder::new()
            .name("peer-accept".into())
            .spawn(move || accept_all(&listener, &trust, &receptionist))?;
        Ok(Self { socket })
    }

    /// The last thing it does: the next process may listen at once, though the kernel keeps all that
    /// this one has open for as long as a disk of it answers nothing.
    pub fn shutdown(&self) {
        // SAFETY: the socket is open.
        unsafe { libc::shutdown(self.socket.as_raw_fd(), libc::SHUT_RDWR) };
    }
}

fn accept_all(
    listener: &TcpListener,
    trust: &Arc<TrustRoot>,
    receptionist: &Arc<dyn AcceptHandler>,
) {
    let places = Arc::new(Places::default());
    loop {
        let Ok((socket, from)) = listener.accept() else {
            // Out of descriptors, most likely: give connections time to end.
            pause();
            continue;
        };
        // Dropped if there is no descriptor or thread for it: the other side dials again.
        let Ok(place) = places.enter(&socket, from.ip()) else { continue };
        let (trust, receptionist) = (trust.clone(), receptionist.clone());
        let _dropped = thread::Builder::new().name("handshake".into()).spawn(move || {
            if let Err(error) = serve(socket, &trust, &*receptionist, &place) {
                receptionist.refused(from, &error);
            }
        });
    }
}

/// A tenth of a second.
fn pause() {
    // SAFETY: no descriptors are given, so poll only waits.
    unsafe { libc::poll(std::ptr::null_mut(), 0, 100) };
}

fn serve(
    socket: TcpStream,
    trust: &TrustRoot,
    receptionist: &dyn AcceptHandler,
    place: &Place,
) -> Result<(), HandshakeError> {
    let Some(membership) = trust.membership() else { return Ok(()) };
    let handshake = Handshake::accept(socket, trust, &membership, |purpose| {
        purpose == Purpose::Join || receptionist.serves(purpose)
    })?;
    let peer = handshake.link.peer().ok_or(HandshakeError::Ended)?;
    match handshake.greeting().purpose {
        // Also a member, which may not know that it is one.
        Purpose::Join => admit(handshake, &peer.key, receptionist, place),
        purpose => {
            receptionist.receive(purpose, handshake.finish()?);
            Ok(())
        }
    }
}

fn admit(
    mut handshake: Handshake,
    joiner: &PublicKey,
    receptionist: &dyn AcceptHandler,
    place: &Place,
) -> Result<(), HandshakeError> {
    let request = JoinRequest::decode(&handshake.receive(Kind::Join)?)
        .map_err(|error| HandshakeError::Link(LinkError::Hello(error)))?;
    let reply = match place.begin_join() {
        true => receptionist.join(&request, joiner),
        false => JoinReply::Refused(JoinRefusal::Unavailable),
    };
    let reply = reply.encode().map_err(|error| HandshakeError::Link(LinkError::Hello(error)))?;
    handshake.send(Kind::JoinReply, &reply)
}
