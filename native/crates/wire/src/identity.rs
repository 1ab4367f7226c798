//! Peer identity: Ed25519 keys and their files, TLS certificates, membership records signed by the
//! cluster's authority, and join tokens (docs/internals/formats/wire.md, sections 5 and 6). The
//! runtime uses them to create a cluster, to join one and to admit peers.

pub mod certificate;
pub mod file;
pub mod join;
mod membership;
mod public_key;
pub mod sealed_box;
mod secret_key;
#[cfg(test)]
mod tests;
mod token;

pub use membership::{MEMBERSHIP_BYTES, Membership};
pub use public_key::PublicKey;
pub use secret_key::{NoEntropy, SecretKey};
pub use token::{JoinToken, TOKEN_ADDRESSES_MAX, TokenError, TokenSecret};

use aws_lc_rs::digest::{SHA256, digest};

/// Returns the first `N` bytes of the SHA-256 of the concatenated `parts`.
///
/// # Panics
/// If `N` exceeds 32.
pub fn short_hash<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let hash = digest(&SHA256, &parts.concat());
    *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}
