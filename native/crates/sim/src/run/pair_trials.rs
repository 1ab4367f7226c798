//! The trials of the feature `tie-breaker` (`docs/internals/tie-breaker.md`). A healthy pair of servers or
//! sites meets one fault alone, which the seed selects. Two servers are also split after the final checks.

use shoal_meta::hex::Hex;
use shoal_meta::state::{ClusterState, Command, Resealed, TieBreaker};

use super::Simulation;
use crate::checks::{find_unhandled_split, leads_alone};
use crate::cluster::CHECK_INTERVAL_US;
use crate::context::{Context, VolumeRecord, id_of};

/// The time within which a voter continues alone, including the delay of the worse side.
const TIE_BREAK_US: u64 = 9_000_000;
/// The time in which a restarted voter would continue alone, or become a voter again.
const WATCH_US: u64 = 15_000_000;
/// The repair of a last fault of paths is due within this time, and would end a new cut too.
const PATH_FAULTS_END_US: u64 = 20_000_000;
/// The link flaps this often, and only the first outages may each need a tie-break.
const OUTAGES: u32 = 8;
const OUTAGES_TOLERATED: u32 = 4;

impl Simulation {
    pub(super) fn try_pair(&mut self, turn: u64, cx: &mut Context) -> &'static str {
        self.await_pair(cx);
        if !cx.is_running() {
            return "no trial";
        }
        // A site continues with two voters, to which the other trials do not apply.
        let kinds = if cx.plan.sites.is_some() { 3 } else { 6 };
        let name = match turn % kinds {
            0 => self.try_busy_side(cx),
            1 => self.try_failing_storage(cx),
            2 if cx.plan.sites.is_some() => self.try_isolated_voter(cx),
            2 => self.try_return_without_data(cx),
            3 => self.try_flapping_link(cx),
            4 => self.try_restore_after_loss(cx),
            _ => self.try_restore_before_loss(cx),
        };
        cx.net.unblock_all();
        self.await_pair(cx);
        name
    }

    /// Waits until each half has one voter and all of its replicas.
    fn await_pair(&mut self, cx: &mut Context) {
        self.await_that("the pair is not restored", cx, |cx| {
            let is_ready = |state: &ClusterState| {
                state.tie_break().is_some_and(|one| one.generation.is_open)
                    && state.faults().exclusions.is_empty()
            };
            let voters = cx.voters();
            let is_whole = |half: &Vec<u64>| {
                half.iter().any(|peer| voters.contains(peer))
                    && half.iter().all(|peer| cx.read(*peer, is_ready) == Some(true))
            };
            let mut records = cx.committed.records.values();
            cx.plan.halves().iter().all(is_whole)
                && records.all(|record| record.in_sync.len() == cx.plan.replicas)
        });
        self.expect_service("by the pair", |_| true, cx);
    }

    /// Returns the half that has all voters, after it has served its volumes.
    fn await_winner(&mut self, cx: &mut Context) -> Vec<u64> {
        self.pass(TIE_BREAK_US, cx);
        let voters = cx.voters();
        let has_won = |half: &Vec<u64>| voters.iter().all(|voter| half.contains(voter));
        let Some(winner) = cx.plan.halves().into_iter().find(has_won) else {
            cx.fail("neither voter continues alone".to_owned());
            return vec![0];
        };
        let is_kept =
            |one: &VolumeRecord| one.owner.is_some_and(|(peer, _)| winner.contains(&peer));
        self.expect_service("by the winner", is_kept, cx);
        winner
    }

    /// The preferred site wins a failure of the link, and otherwise the side with more heads.
    fn try_busy_side(&mut self, cx: &mut Context) -> &'static str {
        let rank = |half: &Vec<u64>| {
            let is_preferred =
                cx.plan.sites.is_some_and(|sites| sites.preferred == Some(sites.site_of(half[0])));
            let owners = cx.committed.volumes.values().filter_map(|volume| volume.owner);
            (is_preferred, owners.filter(|(peer, _)| half.contains(peer)).count())
        };
        let better = cx.plan.halves().into_iter().max_by_key(rank).expect("there are two");
        cut_link(cx.plan.halves(), cx);
        let winner = self.await_winner(cx);
        if winner != better {
            cx.fail(format!("{winner:?} have won against the better side {better:?}"));
        }
        "trial of the busy side"
    }

    /// A voter that reaches only the storage loses, even if its site ranks higher.
    fn try_isolated_voter(&mut self, cx: &mut Context) -> &'static str {
        // The other voter's delay of 4 s must end before the isolated voter's delay of 7 s.
        cx.peers.bound_clock_drift(cx.now_us);
        let voters = cx.voters();
        let victim = *cx.rng.pick(&voters).expect("there are two");
        cut_link([vec![victim], (0..cx.plan.peers).filter(|peer| *peer != victim).collect()], cx);
        self.pass(TIE_BREAK_US, cx);
        if cx.voters().contains(&victim) {
            cx.fail(format!("the isolated peer {victim} has kept its vote"));
        }
        let is_kept = |one: &VolumeRecord| one.owner.is_some_and(|(peer, _)| peer != victim);
        self.expect_service("by the connected peers", is_kept, cx);
        "trial of an isolated voter"
    }

    /// No voter continues while the storage is full or hangs, and one does afterwards.
    fn try_failing_storage(&mut self, cx: &mut Context) -> &'static str {
        let storage = &mut self.cluster.meta.tie_breaker;
        let until_us = cx.now_us + WATCH_US;
        if cx.rng.percent(50) {
            storage.full_until_us = until_us;
        } else {
            storage.hung_until_us = until_us;
        }
        let voters = cx.voters();
        cut_link(cx.plan.halves(), cx);
        self.watch(WATCH_US, cx, |_, cx| {
            let is_early = cx.now_us < until_us && cx.voters() != voters;
            is_early.then(|| "a voter continues without the storage".to_owned())
        });
        self.await_winner(cx);
        "trial of a failing storage"
    }

    /// A server that has missed writes does not vote before its resync.
    fn try_return_without_data(&mut self, cx: &mut Context) -> &'static str {
        let loser = self.crash_idle_server(cx);
        cx.joins_held_until_us = u64::MAX;
        self.restart(loser, cx);
        self.watch(WATCH_US, cx, |_, cx| {
            cx.voters().contains(&loser).then(|| format!("peer {loser} votes without its data"))
        });
        cx.joins_held_until_us = 0;
        "trial of a return without data"
    }

    /// The loser of a flapping link soon stays out, so that the winner no longer stalls.
    fn try_flapping_link(&mut self, cx: &mut Context) -> &'static str {
        for outage in 0..OUTAGES {
            cut_link(cx.plan.halves(), cx);
            for duration_us in [5_000_000, 8_000_000] {
                self.watch(duration_us, cx, |_, cx| {
                    let is_joined = cx.committed.records.values().any(|one| one.in_sync.len() > 1);
                    let has_returned = is_joined || cx.voters().len() > 1;
                    (outage >= OUTAGES_TOLERATED && has_returned)
                        .then(|| format!("the flapping peer takes part in outage {outage}"))
                });
                cx.net.unblock_all();
            }
        }
        "trial of a flapping link"
    }

    /// The loser has seen the record, which the storage then loses, and restarts.
    fn try_restore_after_loss(&mut self, cx: &mut Context) -> &'static str {
        cut_link(cx.plan.halves(), cx);
        let loser = 1 - self.await_winner(cx)[0];
        self.cluster.meta.tie_breaker.restore();
        self.cluster.crash_peer(loser, cx);
        self.restart_with_consent(loser, cx);
        "trial of a restored storage"
    }

    /// The storage loses the record while the loser is down, and the winner's check repairs it.
    fn try_restore_before_loss(&mut self, cx: &mut Context) -> &'static str {
        let loser = self.crash_idle_server(cx);
        self.cluster.meta.tie_breaker.restore();
        self.pass(CHECK_INTERVAL_US + 1_000_000, cx);
        cut_link(cx.plan.halves(), cx);
        self.restart_with_consent(loser, cx);
        "trial of a repaired record"
    }

    /// Restarts a voter that the other cannot confirm, and gives it the operator's consent to continue (rules T9
    /// and T11).
    pub(super) fn restart_with_consent(&mut self, peer: u64, cx: &mut Context) {
        self.restart(peer, cx);
        self.pass(WATCH_US, cx);
        self.cluster.drive(peer, cx, |service, now| service.continue_alone(now).map(drop));
        self.pass(1_000_000, cx);
    }

    /// Crashes a server that lacks the head of some volume, and returns it once the other has continued.
    fn crash_idle_server(&mut self, cx: &mut Context) -> u64 {
        let owner = cx.committed.volumes.values().find_map(|volume| volume.owner);
        let victim = 1 - owner.expect("the cluster has served").0;
        self.cluster.crash_peer(victim, cx);
        self.await_winner(cx);
        victim
    }

    /// The winner rotates the authority while the loser is away, whose return must not undo that. The model
    /// of the storage knows only the first credentials, so no claim may follow.
    pub(super) fn try_rotation(&mut self, cx: &mut Context) {
        // The liveness check may have restarted a PG on one disk. A loser without replicas would not vote
        // again (rule T7).
        if cx.committed.records.values().any(|record| record.members.len() < cx.plan.replicas) {
            return;
        }
        self.pass(PATH_FAULTS_END_US, cx);
        self.await_open_generation(cx);
        cut_link(cx.plan.halves(), cx);
        self.await_that("neither voter continues alone", cx, |cx| cx.voters().len() == 1);
        self.pass(TIE_BREAK_US, cx);
        let winner = cx.voters()[0];
        let key = Hex([60; 32]);
        let resealed = vec![Resealed { old: "old".into(), new: "new".into() }];
        for command in [
            Command::AnnounceAuthority { key, ca: "ca".into() },
            Command::HoldNextAuthority { peer: id_of(winner), key, is_held: true },
            Command::SwitchAuthority { key, resealed, endpoints: vec![] },
        ] {
            self.cluster.propose(winner, command, cx);
            self.pass(1_000_000, cx);
        }
        cx.net.unblock_all();
        self.await_open_generation(cx);
        let breaker = cx.newest(|state| Some(state.tie_break()?.breaker.clone())).flatten();
        let is_new = matches!(breaker, Some(TieBreaker::Storage { sealed, .. }) if sealed == "new");
        if !is_new && cx.is_running() {
            cx.fail("the tie-breaker has its credentials from before the rotation".to_owned());
        }
        cx.counts.add_fault("rotation during an absence");
    }

    fn await_open_generation(&mut self, cx: &mut Context) {
        self.await_that("no generation is open", cx, |cx| {
            let is_open =
                |state: &ClusterState| state.tie_break().is_some_and(|one| one.generation.is_open);
            [0, 1].into_iter().all(|peer| cx.read(peer, is_open) == Some(true))
        });
    }

    /// The operator lets both servers continue, the first of which is sometimes down meanwhile. The other
    /// checkers know only one history, so this ends the run.
    pub(super) fn try_split(&mut self, cx: &mut Context) {
        self.await_open_generation(cx);
        let current = cx.newest(|state| state.tie_break().cloned()).flatten().expect("it is set");
        assert_ne!(current.breaker, TieBreaker::Operator);
        let breaker = Some(TieBreaker::Operator);
        let expected = current.generation.number;
        self.cluster.propose_anywhere(Command::SetTieBreaker { breaker, expected }, cx);
        self.pass(PATH_FAULTS_END_US, cx);
        let is_set = |state: &ClusterState| {
            state.tie_break().is_some_and(|one| one.breaker == TieBreaker::Operator)
        };
        // A voter may have begun another generation at the same time.
        if cx.is_running() && cx.newest(is_set) != Some(true) {
            return self.try_split(cx);
        }
        self.cluster.is_split = true;
        cut_link(cx.plan.halves(), cx);
        self.pass(TIE_BREAK_US, cx);
        let first = cx.rng.below(2);
        for peer in [first, 1 - first] {
            self.cluster.drive(peer, cx, |service, now| service.continue_alone(now).map(drop));
            self.await_that("the operator is refused", cx, |cx| leads_alone(peer, cx));
            self.pass(2_000_000, cx);
            if peer == first && cx.rng.percent(50) {
                self.cluster.crash_peer(first, cx);
            }
        }
        cx.net.unblock_all();
        self.restart_with_consent(first, cx);
        if let Some(violation) = find_unhandled_split([0, 1], cx) {
            cx.fail(violation);
        }
        cx.counts.add_fault("split by the operator");
    }
}

pub(super) fn cut_link([one, other]: [Vec<u64>; 2], cx: &mut Context) {
    cx.note(|| "fault: the link between the two halves".to_owned());
    for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
        let networks = 0..cx.net.paths.networks;
        cx.net.paths.cuts.extend(networks.flat_map(|on| [(a, b, on), (b, a, on)]));
    }
}
