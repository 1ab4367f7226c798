//! Purges deleted volumes and dropped layers from this peer's stores. A store first deletes each layer
//! and keeps a tombstone. [`Purges`] reports that to the cluster, which forgets the layer once all
//! disks have done so. The stores then drop their tombstones.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use shoal_engine::member::VolumeChains;
use shoal_meta::local::{self, ChainCache, DeletedVolumes};
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, LayerId, VolumeId};

use super::{DiskEvent, Stores};
use crate::os::clock;
use crate::supervisor::Context;
use crate::threads::store::StoreMessage;

/// The limit on reports in flight. Thousands of volumes may be deleted together, and this peer's
/// other proposals must not queue behind them.
const IN_FLIGHT_MAX: usize = 256;
/// The interval at which the contents of the running stores are compared with the cluster state.
const LISTING_INTERVAL_MS: u64 = 600_000;

/// A report whose proposal has completed, successfully or not.
pub struct PurgeResult {
    layer: LayerId,
    disks: BTreeSet<DiskId>,
}

/// The progress of all purges on this peer.
pub(super) struct Purges {
    context: Rc<Context>,
    /// The state of each running store since it was opened.
    by_store: HashMap<DiskId, StorePurges>,
    reports: ReportQueue,
    /// Finds the volumes and layers that the cluster no longer knows.
    forgotten: DeletedVolumes,
    chains: ChainCache,
    next_listing_ms: u64,
}

impl Purges {
    pub fn new(context: Rc<Context>) -> Self {
        let (reports, forgotten, chains) = Default::default();
        let next_listing_ms = clock::now_ms() + LISTING_INTERVAL_MS;
        Self { context, by_store: HashMap::new(), reports, forgotten, chains, next_listing_ms }
    }

    /// `deleted` are the store's tombstones, and `contents` are its volumes and live layers.
    pub fn on_store_opened(
        &mut self,
        disk: DiskId,
        deleted: HashSet<LayerId>,
        contents: DeletedVolumes,
    ) {
        self.by_store.insert(disk, StorePurges::new(deleted, contents));
    }

    /// Orders the stores to delete the layers of deleted volumes, and to drop obsolete tombstones.
    pub fn reconcile(&mut self, stores: &Stores) {
        self.by_store.retain(|disk, _| stores.get(*disk).is_some_and(|e| e.sender().is_some()));
        let mut orders = Vec::new();
        for (&disk, store) in &mut self.by_store {
            let to_delete = |state: &ClusterState| {
                let layers = local::layers_to_purge(state, disk);
                layers.filter(|(_, layer)| store.begin_delete(*layer)).collect::<Vec<_>>()
            };
            let layers = self.context.meta.read(to_delete).unwrap_or_default().into_iter();
            orders.extend(
                layers.map(|(volume, layer)| (disk, StoreMessage::DeleteLayer(volume, layer))),
            );
        }
        self.drop_tombstones(&mut orders);
        // The chains are read after the orders and sent before them (docs/internals/snapshots.md, rule S8).
        self.send_chains(stores);
        orders.into_iter().for_each(|(disk, order)| stores.send(disk, order));
    }

    /// Sends the current chains to the stores that lack them. A store needs them before its first
    /// view, so that it does not compare deleted volumes (`docs/internals/protocol.md`, rule 34).
    pub fn send_chains(&mut self, stores: &Stores) {
        let Some(chains) = self.context.meta.read(|state| self.chains.update(state)) else {
            return;
        };
        for (&disk, store) in
            self.by_store.iter_mut().filter(|(_, store)| store.chains.as_ref() != Some(&chains))
        {
            store.chains = Some(chains.clone());
            stores.send(disk, StoreMessage::Chains(chains.clone()));
        }
    }

    fn drop_tombstones(&mut self, orders: &mut Vec<(DiskId, StoreMessage)>) {
        let mut contents = DeletedVolumes::default();
        let mut deleted = Vec::new();
        for store in self.by_store.values_mut() {
            contents.extend(std::mem::take(&mut store.unchecked));
            deleted.extend(store.layers());
        }
        let obsolete =
            self.context.meta.read(|state| self.forgotten.take_deleted(state, contents, deleted));
        let (layers, volumes) = obsolete.unwrap_or_default().into_parts();
        for (&disk, store) in &mut self.by_store {
            for &layer in &layers {
                orders.push((disk, StoreMessage::ForgetLayer(layer)));
                store.forget(layer);
            }
            orders.extend(volumes.iter().map(|volume| (disk, StoreMessage::ForgetVolume(*volume))));
        }
    }

    /// Asks the stores for their contents, if that is due.
    pub fn list_contents(&mut self, stores: &Stores) {
        let now_ms = clock::now_ms();
        if now_ms >= self.next_listing_ms {
            self.next_listing_ms = now_ms + LISTING_INTERVAL_MS;
            // A store has no chains until this peer's state is known to be current.
            let current = self.by_store.iter().filter(|(_, store)| store.chains.is_some());
            current.for_each(|(disk, _)| stores.send(*disk, StoreMessage::ListContents));
        }
    }

    /// Orders the stores to drop those of the listed volumes that no longer exist.
    pub fn on_contents(&mut self, disk: DiskId, volumes: BTreeSet<VolumeId>, stores: &Stores) {
        if let Some(store) = self.by_store.get_mut(&disk) {
            store.unchecked.extend(DeletedVolumes::on_running_disk(volumes));
            self.reconcile(stores);
        }
    }

