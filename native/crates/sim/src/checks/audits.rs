//! Checks that an audit (docs/internals/protocol.md, rule 36) finds no difference between replicas,
//! except in the chunk that the run has erased.

use shoal_engine::member::{AuditOutcome, DisputedChunk};
use shoal_types::{DiskId, PgId};

use crate::context::Context;
use crate::plan::Plan;

#[derive(Default)]
pub struct Audits {
    /// A replica was made to lose a chunk, so that audits may find a difference.
    pub has_erased_chunk: bool,
    /// The number of audits that found that chunk.
    pub repaired_chunks: u64,
}

impl Audits {
    /// Checks a difference that an audit has found.
    pub fn check_difference(
        &mut self,
        disk: DiskId,
        pg: PgId,
        outcome: AuditOutcome,
        cx: &Context,
    ) {
        let expected = match cx.plan.layout {
            None => AuditOutcome::Repaired,
            Some(_) if restores_erased_chunk(&cx.plan) => AuditOutcome::Rebuilding,
            Some(_) => AuditOutcome::Unresolved,
        };
        if self.has_erased_chunk && outcome == expected {
            self.repaired_chunks += 1;
        } else {
            cx.fail(format!("an audit of {disk} found a difference in {pg}: {outcome:?}"));
        }
    }

    /// Checks that a member withholds blocks only if no audit can tell which member has lost them.
    pub fn check_dispute(&self, disk: DiskId, chunk: DisputedChunk, cx: &Context) {
        if !self.has_erased_chunk || restores_erased_chunk(&cx.plan) {
            cx.fail(format!("{disk} disputes {chunk:?}"));
        }
    }
}

/// Returns whether the audits can tell which member has lost a chunk. One parity shard only reveals that
/// some member has (rule 51).
pub fn restores_erased_chunk(plan: &Plan) -> bool {
    plan.layout.is_none_or(|layout| layout.parity >= 2)
}
