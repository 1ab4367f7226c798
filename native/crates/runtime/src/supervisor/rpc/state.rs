//! `state.get`, which returns this peer's copy of the cluster state. After a start, a request waits
//! briefly for the copy to become current. If no leader answers, it gets the possibly stale copy.

use std::rc::Rc;

use shoal_control::{ControlError, Responder, params, reply};
use shoal_meta::state::ClusterState;
use shoal_meta::state::limits::LEVEL_NEWEST;

use crate::os::clock;
use crate::supervisor::Context;
use crate::supervisor::errors::no_cluster;
use crate::supervisor::membership::StartupSync;

/// How long a request waits for the current state. This is enough for an election.
const WAIT_MS: u64 = 4_000;

/// The requests that wait for the startup sync.
pub struct StateQueries {
    context: Rc<Context>,
    /// Each request with its arrival time.
    waiting: Vec<(u64, params::GetStateParams, Responder<reply::StateReply>)>,
}

impl StateQueries {
    pub fn new(context: Rc<Context>) -> Self {
        Self { context, waiting: Vec::new() }
    }

    /// Handles `state.get`.
    pub fn get(
        &mut self,
        query: params::GetStateParams,
        responder: Responder<reply::StateReply>,
        startup: &mut StartupSync,
    ) {
        if self.context.peer_id().is_none() || self.context.is_excluded() || startup.poll() {
            return responder.answer(read_state(&self.context, &query));
        }
        self.waiting.push((clock::now_ms(), query, responder));
    }

    /// Answers the requests that have waited long enough.
    pub fn tick(&mut self, startup: &mut StartupSync) {
        if !startup.poll() {
            self.answer_until(clock::now_ms().saturating_sub(WAIT_MS));
        }
    }

    /// Answers all waiting requests.
    pub fn answer_all(&mut self) {
        self.answer_until(u64::MAX);
    }

    fn answer_until(&mut self, arrived_ms: u64) {
        let unreachable = |_| ControlError::unavailable("no voter of the cluster can be reached");
        for (_, query, responder) in self.waiting.extract_if(.., |(at, ..)| *at <= arrived_ms) {
            responder.answer(read_state(&self.context, &query).map_err(unreachable));
        }
    }
}

/// The control process polls every few seconds, and a large state is expensive for both sides. A
/// caller that already has the current tag therefore only gets `unchanged`.
///
/// The state is cloned under the lock and serialized outside of it. Leases and consensus wait for
/// that lock, and serializing takes many times longer than cloning.
fn read_state(
    context: &Context,
    query: &params::GetStateParams,
) -> Result<reply::StateReply, ControlError> {
    let shared = context.meta.shared();
    let leader = shared.leader();
    let (is_leader, reachable) = (shared.is_leader(), shared.is_reachable());
    let (log_fault, rival) = (shared.log_fault(), shared.rival());
    let (is_removed, duplicate) = (context.is_removed(), shared.duplicate());
    let lost_log = shared.lost_log();
    let snapshot = |state: &ClusterState| {
        let (cluster, incarnation) = (state.cluster_id(), state.incarnation());
        let index = state.index();
        let tag = format!(
            "{cluster}.{incarnation}.{index}.{leader:?}.{is_leader}.{reachable}.{log_fault:?}.\
             {lost_log}.{rival:?}.{is_removed}.{duplicate:?}"
        );
        let has_changed = query.known.as_ref() != Some(&tag);
        (tag, has_changed.then(|| state.clone()))
    };
    let read = shared.read(snapshot).or_else(|| shared.read_final_state(snapshot));
    let (tag, changed) = read.ok_or_else(no_cluster)?;
    let Some(state) = changed else {
        return Ok(reply::StateReply::Unchanged(reply::UnchangedState { tag, unchanged: true }));
    };
    let rival =
        rival.map(|rival| reply::RivalPeer { peer: rival.peer, yields: rival.has_stepped_down });
    Ok(reply::StateReply::Changed(Box::new(reply::LocalState {
        tag,
        leader,
        is_leader,
        reachable,
        log_fault,
        lost_log,
        rival,
        removed: is_removed,
        duplicate: duplicate.map(|both| reply::DuplicatePeer {
            running: both.running.to_string(),
            refused: both.refused.to_string(),
        }),
        level_newest: LEVEL_NEWEST,
        state: state.view(),
    })))
}
