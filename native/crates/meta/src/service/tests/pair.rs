//! Two voters with a tie-breaker. The crate `shoal-tiebreak` explores the rules, and these tests check that
//! the service follows them with real logs, leases and restarts.

use shoal_engine::mutants::{self, Mutant};
use shoal_state::hex::Hex;
use shoal_state::{BackupPlace, Command, RemovalReason, Severity, Target, TieBreaker, fixture};
use shoal_types::{DiskId, PeerId};

use super::cluster::{Service, TestCluster};
use crate::log_store::MemDir;
use crate::service::NotAlone;

fn storage() -> TieBreaker {
    let place = BackupPlace::Directory { path: "/mnt/nas".into() };
    TieBreaker::Storage { id: Hex([1; 8]), place, sealed: String::new() }
}

fn event(message: &str) -> Command {
    let code = "test".into();
    let subject = "cluster".into();
    Command::RecordEvent { severity: Severity::Info, code, message: message.into(), subject }
}

impl TestCluster {
    /// Returns two voters in an open generation.
    fn pair(seed: u64, breaker: TieBreaker, leader: u64) -> Self {
        Self::new(seed, 2).into_pair(breaker, leader)
    }

    fn into_pair(self, breaker: TieBreaker, leader: u64) -> Self {
        let mut cluster = self;
        cluster.settings.manages_voters = true;
        cluster.restart(1);
        cluster.restart(2);
        cluster.ok(1, Command::SetTieBreaker { breaker: Some(breaker), expected: 0 });
        cluster.await_pair();
        let now = cluster.now();
        cluster.services.get_mut(&1).unwrap().transfer_leadership(PeerId(leader), now).unwrap();
        cluster.run_ms(5_000);
        assert_eq!(cluster.leader(), Some(leader));
        cluster
    }

    fn restart(&mut self, id: u64) {
        self.stop(id);
        self.start(id);
    }

    fn restore_links(&mut self) {
        self.isolated.clear();
        self.tie_breaker.claims_lost.clear();
        self.tie_breaker.answers_lost.clear();
    }

    fn await_pair(&mut self) {
        self.run_until("an open generation without a record", |cluster| {
            let is_ready = |service: &Service| {
                let state = service.node().and_then(|node| node.state());
                let generation = state.and_then(|state| Some(state.tie_break()?.generation));
                generation.is_some_and(|it| {
                    it.is_open && !cluster.tie_breaker.winners.contains_key(&it.number)
                })
            };
            cluster.services.values().all(is_ready)
        });
        self.compare();
        self.tie_breaker.opened = self.state(1).tie_break().unwrap().generation.number;
    }

    /// Peer 1 runs alone, and peer 2 returns. Both then stop, and peer 1 is restored to its time alone.
    fn restore_to_time_alone(&mut self) {
        self.stop(2);
        self.await_alone(1);
        self.ok(1, event("before the image"));
        let image = (self.dirs[&1].copy(), self.state(1).clone());
        self.start(2);
        self.await_pair();
        self.ok(2, event("after the image"));
        self.compare();
        self.stop(1);
        self.stop(2);
        self.dirs.insert(1, image.0);
        self.known.insert(1, image.1);
    }

    fn is_alone(&self, id: u64) -> bool {
        self.services.get(&id).is_some_and(Service::is_leader)
            && self.state(id).voters().is_only(PeerId(id))
    }

    fn await_alone(&mut self, id: u64) -> u64 {
        let began_ms = self.now_ms;
        self.run_until("a sole voter", |cluster| cluster.is_alone(id));
        self.now_ms - began_ms
    }

    fn has_event(&self, id: u64, message: &str) -> bool {
        self.state(id).events().iter().any(|event| event.message == message)
    }

    fn continue_alone(&mut self, id: u64) -> Result<(), NotAlone> {
        let now = self.now();
        self.services.get_mut(&id).unwrap().continue_alone(now).unwrap()
    }
}

