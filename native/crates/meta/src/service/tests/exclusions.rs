//! Tests of the choice of a side, and of peers with a bad port. The simulator covers the rest.

use shoal_engine::insync::Probe;
use shoal_engine::mutants::{self, Mutant};
use shoal_state::{Command, Domains, ExclusionCause, MemberState, RemovalReason, Target, fixture};
use shoal_types::{DiskId, PeerId};

use super::basics::{SETTLED_MS, in_sync, probed, report};
use super::cluster::TestCluster;
use super::pair::without_and_with;
use crate::service::eviction::sever_zones;
use crate::service::{LinkReport, ReportKind, ServiceMessage};

/// Peers 1 to 3 have the replicas, and peer 1 leads. The volume's head is on `head`.
fn cluster_with_head(head: u64) -> TestCluster {
    let mut cluster = TestCluster::new(1, 4);
    cluster.run_ms(SETTLED_MS);
    let generation = cluster.attach(head, None);
    cluster.take(head, generation).unwrap();
    cluster
}

pub fn set_links(cluster: &mut TestCluster, peer: u64, unreachable: &[u64], impaired: &[u64]) {
    let ids = |peers: &[u64]| peers.iter().copied().map(PeerId).collect();
    let now = cluster.now();
    let report = LinkReport { unreachable: ids(unreachable), impaired: ids(impaired) };
    cluster.services.get_mut(&peer).unwrap().set_links(report, now).unwrap();
    cluster.collect(peer);
}

/// Each of the peers in `stalls` reports the disk beside it, which the leader reaches.
fn stall(cluster: &mut TestCluster, stalls: &[(u64, u64)], duration_ms: u64) {
    let until_ms = cluster.now_ms + duration_ms;
    while cluster.now_ms < until_ms {
        for (peer, disk) in stalls {
            report(cluster, *peer, *disk, ReportKind::Unreachable);
            (1..=3).for_each(|disk| probed(cluster, disk, Probe::Reached));
        }
    }
}

fn excluded(cluster: &TestCluster) -> Vec<(u64, ExclusionCause)> {
    cluster.state(1).faults().exclusions.iter().map(|one| (one.peer.0, one.cause)).collect()
}

#[test]
fn the_side_with_the_head_is_kept_until_the_link_has_worked_for_a_while() {
    let mut cluster = cluster_with_head(3);
    set_links(&mut cluster, 3, &[2], &[]);
    cluster.run_ms(20_000);
    assert_eq!(excluded(&cluster), [], "no head waits for the link");
    stall(&mut cluster, &[(2, 3), (3, 2)], 2_000);
    assert_eq!(excluded(&cluster), [(2, ExclusionCause::Partition)]);
    stall(&mut cluster, &[(2, 3)], 20_000);
    assert_eq!([1, 2, 3].map(|disk| in_sync(&cluster, disk)), [4, 0, 4]);
    let faults = cluster.state(1).faults();
    assert!(faults.is_cut_off(PeerId(2)) && !faults.is_cut_off(PeerId(3)));
    set_links(&mut cluster, 3, &[], &[]);
    cluster.run_ms(9_000);
    assert_eq!(excluded(&cluster).len(), 1);
    cluster.run_ms(2_000);
    assert_eq!(excluded(&cluster), []);
}

#[test]
fn an_excluded_peer_hands_the_leadership_over() {
    let keeps_leading = |mutant| {
        let mut cluster = cluster_with_head(3);
        [2, 3].into_iter().for_each(|peer| cluster.add_voter(peer));
        set_links(&mut cluster, 3, &[2], &[]);
        cluster.run_ms(5_000);
        stall(&mut cluster, &[(2, 3), (3, 2)], 2_000);
        assert_eq!(excluded(&cluster), [(2, ExclusionCause::Partition)]);
        mutants::enable(mutant);
        let now = cluster.now();
        cluster.services.get_mut(&1).unwrap().transfer_leadership(PeerId(2), now).unwrap();
        cluster.run_ms(5_000);
        mutants::enable(None);
        cluster.leader() == Some(2)
    };
    assert!(!keeps_leading(None) && keeps_leading(Some(Mutant::ExcludedLeaderStays)));
}

