//! Derives from the cluster state the layers that each head serves, and what the stores must know
//! about them. Rule numbers refer to `docs/internals/snapshots.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_engine::head::{
    Ancestor, Chain, CutOrder, HeadEvent, Placement, ProjectRates, RateLimits,
};
use shoal_engine::member::VolumeChains;
use shoal_state::{
    ClusterState, ExportOwner, MirrorRole, Parent, Policy, ReversalStep, StateCursor, Via, Volume,
    project_rates,
};
use shoal_types::{
    ChainEpoch, HeadEpoch, LayerId, LayerSet, LineageId, PgView, PolicyId, VolumeId, mutant,
};

use super::{disputes, views_of};

/// Returns the chain of layers that the head of `volume` must serve, or `None` if the state lacks a
/// record that this needs.
pub fn chain_of(state: &ClusterState, volume: &Volume) -> Option<Chain> {
    let tree = &volume.tree;
    let mut ancestors: Vec<Ancestor> = state
        .volumes()
        .ancestors(volume)
        .map(|parent| ancestor(state, parent))
        .collect::<Option<_>>()?;
    if let Some(conversion) = volume.conversion
        && let Some((lineage, layer)) = conversion.source()
    {
        let placement = placement(state.policies().get(&conversion.policy())?, volume.id, lineage);
        ancestors.push(Ancestor {
            volume: volume.id,
            epoch: tree.epoch,
            layers: LayerSet::single(layer),
            lost: state.losses().of(lineage),
            key: volume.rekey.unwrap_or(volume.encryption).layer_key(),
            placement,
        });
    }
    let policy = state.policies().get(&volume.policy)?;
    let own = placement(policy, volume.id, volume.lineage);
    let mut readable = tree.chain(tree.top);
    if volume.reversal() == Some(ReversalStep::WritingBack) {
        // The root is read last, beneath the layer that is being written back into it (rule E19).
        let root = tree.root()?;
        readable = LayerSet::select(tree.live().skip(1).map(|layer| (layer, true)));
        ancestors.push(Ancestor {
            volume: volume.id,
            epoch: tree.epoch,
            layers: LayerSet::single(root),
            lost: state.losses().of(volume.lineage),
            key: volume.encryption.layer_key(),
            placement: own,
        });
    }
    let (source, layers) = match ancestors.first() {
        Some(snapshot) if volume.reader.is_some() => {
            (state.volumes().get(&snapshot.volume)?, &snapshot.layers)
        }
        _ => (volume, &readable),
    };
    let bases = source.tree.sealed().filter(|one| layers.contains(one.layer));
    let bases = bases.chain(state.volumes().origin_of(source));
    Some(Chain {
        bases: bases.map(|snapshot| (snapshot.id, snapshot.layer)).collect(),
        epoch: tree.epoch,
        live: tree.live().collect(),
        sweep: disputes::next_sweep(state, volume),
        has_disputes: disputes::has_disputes(state, volume.id)
            || ancestors.iter().any(|ancestor| disputes::has_disputes(state, ancestor.volume)),
        is_draining: volume.is_draining(),
        placement: Some((own, policy.min_in_sync.into())),
        limits: if volume.reader.is_some() {
            limits_of_reader(state, volume, source)
        } else {
            volume.limits.or(policy.limits, rates_of_project(state, volume))
        },
        is_cached: volume.is_cached && volume.reader.is_none(),
        is_thick: volume.is_thick,
        fill: volume.fill.as_ref().map(|fill| Box::new(fill.order())),
        lost: state.losses().of(volume.lineage),
        key: volume.encryption.layer_key(),
        readable,
        ancestors,
        cut: cut_order(state, volume),
    })
}

fn cut_order(state: &ClusterState, volume: &Volume) -> Option<CutOrder> {
    let snapshot = volume.tree.pending()?;
    let phase = state.snapshot_groups().get(&snapshot.group)?.phase(volume.id)?;
    Some(CutOrder { group: snapshot.group, layer: snapshot.layer, phase })
}

/// Returns what its project allows a volume. A restore and a mirror have their own limits, and continue
/// while the project is suspended. No client can use their volumes meanwhile, unless the volume has a
/// `fill`, whose restore bypasses the limits.
fn rates_of_project(state: &ClusterState, volume: &Volume) -> ProjectRates {
    let rates = project_rates(&volume.name, state);
    if rates == ProjectRates::default() || volume.fill.is_some() {
        return rates;
    }
    let sites = state.sites();
    let is_restored = sites.restores.iter().any(|job| job.volume == volume.id && !job.is_done);
    let is_secondary = sites.mirrors.iter().any(|mirror| {
        mirror.state.role == MirrorRole::Secondary && mirror.volumes.contains(&volume.id)
    });
    if is_restored || is_secondary { ProjectRates::default() } else { rates }
}

/// Returns the limits of a reader of a snapshot of `source`. It has no rates, because backups and
/// mirrors have their own and read each block once. Those also continue while the project is
/// suspended, so a suspension only stops a reader with a device or an export for a client.
fn limits_of_reader(state: &ClusterState, reader: &Volume, source: &Volume) -> RateLimits {
    let has_client = reader.attachments.iter().any(|held| {
        let mut exports = state.exports().of_attachment(reader.id, held.peer);
        held.via != Via::Export || exports.any(|export| export.owner == ExportOwner::Operator)
    });
    let is_suspended = has_client && project_rates(&source.name, state).is_suspended;
    let project = ProjectRates { is_suspended, ..Default::default() };
    RateLimits { project, ..Default::default() }
}