#[test]
fn either_voter_continues_with_every_change_and_the_other_returns() {
    for (leader, victim) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let mut cluster = TestCluster::pair(1, storage(), leader);
        let survivor = 3 - victim;
        cluster.ok(victim, event("last"));
        cluster.stop(victim);
        assert!(cluster.await_alone(survivor) <= 3_500);
        assert!(cluster.has_event(survivor, "last"));
        cluster.restart(survivor);
        cluster.ok(survivor, event("alone"));
        cluster.start(victim);
        cluster.await_pair();
        cluster.stop(survivor);
        cluster.await_alone(victim);
        assert!(cluster.has_event(victim, "alone"));
    }
}

#[test]
fn a_voter_that_is_vouched_for_continues_only_if_it_wins() {
    for survivor in [1, 2] {
        let other = 3 - survivor;
        let mut cluster = TestCluster::pair(20, storage(), 1);
        cluster.ok(other, event("last"));
        cluster.stop(other);
        cluster.restart(survivor);
        assert!(cluster.vouch(survivor));
        cluster.await_alone(survivor);
        assert!(cluster.has_event(survivor, "last"));
        cluster.stop(survivor);
        cluster.start(other);
        cluster.vouch(other);
        cluster.run_ms(20_000);
        assert_eq!(cluster.leader(), None);
    }
}

#[test]
fn vouching_does_not_override_the_storage() {
    let leads = || {
        let mut cluster = TestCluster::pair(14, storage(), 1);
        cluster.restore_to_time_alone();
        cluster.tie_breaker.claims_lost = vec![1, 2];
        cluster.start(1);
        cluster.run_ms(5_000);
        assert!(cluster.vouch(1));
        cluster.run_ms(20_000);
        cluster.is_alone(1)
    };
    assert_eq!(without_and_with(Mutant::VouchOverridesStorage, leads), [false, true]);
}

#[test]
fn an_only_voter_without_a_tie_breaker_waits_for_the_other_server_or_for_a_vouch() {
    for is_vouched_for in [false, true] {
        let mut cluster = TestCluster::new(21, 2);
        cluster.ok(2, event("last"));
        cluster.stop(2);
        cluster.run_ms(1_000);
        cluster.restart(1);
        cluster.run_ms(20_000);
        assert_eq!(cluster.leader(), None);
        if is_vouched_for {
            assert!(cluster.vouch(1));
        } else {
            cluster.start(2);
        }
        cluster.await_alone(1);
    }
}

#[test]
fn an_only_voter_is_vouched_for_although_it_has_not_saved_its_last_commit_index() {
    for seed in 0..8 {
        let mut cluster = TestCluster::new(seed, 2);
        cluster.stop(2);
        cluster.ok(1, event("last"));
        cluster.known.insert(1, cluster.state(1).clone());
        cluster.restart(1);
        cluster.run_ms(5_000);
        assert!(cluster.vouch(1), "seed {seed}");
        cluster.await_alone(1);
        assert!(cluster.has_event(1, "last"));
    }
}

#[test]
fn a_restored_only_voter_without_a_tie_breaker_never_leads() {
    let leads = || {
        let mut cluster = TestCluster::new(22, 2);
        let image = (cluster.dirs[&1].copy(), cluster.state(1).clone());
        for _ in 0..3 {
            cluster.ok(2, event("after the image"));
        }
        cluster.compare();
        cluster.known.insert(2, cluster.state(2).clone());
        cluster.stop(1);
        cluster.stop(2);
        cluster.dirs.insert(1, image.0);
        cluster.known.insert(1, image.1);
        cluster.start(1);
        cluster.run_ms(20_000);
        if cluster.is_alone(1) {
            return true;
        }
        cluster.start(2);
        cluster.run_ms(20_000);
        cluster.vouch(1) || cluster.is_alone(1)
    };
    for mutant in [Mutant::LoneVoterNotConfirmed, Mutant::OutdatedPeerVouched] {
        assert_eq!(without_and_with(mutant, leads), [false, true], "{mutant:?}");
    }
}

