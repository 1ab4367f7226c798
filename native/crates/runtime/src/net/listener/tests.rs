//! A listener on a real port, and what dials it.

use std::io::{ErrorKind, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use shoal_types::PeerId;
use shoal_types::buffer::BufferPool;
use shoal_wire::hello::Greeter;
use shoal_wire::identity::{SecretKey, TokenSecret};
use shoal_wire::session::{Endpoint, SessionLimits};
use shoal_wire::trust::{Dial, MemberKeys};

use super::*;
use crate::net::established::EarlyFrame;
use crate::net::{ConnEvent, DialTarget, Dialer, Membership, PeerAddress, PeerConns, dial_member};
use crate::ring::{Reactor, mailbox};

const CLUSTER: [u8; 16] = [7; 16];

/// Serves members everything, hands on who came, and knows no token.
struct Host {
    came: Sender<Established>,
}

impl AcceptHandler for Host {
    fn serves(&self, _: Purpose) -> bool {
        true
    }

    fn receive(&self, _: Purpose, established: Established) {
        self.came.send(established).unwrap();
    }

    fn join(&self, _: &JoinRequest, _: &PublicKey) -> JoinReply {
        JoinReply::Refused(JoinRefusal::Unknown)
    }

    fn refused(&self, _: SocketAddr, _: &HandshakeError) {}
}

fn key(peer: u64) -> SecretKey {
    SecretKey::from_seed(&[peer as u8; 32])
}

/// Peers 1 and 2 are members.
fn trust(peer: u64) -> (Arc<TrustRoot>, Membership) {
    let keys = MemberKeys::new([1, 2].map(|id| (key(id).public(), PeerId(id))));
    let endpoint = Endpoint::new(&key(peer), keys.clone(), SessionLimits::default());
    let trust = Arc::new(TrustRoot::new(endpoint, keys, BufferPool::new(1 << 20)));
    let greeter = Greeter::new(CLUSTER, 1, PeerId(peer), peer);
    let membership = Membership { greeter, credential: Vec::new() };
    trust.set_membership(Some(membership.clone()));
    (trust, membership)
}

fn listen(trust: Arc<TrustRoot>) -> (SocketAddr, Receiver<Established>) {
    let (came, who) = channel();
    let listener = Listener::start("127.0.0.1:0", trust, Arc::new(Host { came })).unwrap();
    (listener.socket.local_addr().unwrap(), who)
}

/// Keeps `count` connections open and says nothing on them, until `over`. Tells when all are there.
fn be_silent(to: SocketAddr, count: usize, there: Sender<()>, over: &AtomicBool) {
    let open = || {
        let socket = TcpStream::connect(to).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        socket
    };
    let mut sockets: Vec<TcpStream> = (0..count).map(|_| open()).collect();
    there.send(()).unwrap();
    while !over.load(Ordering::Relaxed) {
        for socket in &mut sockets {
            let is_open =
                matches!(socket.read(&mut [0]), Err(e) if e.kind() == ErrorKind::WouldBlock);
            if !is_open {
                *socket = open();
            }
        }
    }
}

#[test]
fn silent_connections_keep_no_member_out() {
    let (address, who) = listen(trust(2).0);
    let (there, all_there) = channel();
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| be_silent(address, 64, there, &over));
        all_there.recv().unwrap();
        let (trust, membership) = trust(1);
        let dial = Dial::Member(key(2).public());
        // Members dial again, too. That many refusals are over long before a silent one is.
        let is_in = (0..1_000).any(|_| {
            let socket = TcpStream::connect(address).unwrap();
            Handshake::dial(socket, &trust, dial, &membership, Purpose::Meta).is_ok()
        });
        over.store(true, Ordering::Relaxed);
        assert!(is_in);
    });
    assert_eq!(who.recv().unwrap().greeting.peer, PeerId(1));
}

