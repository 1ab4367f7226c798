//! The factory for TLS streams. It holds this peer's TLS identity, the member keys and the
//! per-stream limits.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::server::UnbufferedServerConnection;

use super::aes_gcm::Library;
use super::incoming::Incoming;
use super::tls::Tls;
use super::{Phase, Status, TlsStream};
use crate::identity::SecretKey;
use crate::trust::{Dial, MemberKeys, TlsIdentity, client_config, server_config};

/// The resource limits of one TLS stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamLimits {
    /// The maximum number of bytes received during the handshake. A normal one needs less than 4
    /// KiB.
    pub handshake_bytes_max: usize,
    /// The handshake timeout, in nanoseconds.
    pub handshake_ns_max: u64,
    /// The size of the receive buffer in bytes, raised to hold at least two records. A larger
    /// buffer needs fewer system calls for large payloads.
    pub receive_bytes: usize,
}

impl Default for StreamLimits {
    fn default() -> Self {
        Self {
            handshake_bytes_max: 16 << 10,
            handshake_ns_max: 5_000_000_000,
            receive_bytes: 160 << 10,
        }
    }
}

/// Creates the TLS streams of a process. Clones share the configuration and the member keys.
#[derive(Clone)]
pub struct Endpoint {
    identity: TlsIdentity,
    keys: Arc<MemberKeys>,
    server: Arc<ServerConfig>,
    limits: StreamLimits,
}

impl Endpoint {
    /// Creates an endpoint that authenticates itself with `key` and authorizes remote peers by
    /// `keys`.
    pub fn new(key: &SecretKey, keys: Arc<MemberKeys>, limits: StreamLimits) -> Self {
        let identity = TlsIdentity::new(key);
        let server = server_config(&identity, keys.clone());
        Self { identity, keys, server, limits }
    }

    /// Creates the dialing side of a stream, whose handshake timeout counts from `now_ns`. The
    /// first call of [`TlsStream::advance`] produces the first bytes to send.
    pub fn dial(&self, dial: Dial, now_ns: u64) -> TlsStream {
        // rustls requires a server name, but it is neither sent nor checked.
        let name = ServerName::try_from("shoal").expect("a legal name");
        let config = client_config(&self.identity, dial);
        let tls = UnbufferedClientConnection::new(config, name).expect("a valid configuration");
        self.stream(Tls::Client(tls), Some(dial), now_ns)
    }

    /// Creates the accepting side of a stream, whose handshake timeout counts from `now_ns`.
    pub fn accept(&self, now_ns: u64) -> TlsStream {
        let config = self.server.clone();
        let tls = UnbufferedServerConnection::new(config).expect("a valid configuration");
        self.stream(Tls::Server(tls), None, now_ns)
    }

    fn stream(&self, tls: Tls, dial: Option<Dial>, now_ns: u64) -> TlsStream {
        TlsStream {
            phase: Phase::Handshake(Box::new(tls)),
            library: Library::fastest(),
            keys: self.keys.clone(),
            dial,
            limits: self.limits,
            deadline_ns: now_ns.saturating_add(self.limits.handshake_ns_max),
            incoming: Incoming::new(self.limits.receive_bytes),
            handshake_bytes: 0,
            status: Status::Handshaking,
            peer: None,
        }
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Endpoint({:?})", self.limits)
    }
}
