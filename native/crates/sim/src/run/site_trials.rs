//! The liveness checks of the feature `sites` (`docs/internals/paths.md`, "Zones"). For each location of
//! the leader, a healthy cluster loses a subset of the links between its two sites and the witness.

use shoal_meta::state::ClusterState;

use super::Simulation;
use super::path_trials::Baseline;
use crate::context::{Context, VolumeRecord, id_of};
use crate::faults::cuts_between;
use crate::plan::{Site, SitePlan};

/// Bit `i` of a case selects link `i`.
const LINKS: [(Site, Site); 3] =
    [(Site::East, Site::West), (Site::East, Site::Witness), (Site::West, Site::Witness)];
/// The longest time that a request may take in a site that continues.
const STALL_US_MAX: u64 = 5_000_000;
const OUTAGE_US: u64 = 9_000_000;
/// The time within which the repaired cluster must be healthy.
const REPAIR_US_MAX: u64 = 60_000_000;
/// The time in which connections leave their relays, and reports expire.
const REST_US: u64 = 12_000_000;
/// The time for which the reads of the healthy cluster are counted.
const READS_US: u64 = 2_000_000;
const STEP_US: u64 = 500_000;

impl Simulation {
    pub(super) fn try_sites(&mut self, cx: &mut Context) -> &'static str {
        let sites = cx.plan.sites.expect("only a run with sites has this trial");
        for (number, leader) in (0..).zip(Site::ALL) {
            let case = (sites.turn + 3 * number) % 8;
            self.move_leader(sites, leader, cx);
            self.expect_local_reads(cx);
            if cx.is_running() {
                self.cut_links(sites, case, cx);
                self.repair_links(cx);
            }
        }
        "trial of two sites"
    }

    fn move_leader(&mut self, sites: SitePlan, site: Site, cx: &mut Context) {
        let mut voters = cx.voters();
        voters.retain(|voter| sites.site_of(*voter) == site);
        let Some(to) = cx.rng.pick(&voters).copied() else {
            return cx.fail(format!("{site:?} has no voter"));
        };
        let deadline_us = cx.now_us + REPAIR_US_MAX;
        while cx.is_running() && cx.leader() != Some(to) {
            if cx.now_us > deadline_us {
                return cx.fail(format!("peer {to} does not become the leader"));
            }
            if let Some(leader) = cx.leader() {
                let to = id_of(to);
                self.cluster.drive(leader, cx, |service, now| service.transfer_leadership(to, now));
            }
            self.pass(STEP_US, cx);
        }
    }

    fn expect_local_reads(&mut self, cx: &mut Context) {
        self.cluster.checks.crossings.reads = 0;
        self.watch(READS_US, cx, |simulation, _| {
            let has_crossed = simulation.cluster.checks.crossings.reads > 0;
            has_crossed.then(|| "a read of the healthy cluster has left its site".to_owned())
        });
    }

    /// The expected sites continue after a bounded stall, and lose no replica.
    fn cut_links(&mut self, sites: SitePlan, case: u64, cx: &mut Context) {
        let has_failed = [0, 1, 2].map(|link| case >> link & 1 == 1);
        let survivors = survivors(sites, has_failed, cx);
        let kept: Vec<u64> = survivors.iter().flat_map(|site| sites.peers_in(*site)).collect();
        let what = format!("leader {:?}, failed links {has_failed:?}, {sites:?}", cx.leader());
        cx.note(|| format!("fault: {what}; {survivors:?} must continue"));
        let mut baseline = Baseline::new(cx);
        for ((one, other), _) in LINKS.into_iter().zip(has_failed).filter(|(_, fails)| *fails) {
            let cuts = cuts_between(&sites.peers_in(one), &sites.peers_in(other), cx);
            cx.net
                .paths
                .cuts
                .extend(cuts.into_iter().flat_map(|(a, b, on)| [(a, b, on), (b, a, on)]));
        }
        self.watch(OUTAGE_US, cx, |simulation, cx| {
            baseline.observe(cx);
            if baseline.evicted.iter().any(|peer| kept.contains(peer)) {
                return Some(format!("{:?} were evicted with {what}", baseline.evicted));
            }
            let oldest = simulation.cluster.clients.oldest_at(&kept, cx)?;
            let is_late = cx.now_us > oldest.start_us + STALL_US_MAX;
            is_late.then(|| format!("{oldest:?} stalls with {what}"))
        });
        let is_kept = |one: &VolumeRecord| one.owner.is_some_and(|(peer, _)| kept.contains(&peer));
        self.expect_service(&format!("with {what}"), is_kept, cx);
    }

    /// Every replica returns, and only one per PG is copied across the link between the sites.
    fn repair_links(&mut self, cx: &mut Context) {
        self.cluster.checks.crossings.resyncs.clear();
        cx.net.unblock_all();
        let deadline_us = cx.now_us + REPAIR_US_MAX;
        while cx.is_running() && !is_whole(cx) {
            if cx.now_us > deadline_us {
                let reason = self.describe_divergence(cx);
                return cx.fail(format!("the sites are not reunited: {reason}"));
            }
            self.pass(STEP_US, cx);
        }
        let resyncs = &self.cluster.checks.crossings.resyncs;
        if let Some((pg, count)) = resyncs.iter().find(|(_, count)| **count > 1) {
            return cx.fail(format!("{count} resyncs of {pg} have copied from the other site"));
        }
        self.pass(REST_US, cx);
        self.expect_service("after the repair", |_| true, cx);
        if !is_whole(cx) && cx.is_running() {
            cx.fail("a replica was evicted after the repair".to_owned());
        }
    }
}

fn is_whole(cx: &Context) -> bool {
    let has_none = |state: &ClusterState| state.faults().exclusions.is_empty();
    cx.newest(has_none) == Some(true)
        && cx.committed.records.values().all(|record| record.in_sync.len() == cx.plan.replicas)
}

/// Returns the sites that must continue, wherever the leader is.
fn survivors(sites: SitePlan, has_failed: [bool; 3], cx: &Context) -> Vec<Site> {
    let heads_in = |site| {
        let owners = cx.committed.volumes.values().filter_map(|volume| volume.owner);
        owners.filter(|(peer, _)| sites.site_of(*peer) == site).count()
    };
    let busier = if heads_in(Site::West) > heads_in(Site::East) { Site::West } else { Site::East };
    match has_failed {
        [false, _, _] => vec![Site::East, Site::West],
        [true, false, false] => vec![sites.preferred.unwrap_or(busier)],
        [true, true, false] => vec![Site::West],
        [true, false, true] => vec![Site::East],
        [true, true, true] => Vec::new(),
    }
}
