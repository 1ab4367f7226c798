//! Applies the commands that suspend and resume expiry, and those that step the cluster time
//! (`docs/internals/time.md`, rules T3 to T5).

use crate::state::limits::TIME_MS_MAX;
use crate::state::{
    Applied, ClockRecord, ClusterState, Fault, Kind, MirrorRole, Outcome, Recycled, Rejection,
    Severity, Snapshot, StepKind, Touched,
};

/// One step of the cluster time.
#[derive(Clone, Copy)]
struct Step {
    kind: StepKind,
    by_ms: i64,
    /// The expiry time before the step.
    confirmed_ms: u64,
}

impl Step {
    fn shift(self, time_ms: &mut u64) {
        *time_ms = time_ms.saturating_add_signed(self.by_ms);
    }

    /// Returns whether the cluster time was wrong when it showed `time_ms`.
    fn was_wrong_at(self, time_ms: u64) -> bool {
        match self.kind {
            StepKind::Outage => false,
            StepKind::Accept => time_ms > self.confirmed_ms,
            StepKind::Correct => true,
        }
    }

    /// Moves the time of something that has happened, if the cluster time was wrong then.
    fn shift_past(self, time_ms: &mut u64) {
        if self.was_wrong_at(*time_ms) {
            self.shift(time_ms);
        }
    }

    /// Returns whether a deadline that protects data, and was set at `set_ms`, moves with the step.
    fn moves_deadline(self, set_ms: u64, deadline_ms: u64) -> bool {
        let is_postponed = self.kind == StepKind::Outage && deadline_ms > self.confirmed_ms;
        is_postponed || self.was_wrong_at(set_ms)
    }

    fn changes_snapshot(self, snapshot: &Snapshot) -> bool {
        let mut deadlines = snapshot.expires_ms.into_iter().chain(snapshot.locked_until_ms);
        self.was_wrong_at(snapshot.created_ms)
            || deadlines.any(|deadline_ms| self.moves_deadline(snapshot.created_ms, deadline_ms))
    }

    fn shift_snapshot(self, snapshot: &mut Snapshot) {
        let set_ms = snapshot.created_ms;
        for deadline_ms in snapshot.expires_ms.iter_mut().chain(&mut snapshot.locked_until_ms) {
            if self.moves_deadline(set_ms, *deadline_ms) {
                self.shift(deadline_ms);
            }
        }
        if self.was_wrong_at(set_ms) {
            self.shift(&mut snapshot.created_ms);
        }
    }
}

impl ClusterState {
    /// Returns the number of steps of the cluster time, and whether expiry is suspended.
    pub fn clock(&self) -> ClockRecord {
        self.clock
    }

    /// Returns the time against which every deadline that protects data must be compared, in ms
    /// since the Unix epoch. It is the cluster time, except that it stops while expiry is suspended.
    pub fn expiry_time_ms(&self) -> u64 {
        self.clock.suspended_ms.unwrap_or(self.time_ms)
    }

