//! The reasons for which a dial has failed, collected over all the paths that it has tried.

use shoal_meta::codec::DecodeError;
use shoal_wire::hello::Duplicate;
use shoal_wire::link::LinkError;
use shoal_wire::paths::Path;

use super::handshake::HandshakeError;

/// A failed dial. The message describes the last attempt.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct DialError {
    message: String,
    /// Every known address refused the connection: the host is up, but no process listens.
    pub is_refused: bool,
    /// Whether the connection or its handshake timed out at some address.
    pub is_timeout: bool,
    /// Whether the host did not respond at all at some address.
    pub is_silent: bool,
    /// Whether the peer has answered the hello with a refusal, for example because the store is
    /// closed.
    pub is_declined: bool,
    /// Whether another peer answered at some address.
    pub is_wrong_peer: bool,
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
            is_silent: false,
            is_declined: false,
            is_wrong_peer: false,
            branch: None,
            is_removal: false,
            duplicate: None,
            outdated: None,
        }
    }

    /// Returns whether the failure concerns the whole peer, and not only the purpose of the dial.
    pub fn is_unreachable(&self) -> bool {
        !self.is_declined && (self.is_refused || self.is_timeout || self.is_silent)
    }

    /// Adds the failure of one attempt.
    pub(super) fn record(&mut self, path: &Path, error: &HandshakeError) {
        self.is_declined |= matches!(error, HandshakeError::Link(LinkError::Refused(_)));
        self.is_wrong_peer |=
            matches!(error, HandshakeError::Link(LinkError::Stream(one)) if one.is_wrong_key());
        self.branch = error.other_branch().or(self.branch);
        self.is_removal |= error.is_removal();
        self.is_timeout |= matches!(error, HandshakeError::TooSlow);
        self.duplicate = error.duplicate().map(Box::new).or(self.duplicate.take());
        self.outdated = error.outdated().map(Box::new).or(self.outdated.take());
        self.message = match path {
            Path::Direct(address) => format!("{address}: {error}"),
            Path::Relay(relay) => format!("through {relay}: {error}"),
        };
    }
}