/// Each change of the leader restarts the wait for the end of an exclusion.
#[test]
fn a_leader_that_is_removed_does_not_hand_over_to_an_excluded_peer() {
    let settles = |mutant| {
        let mut cluster = super::voters::managed_cluster(1, 4);
        cluster.run_ms(4 * SETTLED_MS);
        let generation = cluster.attach(3, None);
        cluster.take(3, generation).unwrap();
        set_links(&mut cluster, 3, &[2], &[]);
        cluster.run_ms(5_000);
        stall(&mut cluster, &[(2, 3), (3, 2)], 2_000);
        assert_eq!(excluded(&cluster), [(2, ExclusionCause::Partition)]);
        mutants::enable(mutant);
        set_links(&mut cluster, 3, &[], &[]);
        super::voters::set_state(&mut cluster, 1, 1, MemberState::Out);
        cluster.run_ms(40_000);
        mutants::enable(None);
        let state = cluster.state(3);
        !state.voters().voters.contains(&PeerId(1)) && state.faults().exclusions.is_empty()
    };
    assert_eq!([None, Some(Mutant::ExcludedPeerSucceeds)].map(settles), [true, false]);
}

#[test]
fn peers_that_are_cut_off_together_evict_no_replica() {
    let evicts = |mutant| {
        mutants::enable(mutant);
        let mut cluster = cluster_with_head(4);
        set_links(&mut cluster, 4, &[2, 3], &[]);
        set_links(&mut cluster, 3, &[2], &[]);
        stall(&mut cluster, &[(4, 2), (3, 2)], 1_200);
        mutants::enable(None);
        in_sync(&cluster, 2) < 4
    };
    assert!(!evicts(None) && evicts(Some(Mutant::ReportsAcrossSplitCount)));
}

#[test]
fn the_death_of_a_peer_is_no_partition() {
    let excludes = |mutant| {
        mutants::enable(mutant);
        let mut cluster = cluster_with_head(3);
        cluster.isolated.push(3);
        set_links(&mut cluster, 2, &[3], &[]);
        (0..10).for_each(|_| report(&mut cluster, 2, 3, ReportKind::Silent));
        mutants::enable(None);
        !excluded(&cluster).is_empty()
    };
    assert!(!excludes(None) && excludes(Some(Mutant::SideChosenWithoutContact)));
}

#[test]
fn a_bad_port_is_excluded_once_it_stalls_a_head_but_a_bad_network_is_not() {
    let mut cluster = cluster_with_head(2);
    let all = [1, 2, 3, 4];
    for peer in all {
        let others: Vec<u64> = all.into_iter().filter(|other| *other != peer).collect();
        set_links(&mut cluster, peer, &[], &others);
    }
    stall(&mut cluster, &[(2, 3)], 900);
    assert_eq!(excluded(&cluster), []);
    cluster.run_ms(2 * SETTLED_MS);
    set_links(&mut cluster, 3, &[], &[]);
    [1, 2, 4].into_iter().for_each(|peer| set_links(&mut cluster, peer, &[], &[3]));
    cluster.run_ms(SETTLED_MS);
    assert_eq!(excluded(&cluster), []);
    stall(&mut cluster, &[(2, 3)], 900);
    cluster.run_ms(60_000);
    assert_eq!((excluded(&cluster), in_sync(&cluster, 3)), (vec![(3, ExclusionCause::BadPort)], 0));
}

#[test]
fn two_observers_of_a_bad_port_suffice_among_many_peers() {
    let excludes = |mutant| {
        let mut cluster = TestCluster::new(1, 6);
        cluster.run_ms(SETTLED_MS);
        let generation = cluster.attach(2, None);
        cluster.take(2, generation).unwrap();
        mutants::enable(mutant);
        [1, 2].into_iter().for_each(|peer| set_links(&mut cluster, peer, &[], &[3]));
        stall(&mut cluster, &[(2, 3)], 900);
        mutants::enable(None);
        excluded(&cluster) == [(3, ExclusionCause::BadPort)]
    };
    assert_eq!([None, Some(Mutant::BadPortNeedsMajority)].map(excludes), [true, false]);
}

#[test]
fn no_side_is_chosen_while_the_links_of_a_port_return() {
    let excludes = |mutant| {
        let mut cluster = cluster_with_head(3);
        set_links(&mut cluster, 3, &[2, 4], &[]);
        cluster.run_ms(3_000);
        mutants::enable(mutant);
        set_links(&mut cluster, 3, &[2], &[]);
        stall(&mut cluster, &[(3, 2)], 900);
        let at_once = !excluded(&cluster).is_empty();
        stall(&mut cluster, &[(3, 2)], 3_000);
        mutants::enable(None);
        assert_eq!(excluded(&cluster), [(2, ExclusionCause::Partition)], "the link stayed down");
        at_once
    };
    assert_eq!([None, Some(Mutant::SideChosenWhileLinksReturn)].map(excludes), [false, true]);
}