#[test]
fn a_stale_voter_does_not_continue() {
    let mut cluster = TestCluster::pair(2, storage(), 1);
    cluster.stop(2);
    cluster.await_alone(1);
    cluster.stop(1);
    cluster.start(2);
    cluster.run_ms(20_000);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.continue_alone(2), Err(NotAlone::StorageDecides));
}

#[test]
fn a_voter_whose_disk_is_ahead_of_its_log_does_not_continue() {
    let mut cluster = TestCluster::pair(9, storage(), 1);
    cluster.isolated = vec![2];
    cluster.tie_breaker.claims_lost = vec![2];
    cluster.await_alone(1);
    // Peer 2 now looks like a voter that was restored to a generation which it had won.
    let newer = cluster.state(1).clone();
    cluster.services.get_mut(&2).unwrap().record_disk_state(DiskId(2), Some(&newer));
    cluster.tie_breaker.winners.values_mut().for_each(|winner| *winner = 2);
    cluster.tie_breaker.claims_lost.clear();
    cluster.run_ms(20_000);
    assert!(!cluster.is_alone(2));
}

#[test]
fn after_both_have_stopped_either_starts_alone_with_the_consent_of_the_operator() {
    for first in [1, 2] {
        let mut cluster = TestCluster::pair(10, storage(), 1);
        let process = Hex([0; 16]);
        cluster.ok(1, Command::LeavePeer { peer: PeerId(first), process, is_idle: true });
        cluster.compare();
        cluster.stop(first);
        cluster.run_ms(3_500);
        cluster.stop(3 - first);
        cluster.start(first);
        cluster.run_ms(20_000);
        assert_eq!(cluster.leader(), None, "its log may be an old image");
        assert_eq!(cluster.continue_alone(first), Ok(()));
        cluster.await_alone(first);
    }
}

#[test]
fn a_voter_that_is_restored_to_its_time_alone_does_not_continue() {
    let continues = || {
        let mut cluster = TestCluster::pair(14, storage(), 1);
        cluster.restore_to_time_alone();
        cluster.start(1);
        cluster.run_ms(20_000);
        cluster.is_alone(1) || cluster.continue_alone(1) != Err(NotAlone::StorageDecides)
    };
    assert_eq!(without_and_with(Mutant::LoneVoterNotConfirmed, continues), [false, true]);
}

#[test]
fn a_voter_that_is_restored_to_its_time_alone_catches_up_from_the_other() {
    let mut cluster = TestCluster::pair(15, storage(), 1);
    cluster.restore_to_time_alone();
    cluster.start(1);
    cluster.run_ms(10_000);
    cluster.start(2);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    cluster.await_pair();
    assert!(cluster.has_event(1, "after the image"));
}

#[test]
fn without_the_storage_an_only_voter_starts_with_the_other_peer_or_the_operator() {
    for has_consent in [false, true] {
        let mut cluster = TestCluster::pair(16, storage(), 1);
        cluster.stop(2);
        cluster.await_alone(1);
        cluster.tie_breaker.claims_lost = vec![1, 2];
        cluster.restart(1);
        cluster.run_ms(20_000);
        assert_eq!(cluster.leader(), None);
        if has_consent {
            assert_eq!(cluster.continue_alone(1), Ok(()));
        } else {
            cluster.start(2);
        }
        cluster.await_alone(1);
    }
}

/// The cluster's own checker fails if the loser still reads under its lease when the winner has the head.
fn take_head_from_loser() {
    let mut cluster = TestCluster::pair(3, storage(), 1);
    // The read lease, a quarter of this, must outlast the tie-break.
    for id in [1, 2] {
        cluster.settings.lease_ms.insert(id, 60_000);
        cluster.restart(id);
    }
    cluster.run_ms(25_000);
    let generation = cluster.attach(1, None);
    cluster.take(1, generation).unwrap();
    // The renewals become frequent from the next one on.
    cluster.run_ms(30_000);
    cluster.isolated = vec![1];
    cluster.tie_breaker.claims_lost = vec![1];
    cluster.await_alone(2);
    let generation = cluster.attach(2, Some(generation));
    while cluster.take(2, generation).is_err() {
        cluster.run_ms(500);
    }
    cluster.run_ms(100);
}

