//! Keeps a store from acting on a cluster state that is not durable on its own disk
//! (`docs/internals/protocol.md`, rule 37).
//!
//! One [`WriteAhead`] stands in front of each member. The store threads and the simulator pass it the
//! requests of heads, the orders of the supervisor and the ends of resyncs. It holds those that the
//! saved state does not cover, and asks for a *current* state: one that was read after a read barrier.
//! Whatever ordered them was committed before that barrier, so they are released once it is durable.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use shoal_engine::member::{MemberEvent, MemberOutput, ReplyTo};
use shoal_state::ClusterState;
use shoal_types::fast_hash::{FastMap, FastSet};
use shoal_types::{BLOCK_BYTES, ChainEpoch, LayerId, PgId, Request, VolumeId, invariant, mutant};

/// The part of one cluster state that decides what a store may do once it has saved that state.
#[derive(Debug, Default)]
pub struct SavedState {
    index: u64,
    newest_volume: u64,
    newest_layer: u64,
    /// The chain epoch of each volume that has data, and its size in blocks or, if erasure-coded, rows.
    volumes: FastMap<VolumeId, (ChainEpoch, u64)>,
    layers_in_use: FastSet<LayerId>,
    /// The PGs that the operator has given up and that have not restarted empty yet, so that their
    /// loss is not recorded yet (rule 41).
    restarting: BTreeSet<PgId>,
}

impl SavedState {
    /// Summarizes `state`, in time that is linear in the number of its layers.
    pub fn of(state: &ClusterState) -> Self {
        let count = state.volumes().len();
        let mut volumes = FastMap::with_capacity_and_hasher(count, Default::default());
        let mut layers_in_use = FastSet::with_capacity_and_hasher(count, Default::default());
        for volume in state.volumes().values().filter(|volume| volume.has_data()) {
            let blocks = volume.size_bytes.div_ceil(BLOCK_BYTES as u64);
            let layout = state.policies()[&volume.policy].layout();
            let end = layout.map_or(blocks, |layout| layout.rows_of(0..blocks).end);
            volumes.insert(volume.id, (volume.tree.epoch, end));
            layers_in_use.extend(volume.layers_in_use().map(|(id, _)| id));
        }
        Self {
            index: state.index(),
            newest_volume: state.counters().volume,
            newest_layer: state.counters().layer,
            volumes,
            layers_in_use,
            restarting: state.losses().restarts.keys().copied().collect(),
        }
    }

    /// Returns whether a disk may save `state`. It keeps its old one until a recovered cluster has
    /// selected its replicas, so that the recovery can be repeated from there (rule 39).
    pub fn may_save(state: &ClusterState) -> bool {
        !state.inventory().is_open
    }

    fn covers_same_as(&self, other: &Self) -> bool {
        let Self { index: _, newest_volume, newest_layer, volumes, layers_in_use, restarting } =
            self;
        (*newest_volume, *newest_layer) == (other.newest_volume, other.newest_layer)
            && *volumes == other.volumes
            && *layers_in_use == other.layers_in_use
            && *restarting == other.restarting
    }

    fn covers_request(&self, request: &Request) -> bool {
        mutant!(StateNotWrittenAhead => return true);
        let (volume, pg, layer, epoch, end) = match request {
            Request::OpenLayer { layer, .. } => return self.knows_layer(*layer),
            Request::Write(write) => {
                let end = write.block.saturating_add(write.body.blocks().into());
                (write.volume, write.pg, write.layer, write.chain_epoch, end)
            }
            Request::WriteShard(write) => {
                let end = write.row.saturating_add(write.rows.into());
                (write.volume, write.pg, write.layer, write.chain_epoch, end)
            }
            _ => return true,
        };
        mutant!(MergeNotWrittenAhead => let epoch = ChainEpoch::ZERO);
        // A volume that is not listed has been deleted, unless its layer is unknown too.
        let is_known = |saved: &(ChainEpoch, u64)| epoch <= saved.0 && end <= saved.1;
        self.knows_layer(layer)
            && self.volumes.get(&volume).is_none_or(is_known)
            && !self.restarting.contains(&pg)
    }

    fn knows_layer(&self, layer: LayerId) -> bool {
        mutant!(LayerNotWrittenAhead => return true);
        layer.0 <= self.newest_layer
    }