    pub fn on_layer_deleted(&mut self, disk: DiskId, layer: LayerId) {
        self.reports.push(layer, disk);
    }

    /// Proposes the queued reports, up to the limit.
    pub fn report(&mut self) {
        loop {
            let due = self.reports.take();
            if due.is_empty() {
                return;
            }
            for (layer, disks) in due {
                let command = self.context.meta.read(|state| {
                    local::purge_report(state, layer, disks.iter().copied().collect())
                });
                match command.flatten() {
                    Some(command) => {
                        let result = PurgeResult { layer, disks };
                        self.context.propose(command, |_| DiskEvent::PurgeReported(result));
                    }
                    None => self.reports.complete(layer, BTreeSet::new()),
                }
            }
        }
    }

    /// The cluster state, rather than the proposal's result, shows which disks were recorded.
    pub fn on_reported(&mut self, result: PurgeResult) {
        let PurgeResult { layer, disks } = result;
        let read = |state: &ClusterState| {
            disks
                .iter()
                .copied()
                .filter(|disk| local::must_purge_layer(state, *disk, layer))
                .collect()
        };
        let unrecorded: BTreeSet<DiskId> =
            self.context.meta.read(read).unwrap_or_else(|| disks.clone());
        for disk in disks.difference(&unrecorded) {
            if let Some(store) = self.by_store.get_mut(disk) {
                store.on_recorded(layer);
            }
        }
        self.reports.complete(layer, unrecorded);
    }
}

/// The reports to the cluster. One report covers all disks that have purged the layer by then.
#[derive(Default)]
struct ReportQueue {
    queued: BTreeMap<LayerId, BTreeSet<DiskId>>,
    in_flight: usize,
}

impl ReportQueue {
    fn push(&mut self, layer: LayerId, disk: DiskId) {
        self.queued.entry(layer).or_default().insert(disk);
    }

    /// Removes as many reports as may be sent now.
    fn take(&mut self) -> Vec<(LayerId, BTreeSet<DiskId>)> {
        let room = IN_FLIGHT_MAX - self.in_flight;
        let due: Vec<_> = std::iter::from_fn(|| self.queued.pop_first()).take(room).collect();
        self.in_flight += due.len();
        due
    }

    /// Queues the `unrecorded` disks again, because a store reports each deletion only once.
    fn complete(&mut self, layer: LayerId, unrecorded: BTreeSet<DiskId>) {
        self.in_flight -= 1;
        unrecorded.into_iter().for_each(|disk| self.push(layer, disk));
    }
}

/// The deleted layers on one store.
struct StorePurges {
    /// The store was ordered to delete these, and the cluster has not recorded that yet.
    deleting: HashSet<LayerId>,
    /// The store keeps a tombstone for these.
    deleted: HashSet<LayerId>,
    /// What the store held when it opened or was last listed, until that has been compared with the cluster state.
    unchecked: DeletedVolumes,
    /// The chain epochs that the store has received.
    chains: Option<Arc<VolumeChains>>,
}

impl StorePurges {
    fn new(deleted: HashSet<LayerId>, unchecked: DeletedVolumes) -> Self {
        Self { deleting: HashSet::new(), deleted, unchecked, chains: None }
    }

    /// Returns `false` if the store has already been ordered to delete the layer.
    fn begin_delete(&mut self, layer: LayerId) -> bool {
        self.deleting.insert(layer)
    }

    /// The cluster may wait for the same disk again after a PG of the volume's policy has changed
    /// its members. The store then gets another order, and reports again.
    fn on_recorded(&mut self, layer: LayerId) {
        if self.deleting.remove(&layer) {
            self.deleted.insert(layer);
        }
    }

    fn layers(&self) -> impl Iterator<Item = LayerId> + '_ {
        self.deleting.union(&self.deleted).copied()
    }

    fn forget(&mut self, layer: LayerId) {
        self.deleting.remove(&layer);
        self.deleted.remove(&layer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_in_flight_are_bounded_and_unrecorded_ones_are_repeated() {
        let mut queue = ReportQueue::default();
        for (layer, disk) in (0..1_000).flat_map(|layer| [(layer, 1), (layer, 2)]) {
            queue.push(LayerId(layer), DiskId(disk));
        }
        let first = queue.take();
        assert_eq!((first.len(), queue.take().len()), (IN_FLIGHT_MAX, 0));
        assert!(first.iter().all(|(_, disks)| disks.len() == 2), "one command covers both disks");
        queue.complete(LayerId(0), BTreeSet::new());
        queue.complete(LayerId(1), [DiskId(2)].into());
        let next = queue.take();
        assert_eq!(next[0], (LayerId(1), [DiskId(2)].into()));
        assert_eq!(next.len(), 2);
    }

    #[test]
    fn a_disk_that_the_cluster_waits_for_again_gets_another_order() {
        let old = LayerId(1);
        let layer = LayerId(2);
        let mut store = StorePurges::new([old].into(), DeletedVolumes::default());
        assert!(store.begin_delete(layer) && !store.begin_delete(layer), "already ordered");
        store.on_recorded(layer);
        assert!(store.begin_delete(layer) && !store.begin_delete(layer));
        store.on_recorded(layer);
        let layers: BTreeSet<LayerId> = store.layers().collect();
        assert_eq!(layers, [old, layer].into(), "until the cluster has forgotten the volume");
        store.forget(layer);
        assert_eq!(store.layers().collect::<Vec<_>>(), [old]);
    }
}
