//! CHAP authentication (RFC 1994; RFC 7143, 12.1.3), with MD5 or SHA-256, one-way or mutual.

use base64ct::{Base64, Encoding};
use md5::Md5;
use sha2::{Digest, Sha256};

use crate::Credentials;
use crate::parameters::{find, number, put};

/// The name under which the target authenticates itself.
pub const TARGET_USER: &str = "shoal";

/// A challenge that the target has sent.
pub struct Challenge {
    is_sha256: bool,
    identifier: u8,
    bytes: Vec<u8>,
}

impl Challenge {
    /// Chooses the first known algorithm of `offers`, and appends the challenge to `reply`.
    pub fn send(offers: &str, random: &[u8; 33], reply: &mut Vec<u8>) -> Option<Self> {
        let algorithm = offers.split(',').filter_map(number).find(|code| matches!(code, 5 | 7))?;
        let is_sha256 = algorithm == 7;
        let bytes = random[1..].iter().copied().take(if is_sha256 { 32 } else { 16 }).collect();
        let challenge = Self { is_sha256, identifier: random[0], bytes };
        put(reply, "CHAP_A", algorithm);
        put(reply, "CHAP_I", challenge.identifier);
        put(reply, "CHAP_C", encode(&challenge.bytes));
        Some(challenge)
    }

    /// Checks the initiator's response, and answers its own challenge if it has sent one. Returns
    /// `None` if the authentication fails.
    pub fn verify(
        &self,
        credentials: &Credentials,
        pairs: &[(&str, &str)],
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let expected = self.digest(self.identifier, &credentials.secret, &self.bytes);
        let response = decode(find(pairs, "CHAP_R")?)?;
        // The time of the comparison must not reveal where the first difference is.
        let difference = expected.iter().zip(&response).fold(0, |sum, (a, b)| sum | (a ^ b));
        let is_proven = response.len() == expected.len() && difference == 0;
        if !is_proven || find(pairs, "CHAP_N")? != credentials.user {
            return None;
        }
        if let Some(challenge) = find(pairs, "CHAP_C") {
            // A reflected challenge must be refused (RFC 7143, 9.2.1).
            let challenge = decode(challenge).filter(|bytes| *bytes != self.bytes)?;
            let identifier = number(find(pairs, "CHAP_I")?)?.try_into().ok()?;
            let proof = self.digest(identifier, credentials.mutual_secret.as_ref()?, &challenge);
            put(reply, "CHAP_N", TARGET_USER);
            put(reply, "CHAP_R", encode(&proof));
        }
        Some(())
    }

    fn digest(&self, identifier: u8, secret: &str, challenge: &[u8]) -> Vec<u8> {
        let message = [&[identifier], secret.as_bytes(), challenge].concat();
        if self.is_sha256 {
            Sha256::digest(message).to_vec()
        } else {
            Md5::digest(message).to_vec()
        }
    }
}

pub fn encode(bytes: &[u8]) -> String {
    bytes.iter().fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}

/// Decodes a binary value, which is in hex or in base64 (RFC 7143, 6.1).
pub fn decode(value: &str) -> Option<Vec<u8>> {
    let bytes = match value.split_at_checked(2)? {
        ("0b" | "0B", text) => Base64::decode_vec(text).ok()?,
        ("0x" | "0X", digits) => {
            let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
            digits.as_bytes().rchunks(2).rev().map(byte).collect::<Option<_>>()?
        }
        _ => return None,
    };
    Some(bytes).filter(|bytes: &Vec<u8>| !bytes.is_empty())
}