#[test]
fn the_winner_waits_out_the_lease_of_the_loser() {
    take_head_from_loser();
}

#[test]
#[should_panic(expected = "serves reads")]
fn a_winner_that_does_not_wait_is_detected() {
    mutants::enable(Some(Mutant::OlderLeasesForgotten));
    take_head_from_loser();
}

#[test]
fn a_claim_without_an_answer_does_not_block_the_other_voter_later() {
    let mut cluster = TestCluster::pair(4, storage(), 1);
    cluster.isolated = vec![1];
    cluster.tie_breaker.answers_lost = vec![1];
    cluster.tie_breaker.claims_lost = vec![2];
    cluster.run_ms(10_000);
    assert_eq!((cluster.leader(), cluster.tie_breaker.winners.len()), (None, 1));
    cluster.isolated = vec![];
    cluster.tie_breaker.claims_lost = vec![];
    cluster.await_pair();
    cluster.stop(1);
    cluster.await_alone(2);
}

#[test]
fn the_voter_with_the_current_replicas_wins() {
    for (leader, behind) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let mut cluster = TestCluster::pair(5, storage(), leader);
        let policy = fixture::POLICY;
        let min_in_sync = Some(1);
        cluster.ok(1, Command::SetPolicy { policy, name: None, min_in_sync, reads: None });
        let target = Target::Disk(DiskId(behind));
        let reason = RemovalReason::Ordered;
        cluster.ok(1, Command::PgRemove { target, reason, only: None });
        cluster.compare();
        cluster.isolated = vec![1];
        cluster.await_alone(3 - behind);
    }
}

/// Returns the result of `run` without the mutant, and with it.
pub fn without_and_with<T>(mutant: Mutant, run: impl Fn() -> T) -> [T; 2] {
    [None, Some(mutant)].map(|mutant| {
        mutants::enable(mutant);
        let result = run();
        mutants::enable(None);
        result
    })
}

#[test]
fn the_voter_with_the_clients_wins() {
    let busy_one_wins = |busy: u64| {
        let mut cluster = TestCluster::pair(5, storage(), 1);
        let generation = cluster.attach(busy, None);
        cluster.take(busy, generation).unwrap();
        cluster.compare();
        cluster.isolated = vec![1];
        cluster.run_until("a winner", |cluster| cluster.is_alone(1) || cluster.is_alone(2));
        cluster.is_alone(busy)
    };
    let always = || busy_one_wins(1) && busy_one_wins(2);
    assert_eq!(without_and_with(Mutant::VotersRaceUnranked, always), [true, false]);
}

#[test]
fn a_voter_that_shuts_down_hands_over_without_the_operator() {
    for leader in [1, 2] {
        let mut cluster = TestCluster::pair(6, TieBreaker::Operator, leader);
        let peer = PeerId(1);
        cluster.ok(1, Command::LeavePeer { peer, process: Hex([0; 16]), is_idle: true });
        cluster.ok(1, Command::ConcedeTieBreak { peer });
        assert!(cluster.await_alone(2) < 500);
        cluster.stop(1);
        cluster.stop(2);
        cluster.start(1);
        cluster.run_ms(10_000);
        assert_eq!(cluster.continue_alone(1), Err(NotAlone::NotEligible));
    }
}

