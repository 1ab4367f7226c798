//! The liveness checks of the feature `paths`. Before any other fault, a healthy cluster meets one kind
//! of path fault alone, so every eviction and every stall can be attributed to it.

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, PgId, PolicyId};

use super::calm::find_unserved;
use super::{HEAL_US, Simulation};
use crate::context::{Context, VolumeRecord, id_of};
use crate::faults::{cuts_between, random_cuts, split_around};
use crate::plan::Trial;

const CHECK_US: u64 = 200_000;
/// The time in which a new cluster opens its stores and probes all paths.
const WARM_UP_US: u64 = 5_000_000;
/// The time within which every volume that can be served must be.
const SERVE_US_MAX: u64 = 40_000_000;
/// The longest time for which a connection may stay on a dead path while another one works.
const SILENCE_US_MAX: u64 = 1_000_000;
/// The longest time that a request may take then.
const REQUEST_US_MAX: u64 = 5_000_000;
/// The time in which the leader must have chosen a side.
const CHOICE_US: u64 = 7_000_000;
/// How long a trial watches that an exclusion stays. This exceeds the time after which the leader
/// readmits a peer whose links are good.
const STABLE_US: u64 = 13_000_000;
/// The outages of a bad port. The first ones may each cause an eviction and a resync.
const OUTAGES: u64 = 7;
const OUTAGES_TOLERATED: u64 = 4;
const OUTAGE_US: u64 = 3_000_000;
/// The time in which a port that fails for the second time is excluded.
const RELAPSE_US: u64 = 1_600_000;

/// What the checks of one trial compare with.
pub(super) struct Baseline {
    in_sync: Vec<(PgId, DiskId)>,
    /// The peers that have lost an in-sync replica since.
    pub(super) evicted: BTreeSet<u64>,
}

impl Baseline {
    pub(super) fn new(cx: &Context) -> Self {
        let records = cx.committed.records.values();
        let in_sync = records.flat_map(|one| one.in_sync.iter().map(|disk| (one.pg, *disk)));
        Self { in_sync: in_sync.collect(), evicted: BTreeSet::new() }
    }

    pub(super) fn observe(&mut self, cx: &Context) {
        let out =
            self.in_sync.iter().filter(|(pg, disk)| !cx.committed.records[pg].is_in_sync(*disk));
        self.evicted.extend(out.map(|(_, disk)| cx.plan.peer_of(*disk)));
    }

    pub(super) fn has_evicted_only(&self, peers: &[u64]) -> bool {
        self.evicted.iter().all(|peer| peers.contains(peer))
    }
}

impl Simulation {
    /// Runs the plan's trial, if it has one, and returns its duration.
    pub fn run_path_trial(&mut self, cx: &mut Context) -> u64 {
        let Some(trial) = cx.plan.paths.and_then(|paths| paths.trial) else { return 0 };
        let began_us = cx.now_us;
        cx.core = Some((0..cx.admitted_peers).collect());
        cx.is_in_trial = true;
        self.pass(WARM_UP_US, cx);
        self.expect_service("before any fault", |_| true, cx);
        if cx.is_running() {
            cx.note(|| format!("trial: {trial:?}"));
            let name = match trial {
                Trial::Failover => self.try_failover(cx),
                Trial::Partition => self.try_partition(cx),
                Trial::BadPort => self.try_bad_port(cx),
                Trial::Sites => self.try_sites(cx),
                Trial::Outage => self.try_outage(cx),
                Trial::Pair { turn } => self.try_pair(turn, cx),
            };
            cx.counts.add_fault(name);
        }
        cx.net.unblock_all();
        cx.core = None;
        cx.is_in_trial = false;
        cx.now_us - began_us
    }

