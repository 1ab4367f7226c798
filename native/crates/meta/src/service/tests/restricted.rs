//! Tests of how the service treats restricted clients, including one that sends whatever it likes.

use std::collections::BTreeSet;

use shoal_state::hex::Hex;
use shoal_state::{
    ClusterState, Command, Fault, Grant, GrantScope, Kind, Proposal, Rejection, RestrictedClient,
    fixture,
};
use shoal_types::{PeerId, VolumeId};

use super::cluster::{TestCluster, V};
use crate::follow::{FollowReply, FollowRequest};
use crate::golden_tests::services;
use crate::log_store::MemDir;
use crate::service::{LinkReport, Output, ProposeRefused, ServiceMessage as M};

const LEADER: u64 = 1;
const FOLLOWER: u64 = 2;
const CLIENT: u64 = 4;
const FOREIGN: VolumeId = VolumeId(2);

/// Returns three servers, and admits a client that may use the volume [`V`]. It does not run yet.
fn admitted() -> TestCluster {
    let mut cluster = TestCluster::new(5, 3);
    let name = "planted".into();
    let policy = fixture::POLICY;
    let labels = [].into();
    let size_bytes = 1 << 30;
    let block_size = 512;
    let shared = false;
    let key = None;
    cluster.ok(
        LEADER,
        Command::CreateVolume { name, size_bytes, block_size, policy, labels, shared, key },
    );
    let grants = Some(vec![Grant { scope: GrantScope::Volume { volume: V }, read_only: false }]);
    let hash = fixture::key(7);
    let expires_ms = cluster.now().wall_ms + 60_000;
    cluster.ok(LEADER, Command::CreateToken { hash, expires_ms, witness: false, grants });
    cluster.ok(LEADER, Command::UseToken { hash, peer: fixture::new_peer(CLIENT) });
    cluster.compare();
    cluster
}

/// Delivers a message in the client's name, and returns the immediate replies.
fn send(cluster: &mut TestCluster, to: u64, message: &M, is_outdated: bool) -> Vec<M> {
    let now = cluster.now();
    let from = PeerId(CLIENT);
    let bytes = message.encode();
    let service = cluster.services.get_mut(&to).unwrap();
    if is_outdated {
        service.receive_from_old_incarnation(from, &bytes, now).unwrap();
    } else {
        service.receive(from, &bytes, now).unwrap();
    }
    let mut replies = Vec::new();
    for output in service.take_outputs() {
        match output {
            Output::Send { to, bytes } if to == from => replies.push(M::decode(&bytes).unwrap()),
            Output::Send { to: other, bytes } => cluster.network.push((0, to, other.0, bytes)),
            Output::StateChanged { .. } => {}
            other => panic!("{message:?} causes {other:?}"),
        }
    }
    replies
}

/// Runs the cluster for a while, and returns what it sends to the client.
fn listen(cluster: &mut TestCluster, steps: usize) -> Vec<M> {
    let mut heard = Vec::new();
    for _ in 0..steps {
        cluster.step();
        let sent = cluster.network.extract_if(.., |(_, _, to, _)| *to == CLIENT);
        heard.extend(sent.map(|(.., bytes)| M::decode(&bytes).unwrap()));
    }
    heard
}

fn every_message(state: &ClusterState) -> Vec<M> {
    let mut forged = fixture::Cluster::new(1);
    while forged.state.index() < state.index() + 50 {
        let _ = forged.run(Command::ConfirmTime {});
    }
    let forged = bytes::Bytes::from(forged.state.encode());
    let report = LinkReport { unreachable: vec![PeerId(2), PeerId(3)], impaired: vec![] };
    let mut all = services();
    all.extend([0, 1, u64::MAX].map(|applied| M::Follow { request: FollowRequest { applied } }));
    all.extend([
        M::Survey { wants_state: true },
        M::Surveyed { index: u64::MAX, disks: BTreeSet::new(), state: forged.clone() },
        M::Followed {
            reply: FollowReply::Snapshot { state: forged.clone() },
            timeline: Default::default(),
        },
        M::View { state: forged, answer: None },
        M::Links { report },
        M::LinksWanted {},
        M::OnlyVoter {},
    ]);
    all
}

