//! The trials of shared volumes. Random faults rarely meet the few milliseconds in which their rules
//! matter, so a trial pauses the clients of a healthy cluster, and issues each request and each fault
//! itself. This module sets that stage. Its submodules have the trials of a moving head and of direct reads.

mod moves;
mod reads;

use shoal_types::VolumeId;

use super::{HEAL_US, Simulation};
use crate::context::Context;

/// The highest latency of a message and of a disk during a trial.
const DELAY_US_MAX: u64 = 2_000;
/// The interval at which a trial checks whether the cluster is ready for it.
const CHECK_US: u64 = 100_000;

/// A healthy shared volume, and the endpoints that a trial uses.
#[derive(Clone, Debug)]
struct Stage {
    volume: VolumeId,
    /// The endpoint that runs the head.
    head: u64,
    /// The endpoints of the other trusted peers, in a random order. There are at least two.
    others: Vec<u64>,
}

impl Simulation {
    /// Runs the trials of the plan, if it has any, and returns their duration.
    pub fn run_shared_trials(&mut self, cx: &mut Context) -> u64 {
        if !cx.plan.shared.is_some_and(|shared| shared.has_trials) {
            return 0;
        }
        let began_us = cx.now_us;
        let (delay_us_max, commit_us_max) = (cx.plan.delay_us_max, cx.plan.commit_us_max);
        cx.plan.delay_us_max = delay_us_max.min(DELAY_US_MAX);
        cx.plan.commit_us_max = commit_us_max.min(DELAY_US_MAX);
        cx.peers.bound_clock_drift(cx.now_us);
        cx.core = Some((0..cx.admitted_peers).collect());
        cx.is_in_trial = true;
        self.cluster.clients.is_paused = true;
        if cx.plan.moves_heads() && cx.plan.restricted.is_none() {
            // After an overtaken message, a peer may learn of a commit only with the next heartbeat.
            cx.net.keep_order(true);
            Trials { sim: self }.try_moves(cx);
            cx.net.keep_order(false);
        }
        if cx.plan.reads_directly() {
            Trials { sim: self }.try_direct_reads(cx);
        }
        self.cluster.clients.is_paused = false;
        self.cluster.clients.repeat_final_reads();
        cx.net.unblock_all();
        cx.core = None;
        cx.is_in_trial = false;
        cx.plan.delay_us_max = delay_us_max;
        cx.plan.commit_us_max = commit_us_max;
        cx.now_us - began_us
    }
}

/// Issues the requests and the faults of the trials.
struct Trials<'a> {
    sim: &'a mut Simulation,
}

impl Trials<'_> {
    /// Waits until some volume is ready for a trial. Returns `None` if the run has failed.
    fn await_stage(&mut self, cx: &mut Context) -> Option<Stage> {
        let deadline_us = cx.now_us + HEAL_US;
        while cx.is_running() {
            self.sim.pass(CHECK_US, cx);
            let stage = cx.committed.volumes.keys().find_map(|volume| stage_of(*volume, cx));
            if let Some(mut stage) = stage
                && self.sim.cluster.clients.is_idle()
            {
                let first = cx.rng.below(stage.others.len() as u64);
                stage.others.rotate_left(first as usize);
                return Some(stage);
            }
            if cx.now_us > deadline_us {
                let reason = self.sim.describe_divergence(cx);
                cx.fail(format!("no shared volume becomes ready for a trial: {reason}"));
            }
        }
        None
    }

    /// Issues a read or a write of the volume's first block, and returns its ID. Returns `None` if the
    /// endpoint is gone or paused.
    fn issue(&mut self, endpoint: u64, is_write: bool, cx: &mut Context) -> Option<u64> {
        let volume = cx.endpoints.get(&endpoint).filter(|one| cx.is_awake(one.peer))?.volume;
        let histories = &mut self.sim.cluster.checks.histories;
        let request = self.sim.cluster.clients.request_at(
            endpoint,
            (volume, 0..1),
            is_write,
            histories,
            cx,
        )?;
        let op_id = request.op_id;
        self.sim.cluster.submit(Some(request), cx);
        Some(op_id)
    }

    /// Issues a request, and waits for its end for at most `limit_us`. Returns whether it has ended.
    fn access_at(
        &mut self,
        endpoint: u64,
        is_write: bool,
        limit_us: u64,
        cx: &mut Context,
    ) -> bool {
        let Some(op_id) = self.issue(endpoint, is_write, cx) else { return false };
        let deadline_us = cx.now_us + limit_us;
        while cx.is_running()
            && cx.now_us < deadline_us
            && self.sim.cluster.clients.is_in_flight(op_id)
        {
            self.sim.step(cx);
        }
        !self.sim.cluster.clients.is_in_flight(op_id)
    }
}

/// Returns the stage if all replicas are in sync, and all planned attachments use one active head.
fn stage_of(volume: VolumeId, cx: &Context) -> Option<Stage> {
    let head_epoch = cx.committed.volumes[&volume].head_epoch;
    let is_trusted = |peer| !cx.plan.is_restricted(peer);
    let mut others = cx.endpoints_where(|one| one.volume == volume && is_trusted(one.peer));
    let runs_head = |id: &u64| {
        let head = cx.endpoints[id].head.and_then(|head| cx.heads.get(&head));
        head.is_some_and(|head| head.active && head.head_epoch == head_epoch)
    };
    let head = others.remove(others.iter().position(runs_head)?);
    others.retain(|id| !cx.endpoints[id].is_proxy);
    let is_joined = |id: &u64| {
        let status = cx.endpoints[id].machine.status();
        status.is_joined && status.head_epoch == head_epoch
    };
    let is_whole = cx.committed.records.values().all(|pg| pg.in_sync.len() == pg.members.len());
    let attachments =
        cx.newest(|state| Some(state.volumes().get(&volume)?.attachments.len()))??;
    let planned = cx.plan.shared?.attachments.min(cx.admitted_peers as usize);
    let is_complete = attachments >= planned && others.len() >= 2;
    (is_whole && is_complete && others.iter().all(is_joined)).then_some(Stage {
        volume,
        head,
        others,
    })
}