    fn covers_order(&self, order: &MemberEvent) -> bool {
        mutant!(StateNotWrittenAhead => return true);
        mutant!(PurgeNotWrittenAhead => return true);
        match order {
            MemberEvent::DeleteLayer { layer, .. } | MemberEvent::ForgetLayer { layer } => {
                layer.0 <= self.newest_layer && !self.layers_in_use.contains(layer)
            }
            MemberEvent::ForgetVolume { volume } => {
                volume.0 <= self.newest_volume && !self.volumes.contains_key(volume)
            }
            MemberEvent::RemovedFromPg { .. } | MemberEvent::EmptyPg { .. } => false,
            _ => true,
        }
    }
}

/// A message that was held back until the store had saved a newer cluster state, and that the
/// caller now processes.
#[derive(Debug)]
pub enum Released {
    /// A request that [`WriteAhead::admit_request`] had held back.
    Request(ReplyTo, Request),
    /// An order to the member that [`WriteAhead::admit_event`] had held back.
    Order(MemberEvent),
    /// An output of the member that [`WriteAhead::admit_output`] had held back.
    Output(MemberOutput),
}

/// The work of one running store that waits for a cluster state to become durable.
#[derive(Debug, Default)]
pub struct WriteAhead {
    /// The newest cluster state that is durable on the disk. It covers nothing until the first
    /// state of this run has been saved.
    saved: Arc<SavedState>,
    /// The cluster states that are being written to the disk, oldest first. Each has the number of
    /// the request for a current state that it answers, or 0.
    saving: VecDeque<(Arc<SavedState>, u64)>,
    /// The messages that are held back, in the order of arrival. Each has the number of the request
    /// for a current cluster state whose saved answer releases it at the latest.
    held: Vec<(u64, Released)>,
    has_held_order: bool,
    /// How many requests for a current cluster state have begun. The next field counts those whose
    /// answer has been saved on the disk.
    rounds_begun: u64,
    rounds_saved: u64,
}

impl WriteAhead {
    /// Checks a request of a head or another member. Returns it if it may be served now, and
    /// otherwise holds it until the disk has saved the cluster state that it depends on.
    pub fn admit_request(&mut self, to: ReplyTo, request: Request) -> Option<Request> {
        if self.saved.covers_request(&request) {
            return Some(request);
        }
        self.hold(Released::Request(to, request));
        None
    }

    /// Checks an event for the member, and returns it if it may be handled now. An order of the
    /// supervisor is held until the disk has saved the cluster state that it depends on. Orders
    /// keep their sequence, so later ones are held too.
    pub fn admit_event(&mut self, event: MemberEvent) -> Option<MemberEvent> {
        invariant!(
            !(self.has_held_order && self.held.is_empty()),
            "orders queue only behind one that waits"
        );
        if !is_order(&event) || (!self.has_held_order && self.saved.covers_order(&event)) {
            return Some(event);
        }
        self.has_held_order = true;
        self.hold(Released::Order(event));
        None
    }

    /// Checks an output of the member, and returns it if it may be sent now. The report that a
    /// resync has ended is held until the disk has saved a current cluster state, because the
    /// replica now reflects whatever state its source has acted on.
    pub fn admit_output(&mut self, output: MemberOutput) -> Option<MemberOutput> {
        mutant!(StateNotWrittenAhead => return Some(output));
        mutant!(JoinNotWrittenAhead => return Some(output));
        if !matches!(output, MemberOutput::JoinDone { .. }) {
            return Some(output);
        }
        self.hold(Released::Output(output));
        None
    }

    fn hold(&mut self, work: Released) {
        self.held.push((self.rounds_begun + 1, work));
    }

    /// Starts a request for the current cluster state, if held messages need one and none is
    /// running. If this returns `true`, the caller must run a read barrier, retrying until it
    /// succeeds, and pass the resulting state to [`Self::on_saving`].
    pub fn begin_round(&mut self) -> bool {
        invariant!(
            self.held.first().is_none_or(|(round, _)| *round > self.rounds_saved),
            "nothing waits for a round whose state is durable"
        );
        let is_due = !self.held.is_empty() && self.rounds_saved == self.rounds_begun;
        self.rounds_begun += u64::from(is_due);
        is_due
    }