#[test]
fn the_operator_decides_and_a_second_decision_is_reported() {
    assert_eq!(TestCluster::new(7, 2).continue_alone(2), Err(NotAlone::NoTieBreaker));
    let mut cluster = TestCluster::pair(7, TieBreaker::Operator, 1);
    assert_eq!(cluster.continue_alone(2), Err(NotAlone::HasLeader));
    cluster.ok(1, event("last"));
    cluster.isolated = vec![1];
    cluster.run_ms(20_000);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.continue_alone(2), Ok(()));
    cluster.await_alone(2);
    assert!(cluster.has_event(2, "last"));
    cluster.isolated.clear();
    cluster.await_pair();

    cluster.isolated = vec![1];
    cluster.run_ms(5_000);
    assert_eq!([1, 2].map(|id| cluster.continue_alone(id)), [Ok(()), Ok(())]);
    cluster.isolated.clear();
    cluster.run_ms(10_000);
    let others = [1, 2].map(|id| cluster.services[&id].other_only_voter(cluster.now()));
    assert_eq!(others, [Some(PeerId(2)), Some(PeerId(1))]);
}

/// Peer 2 continues alone and dies, peer 1 continues alone, and peer 2 starts again.
fn continued_twice(cluster: TestCluster) -> TestCluster {
    let mut cluster = cluster.into_pair(TieBreaker::Operator, 1);
    cluster.isolated = vec![1];
    cluster.run_ms(5_000);
    for id in [2, 1] {
        assert_eq!(cluster.continue_alone(id), Ok(()));
        cluster.await_alone(id);
        cluster.ok(id, event(&format!("only on {id}")));
        cluster.run_ms(2_000);
        cluster.stop(2);
    }
    cluster.start(2);
    assert_eq!(cluster.continue_alone(2), Ok(()));
    cluster.await_alone(2);
    cluster.isolated.clear();
    cluster.run_ms(10_000);
    cluster
}

#[test]
fn the_earlier_of_two_branches_stops() {
    let leaders = || {
        let cluster = continued_twice(TestCluster::new(7, 2));
        [1, 2].map(|id| cluster.services[&id].is_leading())
    };
    let [with_branches, without] = without_and_with(Mutant::ContinuationWithoutBranch, leaders);
    assert_eq!((with_branches, without), ([true, false], [true, true]));
}

#[test]
fn a_recovery_on_either_branch_ends_the_split_and_keeps_the_other_disk_closed() {
    for (chosen, other) in [(1, 2), (2, 1)] {
        let mut cluster = continued_twice(TestCluster::new(7, 2));
        let rivals = [1, 2].map(|id| cluster.services[&id].rival().map(|rival| rival.peer.0));
        assert_eq!(rivals, [Some(2), Some(1)]);
        let given_up = cluster.state(other).clone();
        super::recovery::recover(&mut cluster, chosen);
        cluster.run_until("it follows", |cluster| cluster.state(other).incarnation() == 2);
        assert!(cluster.has_event(other, &format!("only on {chosen}")));
        assert!(cluster.services.values().all(|service| service.rival().is_none()));
        let opened = cluster.state(chosen).check_late_disk(DiskId(other), &given_up);
        assert_eq!(opened, Err(shoal_state::NewerDisk::Split));
    }
}

#[test]
fn a_new_generation_keeps_the_credentials_of_a_rotation_that_its_proposer_has_missed() {
    let sealed_with = |sealed: &str| {
        let place = BackupPlace::Directory { path: "/mnt/nas".into() };
        TieBreaker::Storage { id: Hex([1; 8]), place, sealed: sealed.into() }
    };
    let keeps = || {
        let mut cluster = TestCluster::pair(11, sealed_with("old"), 1);
        let key = fixture::key(60);
        cluster.ok(1, Command::AnnounceAuthority { key, ca: "ca".into() });
        for peer in [1, 2].map(PeerId) {
            cluster.ok(1, Command::HoldNextAuthority { peer, key, is_held: true });
        }
        let resealed = vec![shoal_state::Resealed { old: "old".into(), new: "new".into() }];
        cluster.propose(1, Command::SwitchAuthority { key, resealed, endpoints: vec![] });
        let expected = cluster.state(1).tie_break().unwrap().generation.number;
        cluster.ok(1, Command::SetTieBreaker { breaker: Some(sealed_with("old")), expected });
        cluster.state(1).tie_break().unwrap().breaker == sealed_with("new")
    };
    assert_eq!(without_and_with(Mutant::OldCredentialsProposed, keeps), [true, false]);
}

