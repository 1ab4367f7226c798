//! Applies a command to a copy of the cluster state, without consensus. The test double of the data
//! process (`test/helpers/pretend-data.ts`) calls it through the addon, so that the TypeScript unit tests
//! use the real state machine.

use serde::{Deserialize, Serialize};
use shoal_meta::hex::Hex;
use shoal_meta::state::{ChangeRecorder, ClusterState, Command, OutcomeView, Proposal, StateView};
use ts_rs::TS;

/// A command, and the state to apply it to.
#[derive(Deserialize, TS)]
pub struct DryRun {
    /// The state before the command.
    pub state: StateView,
    /// The command to apply.
    pub command: Command,
    /// The `changes` of the earlier commands, against which the guard of a batch is checked.
    #[serde(default)]
    #[ts(as = "Option<Vec<(u64, u32)>>", optional)]
    pub earlier: Vec<(u64, u32)>,
}

/// The result of a dry run.
#[derive(Serialize, TS)]
pub struct DryRunResult {
    /// The state after the command.
    pub state: StateView,
    /// Whether the command was applied or rejected.
    pub outcome: OutcomeView,
    /// The log index of the command, with the hash of each part of the state that it has changed.
    pub changes: Vec<(u64, u32)>,
}

/// Takes a [`DryRun`] and returns a [`DryRunResult`], both as JSON. The checks that only the leader
/// makes, such as those of leases, are not part of the state machine and do not run.
///
/// # Errors
/// If `json` is not a valid [`DryRun`].
///
/// # Panics
/// If the state is inconsistent, for example if a volume's policy does not exist.
pub fn dry_run(json: &str) -> Result<String, serde_json::Error> {
    let DryRun { state, command, earlier } = serde_json::from_str(json)?;
    let mut state = ClusterState::from_view(state);
    ChangeRecorder(&mut state).begin(earlier);
    let proposal = Proposal { id: Hex([0; 16]), time_ms: state.time_ms(), command };
    let outcome = state.apply(state.index() + 1, &proposal).into();
    let mut changes = ChangeRecorder(&mut state).list();
    changes.retain(|(index, _)| *index == state.index());
    serde_json::to_string(&DryRunResult { state: state.view(), outcome, changes })
}
