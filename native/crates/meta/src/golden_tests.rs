//! Compares the encodings of the consensus log and of messages with the golden files in `test/golden`.

use shoal_state::fixture;
use shoal_state::hex::Hex;
use shoal_state::level;
use shoal_state::*;

use shoal_types::{DiskId, HeadEpoch, PeerId, PgId, PolicyId, VolumeId};

use crate::follow::{FollowReply, FollowRequest};
use crate::golden::{check, joined, read_parts};
use crate::log_store::{
    Dir, DirLog, HardState, LogEntry, LogStore, MemDir, Payload, Position, ProposalBytes, Snapshot,
};
use crate::raft::{MessageKind, RaftMessage};
use crate::service::{
    LinkReport, ProposeRefused, ReportKind, ServiceMessage, SkewedClock, TimeReport,
};

/// The message that only a recovery at level 1 used.
const RETIRED_TAG: u8 = 40;

fn entries() -> Vec<LogEntry> {
    let proposal =
        Proposal { id: Hex([1; 16]), time_ms: 2, command: Command::SetClusterLevel { level: 2 } };
    let bytes = ProposalBytes(proposal.encode().unwrap().into());
    let change = ConfChange::AddLearner { peer: PeerId(2) };
    vec![
        LogEntry { index: 6, term: 3, payload: Payload::Empty },
        LogEntry { index: 7, term: 3, payload: Payload::Proposal { bytes } },
        LogEntry { index: 8, term: 4, payload: Payload::Conf { change } },
    ]
}

fn snapshot() -> Snapshot {
    let state = ClusterState::genesis(fixture::genesis()).unwrap();
    let at = Position { index: 5, term: 3 };
    Snapshot { at, voters: state.voters().clone(), state: state.encode().into() }
}

#[test]
fn consensus_log() {
    level::act_as(level::FIRST);
    let mut dir = MemDir::new();
    let mut log = DirLog::open(dir.clone(), Hex([7; 16]), 1);
    let hard_state = HardState { term: 4, vote: 2, commit: 6 };
    log.replace(&snapshot(), hard_state, Position { index: 5, term: 3 }, &entries()[..1]).unwrap();
    log.append(hard_state, &entries()[1..]).unwrap();
    check("meta-log.bin", &dir.read("log").unwrap().unwrap());
    check("meta-log-state.bin", &dir.read("state").unwrap().unwrap());
    // One of the entries raises the level.
    level::act_as(level::TRIAL);
    assert_eq!(log.load().unwrap().entries, entries());
}

#[test]
fn messages() {
    level::act_as(level::FIRST);
    let raft = |kind| RaftMessage {
        kind,
        from: 1,
        to: 2,
        term: 4,
        log_term: 3,
        index: 5,
        commit: 6,
        commit_term: 3,
        reject: true,
        reject_hint: 7,
        context: vec![8; 8].into(),
        entries: if kind == MessageKind::Append { entries() } else { vec![] },
        snapshot: (kind == MessageKind::Snapshot).then(snapshot),
    };
    use MessageKind as K;
    let kinds = [
        K::Append,
        K::AppendReply,
        K::Vote,
        K::VoteReply,
        K::PreVote,
        K::PreVoteReply,
        K::Heartbeat,
        K::HeartbeatReply,
        K::Snapshot,
        K::TimeoutNow,
    ];
    check("meta-raft.bin", &joined(kinds.map(|kind| raft(kind).encode())));
    let mut frozen = read_parts("meta-service.bin");
    frozen.retain(|bytes| bytes[1] != RETIRED_TAG);
    assert_eq!(Vec::from_iter(services().iter().map(ServiceMessage::encode)), frozen);
    let cluster_id = Hex([1; 16]);
    let incarnation = 2;
    let branch = shoal_state::Branch(3);
    let signer = PeerId(4);
    let last = 8;
    let entries = entries();
    let delta = crate::log_delta::LogDelta {
        cluster_id,
        incarnation,
        branch,
        signer,
        last,
        entries,
        timeline: Default::default(),
    };
    let mut signed = Vec::new();
    let sealed = delta.seal(|message| {
        signed.extend(message);
        [5; 64]
    });
    check("meta-log-delta.bin", &joined([signed, sealed]));
    for message in services() {
        assert_eq!(ServiceMessage::decode(&message.encode()).unwrap(), message);
    }
}

