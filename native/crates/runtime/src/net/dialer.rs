//! Opens connections to cluster members. Each dial runs on a short-lived thread that connects,
//! performs the TLS handshake and the hello, and passes the result to a callback. The path table
//! decides which of a peer's addresses are tried, and in which order. The dials to stores wait in a
//! [`DialQueue`]; of the other kinds, each peer needs only a few.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use shoal_types::{DiskId, PeerId};
use shoal_wire::hello::Purpose;
use shoal_wire::paths::Path;
use shoal_wire::trust::Dial;

use super::connect_race::ConnectRace;
use super::dial_error::DialError;
use super::dial_queue::{DialQueue, Job};
use super::handshake::{Handshake, HandshakeError, Standing};
use super::paths::{Observation, Origin, Paths};
use super::socket_options::connect_with_mtu;
use super::trust_root::TrustRoot;
use super::{AddressBook, Established, PeerAddress};
use crate::os::resolve::resolve;

/// The TCP connect timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The usual MTU, and the smallest one that IPv6 permits, in bytes.
const MTU_ETHERNET: u16 = 1500;
const MTU_MIN: u16 = 1280;

/// The peer to dial, and the purpose of the connection.
pub struct DialTarget {
    pub address: PeerAddress,
    pub purpose: Purpose,
}

/// Dials peers asynchronously. All threads share one.
#[derive(Clone)]
pub struct Dialer {
    trust: Arc<TrustRoot>,
    book: Arc<AddressBook>,
    paths: Arc<Paths>,
    /// Addresses to try for any peer after its known addresses.
    fallbacks: Arc<[String]>,
    queue: Arc<DialQueue<Box<Established>>>,
}

impl Dialer {
    /// Creates a dialer that knows no peer.
    #[cfg(test)]
    pub fn new(trust: Arc<TrustRoot>) -> Self {
        Self::with_paths(trust, Arc::default(), Paths::new().unwrap().0, Vec::new())
    }

    /// Creates a dialer that tries `fallbacks` for a peer that is unreachable at its known
    /// addresses, and identifies the peer by its key. This lets a cluster re-form after all peers
    /// have changed address, when no peer could announce the change.
    pub fn with_paths(
        trust: Arc<TrustRoot>,
        book: Arc<AddressBook>,
        paths: Arc<Paths>,
        fallbacks: Vec<String>,
    ) -> Self {
        Self { trust, book, paths, fallbacks: fallbacks.into(), queue: DialQueue::new() }
    }

    /// Returns the table from which the dialer takes its paths.
    pub fn paths(&self) -> &Arc<Paths> {
        &self.paths
    }

    /// Returns whether this peer's incarnation has advanced since the connection's hello. The other
    /// side would treat this peer as outdated for as long as the connection lasts. The same goes for
    /// a connection whose protocol the cluster level has since ruled out.
    pub fn is_outdated(&self, dialled: &Established) -> bool {
        let own = self.trust.membership().map(|membership| membership.greeter);
        let agreed = dialled.greeting;
        self.predates_branch(dialled)
            || own.is_some_and(|own| {
                agreed.incarnation < own.incarnation || agreed.protocol < own.protocol_lowest
            })
    }

    /// Returns whether a connection's handshake began before this peer knew which branch of the
    /// cluster's history it is on, as just after its start. The other side may then be on a
    /// conflicting branch without having been refused.
    pub fn predates_branch(&self, established: &Established) -> bool {
        let own = self.trust.membership().map(|membership| membership.greeter);
        own.is_some_and(|own| (own.branch, own.continuations) != established.branches)
    }

    /// Starts a dial. `done` is called exactly once, on the dialling thread, or on the caller's if
    /// no thread can be started.
    pub fn dial(
        &self,
        target: DialTarget,
        done: impl FnOnce(Result<Box<Established>, DialError>) + Send + 'static,
    ) {
        let dialer = self.clone();
        spawn(move || dialer.dial_member(&target, 0).map(Box::new), done);
    }

    /// Queues a dial to the store on `disk`, at the peer `address`. `done` is called exactly once. The
    /// dial waits while the peer is being backed off, unless [`Self::hasten`] is called.
    ///
    /// With `only`, no other path is tried. Otherwise `slot` selects one of several equally good ones.
    pub(super) fn dial_store(
        &self,
        address: PeerAddress,
        disk: DiskId,
        slot: usize,
        only: Option<Path>,
        done: impl FnOnce(Result<Box<Established>, DialError>) + Send + 'static,
    ) {
        let dialer = self.clone();
        let to = (address.peer, only.clone());
        let attempt = move || {
            // The peer may have moved while the dial waited.
            let address = dialer.book.peer(address.peer).unwrap_or(address);
            let target = DialTarget { address, purpose: Purpose::Replication(disk) };
            let dialled = match only {
                Some(path) => dialer.try_paths(&target, vec![path], None, establish),
                None => dialer.dial_member(&target, slot),
            };
            dialled.map(Box::new)
        };
        // A move is wanted only while the probes of its path succeed.
        if to.1.is_some() {
            self.queue.hasten(&to);
        }
        self.queue.push(to, Job { disk, attempt: Box::new(attempt), done: Box::new(done) });
    }

