//! Chooses the set of voters that the cluster should have. The leader's metadata service calls
//! [`wanted_voters`] and moves the Raft membership toward the result.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_state::{ClusterState, MemberState, Peer, PgTable, Voters};
use shoal_types::{DiskId, PeerId, invariant, mutant};

use crate::ranking::{Merit, side_of, zone_of};

/// The largest number of voters that is chosen automatically.
pub const VOTERS_WANTED_MAX: usize = 5;

/// The liveness of a peer, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The peer has a lease session with the leader, or is the leader.
    Present,
    /// The peer is briefly down or in planned maintenance. It keeps its vote, but is not made a
    /// voter.
    Absent,
    /// The peer has been down long enough to be replaced as a voter, if there is a replacement.
    Gone,
}

struct Candidate<'a> {
    peer: &'a Peer,
    is_present: bool,
    is_gone: bool,
    /// Whether the peer is being drained. A draining voter keeps its vote until another peer
    /// replaces it.
    is_draining: bool,
    votes: bool,
}

/// Returns the target set of voters, which is never empty. It is the current set unless another has
/// a better size, fewer draining voters or a better spread over failure domains, or replaces every
/// voter that is [`Liveness::Gone`].
pub fn wanted_voters(
    state: &ClusterState,
    leader: PeerId,
    liveness_of: impl Fn(PeerId) -> Liveness,
) -> BTreeSet<PeerId> {
    let voters = &state.voters().voters;
    let mut candidates: Vec<Candidate<'_>> =
        state.peers().values().filter_map(|peer| candidate(state, peer, &liveness_of)).collect();
    drop_lost_zones(state, &mut candidates);
    if state.tie_break().is_some() && candidates.len() == 2 || are_two_sites(state, &candidates) {
        candidates.retain(|c| c.votes || is_fit_for_pair(state, c.peer.id, leader));
    }
    let count = if are_two_sites(state, &candidates) {
        2
    } else {
        count_wanted(&candidates, current_count(state), state.tie_break().is_some())
    };
    let best = choose(&candidates, count, leader);
    invariant!(best.len() == count, "there is a candidate for every wanted vote");
    invariant!(count != 2 || state.tie_break().is_some(), "two voters need a tie-breaker");
    let kept: Vec<&Candidate<'_>> = candidates.iter().filter(|c| c.votes).collect();
    let is_complete = kept.len() == count && kept.len() == voters.len();
    let draining = |chosen: &[&Candidate<'_>]| chosen.iter().filter(|c| c.is_draining).count();
    let has_replacement = kept.iter().any(|c| c.is_gone) && best.iter().all(|c| !c.is_gone)
        || draining(&best) < draining(&kept);
    if best.is_empty() || is_complete && !has_replacement && crowding(&kept) <= crowding(&best) {
        return voters.clone();
    }
    best.iter().map(|candidate| candidate.peer.id).collect()
}

/// Returns `peer` as a candidate, or `None` if it may neither keep nor gain a vote.
fn candidate<'a>(
    state: &ClusterState,
    peer: &'a Peer,
    liveness_of: &impl Fn(PeerId) -> Liveness,
) -> Option<Candidate<'a>> {
    let is_barred = peer.client || state.maintenance().never_vote.contains(&peer.id);
    if peer.state == MemberState::Out || is_barred {
        return None;
    }
    let is_draining = peer.state == MemberState::Draining;
    let votes = state.voters().voters.contains(&peer.id);
    let seen = liveness_of(peer.id);
    let takes_part = votes || seen == Liveness::Present && !is_draining;
    let is_gone = seen == Liveness::Gone;
    takes_part.then_some(Candidate {
        peer,
        is_present: seen == Liveness::Present,
        is_gone,
        is_draining,
        votes,
    })
}

/// Removes from the candidates for a vote all peers of a zone that is entirely gone, so that the
/// remaining voters can tolerate a failure again. It keeps them if only one voter would remain,
/// whose loss would also lose the cluster state.
fn drop_lost_zones(state: &ClusterState, candidates: &mut Vec<Candidate<'_>>) {
    mutant!(LostZoneKeepsVotes => return);
    let zone = |c: &Candidate<'_>| zone_of(state, c.peer.id);
    let live: BTreeSet<_> = candidates.iter().filter(|c| !c.is_gone).map(zone).collect();
    let remains = |c: &Candidate<'_>| zone(c).is_none() || live.contains(&zone(c));
    let needed = if state.tie_break().is_some() { 2 } else { 3 };
    if candidates.iter().filter(|c| remains(c)).count() >= needed {
        candidates.retain(remains);
    }
}

