//! One run. [`Simulation`] owns the cluster and everything that acts on it from outside: the oracle
//! or the control plane, the operators and the faults. It passes each event to one of them, and
//! takes the run through its phases.

mod audits;
mod bootstrap;
mod calm;
mod convergence;
mod disk_moves;
mod double_faults;
mod fault_table;
mod idle_stops;
mod inspection;
mod liveness;
mod outage_trials;
mod pair_trials;
mod path_trials;
mod restores;
mod shared_trials;
mod site_trials;
mod way_out;

use shoal_meta::service::STORES_OPEN_LEASES;
use shoal_types::VolumeId;

use crate::checks::{check_bounds, restores_erased_chunk};
use crate::cluster::SimCluster;
use crate::context::{Context, Event, ServiceEvent};
use crate::control_plane::ControlPlane;
use crate::faults::{
    Clones, LogLosses, check_stall, cut_off, inject_path_fault, repair_paths, swap_back,
};
use crate::operator::{
    Admissions, FillOperator, Operator, Recovery, SnapshotOperator, ThickOperator,
    advance_deletion, end_drains, keep_attached, keep_shared, observe_volume, operate_keys,
    pursue_forced_takeover, repeat_lost_splits,
};
use crate::oracle::{Oracle, OraclePeers, create_volume, renew, send_all_views};
use crate::{Exemption, Features, OPS_COUNTED};
use convergence::{Convergence, is_quiescent, scrub};
use double_faults::DoubleFault;
use liveness::Liveness;
use restores::has_restore_trials;
use way_out::{WayOut, discard_disk, set_extra_space};

/// Time within which the healed cluster must converge and answer all requests.
const HEAL_US: u64 = 60_000_000;
/// Time of faults before each calm period.
const CALM_EVERY_US: u64 = 20_000_000;
/// Length of one idle period after convergence, in which the cluster cleans up.
const IDLE_US: u64 = 3_000_000;
/// Maximum number of idle periods.
const IDLE_PERIODS_MAX: u32 = 20;

pub struct Simulation {
    cluster: SimCluster,
    oracle: Oracle,
    oracle_peers: OraclePeers,
    control: ControlPlane,
    operator: Operator,
    snapshot_operator: SnapshotOperator,
    thick: ThickOperator,
    fills: FillOperator,
    admissions: Admissions,
    recovery: Recovery,
    log_losses: LogLosses,
    clones: Clones,
    convergence: Convergence,
    way_out: WayOut,
}

impl Simulation {
    pub fn new(seed: u64, cx: &Context) -> Self {
        let plan = &cx.plan;
        Self {
            oracle: Oracle::new(plan.lease_ms),
            oracle_peers: OraclePeers::new(plan.peers),
            control: ControlPlane::default(),
            operator: Operator::default(),
            snapshot_operator: SnapshotOperator::default(),
            thick: ThickOperator::default(),
            fills: FillOperator::default(),
            admissions: Admissions::new(plan.founders()),
            recovery: Recovery::new(),
            log_losses: LogLosses::default(),
            clones: Clones::new(seed),
            convergence: Convergence::default(),
            way_out: WayOut::default(),
            cluster: SimCluster::new(cx),
        }
    }

    fn start(&mut self, cx: &mut Context) {
        (0..cx.admitted_peers).for_each(|peer| self.cluster.monitors.start(peer, cx));
        if cx.has_services() {
            cx.counts.service_runs = 1;
            self.bootstrap(cx);
        } else {
            for peer in 0..cx.plan.peers {
                self.oracle_peers.start(peer, &mut self.cluster, cx);
                cx.schedule(0, Event::Renew { peer });
            }
            (1..=cx.plan.volumes).for_each(|volume| cx.start_clients(VolumeId(volume)));
        }
        cx.schedule(1_000, Event::Reconcile);
        let first = cx.rng.below(cx.plan.fault_every_us * 2);
        cx.schedule(first, Event::Fault);
        if let Some(paths) = cx.plan.paths {
            cx.schedule(paths.fault_every_us, Event::PathFault);
        }
    }

