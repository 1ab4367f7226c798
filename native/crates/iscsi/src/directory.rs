//! What a connection needs to know about hosts and targets (rule G15 of `docs/internals/iscsi.md`).

use std::fmt;
use std::net::IpAddr;

/// The CHAP credentials of a host. `Debug` omits the secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The name that the initiator must send.
    pub user: String,
    /// The CHAP secret with which the initiator authenticates itself.
    pub secret: String,
    /// The CHAP secret with which the target authenticates itself, if the initiator asks for mutual
    /// authentication.
    pub mutual_secret: Option<String>,
    /// Whether a discovery session needs the secret too.
    pub guards_discovery: bool,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials of {}", self.user)
    }
}

/// Whether an initiator may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The initiator may log in, after proving the credentials if there are any.
    Granted {
        /// The credentials of its host.
        credentials: Option<Credentials>,
        /// The portal group tag of this gateway; 0 for discovery.
        tag: u16,
    },
    /// The initiator is unknown, comes from a foreign network, or has no access to the target.
    Denied,
    /// The target does not exist.
    NotFound,
    /// This gateway cannot decide or cannot serve now. The connection is closed without an answer,
    /// because some initiators take any refusal as permanent (rule G8).
    NotReady,
}

/// A target in the answer to `SendTargets`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The iSCSI name of the target.
    pub name: String,
    /// The `address:port` and the tag of each of its gateways.
    pub portals: Vec<(String, u16)>,
}

/// The hosts and targets that a gateway knows. All names are in lower case.
pub trait Directory: Send + Sync {
    /// Decides a login to `target`, or for discovery if there is none.
    fn look_up(&self, initiator: &str, source: IpAddr, target: Option<&str>) -> Lookup;

    /// Returns the targets that an initiator may use.
    fn list(&self, initiator: &str) -> Vec<Listing>;
}
