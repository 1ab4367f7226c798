//! Decides which keys may connect. It holds the set of member keys, which the runtime updates from
//! the topology map, and the TLS configuration and verifiers that enforce it.

mod config;
pub mod hosts;
mod member_keys;
mod verifier;

pub use config::{ALPN_JOIN, ALPN_PEER, Dial, TlsIdentity, client_config, server_config};
pub use member_keys::{MemberKeys, PeerClass};
