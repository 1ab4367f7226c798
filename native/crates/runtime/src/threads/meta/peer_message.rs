//! What one data process says to another: of the cluster state, or a question about the peer and its answer
//! (docs/internals/formats/wire.md).

use serde::Serialize;
use shoal_wire::frame::{Header, Kind, flags};

#[derive(Clone, Debug)]
pub struct PeerMessage {
    pub kind: Kind,
    /// Of a question and its answer; else 0.
    pub id: u64,
    pub is_reply: bool,
    pub bytes: Vec<u8>,
}

impl PeerMessage {
    pub fn meta(bytes: Vec<u8>) -> Self {
        Self { kind: Kind::Meta, id: 0, is_reply: false, bytes }
    }

    pub fn request(id: u64, question: &impl Serialize) -> Self {
        let bytes = serde_json::to_vec(question).expect("it is JSON");
        Self { kind: Kind::Api, id, is_reply: false, bytes }
    }

    pub fn reply(id: u64, answer: &impl Serialize) -> Self {
        Self { is_reply: true, ..Self::request(id, answer) }
    }

    /// Of each of its frames; `MORE` is added to all but the last.
    pub fn header(&self) -> Header {
        let bits = if self.is_reply { flags::REPLY } else { 0 };
        Header { flags: bits, ..Header::new(self.kind, self.id) }
    }
}