fn ancestor(state: &ClusterState, parent: Parent) -> Option<Ancestor> {
    let volume = state.volumes().get(&parent.volume)?;
    let policy = state.policies().get(&volume.policy)?;
    Some(Ancestor {
        volume: volume.id,
        epoch: volume.tree.epoch,
        lost: state.losses().of(volume.lineage),
        key: volume.encryption.layer_key(),
        layers: volume.tree.chain(volume.tree.snapshot(parent.snapshot)?.layer),
        placement: placement(policy, volume.id, volume.lineage),
    })
}

fn placement(policy: &Policy, volume: VolumeId, lineage: LineageId) -> Placement {
    Placement {
        volume,
        lineage,
        policy: policy.id,
        pg_count: policy.pg_count,
        blocks_per_extent: policy.blocks_per_extent,
        layout: policy.layout(),
    }
}

/// Returns the chain epoch and the root layer of every volume. A store must receive these before it
/// drops a layer (rule S8).
pub fn volume_chains(state: &ClusterState) -> VolumeChains {
    let row = |volume: &Volume| Some((volume.id, chain_row(volume)?));
    let newest = VolumeId(state.counters().volume);
    VolumeChains { newest, volumes: state.volumes().values().filter_map(row).collect() }
}

fn chain_row(volume: &Volume) -> Option<(ChainEpoch, LayerId)> {
    if volume.is_tombstone() {
        return None;
    }
    Some((volume.tree.epoch, volume.tree.root()?))
}

/// Keeps the result of [`volume_chains`] up to date, by reading only the volumes that changed.
#[derive(Debug, Default)]
pub struct ChainCache {
    chains: Arc<VolumeChains>,
    cursor: Option<StateCursor>,
}

impl ChainCache {
    /// Brings the cache up to date with `state`, and returns the chain epoch and the root layer of
    /// every volume.
    pub fn update(&mut self, state: &ClusterState) -> Arc<VolumeChains> {
        let cursor = self.cursor.replace(state.cursor());
        match cursor.and_then(|cursor| state.volumes_changed_since(&cursor)) {
            None => self.chains = Arc::new(volume_chains(state)),
            Some(changed) if changed.is_empty() => {}
            Some(changed) => {
                let chains = Arc::make_mut(&mut self.chains);
                chains.newest = VolumeId(state.counters().volume);
                for id in changed {
                    chains.volumes.set(id, state.volumes().get(&id).and_then(chain_row));
                }
            }
        }
        self.chains.clone()
    }
}

/// Detects changes of one volume's chain of layers in the cluster state, and turns them into events
/// for its head.
#[derive(Clone, Debug)]
pub struct ChainTracker {
    volume: VolumeId,
    generation: u64,
    /// The policies of the volume and of its ancestors.
    policies: BTreeSet<PolicyId>,
    sent: Chain,
}

impl ChainTracker {
    /// Tracks a head that was created with `chain`, under the attachment `generation`.
    pub fn new(volume: &Volume, generation: u64, chain: Chain) -> Self {
        let inherited = chain.ancestors.iter().map(|ancestor| ancestor.placement.policy);
        let policies = inherited.chain([volume.policy]).collect();
        Self { volume: volume.id, generation, policies, sent: chain }
    }

    /// Returns whether the head needs the views of this policy.
    pub fn uses(&self, policy: PolicyId) -> bool {
        self.policies.contains(&policy)
    }

    /// Returns the views of all PGs that the head may use.
    pub fn views(&self, state: &ClusterState) -> Vec<PgView> {
        self.policies.iter().flat_map(|policy| views_of(state, *policy)).collect()
    }

    /// Returns the event that brings the head up to date with `state`, if it needs one. The caller
    /// must deliver it before any view or grant of this or an earlier state (rule S9).
    ///
    /// `granted` is the head's epoch, if it has one. A head that is no longer the current one never
    /// gets other layers, which might be those of a rollback. It is revoked instead.
    pub fn update(
        &mut self,
        state: &ClusterState,
        granted: Option<HeadEpoch>,
    ) -> Option<HeadEvent> {
        let volume = state.volumes().get(&self.volume);
        let Some((volume, chain)) = volume.and_then(|one| Some((one, chain_of(state, one)?)))
        else {
            // Its snapshot may be deleted too, and a replica that has resynced since then lacks it.
            mutant!(RemovedReaderContinues => return None);
            let has_ancestors = !std::mem::take(&mut self.sent.ancestors).is_empty();
            return has_ancestors.then_some(HeadEvent::Revoked);
        };
        if chain == self.sent {
            return None;
        }
        let is_attached = volume.attachments.iter().any(|a| a.generation == self.generation);
        let is_current = (is_attached || volume.generation == self.generation)
            && granted.is_none_or(|epoch| epoch == volume.head.epoch);
        let old = std::mem::replace(&mut self.sent, chain.clone());
        let pg_count = |chain: &Chain| chain.placement.map(|(placement, _)| placement.pg_count);
        let has_same_pgs = pg_count(&old) == pg_count(&chain) && old.ancestors == chain.ancestors;
        if !is_current {
            let is_same = old.live == chain.live && has_same_pgs && old.lost == chain.lost;
            return (!is_same).then_some(HeadEvent::Revoked);
        }
        self.policies.insert(volume.policy);
        // While a recovery withholds views, no head has been granted that could use an old one.
        let needs_views = !has_same_pgs && !state.inventory().is_open;
        let views = if needs_views { self.views(state) } else { Vec::new() };
        Some(HeadEvent::Chain { chain: Box::new(chain), views })
    }
}
