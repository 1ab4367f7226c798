//! The results of the methods for sealed secrets.

use serde::Serialize;
use shoal_meta::hex::Hex;
use ts_rs::TS;

/// The result of `secret.open`.
#[derive(Clone, Serialize, TS)]
pub struct OpenedSecrets {
    /// The X25519 key to which secrets are sealed for this peer.
    pub sealing_key: Hex<32>,
    /// The secrets in the order of the request; null for one that is not sealed for this peer.
    pub secrets: Vec<Option<String>>,
}
