//! Chooses the side that continues when some peers cannot reach each other, although all of them reach
//! the leader (decision 0086). It is a pure function of the state and of the severed links.

use std::collections::{BTreeMap, BTreeSet};

use shoal_local::Sources;
use shoal_state::ClusterState;
use shoal_types::{DiskId, PeerId, mutant};

use super::guard::needed_by_policy;
use super::zones::zone_of;

/// The number of sides that are compared. Each comparison scans all PGs.
const SIDES_MAX: usize = 16;

/// For each peer with a severed link, the peers at the other ends.
pub type Severed = BTreeMap<PeerId, BTreeSet<PeerId>>;

/// What continues on one side. The criteria are compared in this order, and the greater merit wins.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Merit {
    writable_pgs: usize,
    /// The number of peers in the preferred zone.
    preferred: usize,
    heads: usize,
    replicas: usize,
}

/// Returns the peers to exclude, so that no severed link remains among the others. Among equal sides,
/// the one with the lowest ID is kept.
///
/// `is_usable` selects the peers whose disks and heads count. The leader is always kept, because it
/// cannot probe the stores of a peer that it does not reach. If that would cost most of the voters, its
/// own port is the likely fault, and the result is `None`.
pub fn choose_losers(
    state: &ClusterState,
    leader: PeerId,
    severed: &Severed,
    is_usable: impl Fn(PeerId) -> bool,
) -> Option<BTreeSet<PeerId>> {
    let voters = &state.voters().voters;
    let mut order: Vec<PeerId> = severed.keys().copied().collect();
    order.sort_by_key(|peer| severed[peer].len());
    let mut choices: Vec<BTreeSet<PeerId>> = Vec::new();
    for seed in severed.keys() {
        let losers = losers_around([leader, *seed].iter().chain(&order), severed);
        let kept_voters = voters.iter().filter(|voter| !losers.contains(voter)).count();
        let may_choose = !severed.contains_key(&leader) || kept_voters * 2 > voters.len();
        if may_choose && choices.len() < SIDES_MAX && !choices.contains(&losers) {
            choices.push(losers);
        }
    }
    let merit = |losers: &BTreeSet<PeerId>| {
        merit_of(state, |peer| is_usable(peer) && !losers.contains(&peer))
    };
    mutant!(WorseSideKept => return choices.into_iter().min_by_key(merit));
    // `max_by_key` returns the last of equal elements.
    choices.into_iter().rev().max_by_key(merit)
}

/// Keeps each peer of `order` that reaches all those kept before it, and returns the others.
fn losers_around<'a>(
    order: impl Iterator<Item = &'a PeerId>,
    severed: &Severed,
) -> BTreeSet<PeerId> {
    let mut losers = BTreeSet::new();
    for peer in order {
        if !losers.contains(peer) {
            losers.extend(severed.get(peer).into_iter().flatten());
        }
    }
    losers
}

fn merit_of(state: &ClusterState, is_kept: impl Fn(PeerId) -> bool) -> Merit {
    let serves = |disk: DiskId| state.is_disk_available(disk) && is_kept(state.disks()[&disk].peer);
    let owners = state.volumes().values().filter_map(|volume| volume.head.owner);
    let heads = owners.filter(|owner| is_kept(owner.peer)).count();
    let preferred_zone = state.maintenance().preferred_zone.as_deref();
    mutant!(PreferredZoneIgnored => let preferred_zone = None);
    let zones = state.peers().keys().filter(|peer| is_kept(**peer));
    let zones = zones.filter_map(|peer| zone_of(state, *peer));
    let preferred = zones.filter(|zone| Some(*zone) == preferred_zone).count();
    let mut merit = Merit { writable_pgs: 0, preferred, heads, replicas: 0 };
    let needed = needed_by_policy(state);
    for record in state.tables().values().flat_map(|table| table.records()) {
        let sources = Sources::of(record, serves, needed(record.pg.policy));
        merit.writable_pgs += usize::from(sources.suffice(|_| true));
        merit.replicas += sources.disks().count();
    }
    merit
}