#[test]
fn a_client_follows_proposes_and_holds_a_lease_with_its_view_alone() {
    let mut cluster = admitted();
    cluster.dirs.insert(CLIENT, MemDir::new());
    cluster.start(CLIENT);
    cluster.run_until("a lease", |c| c.services[&CLIENT].lease_until_ms() > c.now_ms);
    cluster.run_until("a view", |c| c.services[&CLIENT].state().is_some());
    let generation = cluster.attach(CLIENT, None);
    assert_eq!(cluster.state(CLIENT).volumes()[&V].generation_of(PeerId(CLIENT)), Some(generation));
    let id = cluster.propose(CLIENT, fixture::attach(FOREIGN, CLIENT, None));
    let missing = Rejection::NotFound { what: Kind::Volume, id: FOREIGN.0 };
    assert_eq!(cluster.answer(id).unwrap().1, Err(missing));
    let id = cluster.propose(CLIENT, Command::DeleteVolume { volume: V });
    let denied = Rejection::Invalid { what: Kind::Peer, fault: Fault::Restricted };
    assert_eq!(cluster.answer(id).unwrap().1, Err(denied));

    cluster.ok(LEADER, Command::DeleteVolume { volume: FOREIGN });
    let index = cluster.state(LEADER).index();
    let now = cluster.now();
    cluster.services.get_mut(&CLIENT).unwrap().barrier(1, now).unwrap();
    cluster.run_until("the barrier", |c| c.barriers.contains_key(&1));
    assert!(cluster.barriers[&1].is_ok() && cluster.state(CLIENT).index() >= index);
    assert!(cluster.state(CLIENT).volumes().keys().eq([&V]));

    let remove = vec![GrantScope::Volume { volume: V }];
    cluster.ok(LEADER, Command::ChangeGrants { peer: PeerId(CLIENT), add: vec![], remove });
    cluster.run_until("an empty view", |c| c.state(CLIENT).volumes().is_empty());
}

#[test]
fn a_repeated_poll_does_not_postpone_the_view() {
    let mut cluster = admitted();
    let poll = M::Follow { request: FollowRequest { applied: cluster.state(LEADER).index() } };
    cluster.ok(LEADER, Command::DeleteVolume { volume: FOREIGN });
    let mut heard = Vec::new();
    let until_ms = cluster.now_ms + 6_000;
    while cluster.now_ms < until_ms {
        heard.extend(send(&mut cluster, LEADER, &poll, false));
        heard.extend(listen(&mut cluster, 10));
    }
    assert!(matches!(heard[..], [M::Followed { reply: FollowReply::Snapshot { .. }, .. }, ..]));
}

#[test]
fn a_client_installs_a_view_that_it_no_longer_waits_for() {
    let mut cluster = admitted();
    cluster.dirs.insert(CLIENT, MemDir::new());
    cluster.start(CLIENT);
    cluster.run_until("a view", |c| c.services[&CLIENT].state().is_some());
    cluster.isolated.push(CLIENT);
    cluster.ok(LEADER, Command::DeleteVolume { volume: FOREIGN });
    let view = RestrictedClient::new(PeerId(CLIENT), cluster.state(LEADER)).unwrap().view();
    let late = M::Followed {
        reply: FollowReply::Snapshot { state: view.encode().into() },
        timeline: Default::default(),
    };
    let now = cluster.now();
    let client = cluster.services.get_mut(&CLIENT).unwrap();
    client.receive(PeerId(FOLLOWER), &late.encode(), now).unwrap();
    assert_eq!(cluster.state(CLIENT).index(), view.index());
}

