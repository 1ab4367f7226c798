//! Opens connections to cluster members. Each dial runs on a short-lived thread that connects,
//! performs the TLS handshake and the hello, and passes the result to a callback.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use shoal_wire::hello::Purpose;
use shoal_wire::trust::Dial;

use super::handshake::{Handshake, HandshakeError};
use super::trust_root::TrustRoot;
use super::{Established, PeerAddress};

/// The TCP connect timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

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
    /// side would treat this peer as outdated for as long as the connection lasts.
    pub fn is_outdated(&self, dialled: &Established) -> bool {
        let own = self.trust.membership().map(|membership| membership.greeter.incarnation);
        own.is_some_and(|own| dialled.greeting.incarnation < own)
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
        let shared = Arc::new(std::sync::Mutex::new(Some(done)));
        let answer = shared.clone();
        let finish = move |result| {
            if let Some(done) = answer.lock().expect("dial result poisoned").take() {
                done(result);
            }
        };
        let spawned = thread::Builder::new()
            .name("dial".into())
            .spawn(move || finish(dial_member(&trust, &target, &fallbacks).map(Box::new)));
        if let Err(error) = spawned
            && let Some(done) = shared.lock().expect("dial result poisoned").take()
        {
            done(Err(DialError::other(format!("failed to start a dial thread: {error}"))));
        }
    }
}

/// A failed dial. The message describes the last attempt.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct DialError {
    message: String,
    /// Every known address refused the connection: the host is up, but no process listens.
    pub is_refused: bool,
    /// The peer's branch, if it descends from a different recovery of the cluster.
    pub branch: Option<u64>,
    /// A member reported that this peer has been removed from the cluster.
    pub is_removal: bool,
}

impl DialError {
    /// Creates an error for a dial that could not be attempted.
    pub fn other(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_refused: false, branch: None, is_removal: false }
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
    let membership =
        trust.membership().ok_or_else(|| DialError::other("this peer is not in a cluster"))?;
    let mut last = "the peer has no address".to_owned();
    let (mut refusals, mut branch, mut is_removal) = (0, None, false);
    let own = &target.address.addresses;
    let others = fallbacks.iter().filter(|address| !own.contains(address));
    for (at, address) in own.iter().chain(others).enumerate() {
        let attempt = |socket: TcpStream| -> Result<Established, HandshakeError> {
            let dial = Dial::Member(target.address.key);
            Handshake::dial(socket, trust, dial, &membership, target.purpose)?
                .finish()
                .map_err(HandshakeError::from)
        };
        let connected = connect(address);
        let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        refusals += usize::from(at < own.len() && connected.as_ref().is_err_and(is_refusal));
        match connected.map_err(HandshakeError::from).and_then(attempt) {
            Ok(established) => return Ok(established),
            Err(error) => {
                branch = error.other_branch().or(branch);
                is_removal |= error.is_removal();
                last = format!("{address}: {error}");
            }
        }
    }
    let is_refused = refusals > 0 && refusals == own.len();
    Err(DialError { message: last, is_refused, branch, is_removal })
}

/// Connects to `host:port`, trying each resolved address with a timeout. Blocks.
///
/// # Errors
/// The resolver's error, or that of the last attempt.
pub fn connect(address: &str) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for resolved in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}
