//! The self-signed certificate that carries a peer's key through a TLS handshake. It contains
//! nothing else, so the bytes around the key are constants. Checking a received certificate is
//! therefore a comparison, and no X.509 parser sees untrusted input.
//!
//! ```text
//! Certificate
//!   TBSCertificate  version 3, serial 1, Ed25519, issuer and subject CN=shoal,
//!                   valid 1970-01-01 to 9999-12-31 (no date is ever checked)
//!     key           32 bytes at KEY_AT
//!   algorithm       Ed25519
//!   signature       64 bytes, by the key itself; not checked: the handshake proves possession
//! ```

use super::{PublicKey, SecretKey};

const SIGNED_BYTES: usize = 132;
const SIGNED_AT: usize = 3;
const KEY_AT: usize = SIGNED_AT + SIGNED_BYTES - 32;
const SIGNATURE_AT: usize = SIGNED_AT + SIGNED_BYTES + 10;
/// The size of every certificate.
pub const CERTIFICATE_BYTES: usize = SIGNATURE_AT + 64;

/// The DER prefix of an Ed25519 SubjectPublicKeyInfo, up to the key.
const KEY_INFO_START: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The certificate's bytes before the key.
const START: [u8; KEY_AT] = *b"\x30\x81\xce\
    \x30\x81\x81\
    \xa0\x03\x02\x01\x02\
    \x02\x01\x01\
    \x30\x05\x06\x03\x2b\x65\x70\
    \x30\x10\x31\x0e\x30\x0c\x06\x03\x55\x04\x03\x0c\x05shoal\
    \x30\x20\x17\x0d700101000000Z\x18\x0f99991231235959Z\
    \x30\x10\x31\x0e\x30\x0c\x06\x03\x55\x04\x03\x0c\x05shoal\
    \x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// The certificate's bytes between the key and the signature.
const MIDDLE: [u8; 10] = [0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x41, 0x00];

/// Returns the DER certificate for `key`. The result is deterministic.
pub fn self_signed(key: &SecretKey) -> Vec<u8> {
    let mut der = Vec::with_capacity(CERTIFICATE_BYTES);
    der.extend_from_slice(&START);
    der.extend_from_slice(&key.public().0);
    let signature = key.sign(&der[SIGNED_AT..]);
    der.extend_from_slice(&MIDDLE);
    der.extend_from_slice(&signature);
    der
}

/// Returns the key in a DER certificate, or `None` if the certificate does not have the fixed form.
pub fn public_key(der: &[u8]) -> Option<PublicKey> {
    if der.len() != CERTIFICATE_BYTES {
        return None;
    }
    let (start, rest) = der.split_at(KEY_AT);
    let (key, rest) = rest.split_first_chunk()?;
    let ours = start == START && rest[..MIDDLE.len()] == MIDDLE;
    ours.then_some(PublicKey(*key))
}

/// Returns the DER SubjectPublicKeyInfo of `key`.
pub fn key_info(key: &PublicKey) -> [u8; 44] {
    let mut der = [0; 44];
    der[..12].copy_from_slice(&KEY_INFO_START);
    der[12..].copy_from_slice(&key.0);
    der
}