    /// Resets the backoff of the dials to a peer's stores to the minimum.
    pub(super) fn hasten(&self, peer: PeerId) {
        self.queue.hasten(&(peer, None));
    }

    /// Returns the time at which a peer last answered a dial to one of its stores.
    pub(super) fn answered_us(&self, peer: PeerId) -> Option<u64> {
        self.queue.answered_us(&(peer, None))
    }

    /// Connects to `target` in the background, over this path only, and passes the result to
    /// `done`.
    pub fn dial_on(
        &self,
        target: DialTarget,
        path: Path,
        done: impl FnOnce(Result<Box<Established>, DialError>) + Send + 'static,
    ) {
        let dialer = self.clone();
        spawn(move || dialer.try_paths(&target, vec![path], None, establish).map(Box::new), done);
    }

    /// Connects to `peer` over one path, for the monitor that probes that path. `find_route` may
    /// block. It runs before the dial, and again after a success, because a port that was down
    /// reports no speed.
    pub(super) fn dial_for_probes(
        &self,
        peer: PeerId,
        path: Path,
        find_route: impl Fn() + Send + 'static,
        done: impl FnOnce(Result<Box<Established>, DialError>) + Send + 'static,
    ) {
        let dialer = self.clone();
        let attempt = move || {
            find_route();
            let address = dialer.book.peer(peer).ok_or(DialError::other("no address is known"))?;
            let target = DialTarget { address, purpose: Purpose::Probe };
            let established = dialer.try_paths(&target, vec![path], None, establish)?;
            find_route();
            Ok(Box::new(established))
        };
        spawn(attempt, done);
    }

    /// Starts a probe: a dial, followed by frames of data size in both directions. `done` is called
    /// as for [`Self::dial`].
    pub fn probe(
        &self,
        target: DialTarget,
        done: impl FnOnce(Result<Standing, DialError>) + Send + 'static,
    ) {
        let dialer = self.clone();
        spawn(move || dialer.try_paths(&target, dialer.order(&target, 0), None, ping), done);
    }

    /// Returns a packet size in bytes that reaches the peer at `address`, if that path drops the larger
    /// ones that TCP uses. Returns `None` if the path works, or fails with small packets too. Blocks.
    pub fn find_smaller_mtu(&self, peer: PeerAddress, address: &str) -> Option<u16> {
        let target = DialTarget { address: peer, purpose: Purpose::Probe };
        let probe = |mtu| self.try_paths(&target, vec![Path::Direct(address.into())], mtu, ping);
        let times_out = || probe(None).is_err_and(|error| error.is_timeout && !error.is_silent);
        // The second timeout rules out a peer that was merely paused during the first.
        if !(times_out() && probe(Some(MTU_MIN)).is_ok() && times_out()) {
            return None;
        }
        Some(if probe(Some(MTU_ETHERNET)).is_ok() { MTU_ETHERNET } else { MTU_MIN })
    }

    /// Dials the peer on the best path that works. Blocks.
    ///
    /// # Errors
    /// [`DialError`] if no path yields an authenticated connection, or there is no membership.
    pub fn dial_member(&self, target: &DialTarget, slot: usize) -> Result<Established, DialError> {
        let dialled = self.try_paths(target, self.order(target, slot), None, establish);
        if dialled.as_ref().is_err_and(|error| error.is_silent) {
            self.paths.observe(Observation::Silent { peer: target.address.peer });
        }
        let is_forwarder = matches!(target.purpose, Purpose::Forwarding(_));
        if is_forwarder && dialled.as_ref().is_err_and(|error| error.is_refused) {
            self.paths.on_forwarder_refused(target.address.peer);
        }
        match dialled {
            // DHCP may have exchanged the peers' addresses. As with the fallbacks, the connections of the
            // cluster state suffice to distribute the new ones.
            Err(error) if error.is_wrong_peer && target.purpose == Purpose::Meta => {
                let others = self.book.addresses_except(target.address.peer);
                let paths = others.iter().map(|one| Path::Direct(one.as_str().into())).collect();
                self.try_paths(target, paths, None, establish).map_err(|_| error)
            }
            dialled => dialled,
        }
    }

