//! The hello exchange, which is the first frame in each direction. It establishes the peers'
//! identities, the protocol version and the connection's purpose (docs/internals/formats/wire.md,
//! section 3). `Link` performs it after the TLS handshake.
//!
//! The layout is frozen, because every version must be able to read every other version's hello.
//! Later versions add fields to the extension, which older versions skip.
//!
//! ```text
//! hello                                    reply
//! offset size                              offset size
//!      0    5  magic "SHOAL"                    0    5  magic "SHOAL"
//!      5    1  layout: 1                        5    1  layout: 1
//!      6    2  lowest protocol                  6    1  0 accepted, else `HelloRefusal`
//!      8    2  highest protocol                 7    1  zero
//!     10    8  required features                8    2  protocol agreed, or lowest here
//!     18    8  optional features               10    2  the same, or highest here
//!     26   16  cluster id                      12    8  features agreed, or at issue
//!     42    8  cluster incarnation             20    8  peer id of the accepting side
//!     50    8  peer id (0: none yet)           28    8  process nonce of the accepting side
//!     58    1  purpose                         36    2  bytes of credential
//!     59    8  disk, volume, peer, or 0        38       credential, then extension: 1 flags, if any
//!     67    8  process nonce
//!     75    2  bytes of extension
//!     77       extension: 8 branch and 64 continuations, if any
//! ```

mod negotiate;
mod reply;
#[cfg(test)]
mod tests;

use shoal_types::{DiskId, PeerId, VolumeId};

pub use negotiate::{Greeter, Greeting, check_reply, negotiate};
pub use reply::{Duplicate, HelloRefusal, HelloReply};

use crate::Malformed;
use crate::cursor::{Put, Reader};
use crate::frame::Gate;

/// The protocol version of the oldest supported cluster level. Each further level has the next version.
pub const PROTOCOL_LOWEST: u16 = 5;
/// The protocol version of the newest cluster level.
pub const PROTOCOL_HIGHEST: u16 = 8;
/// The feature bits that this build supports.
pub const FEATURES_KNOWN: u64 = 0;

const MAGIC: [u8; 5] = *b"SHOAL";
const LAYOUT: u8 = 1;
/// The maximum size of an extension or a credential, in bytes.
const VARIABLE_BYTES_MAX: usize = 1024;
const BRANCH_BYTES: usize = 8;
/// The position of the lowest bit of the sequence number in the ID of a continuation.
const SEQUENCE_SHIFT: u32 = 48;

/// The latest branches that began when one of two voters continued alone, oldest first and padded with zeros.
pub type Continuations = [u64; 8];

/// Returns the first branch of `own` in whose place `other` has a different one.
pub fn find_rival(own: &Continuations, other: &Continuations) -> Option<u64> {
    let are_rivals = |a: u64, b: u64| a != b && a >> SEQUENCE_SHIFT == b >> SEQUENCE_SHIFT;
    own.iter().copied().find(|own| other.iter().any(|other| are_rivals(*own, *other)))
}

/// A cluster's ID, chosen at random when the cluster is created.
pub type ClusterId = [u8; 16];

/// The purpose of a connection, which determines the frame kinds that it may carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Requests from a head or a joining member to the store on this disk.
    Replication(DiskId),
    /// Consensus between voters.
    Raft,
    /// Requests about the cluster state.
    Meta,
    /// API requests forwarded to another peer.
    Api,
    /// A non-member presents a join token.
    Join,
    /// Pings that test the network path.
    Probe,
    /// Finds out which process of a peer runs at an address. It ends after the hello.
    Identify,
    /// Requests from a forwarder to the head of this shared volume.
    Forwarding(VolumeId),
    /// Asks the accepting side to connect to this peer, and to copy bytes in both directions. TLS ends
    /// after the hello, and the socket then carries a new connection to that peer.
    Relay(PeerId),
}

impl Purpose {
    /// Returns the frame kinds that the accepting side allows after the hello.
    pub fn gate(self) -> Gate {
        match self {
            Self::Replication(_) => Gate::REQUESTS,
            Self::Raft => Gate::RAFT,
            Self::Meta => Gate::META,
            Self::Api => Gate::API,
            Self::Join => Gate::JOIN,
            Self::Probe => Gate::PROBE,
            Self::Identify | Self::Relay(_) => Gate::GOODBYE,
            Self::Forwarding(_) => Gate::FORWARDS,
        }
    }

    /// Returns the frame kinds that the dialing side allows after the hello.
    pub fn dialer_gate(self) -> Gate {
        match self {
            Self::Replication(_) => Gate::REPLIES,
            Self::Join => Gate::JOIN_REPLY,
            Self::Forwarding(_) => Gate::FORWARD_REPLIES,
            _ => self.gate(),
        }
    }

