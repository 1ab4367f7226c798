//! Opens connections to cluster members. Each dial runs on a short-lived thread that connects,
//! performs the TLS handshake and the hello, and passes the result to a callback.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use shoal_meta::codec::DecodeError;
use shoal_wire::hello::{Duplicate, Purpose};
use shoal_wire::trust::Dial;

use super::handshake::{Handshake, HandshakeError};
use super::socket_options::connect_with_mtu;
use super::trust_root::TrustRoot;
use super::{Established, PeerAddress};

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
pub struct Dialer {
    trust: Arc<TrustRoot>,
    /// Addresses to try for any peer after its known addresses.
    fallbacks: Arc<[String]>,
}

impl Dialer {
    /// Creates a dialer without fallback addresses.
    #[cfg(test)]
    pub fn new(trust: Arc<TrustRoot>) -> Self {
        Self::with_fallback_addresses(trust, Vec::new())
    }

    /// Creates a dialer that tries `fallbacks` for a peer that is unreachable at its known
    /// addresses, and identifies the peer by its key. This lets a cluster re-form after all peers
    /// have changed address, when no peer could announce the change.
    pub fn with_fallback_addresses(trust: Arc<TrustRoot>, fallbacks: Vec<String>) -> Self {
        Self { trust, fallbacks: fallbacks.into() }
    }

    /// Returns whether this peer's incarnation has advanced since the connection's hello. The other
    /// side would treat this peer as outdated for as long as the connection lasts. The same goes for
    /// a connection whose protocol the cluster level has since ruled out.
    pub fn is_outdated(&self, dialled: &Established) -> bool {
        let own = self.trust.membership().map(|membership| membership.greeter);
        let agreed = dialled.greeting;
        own.is_some_and(|own| {
            agreed.incarnation < own.incarnation || agreed.protocol < own.protocol_lowest
        })
    }

    /// Starts a dial. `done` is called exactly once, on the dialling thread, or on the caller's if
    /// no thread can be started.
    pub fn dial(
        &self,
        target: DialTarget,
        done: impl FnOnce(Result<Box<Established>, DialError>) + Send + 'static,
    ) {
        let trust = self.trust.clone();
        // Only cluster state connections use the fallbacks. The voters learn the new addresses that
        // way, and distribute them to all other peers.
        let fallbacks = match target.purpose {
            Purpose::Meta => self.fallbacks.clone(),
            _ => Arc::default(),
        };
        spawn(move || dial_member(&trust, &target, &fallbacks).map(Box::new), done);
    }

    /// Starts a probe: a dial, followed by frames of data size in both directions. `done` is called
    /// as for [`Self::dial`].
    pub fn probe(
        &self,
        target: DialTarget,
        done: impl FnOnce(Result<(), DialError>) + Send + 'static,
    ) {
        let trust = self.trust.clone();
        spawn(move || try_addresses(&trust, &target, &[], None, Handshake::ping), done);
    }

    /// Returns a packet size in bytes that reaches the peer, if the path drops the larger ones that
    /// TCP uses. Returns `None` if the path works, or fails with small packets too. Blocks.
    pub fn find_smaller_mtu(&self, address: PeerAddress) -> Option<u16> {
        let target = DialTarget { address, purpose: Purpose::Probe };
        let probe = |mtu| try_addresses(&self.trust, &target, &[], mtu, Handshake::ping);
        let times_out = || probe(None).is_err_and(|error| error.is_timeout);
        // The second timeout rules out a peer that was merely paused during the first.
        if !(times_out() && probe(Some(MTU_MIN)).is_ok() && times_out()) {
            return None;
        }
        Some(if probe(Some(MTU_ETHERNET)).is_ok() { MTU_ETHERNET } else { MTU_MIN })
    }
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

/// A failed dial. The message describes the last attempt.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct DialError {
    message: String,
    /// Every known address refused the connection: the host is up, but no process listens.
    pub is_refused: bool,
    /// At some address, the connection or its handshake timed out.
    pub is_timeout: bool,
    /// The peer's branch, if it descends from a different recovery of the cluster.
    pub branch: Option<u64>,
    /// A member reported that this peer has been removed from the cluster.
    pub is_removal: bool,
    /// A member reported that this process is a clone of a running peer.
    pub duplicate: Option<Box<Duplicate>>,
    /// A member reported a cluster level that this version does not support.
    pub outdated: Option<Box<DecodeError>>,
}

impl DialError {
    /// Creates an error for a dial that could not be attempted.
    pub fn other(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            is_refused: false,
            is_timeout: false,
            branch: None,
            is_removal: false,
            duplicate: None,
            outdated: None,
        }
    }
}

/// Tries the peer's addresses in order, and then `fallbacks`. Blocks.
///
/// # Errors
/// [`DialError`] if no address yields an authenticated connection, or there is no membership.
pub fn dial_member(
    trust: &TrustRoot,
    target: &DialTarget,
    fallbacks: &[String],
) -> Result<Established, DialError> {
    try_addresses(trust, target, fallbacks, None, |handshake| Ok(handshake.finish()?))
}

/// Returns the first result of `then` on an authenticated connection. `mtu` limits its packets.
fn try_addresses<T>(
    trust: &TrustRoot,
    target: &DialTarget,
    fallbacks: &[String],
    mtu: Option<u16>,
    then: impl Fn(Handshake) -> Result<T, HandshakeError>,
) -> Result<T, DialError> {
    let membership =
        trust.membership().ok_or_else(|| DialError::other("this peer is not in a cluster"))?;
    let mut last = "the peer has no address".to_owned();
    let mut refusals = 0;
    let mut branch = None;
    let mut is_removal = false;
    let mut is_timeout = false;
    let mut duplicate = None;
    let mut outdated = None;
    let own = &target.address.addresses;
    let others = fallbacks.iter().filter(|address| !own.contains(address));
    for (at, address) in own.iter().chain(others).enumerate() {
        let attempt = |socket: TcpStream| -> Result<T, HandshakeError> {
            let dial = Dial::Member(target.address.key);
            then(Handshake::dial(socket, trust, dial, &membership, target.purpose)?)
        };
        let connected = connect_any(address, mtu);
        let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        refusals += usize::from(at < own.len() && connected.as_ref().is_err_and(is_refusal));
        match connected.map_err(HandshakeError::from).and_then(attempt) {
            Ok(result) => return Ok(result),
            Err(error) => {
                branch = error.other_branch().or(branch);
                is_removal |= error.is_removal();
                is_timeout |= matches!(error, HandshakeError::TooSlow);
                duplicate = error.duplicate().map(Box::new).or(duplicate);
                outdated = error.outdated().map(Box::new).or(outdated);
                last = format!("{address}: {error}");
            }
        }
    }
    let is_refused = refusals > 0 && refusals == own.len();
    Err(DialError {
        message: last,
        is_refused,
        is_timeout,
        branch,
        is_removal,
        duplicate,
        outdated,
    })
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
    for resolved in address.to_socket_addrs()? {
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