#[test]
fn view_message() {
    let answer = Some((Hex([2; 16]), Ok(shoal_state::Applied::Done)));
    let message = ServiceMessage::View { state: vec![1].into(), answer };
    check("meta-view-level-2.bin", &message.encode());
    assert_eq!(ServiceMessage::decode(&message.encode()).unwrap(), message);
}

#[test]
fn link_messages() {
    let report = LinkReport { unreachable: vec![PeerId(2)], impaired: vec![PeerId(3), PeerId(4)] };
    let messages = [ServiceMessage::Links { report }, ServiceMessage::LinksWanted {}];
    check("meta-links-level-2.bin", &joined(messages.iter().map(ServiceMessage::encode)));
    for message in messages {
        assert_eq!(ServiceMessage::decode(&message.encode()).unwrap(), message);
    }
}

#[test]
fn tie_break_message() {
    let message = ServiceMessage::OnlyVoter {};
    check("meta-only-voter-level-2.bin", &message.encode());
    assert_eq!(ServiceMessage::decode(&message.encode()).unwrap(), message);
}

#[test]
fn message_with_a_timeline() {
    let mut state = ClusterState::genesis(fixture::genesis()).unwrap();
    let command = Command::SetPreferredZone { zone: None };
    state.apply_empty(2);
    state.apply(3, &Proposal { id: Hex([1; 16]), time_ms: 2, command }).unwrap();
    state.apply_empty(4);
    let timeline = TimelineTail::of(&state, 0);
    let message = ServiceMessage::Raft { bytes: vec![9].into(), timeline };
    check("meta-timeline-level-5.bin", &message.encode());
    assert_eq!(ServiceMessage::decode(&message.encode()).unwrap(), message);
}

pub(crate) fn services() -> Vec<ServiceMessage> {
    use ServiceMessage as M;
    let id = Hex([1; 16]);
    let process = Hex([2; 16]);
    let disk = DiskId(3);
    let proposal = Proposal { id, time_ms: 4, command: Command::RaiseIncarnation { expected: 1 } };
    let volume = VolumeId(5);
    let generation = 6;
    let expected = HeadEpoch(7);
    let pg = PgId { policy: PolicyId(20), index: 21 };
    let served = Rejection::Served { pg, disk, peer: PeerId(22) };
    let behind = Rejection::Behind { level: 2, peers: vec![PeerId(23)] };
    let held = Rejection::HeadHeld { volume, peer: PeerId(8), head_epoch: expected };
    let time = TimeReport {
        time_ms: 25,
        steps: 26,
        is_after_outage: false,
        is_confirmed: true,
        offset_ms: Some(-27),
        skewed: vec![SkewedClock { peer: PeerId(28), offset_ms: 29 }],
    };
    let timeline = TimelineTail::default;
    vec![
        M::Raft { bytes: vec![9].into(), timeline: timeline() },
        M::Propose { proposal },
        M::TakeHead { id, volume, process, generation, expected },
        M::NotProposed { id, why: ProposeRefused::NotLeader { leader: 10 } },
        M::NotProposed { id, why: ProposeRefused::Rejected { outcome: Err(held) } },
        M::Read { request: 11 },
        M::ReadAnswer { request: 11, index: 12 },
        M::Renew { sequence: 13, process, level: 1, wall_ms: 24, is_urgent: false },
        M::Granted { sequence: 13, duration_ms: 4_000, applied: 14, time, timeline: timeline() },
        M::EndSession { process },
        M::Report { disk, kind: ReportKind::StoreUnfit },
        M::Blamed { disk },
        M::Follow { request: FollowRequest { applied: 15 } },
        M::Followed { reply: FollowReply::Entries { entries: entries() }, timeline: timeline() },
        M::Followed {
            reply: FollowReply::Snapshot { state: vec![16].into() },
            timeline: timeline(),
        },
        M::NotLeader { leader: 17 },
        M::LostLog {},
        M::KeyWanted {},
        M::Key { seed: Hex([18; 32]) },
        M::Superseded { incarnation: 19 },
        M::ControlSilent {},
        M::NotProposed { id, why: ProposeRefused::Rejected { outcome: Err(served) } },
        M::NotProposed { id, why: ProposeRefused::Rejected { outcome: Err(behind) } },
    ]
}