    /// Returns whether passing this state to [`Self::on_saving`] could change what the store may do.
    pub fn depends_on(&self, state: &SavedState, is_current: bool) -> bool {
        let newest = self.saving.back().map_or(&self.saved, |(state, _)| state);
        is_current || !state.covers_same_as(newest)
    }

    /// Records that the store was given a cluster state to save. `is_current` is set if that state
    /// answers the request from [`Self::begin_round`]. The state must be of the incarnation in
    /// which the store was opened.
    pub fn on_saving(&mut self, state: Arc<SavedState>, is_current: bool) {
        invariant!(
            matches!(self.rounds_begun.checked_sub(self.rounds_saved), Some(0 | 1)),
            "one round runs at a time, so a current state answers the latest"
        );
        self.saving.push_back((state, if is_current { self.rounds_begun } else { 0 }));
    }

    /// Returns whether a state is being written, so that [`Self::on_saved`] may have an effect.
    pub fn is_saving(&self) -> bool {
        !self.saving.is_empty()
    }

    /// Records that the state with this log index, or a newer one, is durable. Returns what no longer
    /// waits, in its order.
    pub fn on_saved(&mut self, index: u64) -> Vec<Released> {
        let count = self.saving.iter().take_while(|(state, _)| state.index <= index).count();
        if count == 0 {
            return Vec::new();
        }
        for (state, round) in self.saving.drain(..count) {
            self.saved = state;
            self.rounds_saved = self.rounds_saved.max(round);
        }
        self.has_held_order = false;
        let is_released = |(round, work): &mut (u64, Released)| {
            let is_answered = *round <= self.rounds_saved;
            match work {
                Released::Request(_, request) => is_answered || self.saved.covers_request(request),
                Released::Output(_) => is_answered,
                Released::Order(order) => {
                    self.has_held_order |= !is_answered && !self.saved.covers_order(order);
                    !self.has_held_order
                }
            }
        };
        self.held.extract_if(.., is_released).map(|(_, work)| work).collect()
    }

    /// Drops the waiting requests that `is_gone` selects, because their connection has closed. A head
    /// sends them again on each new one.
    pub fn drop_requests(&mut self, mut is_gone: impl FnMut(ReplyTo) -> bool) {
        self.held.retain(|(_, work)| !matches!(work, Released::Request(to, _) if is_gone(*to)));
    }
}

/// Returns whether the supervisor derives this event from the cluster state.
fn is_order(event: &MemberEvent) -> bool {
    match event {
        MemberEvent::View(_)
        | MemberEvent::Split(_)
        | MemberEvent::Chains(_)
        | MemberEvent::Admit { .. }
        | MemberEvent::DeleteLayer { .. }
        | MemberEvent::ForgetLayer { .. }
        | MemberEvent::ForgetVolume { .. }
        | MemberEvent::RemovedFromPg { .. }
        | MemberEvent::EmptyPg { .. }
        | MemberEvent::MarkUnfit { .. } => true,
        MemberEvent::Request { .. }
        | MemberEvent::Store { .. }
        | MemberEvent::RemoteReply { .. }
        | MemberEvent::Connected { .. }
        | MemberEvent::Disconnected { .. }
        | MemberEvent::Repair { .. }
        | MemberEvent::Audit { .. }
        | MemberEvent::Disputes(_)
        | MemberEvent::RetryComparisons
        | MemberEvent::DistantDisks(_)
        | MemberEvent::StoreFenced => false,
    }
}

#[cfg(test)]
mod tests {
    use shoal_state::Command;
    use shoal_state::fixture::{Cluster, POLICY};
    use shoal_types::message::WriteRequest;
    use shoal_types::{Body, DiskId, HeadEpoch, PgEpoch, Role, Version};

    use super::*;

    const VOLUME: VolumeId = VolumeId(1);
    const PG: PgId = PgId { policy: POLICY, index: 0 };
    const TO: ReplyTo = ReplyTo(1);

    fn save(store: &mut WriteAhead, cluster: &Cluster, is_current: bool) -> Vec<Released> {
        store.on_saving(Arc::new(SavedState::of(&cluster.state)), is_current);
        assert!(store.on_saved(cluster.state.index() - 1).is_empty(), "it is not durable yet");
        store.on_saved(cluster.state.index())
    }

    fn started() -> (WriteAhead, Cluster) {
        let mut store = WriteAhead::default();
        let cluster = Cluster::new(3);
        save(&mut store, &cluster, false);
        (store, cluster)
    }