/// Puts the peers into these zones, in the order of their IDs.
pub fn set_zones(cluster: &mut TestCluster, zones: &[&str]) {
    for (peer, zone) in (1..).map(PeerId).zip(zones) {
        let domains = Some(Domains { zone: (*zone).into(), ..Domains::default() });
        let name = None;
        let addresses = None;
        let state = None;
        let maintenance_until_ms = None;
        cluster.ok(
            1,
            Command::UpdatePeer { peer, name, addresses, domains, state, maintenance_until_ms },
        );
    }
}

#[test]
fn a_silent_zone_is_excluded_before_its_leases_end() {
    let excludes = |mutant, zones: &[&str]| {
        let mut cluster = TestCluster::new(1, 3);
        cluster.settings.manages_voters = true;
        cluster.stop(1);
        cluster.start(1);
        cluster.run_ms(4 * SETTLED_MS);
        assert_eq!(cluster.state(1).voters().voters.len(), 3);
        set_zones(&mut cluster, zones);
        mutants::enable(mutant);
        cluster.isolated.push(3);
        set_links(&mut cluster, 2, &[3], &[]);
        cluster.run_ms(1_900);
        assert_eq!(excluded(&cluster), [], "no head waits for the zone");
        report(&mut cluster, 2, 3, ReportKind::Silent);
        cluster.run_ms(300);
        mutants::enable(None);
        excluded(&cluster) == [(3, ExclusionCause::Partition)]
    };
    assert!(excludes(None, &["a", "a", "b"]));
    assert!(!excludes(None, &["a", "b", "b"]), "another voter of the zone answers");
    assert!(!excludes(Some(Mutant::SilentZoneAwaited), &["a", "a", "b"]));
}

#[test]
fn an_impaired_link_between_two_zones_is_no_bad_port() {
    let excludes = |mutant, zones: &[&str]| {
        let mut cluster = cluster_with_head(2);
        set_zones(&mut cluster, zones);
        mutants::enable(mutant);
        set_links(&mut cluster, 3, &[], &[1, 2]);
        stall(&mut cluster, &[(2, 3)], 900);
        mutants::enable(None);
        excluded(&cluster) == [(3, ExclusionCause::BadPort)]
    };
    assert!(!excludes(None, &["a", "a", "b", "b"]));
    assert!(excludes(None, &["a", "b", "b", "b"]), "a link within the zone is impaired too");
    assert!(excludes(None, &["a", "a", "b", "c"]), "the peer is alone in its zone");
    assert!(excludes(Some(Mutant::ZoneLinkTakenForPort), &["a", "a", "b", "b"]));
}

#[test]
fn a_link_between_two_zones_counts_for_all_unless_an_end_is_cut_off_in_its_own() {
    let mut cluster = TestCluster::new(1, 4);
    set_zones(&mut cluster, &["a", "a", "b", "b"]);
    let severs_2_from_4 = |mutant, links: &[(u64, u64)]| {
        let mut severed = std::collections::BTreeMap::<_, std::collections::BTreeSet<_>>::new();
        for (a, b) in links.iter().flat_map(|&(a, b)| [(a, b), (b, a)]) {
            severed.entry(PeerId(a)).or_default().insert(PeerId(b));
        }
        mutants::enable(mutant);
        sever_zones(cluster.state(1), &(1..=4).map(PeerId).collect(), &mut severed);
        mutants::enable(None);
        severed.get(&PeerId(2)).is_some_and(|others| others.contains(&PeerId(4)))
    };
    assert!(severs_2_from_4(None, &[(1, 3)]));
    assert!(!severs_2_from_4(None, &[(1, 3), (1, 2)]));
    assert!(!severs_2_from_4(Some(Mutant::ZoneDivided), &[(1, 3)]));
}