    /// While a path or a relay works, connections move at once and no replica is evicted.
    fn try_failover(&mut self, cx: &mut Context) -> &'static str {
        let mut baseline = Baseline::new(cx);
        for _ in 0..3 {
            cut_survivably(cx);
            let duration_us = cx.rng.range(3_000_000, 7_000_000);
            self.watch(duration_us, cx, |simulation, cx| {
                baseline.observe(cx);
                let age_us = |since_us: Option<u64>| since_us.map_or(0, |at_us| cx.now_us - at_us);
                if !baseline.evicted.is_empty() {
                    Some(format!("{:?} were evicted although a path works", baseline.evicted))
                } else if age_us(simulation.cluster.connections.silent_since_us()) > SILENCE_US_MAX
                {
                    Some("a connection stays on a dead path although another works".to_owned())
                } else if age_us(simulation.cluster.clients.oldest_start_us()) > REQUEST_US_MAX {
                    Some(format!(
                        "{} stalls although a path works",
                        simulation.cluster.clients.oldest()
                    ))
                } else {
                    None
                }
            });
        }
        "trial of a failover"
    }

    /// Without a relay, the better side continues. Only the other is evicted, and it stays out, also
    /// under another leader.
    fn try_partition(&mut self, cx: &mut Context) -> &'static str {
        const NAME: &str = "trial of a partition";
        let leader = cx.leader().expect("the cluster has served");
        let sides = split_around(leader, cx);
        let merits = sides.each_ref().map(|losers| merit_without(losers, cx));
        let mut baseline = Baseline::new(cx);
        let cuts = cuts_between(&sides[0], &sides[1], cx);
        cx.note(|| format!("fault: partition into {sides:?} with the merits {merits:?}"));
        cx.net.paths.do_relays_refuse = true;
        cx.net.paths.cuts.extend(cuts);
        self.pass(CHOICE_US, cx);
        baseline.observe(cx);
        let may_lose =
            |at: &usize| merits[*at] >= merits[1 - *at] && baseline.has_evicted_only(&sides[*at]);
        // Between equal sides, the leader's record shows which one it has chosen.
        let is_chosen = |at: &usize| is_excluded(sides[*at][0], cx);
        let Some(at) = (0..2).filter(may_lose).max_by_key(is_chosen) else {
            cx.fail(format!(
                "{:?} were evicted, but the worse of {sides:?} must be",
                baseline.evicted
            ));
            return NAME;
        };
        let losers = &sides[at];
        if is_excluded(losers[0], cx) && cx.rng.percent(50) {
            let voters = cx.voters();
            let to = id_of(*cx.rng.pick(&voters).expect("a cluster has voters"));
            cx.note(|| format!("the leadership is transferred to {to}"));
            self.cluster.drive(leader, cx, |service, now| service.transfer_leadership(to, now));
        }
        // While the writes of a shared volume wait for a forwarder, no head asks the leader to choose.
        let is_open =
            cx.plan.shared.is_some() && merits[0] == merits[1] && !is_excluded(losers[0], cx);
        let possible = if is_open { vec![losers, &sides[1 - at]] } else { vec![losers] };
        self.watch(STABLE_US, cx, |_, cx| {
            baseline.observe(cx);
            let Some(losers) = possible.iter().find(|side| baseline.has_evicted_only(side)) else {
                return Some(format!("{:?} were evicted, on both of {sides:?}", baseline.evicted));
            };
            find_needless_join(losers, cx)
        });
        // The clients of a volume all end up waiting for any PG or forwarder that is blocked.
        if merits[at].0 == cx.committed.records.len() && cx.plan.shared.is_none() {
            let is_kept = |volume: &VolumeRecord| {
                volume.owner.is_some_and(|(peer, _)| !losers.contains(&peer))
            };
            self.expect_service("on the side that was kept", is_kept, cx);
        }
        NAME
    }

    /// A peer whose links fail again and again is soon left out, and costs no other peer a replica.
    fn try_bad_port(&mut self, cx: &mut Context) -> &'static str {
        let peers: Vec<u64> = (0..cx.admitted_peers).collect();
        let leader = cx.leader().expect("the cluster has served");
        // No other peer could take the place of an only voter.
        let nearest = u64::from(cx.voters().len() == 1);
        let victim = [(leader + cx.rng.range(nearest, cx.admitted_peers)) % cx.admitted_peers];
        let mut baseline = Baseline::new(cx);
        // The heartbeats to a voter reveal each outage, and among three peers so do the idle probes.
        let is_observed = peers.len() == 3 && cx.voters().len() == 3;
        for outage in 0..OUTAGES {
            cx.note(|| format!("fault: outage {outage} of peer {}", victim[0]));
            let cuts = cuts_between(&victim, &peers, cx);
            cx.net.paths.cuts.extend(cuts);
            let cut_us = cx.now_us;
            for duration_us in [OUTAGE_US, 4_000_000] {
                self.watch(duration_us, cx, |_, cx| {
                    baseline.observe(cx);
                    if !baseline.has_evicted_only(&victim) {
                        return Some(format!("{:?} were evicted for {victim:?}", baseline.evicted));
                    }
                    let is_due = outage > 1 || outage == 1 && cx.now_us >= cut_us + RELAPSE_US;
                    if is_due && is_observed && !is_excluded(victim[0], cx) {
                        return Some(format!("{victim:?} is not excluded in outage {outage}"));
                    }
                    if outage > OUTAGES_TOLERATED { find_needless_join(&victim, cx) } else { None }
                });
                cx.net.unblock_all();
            }
        }
        "trial of a bad port"
    }

    /// Lets time pass, and fails the run with the first violation that `find` describes.
    pub(super) fn watch(
        &mut self,
        duration_us: u64,
        cx: &mut Context,
        mut find: impl FnMut(&Self, &Context) -> Option<String>,
    ) {
        let until_us = cx.now_us + duration_us;
        while cx.is_running() && cx.now_us < until_us {
            self.pass(CHECK_US, cx);
            if let Some(violation) = find(self, cx) {
                cx.fail(violation);
            }
        }
    }

    /// Lets time pass until `is_done`, and fails the run with `failure` if that takes too long.
    pub(super) fn await_that(
        &mut self,
        failure: &str,
        cx: &mut Context,
        is_done: impl Fn(&Context) -> bool,
    ) {
        let deadline_us = cx.now_us + HEAL_US;
        while cx.is_running() && !is_done(cx) {
            if cx.now_us > deadline_us {
                let reason = self.describe_divergence(cx);
                cx.fail(format!("{failure}: {reason}"));
            }
            self.pass(CHECK_US, cx);
        }
    }

    /// Waits until a read and a write of the volumes that `is_due` selects are answered in every PG.
    pub(super) fn expect_service(
        &mut self,
        when: &str,
        is_due: impl Fn(&VolumeRecord) -> bool,
        cx: &mut Context,
    ) {
        self.cluster.clients.answered.clear();
        let deadline_us = cx.now_us + SERVE_US_MAX;
        while cx.is_running()
            && let Some(unserved) =
                find_unserved(&self.cluster.clients, &self.cluster.checks.atlas, &is_due, cx)
        {
            if cx.now_us > deadline_us {
                let reason = self.describe_divergence(cx);
                cx.fail(format!("{unserved} is not served {when}: {reason}"));
            }
            self.pass(CHECK_US, cx);
        }
    }
}