    /// Creates the cluster, injects faults, heals it, waits for convergence and runs the final checks.
    pub fn run(&mut self, features: Features, cx: &mut Context) {
        let checks_liveness = features.liveness && cx.has_services();
        let double_fault = if features.double_faults { DoubleFault::of(&cx.plan) } else { None };
        let has_sequel = checks_liveness || double_fault.is_some();
        self.start(cx);
        if features.lanes {
            cx.schedule(0, Event::ChangeLanes);
        }
        self.run_faults(features.calm, cx);
        if cx.is_running() {
            self.heal(cx);
            self.converge_and_check(!cx.plan.has_full_lifecycle && !has_sequel, cx);
        }
        // A restart repairs differences between replicas, so the checks both precede and follow these.
        if cx.plan.has_full_lifecycle && cx.is_running() {
            self.stop_idle_peers(cx);
            self.converge(cx);
            self.move_a_disk(cx);
            self.cluster.clients.repeat_final_reads();
            self.converge_and_check(!has_sequel, cx);
        }
        if let Some(fault) = double_fault
            && cx.is_running()
        {
            let exemptions = cx.verdict.exemptions();
            self.try_double_fault(fault, cx);
            self.cluster.clients.repeat_final_reads();
            self.converge_and_check(!checks_liveness, cx);
            cx.verdict.reset_exemptions(exemptions);
        }
        if checks_liveness && cx.is_running() {
            set_extra_space(false, cx);
            Liveness::default().check(self, cx);
        }
        cx.counts.reserved_writes = self.cluster.checks.reservations.checked_writes;
        cx.counts.repaired_chunks = self.cluster.checks.audits.repaired_chunks;
        if cx.is_running() && has_restore_trials(features, cx) {
            self.try_restores(cx);
        } else if cx.plan.has_tie_breaker && cx.plan.sites.is_none() && cx.is_running() {
            if cx.rng.percent(25) {
                self.try_rotation(cx);
            }
            self.try_split(cx);
        }
    }

    /// Processes the events of the next `duration_us` microseconds.
    fn pass(&mut self, duration_us: u64, cx: &mut Context) {
        let until_us = cx.now_us + duration_us;
        while cx.failure().is_none() && cx.now_us < until_us {
            self.step(cx);
        }
    }

    fn run_faults(&mut self, has_calm_periods: bool, cx: &mut Context) {
        let trial_us = self.run_shared_trials(cx) + self.run_path_trial(cx);
        let mut until_us = cx.plan.faults_until_us + trial_us;
        let mut calm_at_us = if has_calm_periods { CALM_EVERY_US + trial_us } else { u64::MAX };
        // A run in which few requests get through is extended, up to three times its length.
        let max_us = until_us * 3;
        while cx.is_running()
            && (cx.now_us < until_us || (cx.counts.ops < OPS_COUNTED && cx.now_us < max_us))
        {
            if cx.now_us >= calm_at_us {
                let before_us = cx.now_us;
                let wait_us = if self.try_calm_period(cx) { CALM_EVERY_US } else { 500_000 };
                calm_at_us = cx.now_us + wait_us;
                until_us += cx.now_us - before_us;
            }
            self.step(cx);
        }
        if has_calm_periods && cx.counts.calm_periods == 0 {
            cx.exempt(Exemption::NoCalmPeriod);
        }
    }

    /// Waits until the healed cluster has converged. The operator intervenes where it has to.
    fn converge(&mut self, cx: &mut Context) {
        let mut deadline_us = cx.now_us + HEAL_US;
        let mut inventory_us = 0;
        // A store that has failed again and again stays out for up to an hour. It may meet its last
        // error just after the faults have ended.
        let last_error_us = cx.now_us + 2_000_000;
        let mut backoff_us = 0;
        while cx.is_running()
            && !self.convergence.poll_converged(&self.control, &mut self.cluster, cx)
        {
            if cx.has_services() && cx.now_us <= last_error_us {
                backoff_us = backoff_us.max(self.cluster.stores.backoff_us(cx));
            }
            if self.way_out.advance(&mut self.operator, &mut self.cluster, cx) {
                deadline_us = cx.now_us + HEAL_US;
            }
            // A recovered cluster first waits for the disks that stay closed (rule 32). The leader
            // measures that wait on its own clock, which may be slow.
            if !self.cluster.checks.guarantees.is_inventory_closed() {
                let wait_us = STORES_OPEN_LEASES * cx.plan.lease_ms * 1_000;
                inventory_us = cx.peers.longest_wait_us(wait_us);
            }
            if cx.now_us > deadline_us + inventory_us + backoff_us {
                let reason = self.describe_divergence(cx);
                return cx.fail(format!("no convergence after the faults ended: {reason}"));
            }
            self.step(cx);
        }
    }