    /// Returns the number of the purpose, and the ID of its disk, volume or peer.
    fn number(self) -> (u8, u64) {
        match self {
            Self::Replication(disk) => (1, disk.0),
            Self::Raft => (2, 0),
            Self::Meta => (3, 0),
            Self::Api => (4, 0),
            Self::Join => (5, 0),
            Self::Probe => (6, 0),
            Self::Identify => (7, 0),
            Self::Forwarding(volume) => (8, volume.0),
            Self::Relay(peer) => (9, peer.0),
        }
    }

    fn from_number(number: u8, object: u64) -> Result<Self, Malformed> {
        let purpose = match number {
            1 => return Ok(Self::Replication(DiskId(object))),
            2 => Self::Raft,
            3 => Self::Meta,
            4 => Self::Api,
            5 => Self::Join,
            6 => Self::Probe,
            7 => Self::Identify,
            8 => return Ok(Self::Forwarding(VolumeId(object))),
            9 => return Ok(Self::Relay(PeerId(object))),
            value => return Err(Malformed::Value { field: "purpose", value: value.into() }),
        };
        if object != 0 {
            return Err(Malformed::Value { field: "store", value: object });
        }
        Ok(purpose)
    }
}

/// The dialing side's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The lowest protocol version that the sender supports.
    pub protocol_lowest: u16,
    /// The highest protocol version that the sender supports.
    pub protocol_highest: u16,
    /// The feature bits that the receiver must support.
    pub features_required: u64,
    /// The other feature bits that the sender supports.
    pub features_optional: u64,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The cluster incarnation that the sender knows.
    pub incarnation: u64,
    /// The sender's peer ID; 0 if it asks to join.
    pub peer: PeerId,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// A random value chosen at process start, which distinguishes a restarted peer from its
    /// predecessor.
    pub nonce: u64,
    /// The ID of the cluster recovery that began the incarnation; 0 if there was none or it is
    /// unknown.
    pub branch: u64,
    /// The latest occasions on which one of two voters has continued alone in the sender's history,
    /// from protocol 5 on.
    pub continuations: Continuations,
}

impl Hello {
    /// Encodes the meta section of a hello frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(77);
        out.put(&MAGIC);
        out.put_u8(LAYOUT);
        out.put_u16(self.protocol_lowest);
        out.put_u16(self.protocol_highest);
        out.put_u64(self.features_required);
        out.put_u64(self.features_optional);
        out.put(&self.cluster);
        out.put_u64(self.incarnation);
        out.put_u64(self.peer.0);
        let (purpose, object) = self.purpose.number();
        out.put_u8(purpose);
        out.put_u64(object);
        out.put_u64(self.nonce);
        let mut extension = Vec::new();
        if self.continuations != Continuations::default() {
            extension.push(self.branch);
            extension.extend(self.continuations);
        } else if self.branch != 0 {
            extension.push(self.branch);
        }
        out.put_u16((extension.len() * BRANCH_BYTES) as u16);
        extension.into_iter().for_each(|branch| out.put_u64(branch));
        out
    }

    /// Decodes the meta section of a hello frame, skipping unknown extension bytes.
    ///
    /// # Errors
    /// [`Malformed`] if the bytes are not exactly one valid hello.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        read_preamble(&mut reader)?;
        let mut hello = Self {
            protocol_lowest: reader.u16()?,
            protocol_highest: reader.u16()?,
            features_required: reader.u64()?,
            features_optional: reader.u64()?,
            cluster: reader.array()?,
            incarnation: reader.u64()?,
            peer: PeerId(reader.u64()?),
            purpose: Purpose::from_number(reader.u8()?, reader.u64()?)?,
            nonce: reader.u64()?,
            branch: 0,
            continuations: Continuations::default(),
        };
        if hello.protocol_lowest > hello.protocol_highest {
            let value = hello.protocol_lowest.into();
            return Err(Malformed::Value { field: "lowest protocol", value });
        }
        // Further bytes of the extension belong to later versions.
        let (words, _) = read_variable(&mut reader, "extension")?.as_chunks::<BRANCH_BYTES>();
        if let Some((branch, rest)) = words.split_first() {
            hello.branch = u64::from_le_bytes(*branch);
            if let Some(continuations) = rest.first_chunk() {
                hello.continuations = continuations.map(u64::from_le_bytes);
            }
        }
        reader.finish()?;
        Ok(hello)
    }
}

fn read_preamble(reader: &mut Reader<'_>) -> Result<(), Malformed> {
    let magic: [u8; 5] = reader.array()?;
    if magic != MAGIC {
        return Err(Malformed::Value { field: "magic", value: magic[0].into() });
    }
    match reader.u8()? {
        LAYOUT => Ok(()),
        value => Err(Malformed::Value { field: "layout", value: value.into() }),
    }
}

fn read_variable<'a>(reader: &mut Reader<'a>, field: &'static str) -> Result<&'a [u8], Malformed> {
    let bytes = reader.u16()?.into();
    if bytes > VARIABLE_BYTES_MAX {
        return Err(Malformed::TooMany { field, count: bytes as u64 });
    }
    reader.bytes(bytes)
}
