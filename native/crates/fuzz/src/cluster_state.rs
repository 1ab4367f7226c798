//! The targets for the cluster state, its log and the messages of its service. Whatever is accepted must
//! survive being written and read again.

use shoal_meta::codec::{Envelope, decode, seal};
use shoal_meta::hex::Hex;
use shoal_meta::log_delta::LogDelta;
use shoal_meta::log_store::{Dir, DirLog, LogStore, MemDir};
use shoal_meta::raft::RaftMessage;
use shoal_meta::service::ServiceMessage;
use shoal_meta::state::{ClusterState, Proposal};
use shoal_types::checksum::{crc32c, crc32c_seeded};

/// The input is the body of a snapshot of level 1.
pub fn snapshot(input: &[u8]) {
    let sealed = seal(Envelope { magic: *b"SHST", version: 27, body_max: u64::MAX }, input);
    if let Ok(state) = ClusterState::decode(&sealed) {
        let again = state.encode();
        assert!(ClusterState::decode(&again).expect("its own output").encode() == again);
    }
}

/// The input is a proposal, a message or the body of a log delta.
pub fn messages(input: &[u8]) {
    if let Ok(proposal) = Proposal::decode(input) {
        assert_eq!(Proposal::decode(&proposal.encode().expect("it fitted")), Ok(proposal));
    }
    if let Ok(message) = ServiceMessage::decode(input) {
        assert_eq!(ServiceMessage::decode(&message.encode()), Ok(message));
    }
    if let Ok(message) = RaftMessage::decode(input) {
        assert_eq!(message.encode(), input);
    }
    let _ = decode::<LogDelta>(input);
}

/// The input is a sequence of record bodies, each after its length as a `u16`.
pub fn log(mut input: &[u8]) {
    let mut file = Vec::new();
    for sequence in 0u64.. {
        let Some((length, rest)) = input.split_first_chunk() else { break };
        let (body, rest) = rest.split_at(rest.len().min(u16::from_le_bytes(*length).into()));
        let header =
            [&b"SHLR"[..], &(body.len() as u32).to_le_bytes(), &sequence.to_le_bytes()].concat();
        let crc = crc32c_seeded(crc32c(&header), body);
        file.extend([&header[..], &crc.to_le_bytes(), body].concat());
        input = rest;
    }
    let mut dir = MemDir::new();
    dir.replace("log", &file).expect("the directory is in memory");
    let mut log = DirLog::open(dir, Hex([7; 16]), 1);
    if let Ok(first) = log.load() {
        assert_eq!(log.load().expect("the rewritten log"), first);
    }
}