/// Returns whether one peer of each of two zones should vote, with the tie-breaker in place of a witness.
/// Further voters are removed only while all are present, because the last two need each other.
fn are_two_sites(state: &ClusterState, candidates: &[Candidate<'_>]) -> bool {
    mutant!(TwoSitesKeepMajority => return false);
    let zones: BTreeSet<_> = candidates.iter().map(|c| zone_of(state, c.peer.id)).collect();
    let may_shrink = state.voters().voters.len() <= 2 || candidates.iter().all(|c| c.is_present);
    let has_tie_breaker = state.tie_break().is_some();
    has_tie_breaker && zones.len() == 2 && !zones.contains(&None) && may_shrink
}

/// Returns whether `peer` may become one of two voters (`docs/internals/tie-breaker.md`, rule T7). Each of its
/// failures then stalls the cluster until a tie-break, which is worthwhile only if its side could continue too.
fn is_fit_for_pair(state: &ClusterState, peer: PeerId, leader: PeerId) -> bool {
    if state.faults().exclusion_of(peer).is_some() {
        return false;
    }
    mutant!(VotesWithoutData => return true);
    let side = side_of(state, peer, leader);
    let leader_side = side_of(state, leader, peer);
    let owner = |disk: &DiskId| state.disks()[disk].peer;
    let has_replica = |record: &PgRecord| record.in_sync.iter().map(owner).any(&side);
    // The side is due to receive its own missing replicas, and those of a dead peer that it replaces.
    let awaits_data = |record: &PgRecord| {
        let members = record.members.iter().map(|member| member.disk);
        let mut missing = members.filter(|disk| !record.is_in_sync(*disk)).map(|disk| owner(&disk));
        missing.any(|one| side(one) || !leader_side(one) && !has_replica(record))
    };
    let records = || state.tables().values().flat_map(PgTable::records);
    records().any(has_replica) && !records().any(awaits_data)
        || Merit::of(state, &side).data >= Merit::of(state, &leader_side).data
}

/// Returns the number of voters that the cluster has. Two voters and a learner count as three, because
/// without a tie-breaker they occur only in the middle of a change, such as the replacement of a dead voter.
fn current_count(state: &ClusterState) -> usize {
    let Voters { voters, learners } = state.voters();
    let awaits_third = voters.len() == 2 && !learners.is_empty() && state.tie_break().is_none();
    if awaits_third { 3 } else { voters.len() }
}

/// Returns the target number of voters. A drain does not reduce it, because that would lower fault
/// tolerance and a drain can take long. A draining peer does not increase it either.
fn count_wanted(candidates: &[Candidate<'_>], voters: usize, has_tie_breaker: bool) -> usize {
    let remaining = candidates.iter().filter(|c| !c.is_draining).count();
    let count = |peers| if peers == 2 && has_tie_breaker { 2 } else { odd_count(peers) };
    count(remaining).max(count(candidates.len().min(voters)))
}

/// Rounds down to 1, 3 or 5, because an even number tolerates no more failures than the odd one
/// below it.
fn odd_count(candidates: usize) -> usize {
    match candidates {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => VOTERS_WANTED_MAX,
    }
}

/// Picks voters greedily. In order of priority it prefers peers that are not gone, that are not
/// draining, in the least used zone, in the least used rack, that already vote, the leader, and the
/// lowest ID.
fn choose<'a>(
    candidates: &'a [Candidate<'a>],
    count: usize,
    leader: PeerId,
) -> Vec<&'a Candidate<'a>> {
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    let mut left: Vec<&Candidate<'_>> = candidates.iter().collect();
    while chosen.len() < count {
        let zones = zones_of(&chosen);
        let racks = racks_of(&chosen);
        let rank = |c: &&Candidate<'_>| {
            let zone = zones.get(&zone(c.peer)).copied().unwrap_or(0);
            let rack = racks.get(&rack(c.peer)).copied().unwrap_or(0);
            (c.is_gone, c.is_draining, zone, rack, !c.votes, c.peer.id != leader, c.peer.id)
        };
        let Some(at) = (0..left.len()).min_by_key(|at| rank(&left[*at])) else { break };
        chosen.push(left.swap_remove(at));
    }
    chosen
}

/// Returns the most voters that the failure of one zone, and of one rack, would take down.
fn crowding(chosen: &[&Candidate<'_>]) -> (usize, usize) {
    let fullest = |counts: BTreeMap<Domain<'_>, usize>| counts.into_values().max().unwrap_or(0);
    (fullest(zones_of(chosen)), fullest(racks_of(chosen)))
}

/// Identifies a zone or rack. A peer that has no name for it forms a domain of its own.
type Domain<'a> = (&'a str, &'a str, u64);

fn zones_of<'a>(chosen: &[&Candidate<'a>]) -> BTreeMap<Domain<'a>, usize> {
    count(chosen.iter().map(|c| zone(c.peer)))
}

fn racks_of<'a>(chosen: &[&Candidate<'a>]) -> BTreeMap<Domain<'a>, usize> {
    count(chosen.iter().map(|c| rack(c.peer)))
}

fn count<'a>(places: impl Iterator<Item = Domain<'a>>) -> BTreeMap<Domain<'a>, usize> {
    let mut counts = BTreeMap::new();
    places.for_each(|place| *counts.entry(place).or_insert(0) += 1);
    counts
}

fn zone(peer: &Peer) -> Domain<'_> {
    match peer.domains.zone.as_str() {
        "" => ("", "", peer.id.0),
        zone => (zone, "", 0),
    }
}

fn rack(peer: &Peer) -> Domain<'_> {
    match peer.domains.rack.as_str() {
        "" => ("", "", peer.id.0),
        rack => (&peer.domains.zone, rack, 0),
    }
}