    fn converge_and_check(&mut self, is_last_phase: bool, cx: &mut Context) {
        self.converge(cx);
        // Requests and merges have finished on full disks. With more space, everything must.
        if cx.may_lack_space {
            set_extra_space(true, cx);
            self.cluster.clients.repeat_final_reads();
            self.converge(cx);
        }
        // With metadata services, each peer sends views to its own disks in order.
        if cx.is_running() && !cx.has_services() {
            send_all_views(&mut self.cluster, cx);
        }
        self.idle(cx);
        // An erased shard that is not restored would spoil the phases that follow.
        let may_erase = restores_erased_chunk(&cx.plan) || is_last_phase;
        if cx.plan.audits && cx.plan.snapshots.is_none() && may_erase && cx.is_running() {
            audits::erase_and_audit_chunk(&mut self.cluster.checks, cx);
            self.idle(cx);
        }
        if cx.is_running() {
            self.check_end(cx);
        }
    }

    /// Lets the cluster idle until a scrub is clean and no repair or resync is running.
    ///
    /// One period may not be enough. A lost write only becomes visible after its fold has finished.
    /// A disk can also be evicted again, because decisions from before the healing arrive late, or
    /// because a badly drifting clock lets a lease expire.
    fn idle(&mut self, cx: &mut Context) {
        cx.idling = true;
        for _ in 0..IDLE_PERIODS_MAX {
            let until = cx.now_us + IDLE_US;
            while cx.is_running() && cx.now_us < until {
                self.step(cx);
            }
            if !cx.is_running()
                || (scrub(&mut self.cluster, cx)
                    && is_quiescent(&self.cluster.checks.snapshots, &self.control, cx))
            {
                return;
            }
        }
    }

    fn step(&mut self, cx: &mut Context) {
        match cx.next_event() {
            Event::ToCluster { peer, message } => {
                self.oracle.receive(peer, message, &mut self.cluster.checks.atlas, cx)
            }
            Event::ToPeer { peer, boot_id, message } => {
                self.oracle_peers.receive(peer, boot_id, message, &mut self.cluster, cx)
            }
            Event::Renew { peer } => renew(peer, &mut self.cluster, cx),
            Event::Reconcile => self.reconcile(cx),
            Event::Fault => self.inject_fault(cx),
            Event::Restart { peer } => self.restart(peer, cx),
            Event::StallCheck { disk, boot_id } => {
                check_stall(disk, boot_id, &mut self.cluster, cx)
            }
            Event::SwapBack { a, b } => swap_back(a, b, &mut self.cluster, cx),
            Event::Heal { from, to } => cx.net.unblock(from, to),
            Event::CutOff { peer, for_us } => {
                cut_off(peer, for_us, &mut self.cluster.connections, cx)
            }
            Event::PathFault => inject_path_fault(cx),
            Event::RepairPaths { cuts } => repair_paths(&cuts, cx),
            Event::CloneTick => self.clones.tick(&self.cluster.meta, cx),
            Event::Create if self.cluster.clients.is_stopped() => {}
            Event::Create if cx.has_services() => {
                self.operator.propose_volume(&mut self.cluster, cx)
            }
            Event::Create => create_volume(cx),
            Event::Service { peer, boot_id, event } => {
                self.on_service_event(peer, boot_id, event, cx)
            }
            Event::DiscardDisk { disk } => discard_disk(disk, &mut self.cluster, cx),
            event => self.cluster.handle(event, cx),
        }
        self.cluster.checks.note_shortened_logs();
        if !cx.has_services() {
            self.cluster.observer.observe_oracle(&mut self.cluster.checks, cx);
        }
    }