/// Adds a random fault after which any two peers have a direct path, or a relay among any two others.
fn cut_survivably(cx: &mut Context) {
    let peers = 0..cx.admitted_peers;
    for _ in 0..20 {
        let (before, (name, cuts)) = (cx.net.paths.cuts.clone(), random_cuts(cx));
        cx.net.paths.cuts.extend(&cuts);
        let survives = |a, b| {
            let others = peers.clone().filter(|relay| *relay != a && *relay != b);
            let relays = |relay: &u64| {
                cx.net.has_direct_path(a, *relay) && cx.net.has_direct_path(*relay, b)
            };
            let working = others.clone().filter(relays).count();
            cx.net.has_direct_path(a, b) || (working > 0 && working + 1 >= others.count())
        };
        if peers.clone().all(|a| (0..a).all(|b| survives(a, b))) {
            return cx.note(|| format!("fault: {name}: {cuts:?}"));
        }
        cx.net.paths.cuts = before;
    }
}

fn is_writable_without(peers: &[u64], record: &PgRecord, cx: &Context) -> bool {
    let min_in_sync = match cx.plan.second_policy {
        Some(second) if record.pg.policy != PolicyId(1) => second.min_in_sync,
        _ => cx.plan.min_in_sync,
    };
    let in_sync = record.in_sync.iter().copied();
    let kept = in_sync.filter(|disk| !peers.contains(&cx.plan.peer_of(*disk)));
    record.count(kept) >= min_in_sync as usize
}

/// Returns the PGs that can be written, those that can be read, and the heads that run, without these peers.
/// A policy without volumes does not count.
fn merit_without(peers: &[u64], cx: &Context) -> (usize, usize, usize) {
    let is_used = |record: &&PgRecord| {
        cx.committed.volumes.keys().any(|volume| cx.pg_of(*volume, 0).policy == record.pg.policy)
    };
    let records = cx.committed.records.values().filter(is_used);
    let owners = cx.committed.volumes.values().filter_map(|volume| volume.owner);
    // A head that moves may change sides before the leader chooses.
    let heads = if cx.plan.moves_heads() {
        0
    } else {
        owners.filter(|(peer, _)| !peers.contains(peer)).count()
    };
    let writable = records.clone().filter(|record| is_writable_without(peers, record, cx));
    let is_kept = |disk| !peers.contains(&cx.plan.peer_of(disk));
    let readable = records.filter(|record| record.is_served_by(is_kept));
    (writable.count(), readable.count(), heads)
}

pub(super) fn is_excluded(peer: u64, cx: &Context) -> bool {
    cx.newest(|state| state.faults().exclusion_of(id_of(peer)).is_some()) == Some(true)
}

/// Describes a resync to one of these peers, in a PG that can be written without them.
fn find_needless_join(peers: &[u64], cx: &Context) -> Option<String> {
    cx.committed.records.values().find_map(|record| {
        let disk = record.joining?.disk;
        let is_needless =
            peers.contains(&cx.plan.peer_of(disk)) && is_writable_without(peers, record, cx);
        is_needless.then(|| format!("{disk} joins {} although its links are faulty", record.pg))
    })
}