    fn order(&self, target: &DialTarget, slot: usize) -> Vec<Path> {
        let PeerAddress { peer, addresses, .. } = &target.address;
        let direct = |address: &String| Path::Direct(address.as_str().into());
        // The table is empty until this peer has a cluster state.
        let known = self.paths.dial_order(*peer, slot);
        let mut order = known.unwrap_or_else(|| addresses.iter().map(direct).collect());
        // Only cluster state connections use the fallbacks. The voters learn the new addresses that
        // way, and distribute them to all other peers.
        if target.purpose == Purpose::Meta {
            order.extend(self.fallbacks.iter().filter(|one| !addresses.contains(one)).map(direct));
        }
        order
    }

    /// Returns the first result of `then` on an authenticated connection. `mtu` limits its packets.
    fn try_paths<T>(
        &self,
        target: &DialTarget,
        paths: Vec<Path>,
        mtu: Option<u16>,
        then: fn(Handshake, &Path) -> Result<T, HandshakeError>,
    ) -> Result<T, DialError> {
        let membership =
            self.trust.membership().ok_or(DialError::other("this peer is not in a cluster"))?;
        let PeerAddress { peer, key, addresses } = &target.address;
        let is_own = |path: &Path| matches!(path, Path::Direct(one) if addresses.iter().any(|own| **own == **one));
        let own = paths.iter().filter(|path| is_own(path)).count();
        let mut failure = DialError::other("the peer has no address");
        let mut refusals = 0;
        let dialer = self.clone();
        let peer = *peer;
        let connect = move |path: &Path| match path {
            Path::Direct(address) => connect_any(address, mtu),
            Path::Relay(relay) => dialer.connect_through(*relay, peer).map_err(io::Error::other),
        };
        for (path, connected) in ConnectRace::new(paths, connect) {
            let kind = connected.as_ref().err().map(io::Error::kind);
            refusals += usize::from(is_own(&path) && kind == Some(ErrorKind::ConnectionRefused));
            failure.is_silent |= kind.is_some_and(is_silence);
            let attempt = |socket: TcpStream| -> Result<T, HandshakeError> {
                let dial = Dial::Member(*key);
                then(
                    Handshake::dial(socket, &self.trust, dial, &membership, target.purpose)?,
                    &path,
                )
            };
            match connected.map_err(HandshakeError::from).and_then(attempt) {
                Ok(result) => return Ok(result),
                Err(error) => failure.record(&path, &error),
            }
        }
        failure.is_refused = refusals > 0 && refusals == own;
        Err(failure)
    }

    /// Returns a socket whose bytes `relay` passes to and from `peer`. The relay is dialled directly.
    fn connect_through(&self, relay: PeerId, peer: PeerId) -> Result<TcpStream, DialError> {
        let address = self.book.peer(relay).ok_or(DialError::other("no address is known"))?;
        let target = DialTarget { address, purpose: Purpose::Relay(peer) };
        let mut paths = self.order(&target, 0);
        paths.retain(|path| matches!(path, Path::Direct(_)));
        self.try_paths(&target, paths, None, |handshake, _| Ok(handshake.into_relayed()))
    }
}

fn establish(handshake: Handshake, path: &Path) -> Result<Established, HandshakeError> {
    Ok(Established { origin: Origin::Dialled(path.clone()), ..handshake.finish()? })
}

fn ping(handshake: Handshake, _: &Path) -> Result<Standing, HandshakeError> {
    handshake.ping()
}

/// Returns whether a failure to connect shows that no packet has come back from the host.
fn is_silence(kind: ErrorKind) -> bool {
    use ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
    matches!(kind, TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown)
}

/// Runs `attempt` on a new thread, and calls `done` exactly once.
fn spawn<T>(
    attempt: impl FnOnce() -> Result<T, DialError> + Send + 'static,
    done: impl FnOnce(Result<T, DialError>) + Send + 'static,
) {
    let shared = Arc::new(std::sync::Mutex::new(Some(done)));
    let answer = shared.clone();
    let finish = move |result| {
        if let Some(done) = answer.lock().expect("dial result poisoned").take() {
            done(result);
        }
    };
    let spawned = thread::Builder::new().name("dial".into()).spawn(move || finish(attempt()));
    if let Err(error) = spawned
        && let Some(done) = shared.lock().expect("dial result poisoned").take()
    {
        done(Err(DialError::other(format!("failed to start a dial thread: {error}"))));
    }
}

/// Connects to `host:port`, trying each resolved address with a timeout. Blocks.
///
/// # Errors
/// The resolver's error, or that of the last attempt.
pub fn connect(address: &str) -> io::Result<TcpStream> {
    connect_any(address, None)
}

fn connect_any(address: &str, mtu: Option<u16>) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for resolved in resolve(address)? {
        let connected = match mtu {
            None => TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT),
            Some(mtu) => connect_with_mtu(resolved, mtu, CONNECT_TIMEOUT),
        };
        match connected {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}
