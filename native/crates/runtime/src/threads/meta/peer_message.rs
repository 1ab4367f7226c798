//! A message between the meta threads of two peers (docs/internals/formats/wire.md). It carries
//! either cluster state traffic, or a query about a peer or the reply to one.

use serde::Serialize;
use shoal_wire::frame::{Header, Kind, flags};

/// A complete message, which may span several frames on the wire.
#[derive(Clone, Debug)]
pub struct PeerMessage {
    pub kind: Kind,
    /// The ID that pairs a query with its reply; 0 for cluster state traffic.
    pub id: u64,
    pub is_reply: bool,
    pub bytes: Vec<u8>,
}

impl PeerMessage {
    /// Wraps an encoded message of the cluster state service.
    pub fn meta(bytes: Vec<u8>) -> Self {
        Self { kind: Kind::Meta, id: 0, is_reply: false, bytes }
    }

    /// Encodes a query as JSON.
    pub fn request(id: u64, query: &impl Serialize) -> Self {
        let bytes = serde_json::to_vec(query).expect("a query serializes to JSON");
        Self { kind: Kind::Api, id, is_reply: false, bytes }
    }

    /// Encodes the reply to query `id` as JSON.
    pub fn reply(id: u64, answer: &impl Serialize) -> Self {
        Self { is_reply: true, ..Self::request(id, answer) }
    }

    /// Returns the header of each frame. The sender adds `MORE` to all but the last.
    pub fn header(&self) -> Header {
        let bits = if self.is_reply { flags::REPLY } else { 0 };
        Header { flags: bits, ..Header::new(self.kind, self.id) }
    }
}
