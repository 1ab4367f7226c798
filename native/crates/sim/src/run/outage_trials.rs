//! The trials of the feature `outages`, in which two sites with a witness meet a second fault during the
//! first (`docs/internals/paths.md`, "Zones").

use super::Simulation;
use super::pair_trials::cut_link;
use super::path_trials::{Baseline, is_excluded};
use crate::context::{Context, VolumeRecord, id_of};
use crate::operator::{attach, observe_volume};
use crate::plan::{Site, SitePlan};

/// The length of a short stall. It can end a lease, and exceeds the timeouts of reports and probes.
const PAUSE_US: u64 = 3_000_000;
const PAUSES: u32 = 6;
/// A stall can outlast the time for which the leader takes a peer for slow.
const STALL_US_MAX: u64 = 12_000_000;
/// The time after the last stall in which one site must have become writable.
const RECOVERY_US: u64 = 25_000_000;

impl Simulation {
    pub(super) fn try_outage(&mut self, cx: &mut Context) -> &'static str {
        let sites = cx.plan.sites.expect("only a run with sites has this trial");
        match sites.turn % 4 {
            0 => self.try_lost_site(sites, cx),
            1 => self.try_stalling_peers(sites, cx),
            2 => self.try_stalling_winner(cx),
            _ => self.try_slow_site(sites, cx),
        }
    }

    /// Some time after the loss of a site, the cluster survives the loss of the witness. The voters return
    /// with their site.
    fn try_lost_site(&mut self, sites: SitePlan, cx: &mut Context) -> &'static str {
        let lost = sites.peers_in(Site::West);
        let witness = sites.peers_in(Site::Witness)[0];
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

    /// Cuts the link between the sites, and returns the peers of the one that is kept.
    fn await_choice(&mut self, cx: &mut Context) -> Vec<u64> {
        let halves = cx.plan.halves();
        cut_link(cx.plan.halves(), cx);
        let is_excluded = |half: &Vec<u64>, cx: &Context| is_excluded(half[0], cx);
        let is_decided = |cx: &Context| halves.iter().any(|half| is_excluded(half, cx));
        // Short steps let a pause precede the eviction of the other site.
        let deadline_us = cx.now_us + RECOVERY_US;
        while cx.is_running() && !is_decided(cx) && cx.now_us < deadline_us {
            self.pass(10_000, cx);
        }
        self.await_that("no site is excluded", cx, is_decided);
        halves[usize::from(is_excluded(&halves[0], cx))].clone()
    }

    /// The site that was kept after a failure of the link loses no replica when some or all of it is slow.
    fn try_slow_site(&mut self, sites: SitePlan, cx: &mut Context) -> &'static str {
        let kept = &self.await_choice(cx);
        // A stall lasts up to 4.7 s, and must be shorter than 5 s on the leader's clock.
        cx.peers.bound_clock_drift(cx.now_us);
        let mut baseline = Baseline::new(cx);
        for pause in 0..PAUSES {
            if pause > 0 {
                // One peer stalls first, so that the others report it.
                let first = *cx.rng.pick(kept).expect("a site has peers");
                cx.peers[first].paused_until_us = cx.now_us + PAUSE_US;
                let lead_us = cx.rng.range(500_000, 1_700_000);
                self.pass(lead_us, cx);
            }
            kept.iter().for_each(|peer| cx.peers[*peer].paused_until_us = cx.now_us + PAUSE_US);
            self.watch(2 * PAUSE_US, cx, |_, cx| {
                baseline.observe(cx);
                let has_reversed = is_excluded(kept[0], cx)
                    || kept.iter().any(|peer| baseline.evicted.contains(peer));
                has_reversed.then(|| format!("the slow side {kept:?} of {sites:?} has lost too"))
            });
        }
        let is_kept = |one: &VolumeRecord| one.owner.is_some_and(|(peer, _)| kept.contains(&peer));
        self.expect_service("in the slow site", is_kept, cx);
        "trial of a slow site"
    }

    /// Peers stall before, during and after the choice of a site. They may be evicted, but one site continues.
    fn try_stalling_peers(&mut self, sites: SitePlan, cx: &mut Context) -> &'static str {
        let halves = cx.plan.halves();
        cut_link(cx.plan.halves(), cx);
        // Where the PGs differ in their members, stalls in both sites can leave each with some last replicas.
        let stalling = if sites.peers_per_site == 2 { halves.concat() } else { halves[1].clone() };
        for _ in 0..PAUSES {
            let gap_us = cx.rng.below(PAUSE_US);
            self.watch(gap_us, cx, |_, _| None);
            let peer = *cx.rng.pick(&stalling).expect("a site has peers");
            let until_us = cx.now_us + cx.rng.below(STALL_US_MAX);
            cx.note(|| format!("fault: peer {peer} stalls until {until_us}"));
            cx.peers[peer].paused_until_us = until_us.max(cx.peers[peer].paused_until_us);
        }
        self.expect_one_site(cx);
        "trial of stalling peers"
    }

    /// The site that was kept loses its replicas before the other is evicted, and then returns.
    fn try_stalling_winner(&mut self, cx: &mut Context) -> &'static str {
        for peer in self.await_choice(cx) {
            cx.peers[peer].paused_until_us = cx.now_us + STALL_US_MAX - 1_000_000;
        }
        self.expect_one_site(cx);
        "trial of a stalling winner"
    }

    /// A peer that has missed the exclusion of its site, or that is down because it cannot reach the
    /// leader, stays in sync until a head waits for it. If only peers that are excluded or down have
    /// heads, the operator therefore takes the volumes over in the other site.
    fn demand_service(&mut self, cx: &mut Context) {
        let mut owners = cx.committed.volumes.values().filter_map(|volume| volume.owner);
        let mut halves = cx.plan.halves();
        let is_out = |peer| is_excluded(peer, cx) || cx.committed.down.contains_key(&id_of(peer));
        let out = |half: &Vec<u64>| half.iter().filter(|peer| is_out(**peer)).count();
        halves.sort_by_key(out);
        let [kept, lost] = &halves;
        let is_unfinished = out(kept) == 0 && !lost.iter().all(|peer| is_excluded(*peer, cx));
        if !is_unfinished || !owners.all(|(peer, _)| is_out(peer)) {
            return;
        }
        for volume in cx.committed.volumes.keys().copied().collect::<Vec<_>>() {
            let held = observe_volume(volume, cx).and_then(|status| status.attachment);
            attach(volume, kept[0], held.map(|held| held.generation), &mut self.cluster, cx);
        }
        self.pass(RECOVERY_US, cx);
    }

    /// After the stalls, one site that is not excluded has enough replicas of every PG, and serves its
    /// volumes. It has all in-sync replicas, except in a PG that no volume uses: a link that stalls no
    /// head costs no replica.
    fn expect_one_site(&mut self, cx: &mut Context) {
        self.pass(STALL_US_MAX + RECOVERY_US, cx);
        self.demand_service(cx);
        let is_used = |pg| {
            let mut volumes = cx.committed.volumes.keys();
            volumes.any(|id| (0..cx.volume_blocks(*id)).any(|block| cx.pg_of(*id, block) == pg))
        };
        let continues = |half: &&Vec<u64>| {
            cx.committed.records.values().all(|record| {
                let peers = record.in_sync.iter().map(|disk| cx.plan.peer_of(*disk));
                let kept =
                    peers.filter(|peer| half.contains(peer) && !is_excluded(*peer, cx)).count();
                kept >= cx.plan.min_in_sync as usize
                    && (kept == record.in_sync.len() || !is_used(record.pg))
            })
        };
        if let Some(kept) = cx.plan.halves().iter().find(continues) {
            let is_kept =
                |one: &VolumeRecord| one.owner.is_some_and(|(peer, _)| kept.contains(&peer));
            self.expect_service("after the stalls", is_kept, cx);
        } else if cx.is_running() {
            let reason = self.describe_divergence(cx);
            cx.fail(format!("both sites block after the stalls: {reason}"));
        }
    }
}