/// Its key is a member's, no token is open, and it never heard of either.
#[test]
fn a_peer_whose_admission_was_cut_short_may_show_its_token_again() {
    let (address, _who) = listen(trust(2).0);
    let greeter = Greeter::new(CLUSTER, 0, PeerId(0), 1);
    let stranger = Membership { greeter, credential: Vec::new() };
    let socket = TcpStream::connect(address).unwrap();
    let dialled = Handshake::dial(socket, &trust(1).0, Dial::Join, &stranger, Purpose::Join);
    let mut handshake = dialled.unwrap_or_else(|error| panic!("{error}"));
    let secret = TokenSecret::new([3; 16]);
    let request = JoinRequest::new(&CLUSTER, &secret, &key(1).public(), Vec::new());
    handshake.send(Kind::Join, &request.encode().unwrap()).unwrap();
    let reply = handshake.receive(Kind::JoinReply).unwrap();
    assert_eq!(JoinReply::decode(&reply), Ok(JoinReply::Refused(JoinRefusal::Unknown)));
}

#[test]
fn a_member_is_found_where_any_may_be_and_tells_who_was_removed() {
    let ((trust_of_two, _), (trust_of_one, _)) = (trust(2), trust(1));
    let ((two, who), (one, _)) = (listen(trust_of_two.clone()), listen(trust_of_one.clone()));
    let dead = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let address = PeerAddress { peer: PeerId(2), key: key(2).public(), addresses: vec![dead] };
    let target = DialTarget { address, purpose: Purpose::Meta };
    let elsewhere = [one, two].map(|address| address.to_string());
    let dial = |elsewhere: &[String]| dial_member(&trust_of_one, &target, elsewhere);
    let refused = |elsewhere: &[String]| dial(elsewhere).err().expect("it is not let in");
    assert!(refused(&[]).is_refused);
    assert!(refused(&elsewhere[..1]).is_refused, "others do not speak for it");
    assert_eq!(dial(&elsewhere).unwrap().greeting.peer, PeerId(2));
    assert_eq!(who.recv().unwrap().greeting.peer, PeerId(1));

    trust_of_two.keys.replace([(key(2).public(), PeerId(2))]);
    assert!(!refused(&elsewhere).is_removal, "it may have joined since");
    trust_of_two.keys.replace_removed([(key(1).public(), PeerId(1))]);
    assert!(refused(&elsewhere).is_removal);
}

/// The cluster was recovered, and this peer heard of it, while it dialled.
#[test]
fn a_connection_that_greeted_with_what_is_over_is_told_from_others() {
    let (address, _who) = listen(trust(2).0);
    let (trust, mut membership) = trust(1);
    let addresses = vec![address.to_string()];
    let address = PeerAddress { peer: PeerId(2), key: key(2).public(), addresses };
    let target = DialTarget { address, purpose: Purpose::Meta };
    let dialled = dial_member(&trust, &target, &[]).unwrap();
    let dialer = Dialer::new(trust.clone());
    assert!(!dialer.is_outdated(&dialled));
    membership.greeter.incarnation += 1;
    trust.set_membership(Some(membership));
    assert!(dialer.is_outdated(&dialled));
}

#[test]
fn who_is_removed_between_tls_and_hello_is_not_heard() {
    let (trust_of_two, _) = trust(2);
    let (address, who) = listen(trust_of_two.clone());
    let (trust, membership) = trust(1);
    let socket = TcpStream::connect(address).unwrap();
    let dial = Dial::Member(key(2).public());
    let _open = Handshake::dial(socket, &trust, dial, &membership, Purpose::Meta);
    let mut established = who.recv().unwrap();
    let (kind, payload) = (Kind::Meta, Default::default());
    established.early = vec![EarlyFrame { kind, wire_id: 1, flags: 0, meta: vec![1], payload }];
    trust_of_two.keys.replace([(key(2).public(), PeerId(2))]);

    let (_, inbox) = mailbox::<()>().unwrap();
    let mut reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
    let (mut conns, mut events) = (PeerConns::new(), Vec::new());
    conns.adopt(established, &mut reactor, &mut events);
    conns.flush(&mut reactor, &mut events);
    assert!(matches!(events[..], [ConnEvent::Closed { .. }]), "{events:?}");
    assert!(conns.is_empty());
}