#[test]
fn a_returning_peer_does_not_vote_before_it_has_data() {
    let votes = || {
        let mut cluster = TestCluster::pair(12, storage(), 1);
        cluster.stop(2);
        cluster.await_alone(1);
        let target = Target::Disk(DiskId(2));
        let reason = RemovalReason::Ordered;
        cluster.ok(1, Command::PgRemove { target, reason, only: None });
        cluster.start(2);
        cluster.run_ms(10_000);
        !cluster.is_alone(1)
    };
    assert_eq!(without_and_with(Mutant::VotesWithoutData, votes), [false, true]);
}

#[test]
fn a_peer_that_has_lost_over_a_flapping_link_stays_out_until_the_link_is_sound() {
    let stays_out = || {
        let mut cluster = TestCluster::pair(13, storage(), 1);
        super::exclusions::set_links(&mut cluster, 1, &[], &[2]);
        cluster.isolated = vec![2];
        cluster.tie_breaker.claims_lost = vec![2];
        cluster.await_alone(1);
        cluster.restore_links();
        cluster.run_ms(15_000);
        let stays_out = cluster.is_alone(1);
        super::exclusions::set_links(&mut cluster, 1, &[], &[]);
        cluster.run_until("its readmission", |it| it.state(1).faults().exclusions.is_empty());
        stays_out
    };
    assert_eq!(without_and_with(Mutant::FlappingVoterReturns, stays_out), [true, false]);
}

#[test]
fn a_third_peer_ends_the_tie_breaks_and_without_a_tie_breaker_one_votes() {
    let mut cluster = TestCluster::pair(8, storage(), 1);
    let expected = cluster.state(1).tie_break().unwrap().generation.number;
    cluster.ok(1, Command::SetTieBreaker { breaker: None, expected });
    cluster.await_alone(1);
    cluster.ok(1, Command::SetTieBreaker { breaker: Some(storage()), expected: 0 });
    cluster.await_pair();
    cluster.ok(1, Command::AddPeer { peer: fixture::new_peer(3) });
    cluster.dirs.insert(3, MemDir::new());
    cluster.start(3);
    cluster.run_until("three voters", |cluster| cluster.state(1).voters().voters.len() == 3);
    cluster.isolated = vec![1, 2];
    cluster.run_ms(20_000);
    assert_eq!((cluster.leader(), cluster.tie_breaker.winners.len()), (None, 0));
}

#[test]
fn random_faults_lose_no_change() {
    for seed in fixture::seeds(6) {
        let mut cluster = TestCluster::pair(seed, storage(), 1);
        cluster.delay_ms = 120;
        cluster.loss = 3;
        let mut proposals = Vec::new();
        for round in 0..40 {
            let id = 1 + cluster.random.below(2);
            match cluster.random.below(8) {
                0 => cluster.restart(id),
                1 | 2 => cluster.isolated = vec![id],
                3 => cluster.tie_breaker.claims_lost = vec![id],
                4 => cluster.tie_breaker.answers_lost = vec![id],
                _ => cluster.restore_links(),
            }
            for id in [1, 2] {
                let message = format!("{round} on {id}");
                proposals.push((cluster.propose(id, event(&message)), message));
            }
            let pause_ms = cluster.random.below(6_000);
            cluster.run_ms(pause_ms);
            assert!(!(cluster.is_alone(1) && cluster.is_alone(2)), "seed {seed}");
        }
        cluster.restore_links();
        cluster.loss = 0;
        cluster.run_ms(15_000);
        cluster.compare();
        assert!(!cluster.tie_breaker.winners.is_empty(), "seed {seed} has no claim");
        for (id, message) in proposals {
            let is_done = cluster.proposed.get(&id).is_some_and(Result::is_ok);
            assert!(!is_done || cluster.has_event(1, &message), "seed {seed} lost {message}");
        }
    }
}
