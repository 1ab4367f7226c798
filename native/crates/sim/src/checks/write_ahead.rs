//! Checks that no member acts on a cluster state which its disk does not hold (rule 37). It reads the
//! state on the disk itself, and shares no code with the product's gate.

use std::collections::BTreeMap;

use shoal_engine::member::{MemberEvent, MemberOutput};
use shoal_types::{DiskId, PgId, Request};

use super::recoveries_before;
use crate::context::Context;

#[derive(Default)]
pub struct SavedStates {
    /// For each finished resync, the incarnation and the log index on its source's disk at that time.
    sources: BTreeMap<(DiskId, PgId), (u32, u64)>,
}

impl SavedStates {
    /// Checks an event that the member of `disk` is about to handle.
    pub fn check_event(disk: DiskId, event: &MemberEvent, cx: &Context) {
        let (volume, head_epoch, layer, chain_epoch) = match event {
            MemberEvent::Request { request: Request::Write(write), .. } => {
                (write.volume, write.version.head_epoch, write.layer, write.chain_epoch)
            }
            MemberEvent::Request { request: Request::WriteShard(write), .. } => {
                (write.volume, write.head_epoch, write.layer, write.chain_epoch)
            }
            MemberEvent::DeleteLayer { volume, layer } => {
                let saved = cx.disks[&disk].store.saved_state();
                let record = saved.as_ref().and_then(|saved| saved.volumes().get(volume));
                let record = record.filter(|record| record.has_data());
                if record.is_some_and(|one| one.layers_in_use().any(|(id, _)| id == *layer)) {
                    cx.fail(format!("{disk} purges {layer}, which its saved state uses"));
                }
                return;
            }
            _ => return,
        };
        // The member refuses the writes of a head from another incarnation.
        let incarnation = recoveries_before(volume, head_epoch) + 1;
        let saved = cx.disks[&disk].store.saved_state();
        let Some(saved) = saved.filter(|saved| saved.incarnation() == incarnation) else { return };
        let record = saved.volumes().get(&volume).filter(|record| record.has_data());
        if layer.0 > saved.counters().layer {
            cx.fail(format!("{disk} writes to {layer}, which its saved state lacks"));
        } else if record.is_some_and(|record| record.tree.epoch < chain_epoch) {
            cx.fail(format!("{disk} writes under a chain of {volume} that its saved state lacks"));
        }
    }

    /// Records an output that the member of `disk` has just produced.
    pub fn note_output(&mut self, disk: DiskId, output: &MemberOutput, cx: &Context) {
        if let MemberOutput::JoinDone { pg, source, .. } = output {
            let version = saved_version(*source, cx).unwrap_or_default();
            self.sources.entry((disk, *pg)).or_insert(version);
        }
    }

    /// Checks that a replica whose resync is reported has a state as new as its source had.
    pub fn check_join_done(&mut self, disk: DiskId, pg: PgId, cx: &Context) {
        let source = self.sources.remove(&(disk, pg));
        if let Some((source, own)) = source.zip(saved_version(disk, cx))
            && source.0 == own.0
            && source.1 > own.1
        {
            cx.fail(format!("{disk} ends its resync of {pg} with an older state than its source"));
        }
    }
}

fn saved_version(disk: DiskId, cx: &Context) -> Option<(u32, u64)> {
    cx.disks[&disk].store.saved_state().map(|state| (state.incarnation(), state.index()))
}
