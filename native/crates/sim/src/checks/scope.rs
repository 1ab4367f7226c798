//! The oracle of partial reconciliation passes: a full pass must find nothing to do for a volume that a
//! partial one would have left out.

use shoal_meta::local::{Action, HeadSequencer, Scope};
use shoal_types::VolumeId;

/// Returns the violation if a full pass of `sequencer` has resulted in `actions` outside `scope`.
pub fn find_missed_volume(
    scope: &Scope,
    sequencer: &HeadSequencer,
    actions: &[(VolumeId, Action)],
) -> Option<String> {
    let is_missed = |(volume, action): &&(VolumeId, Action)| match action {
        _ if scope.contains(*volume) => false,
        // Every pass repeats these.
        Action::Export(_) | Action::Unexport(_) => false,
        // A shared volume's retries depend on the time, and every tick makes them.
        Action::TakeHead { .. } | Action::Propose(..) | Action::StartSharedHead { .. } => {
            !sequencer.entries().get(volume).is_some_and(|entry| entry.is_shared())
        }
        _ => true,
    };
    let (volume, action) = actions.iter().find(is_missed)?;
    Some(format!("volume {volume}: a pass of {scope:?} would have missed {action:?}"))
}
