//! `state.get`, which returns this peer's copy of the cluster state. After a start, a request waits
//! briefly for the copy to become current. If no leader answers, it gets the possibly stale copy.

use std::collections::VecDeque;
use std::rc::Rc;

use shoal_control::reply::StateReply;
use shoal_control::{ControlError, Responder, params, reply};
use shoal_meta::state::{ClusterState, HistoryEntry, StateChanges, StateCursor, StateView};

use crate::os::clock;
use crate::supervisor::Context;
use crate::supervisor::errors::no_cluster;
use crate::supervisor::startup_sync::StartupSync;

/// How long a request waits for the current state. This is enough for an election.
const WAIT_MS: u64 = 4_000;
/// The number of replies on which a later delta can be based.
const SENT_STATES_MAX: usize = 16;
/// The size of one page of `history.list`. It bounds the time for which that request holds the lock
/// of the state.
const HISTORY_PAGE_BYTES: usize = 256 << 10;

/// The requests for the cluster state that wait until this peer has caught up after its start.
pub struct StateQueries {
    context: Rc<Context>,
    /// Each request with its arrival time.
    waiting: Vec<(u64, params::GetStateParams, Responder<StateReply>)>,
    sent: SentStates,
}

impl StateQueries {
    pub fn new(context: Rc<Context>) -> Self {
        Self { context, waiting: Vec::new(), sent: SentStates::default() }
    }

    /// Handles the request `state.get`, which returns the cluster state or its changes.
    pub fn get(
        &mut self,
        query: params::GetStateParams,
        responder: Responder<StateReply>,
        startup: &mut StartupSync,
    ) {
        if self.context.peer_id().is_none() || self.context.is_excluded() || startup.poll() {
            return responder.answer(self.sent.read(&self.context, &query));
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
            responder.answer(self.sent.read(&self.context, &query).map_err(unreachable));
        }
    }
}

/// Handles the request `history.list`, which returns a page of the history of API requests.
pub fn history(
    context: &Context,
    query: &params::ListHistoryParams,
) -> Result<Vec<HistoryEntry>, ControlError> {
    let page = |state: &ClusterState| state.requests().page(query.before, HISTORY_PAGE_BYTES);
    context.meta.read(page).ok_or_else(no_cluster)
}

/// The part of a reply that is copied under the lock of the state.
enum Copied {
    Nothing,
    Changes(StateChanges),
    Whole(StateView),
}

/// The tags of the most recent replies, each with the moment in the state's history that it names.
#[derive(Default)]
struct SentStates(VecDeque<(String, StateCursor)>);

impl SentStates {
    /// Builds the reply to `query`. A large state is expensive for both sides, so a caller that has
    /// a recent one gets only the changes, or `unchanged`.
    ///
    /// The reply is serialized outside the lock. Leases and consensus wait for that lock, and
    /// serializing takes many times longer than copying.
    fn read(
        &mut self,
        context: &Context,
        query: &params::GetStateParams,
    ) -> Result<StateReply, ControlError> {
        let shared = context.meta.shared();
        let mut status = local_status(context);
        let own_changes = query
            .at
            .and_then(|index| shared.read(|state| StateChanges::of_transaction(index, state))?);
        if let Some(changes) = own_changes {
            return Ok(StateReply::Delta(Box::new(reply::StateDelta { status, changes })));
        }
        let known = self.0.iter().find(|(tag, _)| Some(tag) == query.known.as_ref());
        let copy = |state: &ClusterState| {
            let tag = tag_of(state, &status);
            let copied = if query.known.as_ref() == Some(&tag) {
                Copied::Nothing
            } else {
                known
                    .and_then(|(_, cursor)| {
                        if query.is_short {
                            cursor.short_changes_in(state)
                        } else {
                            state.changes_since(cursor)
                        }
                    })
                    .map_or_else(|| Copied::Whole(state.view()), Copied::Changes)
            };
            (tag, state.cursor(), copied)
        };
        let read = shared.read(copy).or_else(|| shared.read_final_state(copy));
        let (tag, cursor, copied) = read.ok_or_else(no_cluster)?;
        self.0.retain(|(sent, _)| *sent != tag);
        self.0.push_front((tag.clone(), cursor));
        self.0.truncate(SENT_STATES_MAX);
        status.tag.clone_from(&tag);
        Ok(match copied {
            Copied::Nothing => {
                StateReply::Unchanged(reply::UnchangedState { tag, unchanged: true })
            }
            Copied::Changes(changes) => {
                StateReply::Delta(Box::new(reply::StateDelta { status, changes }))
            }
            Copied::Whole(state) => {
                StateReply::Whole(Box::new(reply::LocalState { status, state }))
            }
        })
    }
}

fn tag_of(state: &ClusterState, status: &reply::LocalStatus) -> String {
    let cluster = state.cluster_id();
    let incarnation = state.incarnation();
    let index = state.index();
    let reply::LocalStatus { leader, is_leader, reachable, log_fault, lost_log, .. } = status;
    let reply::LocalStatus { rival, removed, duplicate, other_only_voter, .. } = status;
    let rolled_back_leader = status.rolled_back_leader;
    format!(
        "{cluster}.{incarnation}.{index}.{leader:?}.{is_leader}.{reachable}.{log_fault:?}.\
         {lost_log}.{rival:?}.{removed}.{duplicate:?}.{other_only_voter:?}.{rolled_back_leader:?}"
    )
}

/// Returns this peer's own status for a reply to `state.get`. The caller fills in its tag, which is
/// left empty.
fn local_status(context: &Context) -> reply::LocalStatus {
    let shared = context.meta.shared();
    let rival = shared.rival();
    reply::LocalStatus {
        tag: String::new(),
        leader: shared.leader(),
        is_leader: shared.is_leader(),
        reachable: shared.is_reachable(),
        log_fault: shared.log_fault(),
        lost_log: shared.lost_log(),
        rival: rival.map(|one| reply::RivalPeer { peer: one.peer, yields: one.has_stepped_down }),
        other_only_voter: shared.other_only_voter(),
        rolled_back_leader: shared.rolled_back_leader(),
        removed: context.is_removed(),
        duplicate: shared.duplicate().map(|both| reply::DuplicatePeer {
            running: both.running.to_string(),
            refused: both.refused.to_string(),
        }),
        level_newest: shoal_meta::level::supported(),
    }
}
