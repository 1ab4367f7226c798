//! The trials of the addition `moving-heads` (`docs/internals/shared-volumes.md`, rules B13 to B15). They
//! count the heads of the volume, and bound the time that each write takes.

use super::{Stage, Trials};
use crate::cluster::MOVE_TIMING;
use crate::context::Context;
use crate::faults::cuts_between;

/// The longest time that a write may take while the head moves.
const STALL_US_MAX: u64 = 400_000;
/// The longest time that a write may take while its connection moves to a relay.
const DETOUR_US_MAX: u64 = 3_000_000;
/// A time in which a peer gets the head, unless that has moved recently.
const LEAD_US: u64 = 4 * MOVE_TIMING.period_us;
/// How often two peers take turns in writing, and how often the head may follow them.
const TURNS: usize = 8;
const MOVES_MAX: u32 = 2;

impl Trials<'_> {
    pub(super) fn try_moves(&mut self, cx: &mut Context) {
        let Some(stage) = self.await_stage(cx) else { return };
        // The paths are probed, and the peers have their first leases.
        self.sim.pass(3_000_000, cx);
        if cx.plan.paths.is_some() {
            self.try_broken_link(&stage, cx);
        }
        let trials = [Self::try_main_writer, Self::try_silent_forwarder, Self::try_turns];
        let trial = trials[cx.rng.below(3) as usize];
        for trial in [Self::try_main_writer, trial] {
            // The forwarders forget the earlier moves.
            self.sim.pass(MOVE_TIMING.memory_us * 11 / 10, cx);
            if let Some(stage) = self.await_stage(cx) {
                trial(self, &stage, cx);
            }
        }
    }

    /// The head moves to the only writer, in one step.
    fn try_main_writer(&mut self, stage: &Stage, cx: &mut Context) {
        cx.counts.add_fault("trial of a main writer");
        let writer = stage.others[0];
        let moves = self.write_for(stage, writer, 2 * LEAD_US, STALL_US_MAX, cx);
        if moves != 1 || cx.endpoints.get(&writer).is_none_or(|one| one.head.is_none()) {
            cx.fail(format!("{moves} moves, instead of one to the writer {writer} of {stage:?}"));
        }
    }

    /// The head stays while an idle forwarder does not answer, because the next head would wait for that.
    fn try_silent_forwarder(&mut self, stage: &Stage, cx: &mut Context) {
        cx.counts.add_fault("trial of a silent forwarder");
        let silent = stage.others[1];
        let until_us = cx.now_us + 2 * LEAD_US;
        self.sim.cluster.links.stall_answers_to(silent, until_us, cx);
        cx.endpoints.get_mut(&silent).expect("it is on the stage").stalled_until_us = until_us;
        self.write_for(stage, stage.others[0], 2 * LEAD_US, STALL_US_MAX, cx);
    }

    /// The head soon stops following two peers that write in turns.
    fn try_turns(&mut self, stage: &Stage, cx: &mut Context) {
        cx.counts.add_fault("trial of writers in turns");
        let writers = stage.others[..2].iter().cycle().take(TURNS);
        let moves: u32 =
            writers.map(|writer| self.write_for(stage, *writer, LEAD_US, STALL_US_MAX, cx)).sum();
        if moves > MOVES_MAX {
            cx.fail(format!("the head of {stage:?} has moved {moves} times in {TURNS} turns"));
        }
    }

    /// A forwarder continues through a relay when its link to the head's peer fails. It writes too rarely
    /// for a move.
    fn try_broken_link(&mut self, stage: &Stage, cx: &mut Context) {
        cx.counts.add_fault("trial of a forwarder without its link");
        let [forwarder, head] = [stage.others[0], stage.head].map(|id| cx.endpoints[&id].peer);
        let cuts = cuts_between(&[forwarder], &[head], cx);
        cx.net.paths.cuts.extend(cuts);
        for _ in 0..10 {
            self.write_for(stage, stage.others[0], 1, DETOUR_US_MAX, cx);
            self.sim.pass(500_000, cx);
        }
        cx.net.unblock_all();
    }

    /// Writes through one endpoint for a while, and fails the run if a write takes longer than `limit_us`.
    /// Returns the number of heads that the volume has got meanwhile.
    fn write_for(
        &mut self,
        stage: &Stage,
        endpoint: u64,
        duration_us: u64,
        limit_us: u64,
        cx: &mut Context,
    ) -> u32 {
        let head_epoch = |cx: &Context| cx.committed.volumes[&stage.volume].head_epoch.0;
        let before = head_epoch(cx);
        let until_us = cx.now_us + duration_us;
        while cx.is_running() && cx.now_us < until_us {
            if !self.access_at(endpoint, true, limit_us, cx) {
                cx.fail(format!("a write of {endpoint} in {stage:?} takes over {limit_us} us"));
            }
            self.sim.pass(10_000, cx);
        }
        head_epoch(cx) - before
    }
}