#[test]
fn a_peer_that_cannot_reach_its_leader_turns_to_the_one_that_asks() {
    let leader_of_4 = |mutant| {
        let mut cluster = cluster_with_head(4);
        set_links(&mut cluster, 4, &[1], &[]);
        let now = cluster.now();
        let request = ServiceMessage::LinksWanted {}.encode_for(2);
        let service = cluster.services.get_mut(&4).unwrap();
        mutants::enable(mutant);
        service.receive(PeerId(2), &request, now).unwrap();
        mutants::enable(None);
        service.leader()
    };
    assert_eq!(leader_of_4(None), Some(PeerId(2)));
    assert_eq!(leader_of_4(Some(Mutant::AskingLeaderIgnored)), Some(PeerId(1)));
}

#[test]
fn a_bad_port_is_not_excluded_if_only_its_peer_has_current_data() {
    let excludes = || {
        let mut cluster = cluster_with_head(2);
        let policy = fixture::POLICY;
        let min_in_sync = Some(1);
        cluster.ok(1, Command::SetPolicy { policy, name: None, min_in_sync, reads: None });
        for disk in [1, 2] {
            let target = Target::Disk(DiskId(disk));
            let reason = RemovalReason::Ordered;
            cluster.ok(1, Command::PgRemove { target, reason, only: None });
        }
        [1, 2, 4].into_iter().for_each(|peer| set_links(&mut cluster, peer, &[], &[3]));
        stall(&mut cluster, &[(2, 3)], 900);
        !excluded(&cluster).is_empty()
    };
    assert_eq!(without_and_with(Mutant::BetterSideExcluded, excludes), [false, true]);
}

#[test]
fn a_new_choice_of_the_side_does_not_readmit_a_peer_whose_reports_have_a_gap() {
    let still_excluded = || {
        let mut cluster = cluster_with_head(3);
        // The PGs are writable only with the replicas of peer 2.
        let (policy, min_in_sync) = (fixture::POLICY, Some(3));
        cluster.ok(1, Command::SetPolicy { policy, name: None, min_in_sync, reads: None });
        set_links(&mut cluster, 3, &[2, 4], &[]);
        cluster.run_ms(3_000);
        (0..2).for_each(|_| report(&mut cluster, 4, 3, ReportKind::Silent));
        assert_eq!(excluded(&cluster), [2, 4].map(|peer| (peer, ExclusionCause::Partition)));
        let until_ms = cluster.services[&2].lease_until_ms();
        cluster.run_until("a renewal", |cluster| cluster.services[&2].lease_until_ms() > until_ms);
        cluster.isolated.push(2);
        (0..11).for_each(|_| report(&mut cluster, 4, 3, ReportKind::Silent));
        excluded(&cluster).into_iter().map(|(peer, _)| peer).collect::<Vec<_>>()
    };
    let outcomes = without_and_with(Mutant::RevisionReadmitsSevered, still_excluded);
    assert_eq!(outcomes, [vec![2, 4], vec![4]]);
}

#[test]
fn the_side_that_has_lost_does_not_evict_a_slow_peer_of_the_other() {
    let evicts = || {
        let mut cluster = cluster_with_head(3);
        set_links(&mut cluster, 3, &[2], &[]);
        stall(&mut cluster, &[(2, 3), (3, 2)], 6_000);
        assert_eq!(excluded(&cluster), [(2, ExclusionCause::Partition)]);
        // Peer 3 has just renewed its lease, and then answers nothing for most of it.
        let until_ms = cluster.services[&3].lease_until_ms();
        cluster.run_until("a renewal", |cluster| cluster.services[&3].lease_until_ms() > until_ms);
        cluster.isolated.push(3);
        let end_ms = cluster.now_ms + 3_000;
        while cluster.now_ms < end_ms {
            report(&mut cluster, 2, 3, ReportKind::Silent);
            probed(&mut cluster, 3, Probe::Failed);
        }
        in_sync(&cluster, 3) < 4
    };
    assert_eq!(without_and_with(Mutant::NeededReplicaEvictedEarly, evicts), [false, true]);
}

#[test]
fn a_bad_port_that_fails_again_is_excluded_without_a_report_of_a_head() {
    let excludes = || {
        let mut cluster = cluster_with_head(2);
        set_links(&mut cluster, 1, &[], &[3]);
        set_links(&mut cluster, 2, &[3], &[3]);
        cluster.run_ms(200);
        assert_eq!(excluded(&cluster), [], "one packet may have been lost");
        cluster.run_ms(600);
        excluded(&cluster) == [(3, ExclusionCause::BadPort)]
    };
    assert_eq!(without_and_with(Mutant::RelapseAwaitsReport, excludes), [true, false]);
}