    /// Writes the last block of the volume, as a head with the cluster's state does.
    fn write(cluster: &Cluster) -> Request {
        let volume = &cluster.state.volumes()[&VOLUME];
        Request::Write(WriteRequest {
            volume: VOLUME,
            pg: PG,
            layer: volume.tree.top,
            block: volume.size_bytes / BLOCK_BYTES as u64 - 1,
            version: Version::ZERO,
            pg_epoch: PgEpoch(1),
            watermark: Version::ZERO,
            chain_epoch: volume.tree.epoch,
            role: Role::InSync,
            body: Body::Zero { blocks: 1 },
            origin: Default::default(),
        })
    }

    #[test]
    fn a_store_depends_on_a_state_with_the_same_volumes_only_if_it_has_asked_for_one() {
        let (store, mut cluster) = started();
        cluster.state.apply_empty(cluster.state.index() + 1);
        let later = SavedState::of(&cluster.state);
        assert!(!store.depends_on(&later, false) && store.depends_on(&later, true));
    }

    #[test]
    fn a_write_waits_for_the_state_that_it_depends_on() {
        let changes: [fn(&mut Cluster); 3] = [
            |cluster| _ = cluster.begin_snapshot(&[VOLUME], "a"),
            |cluster| {
                let expected = cluster.state.volumes()[&VOLUME].size_bytes;
                let size_bytes = expected + BLOCK_BYTES as u64;
                cluster.ok(Command::ResizeVolume { volume: VOLUME, size_bytes, expected });
            },
            |cluster| {
                let snapshot = cluster.state.volumes()[&VOLUME].tree.snapshots[0].id;
                cluster.ok(Command::DeleteSnapshots { snapshots: vec![(VOLUME, snapshot)] });
            },
        ];
        let (mut store, mut cluster) = started();
        for change in changes {
            assert!(store.admit_request(TO, write(&cluster)).is_some() && !store.begin_round());
            change(&mut cluster);
            assert!(store.depends_on(&SavedState::of(&cluster.state), false));
            assert!(store.admit_request(TO, write(&cluster)).is_none());
            assert_eq!(save(&mut store, &cluster, false).len(), 1, "a periodic save suffices");
        }
    }

    #[test]
    fn orders_wait_behind_a_purge_and_keep_their_sequence() {
        let (mut store, mut cluster) = started();
        let layer = cluster.state.volumes()[&VOLUME].tree.top;
        assert!(store.admit_event(MemberEvent::DeleteLayer { volume: VOLUME, layer }).is_none());
        assert!(store.admit_event(MemberEvent::Admit { pg: PG, epoch: PgEpoch(1) }).is_none());
        assert!(store.admit_event(MemberEvent::RetryComparisons).is_some());
        assert!(save(&mut store, &cluster, false).is_empty());
        cluster.ok(Command::DeleteVolume { volume: VOLUME });
        let released = save(&mut store, &cluster, false);
        assert!(matches!(released[..], [Released::Order(MemberEvent::DeleteLayer { .. }), _]));
        assert!(store.admit_event(MemberEvent::ForgetLayer { layer }).is_some());
    }

    #[test]
    fn a_resync_ends_only_with_a_round_that_began_after_it() {
        let (mut store, cluster) = started();
        let done = || MemberOutput::JoinDone { pg: PG, join_at: PgEpoch(2), source: DiskId(1) };
        assert!(store.admit_output(done()).is_none() && store.begin_round());
        assert!(store.admit_output(done()).is_none() && !store.begin_round());
        assert!(save(&mut store, &cluster, false).is_empty());
        assert_eq!(save(&mut store, &cluster, true).len(), 1);
        assert!(store.begin_round());
        assert_eq!(save(&mut store, &cluster, true).len(), 1);
        assert!(!store.begin_round());
    }

    #[test]
    fn the_requests_of_a_closed_connection_are_dropped() {
        let (mut store, cluster) = started();
        let open =
            Request::OpenLayer { volume: VOLUME, layer: LayerId(9), head_epoch: HeadEpoch(1) };
        assert!(store.admit_request(TO, open).is_none() && store.begin_round());
        store.drop_requests(|to| to == TO);
        assert!(save(&mut store, &cluster, true).is_empty());
    }
}
