//! Applies several commands as one (`docs/internals/cluster-state.md`). An accepted batch
//! has the effect of its commands in a row, and a rejected one has none.

use shoal_types::{PolicyId, VolumeId};

use crate::{
    Applied, BatchedCommands, ClusterState, Command, DocumentWrite, Fault, Kind, Outcome,
    ReadGuard, Rejection, TRANSACTION_LEVEL,
};

/// The placeholder ID by which a command in a batch refers to an object that the same batch has
/// created. No real object has it.
const CREATED: u64 = 0;

/// Whether a command may be part of a batch, and which of its fields can refer to an object that
/// the batch has created.
pub(crate) enum BatchRole<'a> {
    Forbidden,
    Plain,
    /// Like `Plain`, from the level of transactions on.
    InTransaction,
    OfVolume(&'a mut VolumeId),
    OfPolicy(&'a mut PolicyId),
    OfDocuments(&'a mut [DocumentWrite]),
}

/// The handler of a batch, whose commands may change any table.
pub(crate) struct BatchHandler<'a>(pub &'a mut ClusterState);

impl BatchHandler<'_> {
    pub(crate) fn apply(
        mut self,
        commands: &BatchedCommands,
        guard: Option<&ReadGuard>,
    ) -> Outcome {
        if let Some(guard) = guard {
            guard.check(self.0)?;
            // A single command needs no copy of the state, because it validates before it changes.
            if commands.len() <= 1 {
                return self.run_in_order(commands);
            }
        }
        // The volumes record their own changes, so that the cost does not grow with their number.
        let volumes = std::mem::take(&mut self.0.volumes);
        // No command of a batch changes these, which can take megabytes.
        let unchanged = (
            std::mem::take(&mut self.0.requests),
            std::mem::take(&mut self.0.outcomes),
            std::mem::take(&mut self.0.recent),
        );
        let mut before = self.0.clone();
        self.0.volumes = volumes;
        let outcome = self.run_in_order(commands);
        if outcome.is_err() {
            self.0.volumes.undo_entry();
            before.volumes = std::mem::take(&mut self.0.volumes);
            *self.0 = before;
        }
        (self.0.requests, self.0.outcomes, self.0.recent) = unchanged;
        outcome
    }

    fn run_in_order(&mut self, commands: &[Command]) -> Outcome {
        let has_transactions = self.0.level() >= TRANSACTION_LEVEL;
        let (mut created, mut last) = (None, Applied::Done);
        for template in commands {
            for command in resolve(template, created.as_ref(), has_transactions)? {
                let applied = self.0.run(&command)?;
                self.0.finish_command(&command);
                if matches!(
                    applied,
                    Applied::Volume { .. } | Applied::Volumes { .. } | Applied::Policy { .. }
                ) {
                    created = Some(applied);
                } else if has_transactions && applied != Applied::Done {
                    last = applied;
                }
            }
        }
        Ok(created.unwrap_or(last))
    }
}

/// Expands one command of a batch. If it refers to the objects that the batch has created, returns
/// one copy for each of them, with the real ID. Otherwise returns the command unchanged.
fn resolve(
    template: &Command,
    created: Option<&Applied>,
    has_transactions: bool,
) -> Result<Vec<Command>, Rejection> {
    let mut unchanged = template.clone();
    let is_allowed = match unchanged.batch_role() {
        BatchRole::Forbidden => false,
        BatchRole::InTransaction => has_transactions,
        _ => true,
    };
    if !is_allowed {
        return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Unsupported });
    }
    let for_volume = |id: &VolumeId| {
        let mut command = template.clone();
        match command.batch_role() {
            BatchRole::OfVolume(volume) if volume.0 == CREATED => *volume = *id,
            BatchRole::OfDocuments(writes) => {
                for write in writes.iter_mut().filter(|one| one.volume == Some(VolumeId(CREATED))) {
                    write.volume = Some(*id);
                    rename_document(write, id.0);
                }
            }
            _ => {}
        }
        command
    };
    let for_policy = |id: &PolicyId| {
        let mut command = template.clone();
        match command.batch_role() {
            BatchRole::OfPolicy(policy) if u64::from(policy.0) == CREATED => *policy = *id,
            BatchRole::OfDocuments(writes) => {
                writes.iter_mut().for_each(|write| rename_document(write, id.0.into()));
            }
            _ => {}
        }
        command
    };
    let mut commands = match created {
        Some(Applied::Volume { volume, .. }) => vec![for_volume(volume)],
        Some(Applied::Volumes { volumes }) => volumes.iter().map(for_volume).collect(),
        Some(Applied::Policy { policy }) => vec![for_policy(policy)],
        _ => Vec::new(),
    };
    commands.retain(|command| command != template);
    Ok(if commands.is_empty() { vec![unchanged] } else { commands })
}

fn rename_document(write: &mut DocumentWrite, id: u64) {
    if let Some(collection) = write.key.strip_suffix(&format!("/{CREATED}")) {
        write.key = format!("{collection}/{id}");
    }
}