    pub(in crate::state) fn confirm_time(&mut self) -> Outcome {
        if self.clock.suspended_ms.take().is_some() {
            let message = "the clocks agree with the cluster time again; expiry has resumed".into();
            self.push_event(Severity::Info, "expiry_resumed", message, "cluster".into());
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn suspend_expiry(&mut self, confirmed_ms: u64) -> Outcome {
        if self.clock.suspended_ms.is_none() {
            self.clock.suspended_ms = Some(confirmed_ms.min(self.time_ms));
            let message =
                "no majority of the clocks agrees with the cluster time; expiry is suspended";
            self.push_event(Severity::Warn, "expiry_suspended", message.into(), "cluster".into());
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn step_time(
        &mut self,
        kind: StepKind,
        by_ms: i64,
        expected: u64,
    ) -> Outcome {
        if expected != self.clock.steps {
            let current = self.clock.steps;
            return Err(Rejection::Stale { what: Kind::Cluster, expected, current });
        }
        let is_allowed = by_ms > 0 || kind == StepKind::Correct;
        let to_ms = self.time_ms.checked_add_signed(by_ms);
        let Some(to_ms) = to_ms.filter(|to_ms| is_allowed && *to_ms <= TIME_MS_MAX) else {
            return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Step });
        };
        let step = Step { kind, by_ms, confirmed_ms: self.expiry_time_ms() };
        self.shift_data_deadlines(step);
        self.shift_other_deadlines(step);
        // Level 1 leaves these times where they are, and its peers must reach the same state.
        if self.level >= 2 {
            self.shift_job_times(step);
            self.shift_waits(step);
        }
        self.time_ms = to_ms;
        self.clock = ClockRecord { steps: expected + 1, suspended_ms: None };
        let (severity, reason) = match kind {
            StepKind::Outage => (Severity::Info, "advanced after an outage"),
            StepKind::Accept => (Severity::Warn, "advanced by the operator"),
            StepKind::Correct => (Severity::Warn, "corrected by the operator"),
        };
        let message = format!("the cluster time was {reason}, by {} s", by_ms / 1_000);
        self.push_event(severity, "time_stepped", message, "cluster".into());
        Ok(Applied::Done)
    }

    fn shift_data_deadlines(&mut self, step: Step) {
        let changes = |snapshot: &Snapshot| step.changes_snapshot(snapshot);
        for volume in self.volumes.select_mut(|volume| volume.tree.snapshots.iter().any(changes)) {
            volume.tree.snapshots.iter_mut().for_each(|snapshot| step.shift_snapshot(snapshot));
        }
        let is_moved = |bin: &Recycled| step.moves_deadline(bin.deleted_ms, bin.expires_ms);
        let recycled = self.volumes.select_mut(|one| one.recycled.as_ref().is_some_and(is_moved));
        for bin in recycled.filter_map(|volume| volume.recycled.as_mut()) {
            step.shift(&mut bin.expires_ms);
            if step.was_wrong_at(bin.deleted_ms) {
                step.shift(&mut bin.deleted_ms);
            }
        }
        let names = self.held_names.iter_mut();
        for held in names.filter(|held| step.moves_deadline(held.since_ms, held.until_ms)) {
            step.shift(&mut held.until_ms);
            if step.was_wrong_at(held.since_ms) {
                step.shift(&mut held.since_ms);
            }
        }
        let groups = self.snapshot_groups.values_mut();
        for group in groups.filter(|group| step.was_wrong_at(group.begun_ms)) {
            step.shift(&mut group.begun_ms);
        }
    }

    /// An outage does not prolong credentials or maintenance, because their end destroys nothing.
    fn shift_other_deadlines(&mut self, step: Step) {
        let api_tokens = self.api.tokens.values_mut();
        for token in api_tokens.filter(|token| step.was_wrong_at(token.created_ms)) {
            step.shift(&mut token.created_ms);
            step.shift(&mut token.expires_ms);
        }
        self.api.limit_expiries_to_parents();
        if step.kind != StepKind::Correct {
            return;
        }
        self.tokens.values_mut().for_each(|token| step.shift(&mut token.expires_ms));
        self.maintenance.peers_down.values_mut().for_each(|since_ms| step.shift(since_ms));
        self.maintenance.disks_down.values_mut().for_each(|since_ms| step.shift(since_ms));
        for peer in self.peers.values_mut().filter(|peer| peer.maintenance_until_ms > 0) {
            step.shift(&mut peer.maintenance_until_ms);
            self.derived.touched.insert(Touched::Peer(peer.id));
        }
    }

    /// Moves the times from which mirrors, backups and verifications are due and late.
    fn shift_job_times(&mut self, step: Step) {
        for mirror in &mut self.sites.mirrors {
            step.shift_past(&mut mirror.created_ms);
            if mirror.requested_ms > 0 {
                step.shift_past(&mut mirror.requested_ms);
            }
            // The points of a secondary have the time of the other cluster.
            if mirror.state.role != MirrorRole::Secondary {
                let state = &mut mirror.state;
                let points = [&mut state.base, &mut state.current, &mut state.cutting];
                points.into_iter().flatten().for_each(|point| step.shift_past(&mut point.taken_ms));
            }
        }
        for job in &mut self.sites.backups {
            let runs = job.base.iter_mut().chain(&mut job.current);
            runs.for_each(|run| step.shift_past(&mut run.started_ms));
        }
        for job in &mut self.sites.verifications {
            step.shift_past(&mut job.created_ms);
            job.finished_ms.iter_mut().for_each(|time_ms| step.shift_past(time_ms));
        }
    }

    /// Moves the silences, backoffs and timeouts. Time that has really passed counts for all of them.
    fn shift_waits(&mut self, step: Step) {
        if step.kind != StepKind::Correct {
            return;
        }
        self.alerts.silences.iter_mut().for_each(|silence| step.shift(&mut silence.until_ms));
        self.services.iter_mut().for_each(|service| step.shift(&mut service.assigned_ms));
        let faults = &mut self.faults;
        faults.failed_commands.iter_mut().for_each(|failed| step.shift(&mut failed.last_ms));
        let lists =
            [&mut faults.peer_evictions, &mut faults.disk_evictions, &mut faults.failed_joins];
        for incident in lists.into_iter().flatten() {
            step.shift(&mut incident.began_ms);
            step.shift(&mut incident.last_ms);
        }
        for volume in self.volumes.select_mut(|volume| volume.plan.is_some()) {
            volume.plan.iter_mut().for_each(|plan| step.shift(&mut plan.until_ms));
        }
        // A peer is reported if it lacks the cluster key for some time after either of these.
        if self.keys.current.is_some() {
            step.shift(&mut self.keys.created_ms);
        }
        for peer in self.peers.values_mut() {
            step.shift(&mut peer.joined_ms);
            self.derived.touched.insert(Touched::Peer(peer.id));
        }
    }
}