    /// Ends fault injection, restores the network, and restarts crashed peers and failed stores.
    fn heal(&mut self, cx: &mut Context) {
        cx.note(|| "healing".to_owned());
        cx.healing = true;
        self.end_faults_of(&(0..cx.plan.peers).collect::<Vec<_>>(), cx);
    }

    /// Restores the network and the control plane, and restarts these peers and their failed stores.
    fn end_faults_of(&mut self, peers: &[u64], cx: &mut Context) {
        cx.net.unblock_all();
        cx.net.meta_outage_until_us = 0;
        self.control.suspend_until(0);
        for peer in peers.iter().copied() {
            // Pauses are left to expire, so that the events deferred by them keep their order.
            self.restart(peer, cx);
            for id in cx.plan.disks_of(peer) {
                self.cluster.ports.end_stall(id, cx);
                cx.disk(id).broken_until_us = 0;
                if cx.disk(id).failed && !cx.plan.reopens_stores {
                    let boot_id = cx.peers[peer].boot_id;
                    self.cluster.bounce_peer(peer, boot_id, cx);
                }
            }
        }
    }

    fn run_operator(&mut self, cx: &mut Context) {
        if cx.core.is_some() {
            return self.operate_in_calm(cx);
        }
        pursue_forced_takeover(&mut self.cluster, cx);
        if cx.healing {
            end_drains(cx).into_iter().for_each(|end| self.cluster.propose_anywhere(end, cx));
        }
        self.recovery.advance(&mut self.operator, &mut self.cluster, cx);
        self.admissions.admit_next_peer(&mut self.cluster, cx);
        self.snapshot_operator.operate(&mut self.operator, &mut self.cluster, cx);
        operate_keys(&mut self.cluster, cx);
        self.thick.operate_thick_volumes(&mut self.cluster, cx);
        self.operator.operate_options(&mut self.cluster, cx);
        for volume in cx.committed.volumes.keys().copied().collect::<Vec<_>>() {
            let Some(status) = observe_volume(volume, cx) else { continue };
            if self.operator.is_deleting(volume) {
                advance_deletion(volume, &status, &mut self.cluster, cx);
            } else if status.attachment.is_none() && self.fills.keeps_unused(volume, cx) {
                continue;
            } else if !self.snapshot_operator.advance_offline_action(
                volume,
                &status,
                &mut self.operator,
                &mut self.cluster,
                cx,
            ) {
                keep_attached(volume, &status, &mut self.cluster, cx);
                keep_shared(volume, &mut self.cluster, cx);
            }
        }
    }

    fn on_service_event(&mut self, peer: u64, boot_id: u64, event: ServiceEvent, cx: &mut Context) {
        if !cx.peers[peer].alive || cx.peers[peer].boot_id != boot_id {
            return;
        }
        if let Some(wait) = cx.remaining_pause_us(peer) {
            return cx.defer(wait, Event::Service { peer, boot_id, event });
        }
        match event {
            ServiceEvent::LoseLog { voter } => {
                self.log_losses.lose_log_and_leader(peer, voter, &mut self.cluster, cx)
            }
            ServiceEvent::Recover => self.recovery.recover(peer, &mut self.cluster, cx),
            event => self.cluster.on_service_event(peer, event, cx),
        }
    }

    fn restart(&mut self, peer: u64, cx: &mut Context) {
        if self.cluster.restart_peer(peer, cx) && !cx.has_services() {
            self.oracle_peers.start(peer, &mut self.cluster, cx);
        }
    }

    /// Runs one periodic reconciliation pass and checks the resource bounds.
    fn reconcile(&mut self, cx: &mut Context) {
        if self.cluster.is_split {
            return;
        }
        cx.schedule(cx.plan.reconcile_interval_us, Event::Reconcile);
        self.cluster.report_damage(cx);
        self.cluster.checks.atlas.note_unreadable_blocks(cx);
        if cx.has_services() {
            repeat_lost_splits(&mut self.cluster, cx);
            self.control.reconcile(&self.admissions, &mut self.cluster, cx);
            self.fills.operate(&mut self.operator, &mut self.cluster, cx);
            self.run_operator(cx);
        } else {
            self.oracle.reconcile(&mut self.cluster.checks.atlas, cx);
        }
        self.cluster.ports.check_unanswered(cx);
        check_bounds(cx);
    }
}
