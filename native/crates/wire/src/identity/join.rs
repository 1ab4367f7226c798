//! The messages with which a peer joins a cluster (docs/internals/formats/wire.md, section 6). The
//! new peer verifies the member that it dialed, proves that it has a token, and receives a
//! membership record.
//!
//! The token's secret is never sent. The proof is a signature that covers the new peer's own key,
//! so it is useless to an observer, and any peer may forward it to the leader.
//!
//! ```text
//! request                                    reply
//! offset size                                offset size
//!      0   32  token's public key                 0    1  0 welcome, else `JoinRefusal`
//!     32   64  signature of the token's key       1  136  membership record (if welcome)
//!     96    2  bytes of details                        2  bytes of details
//!     98       details: opaque to this crate              details
//! ```

use super::{MEMBERSHIP_BYTES, Membership, PublicKey, TokenSecret, short_hash};
use crate::Malformed;
use crate::cursor::{Put, Reader};
use crate::hello::ClusterId;
use crate::identity::JoinToken;

/// The maximum size of the details in a request or a reply, in bytes.
pub const DETAILS_BYTES_MAX: usize = 3 << 10;
const DOMAIN: &[u8] = b"shoal join 1\0";

/// The request that a new peer sends after it has verified the member that it dialed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// The public key derived from the token's secret, which identifies the token.
    pub token: PublicKey,
    /// The token key's signature over the cluster ID, both public keys and the details' hash.
    pub proof: [u8; 64],
    /// A description of the new peer, such as its name and addresses. It is opaque to this crate.
    pub details: Vec<u8>,
}

/// The cluster's reply to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinReply {
    /// The peer was admitted.
    Welcome {
        /// The new peer's signed [`Membership`] record.
        membership: [u8; MEMBERSHIP_BYTES],
        /// What the new peer needs to contact the cluster. It is opaque to this crate.
        details: Vec<u8>,
    },
    /// The peer was not admitted.
    Refused(JoinRefusal),
}

/// The reason why a join was refused. A peer without a valid proof receives only `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum JoinRefusal {
    /// The token does not exist, or the proof is invalid.
    Unknown = 1,
    /// The token has already been used.
    Used = 2,
    /// The token has expired.
    Expired = 3,
    /// The cluster cannot decide at the moment. The peer may retry.
    Unavailable = 4,
    /// The cluster does not accept peers of this version.
    Version = 5,
    /// The key belongs to a removed peer. The peer needs a new identity.
    Removed = 6,
    /// Another peer has the same name or key. The token remains valid.
    Taken = 7,
}

impl JoinRequest {
    /// Creates a request for the peer with key `joiner`, signed with the token's key.
    pub fn new(
        cluster: &ClusterId,
        secret: &TokenSecret,
        joiner: &PublicKey,
        details: Vec<u8>,
    ) -> Self {
        let key = secret.key();
        let token = key.public();
        let proof = key.sign(&signed_bytes(cluster, &token, joiner, &details));
        Self { token, proof, details }
    }

    /// Returns whether the token's holder signed this request for this cluster and for `joiner`,
    /// the key that was proved in the TLS handshake. The caller must still check in the cluster
    /// state that the token exists and is neither used nor expired.
    pub fn is_proven(&self, cluster: &ClusterId, joiner: &PublicKey) -> bool {
        let signed_bytes = signed_bytes(cluster, &self.token, joiner, &self.details);
        self.token.verifies(&signed_bytes, &self.proof)
    }

    /// Encodes the meta section of a join frame.
    ///
    /// # Errors
    /// [`Malformed::TooMany`] if the details exceed [`DETAILS_BYTES_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, Malformed> {
        let mut out = Vec::with_capacity(98 + self.details.len());
        out.put(&self.token.0);
        out.put(&self.proof);
        put_details(&mut out, &self.details)?;
        Ok(out)
    }

    /// Decodes the meta section of a join frame, without checking the proof.
    ///
    /// # Errors
    /// [`Malformed`] if the bytes are not exactly one request.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let token = PublicKey(reader.array()?);
        let proof = reader.array()?;
        let details = read_details(&mut reader)?;
        reader.finish()?;
        Ok(Self { token, proof, details })
    }
}

impl JoinReply {
    /// Encodes the meta section of a join reply frame.
    ///
    /// # Errors
    /// [`Malformed::TooMany`] if the details exceed [`DETAILS_BYTES_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, Malformed> {
        let mut out = Vec::new();
        match self {
            Self::Welcome { membership, details } => {
                out.put_u8(0);
                out.put(membership);
                put_details(&mut out, details)?;
            }
            Self::Refused(refusal) => out.put_u8(*refusal as u8),
        }
        Ok(out)
    }

    /// Decodes the meta section of a join reply frame, without verifying the membership record.
    ///
    /// # Errors
    /// [`Malformed`] if the bytes are not exactly one reply.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let reply = match reader.u8()? {
            0 => {
                let membership = reader.array()?;
                Self::Welcome { membership, details: read_details(&mut reader)? }
            }
            1 => Self::Refused(JoinRefusal::Unknown),
            2 => Self::Refused(JoinRefusal::Used),
            3 => Self::Refused(JoinRefusal::Expired),
            4 => Self::Refused(JoinRefusal::Unavailable),
            5 => Self::Refused(JoinRefusal::Version),
            6 => Self::Refused(JoinRefusal::Removed),
            7 => Self::Refused(JoinRefusal::Taken),
            value => return Err(Malformed::Value { field: "refusal", value: value.into() }),
        };
        reader.finish()?;
        Ok(reply)
    }
}

impl JoinToken {
    /// Returns the decoded `record` if the token's authority signed it for the token's cluster and
    /// for `key`.
    ///
    /// A new peer must check the credential of the member that it dialed, against that member's TLS
    /// key, before it sends the join request. It checks its own record in the welcome in the same
    /// way.
    pub fn verify_membership(&self, record: &[u8], key: &PublicKey) -> Option<Membership> {
        let membership = Membership::verify(record, &self.authority).ok()?;
        let matches = membership.cluster == self.cluster && membership.key == *key;
        matches.then_some(membership)
    }
}

fn signed_bytes(
    cluster: &ClusterId,
    token: &PublicKey,
    joiner: &PublicKey,
    details: &[u8],
) -> Vec<u8> {
    let hash: [u8; 32] = short_hash(&[details]);
    [DOMAIN, cluster, &token.0, &joiner.0, &hash].concat()
}

fn put_details(out: &mut Vec<u8>, details: &[u8]) -> Result<(), Malformed> {
    check_details(details.len())?;
    out.put_u16(details.len() as u16);
    out.put(details);
    Ok(())
}

fn check_details(bytes: usize) -> Result<(), Malformed> {
    match bytes {
        0..=DETAILS_BYTES_MAX => Ok(()),
        _ => Err(Malformed::TooMany { field: "details", count: bytes as u64 }),
    }
}

fn read_details(reader: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
    let bytes = reader.u16()?.into();
    check_details(bytes)?;
    Ok(reader.bytes(bytes)?.to_vec())
}
