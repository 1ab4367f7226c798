//! Carries the disputed blocks between the stores and the cluster state, so that every member withholds
//! them, also after a restart (`docs/internals/protocol.md`, rule 63).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use shoal_engine::member::DisputedChunk;
use shoal_meta::local;
use shoal_types::{DiskId, LayerId};

use super::reports::Reports;
use crate::supervisor::Context;
use crate::supervisor::disks::Stores;
use crate::threads::store::StoreMessage;

pub(super) struct Disputes {
    context: Rc<Context>,
    /// The list that each store has received last.
    sent: BTreeMap<DiskId, Vec<DisputedChunk>>,
    /// The deleted layers whose disputes this peer has asked to clear.
    cleared: BTreeSet<LayerId>,
}

impl Disputes {
    pub fn new(context: Rc<Context>) -> Self {
        Self { context, sent: BTreeMap::new(), cleared: BTreeSet::new() }
    }

    pub fn on_store_opened(&mut self, disk: DiskId) {
        self.sent.remove(&disk);
    }

    /// Proposes what a store has found.
    pub fn report(&self, chunk: DisputedChunk, is_open: bool, reports: &mut Reports) {
        let command = self.context.meta.read(|state| local::dispute_report(state, chunk, is_open));
        if let Some(Some(command)) = command {
            reports.add_command(command);
            reports.flush();
        }
    }

    /// Sends each store its disputed chunks, and clears those of deleted layers.
    pub fn reconcile(&mut self, stores: &Stores, reports: &mut Reports) {
        for (disk, _) in stores.running() {
            let listed = self.context.meta.read(|state| local::disputes_on(state, disk));
            let sent = self.sent.entry(disk).or_default();
            if let Some(listed) = listed.filter(|listed| listed != sent) {
                sent.clone_from(&listed);
                stores.send(disk, StoreMessage::Disputes(listed));
            }
        }
        let obsolete = self.context.meta.read(local::obsolete_disputes).unwrap_or_default();
        let earlier = std::mem::take(&mut self.cleared);
        for (layer, command) in obsolete {
            self.cleared.insert(layer);
            if !earlier.contains(&layer) {
                reports.add_command(command);
            }
        }
    }
}