#[test]
fn no_message_of_a_hostile_client_changes_or_reveals_anything() {
    let mut cluster = admitted();
    let before = fixture::content(cluster.state(LEADER).clone());
    let mut heard = Vec::new();
    for message in every_message(cluster.state(LEADER)) {
        for (to, is_outdated) in
            [(LEADER, false), (LEADER, true), (FOLLOWER, false), (FOLLOWER, true)]
        {
            heard.extend(send(&mut cluster, to, &message, is_outdated));
        }
        heard.extend(listen(&mut cluster, 2));
        assert_eq!(cluster.leader(), Some(LEADER), "{message:?}");
    }
    heard.extend(listen(&mut cluster, 100));
    cluster.compare();
    assert!(before == fixture::content(cluster.state(LEADER).clone()));
    assert!(cluster.probes.is_empty() && cluster.blamed.is_empty() && cluster.keys.is_empty());

    let view = RestrictedClient::new(PeerId(CLIENT), cluster.state(LEADER)).unwrap().view();
    let mut views = 0;
    for message in heard {
        match message {
            M::View { state, .. } | M::Followed { reply: FollowReply::Snapshot { state }, .. } => {
                let shown = ClusterState::decode(&state).unwrap();
                assert!(fixture::content(shown) == fixture::content(view.clone()));
                views += 1;
            }
            M::Followed { reply, .. } => {
                assert!(reply.is_empty(), "it receives no entry of the log")
            }
            M::NotProposed { .. } | M::ReadAnswer { .. } | M::Granted { .. } => {}
            M::NotLeader { .. } | M::Superseded { .. } => {}
            other => panic!("the client receives {other:?}"),
        }
    }
    assert!(views > 0);
}

#[test]
fn a_removed_client_is_not_heard_on_a_connection_that_it_still_has() {
    let mut cluster = admitted();
    cluster.ok(LEADER, Command::RemovePeer { peer: PeerId(CLIENT) });
    cluster.compare();
    for message in every_message(cluster.state(LEADER)) {
        for to in [LEADER, FOLLOWER] {
            assert_eq!(send(&mut cluster, to, &message, false), []);
        }
    }
    assert_eq!(listen(&mut cluster, 100), []);
}

#[test]
fn a_client_neither_reads_nor_forestalls_the_outcome_of_another_proposal() {
    let mut cluster = admitted();
    let earlier = cluster.propose(LEADER, Command::DeleteVolume { volume: FOREIGN });
    cluster.answer(earlier).unwrap().1.unwrap();
    let later = Hex::from_u128(cluster.next_id + 1);
    for id in [earlier, later] {
        let command = Command::Detach { volume: V, peer: PeerId(CLIENT), generation: 9 };
        let message = M::Propose { proposal: Proposal { id, time_ms: u64::MAX / 2, command } };
        let mut heard = send(&mut cluster, LEADER, &message, false);
        heard.extend(listen(&mut cluster, 2));
        assert!(
            matches!(heard[..], [M::View { answer: Some((answered, _)), .. }] if answered != id)
        );
    }
    assert!(cluster.state(LEADER).time_ms() <= cluster.now().wall_ms);
    cluster.ok(LEADER, Command::RenameVolume { volume: V, name: "renamed".into() });
    assert_eq!(cluster.state(LEADER).volumes()[&V].name, "renamed");
}

#[test]
fn requests_beyond_the_rate_are_dropped() {
    let mut cluster = admitted();
    let proposal = Proposal { id: Hex([1; 16]), time_ms: 0, command: Command::ConfirmTime {} };
    let message = M::Propose { proposal };
    let answers: usize =
        (0..2_000).map(|_| send(&mut cluster, LEADER, &message, false).len()).sum();
    assert_eq!(answers, 500);
    cluster.run_ms(100);
    let heard = send(&mut cluster, LEADER, &message, false);
    assert!(matches!(heard[..], [M::NotProposed { why: ProposeRefused::Rejected { .. }, .. }]));
}
