//! The trials of the feature `outages`, in which two sites with a witness meet a second fault during the
//! first (`docs/internals/paths.md`, "Zones").

use super::Simulation;
use super::path_trials::Baseline;
use crate::context::{Context, VolumeRecord, id_of};
use crate::faults::cuts_between;
use crate::plan::{Site, SitePlan};

/// It is shorter than a lease, and longer than the timeouts of reports and probes.
const PAUSE_US: u64 = 1_900_000;
const PAUSES: u32 = 4;

impl Simulation {
    pub(super) fn try_outage(&mut self, cx: &mut Context) -> &'static str {
        let sites = cx.plan.sites.expect("only a run with sites has this trial");
        if sites.turn.is_multiple_of(2) {
            self.try_lost_site(sites, cx)
        } else {
            self.try_slow_site(sites, cx)
        }
    }

    /// Some time after the loss of a site, the cluster survives the loss of the witness. The voters return
    /// with their site.
    fn try_lost_site(&mut self, sites: SitePlan, cx: &mut Context) -> &'static str {
        let (lost, witness) = (sites.peers_in(Site::West), sites.peers_in(Site::Witness)[0]);
        lost.iter().for_each(|peer| self.cluster.crash_peer(*peer, cx));
        self.await_that("the lost site keeps its votes", cx, |cx| {
            cx.voters().iter().all(|voter| !lost.contains(voter))
        });
        self.pass(1_000_000, cx);
        self.cluster.crash_peer(witness, cx);
        self.pass(10_000_000, cx);
        self.await_that("the remaining site has no leader", cx, |cx| cx.leader().is_some());
        lost.iter().chain([&witness]).for_each(|peer| self.restart(*peer, cx));
        self.await_that("the voters do not grow back", cx, |cx| cx.voters().len() == 5);
        "trial of a lost site"
    }

    /// The site that was kept after a failure of the link loses no replica when all of it is slow.
    fn try_slow_site(&mut self, sites: SitePlan, cx: &mut Context) -> &'static str {
        let halves = cx.plan.halves();
        let cuts = cuts_between(&halves[0], &halves[1], cx);
        cx.net.paths.cuts.extend(cuts.into_iter().flat_map(|(a, b, on)| [(a, b, on), (b, a, on)]));
        let is_excluded = |half: &Vec<u64>, cx: &Context| {
            cx.newest(|state| state.faults().exclusion_of(id_of(half[0])).is_some()) == Some(true)
        };
        self.await_that("no site is excluded", cx, |cx| {
            halves.iter().any(|half| is_excluded(half, cx))
        });
        let kept = &halves[usize::from(is_excluded(&halves[0], cx))];
        let mut baseline = Baseline::new(cx);
        for _ in 0..PAUSES {
            kept.iter().for_each(|peer| cx.peers[*peer].paused_until_us = cx.now_us + PAUSE_US);
            self.watch(2 * PAUSE_US, cx, |_, cx| {
                baseline.observe(cx);
                let has_reversed = is_excluded(kept, cx)
                    || kept.iter().any(|peer| baseline.evicted.contains(peer));
                has_reversed.then(|| format!("the slow side {kept:?} of {sites:?} has lost too"))
            });
        }
        let is_kept = |one: &VolumeRecord| one.owner.is_some_and(|(peer, _)| kept.contains(&peer));
        self.expect_service("in the slow site", is_kept, cx);
        "trial of a slow site"
    }
}
