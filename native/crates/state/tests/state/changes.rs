//! Tests that everything which is updated incrementally agrees with a scan of the whole state.

use std::collections::BTreeMap;

use shoal_local::{ChainCache, DeletedVolumes, volume_chains};
use shoal_state::fixture::{Cluster, POLICY};
use shoal_state::limits::ROW_CHANGES_MAX;
use shoal_state::*;
use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, VolumeId};

use super::random::Generator;

pub fn create(name: String) -> Command {
    let size_bytes = 4096;
    let block_size = 512;
    let labels = [].into();
    Command::CreateVolume {
        name,
        size_bytes,
        block_size,
        policy: POLICY,
        labels,
        shared: false,
        key: None,
    }
}

/// Applies `changes` as the control process does.
fn patch(old: &StateView, mut changes: StateChanges) -> StateView {
    let trees = changes.volumes.iter_mut().map(|one| &mut one.volume.tree);
    for (tree, (id, removed)) in trees.zip(changes.tree_removals.iter().flatten()) {
        let Some(known) = old.volumes.iter().chain(&old.readers).find(|one| one.volume.id == *id)
        else {
            continue;
        };
        let snapshots = known.volume.tree.snapshots.iter().chain(&tree.snapshots);
        let snapshots: BTreeMap<_, _> = snapshots.map(|one| (one.id, one.clone())).collect();
        tree.snapshots =
            snapshots.into_values().filter(|one| !removed.snapshots.contains(&one.id)).collect();
        let layers: BTreeMap<_, _> =
            known.volume.tree.layers.iter().chain(&tree.layers).map(|one| (one.id, *one)).collect();
        tree.layers =
            layers.into_values().filter(|one| !removed.layers.contains(&one.id)).collect();
    }
    let mut new = changes.outline.map_or_else(|| old.clone(), |outline| *outline);
    new.index = changes.index;
    new.time_ms = changes.time_ms;
    let all = old.volumes.iter().chain(&old.readers).chain(&changes.volumes);
    let mut volumes: BTreeMap<_, _> = all.map(|one| (one.volume.id, one.clone())).collect();
    volumes.retain(|id, _| !changes.removed_volumes.contains(id));
    (new.volumes, new.readers) = volumes.into_values().partition(|v| v.volume.reader.is_none());
    for view in &mut new.policies {
        let known = old.policies.iter().filter(|one| one.policy.id == view.policy.id);
        let changed = changes.pgs.iter().filter(|one| one.policy == view.policy.id);
        let pgs = known.flat_map(|one| &one.pgs).chain(changed.flat_map(|one| &one.pgs));
        let pgs: BTreeMap<_, _> = pgs.map(|pg| (pg.index, pg.clone())).collect();
        view.pgs = pgs.into_values().collect();
    }
    new.snapshot_groups = changes.snapshot_groups;
    let exports: BTreeMap<_, _> =
        old.exports.iter().chain(&changes.exports).map(|one| (one.id, one.clone())).collect();
    new.exports =
        exports.into_values().filter(|one| !changes.removed_exports.contains(&one.id)).collect();
    let kept = old.held_names.iter().filter(|one| !changes.released_names.contains(&one.claim));
    new.held_names = kept.cloned().chain(changes.held_names).collect();
    let documents: BTreeMap<_, _> =
        old.documents.iter().chain(&changes.documents).map(|one| (&one.key, one.clone())).collect();
    new.documents = documents
        .into_values()
        .filter(|one| !changes.removed_documents.contains(&one.key))
        .collect();
    let events = [&old.events[..], &changes.events].concat();
    new.events = events[events.len() - changes.event_count..].to_vec();
    new
}

fn check_indexes(state: &ClusterState) {
    let all = || state.volumes().values();
    assert!(state.volumes().busy().eq(all().filter(|volume| !volume.is_idle())));
    assert!(state.volumes().purging().eq(all().filter(|volume| volume.awaits_purge())));
    let exports = || state.exports().values();
    assert!(
        state
            .tls_exports()
            .map(|one| one.0)
            .eq(exports().filter(|one| one.endpoint.tls().is_some()))
    );
    for Export { volume, peer, .. } in exports() {
        let own = exports().filter(|one| (one.volume, one.peer) == (*volume, *peer));
        assert!(state.exports().of_attachment(*volume, *peer).eq(own));
    }
    for name in (0..6).map(|n| format!("v{n}")).chain(all().map(|volume| volume.name.clone())) {
        assert!(state.volumes().named(&name).eq(all().filter(|volume| volume.name == name)));
    }
}

fn layers_of(state: &ClusterState) -> Vec<LayerId> {
    let mut layers: Vec<_> = state.volumes().values().flat_map(Volume::stored_layers).collect();
    layers.sort();
    layers
}

#[test]
fn deltas_and_indexes_agree_with_the_whole_state() {
    for seed in shoal_state::fixture::seeds(12) {
        let mut generator = Generator::new(seed);
        let mut random = SeededRng::new(seed);
        let mut cluster = Cluster::new(4);
        let mut chains = ChainCache::default();
        let mut deleted = DeletedVolumes::default();
        deleted.take_deleted(&cluster.state, DeletedVolumes::default(), []);
        for _ in 0..120 {
            let old = cluster.state.view();
            let cursor = cluster.state.cursor();
            let mut gone = layers_of(&cluster.state);
            for _ in 0..=random.below(3) {
                let name = format!("v{}", random.below(6));
                let command = match random.below(20) {
                    0 => Command::RenameVolume { volume: VolumeId(1 + random.below(5)), name },
                    1 => create(name),
                    _ => generator.command(&cluster.state),
                };
                let _ = cluster.run(command);
            }
            let state = &cluster.state;
            let Some(changes) = state.changes_since(&cursor) else { break };
            assert_eq!(format!("{:?}", patch(&old, changes)), format!("{:?}", state.view()));
            let short = cursor.short_changes_in(state).unwrap();
            assert_eq!(format!("{:?}", patch(&old, short)), format!("{:?}", state.view()));
            assert_eq!(*chains.update(state), volume_chains(state));
            gone.retain(|layer| !layers_of(state).contains(layer));
            let found = deleted.take_deleted(state, DeletedVolumes::default(), []);
            assert_eq!(found.into_parts().0, gone);
            check_indexes(state);
        }
    }
}

#[test]
fn a_short_delta_holds_only_the_new_snapshot() {
    let mut cluster = Cluster::new(3);
    let volume = cluster.create_volume("db");
    cluster.begin_snapshot(&[volume], "old");
    let cursor = cluster.state.cursor();
    let snapshot = cluster.begin_snapshot(&[volume], "new");
    let changes = cursor.short_changes_in(&cluster.state).unwrap();
    assert!(changes.volumes[0].volume.tree.snapshots.iter().map(|one| one.id).eq([snapshot]));
}

#[test]
fn the_delta_of_a_new_volume_holds_nothing_else() {
    let mut cluster = Cluster::new(3);
    let first = cluster.state.cursor();
    for n in 0..ROW_CHANGES_MAX {
        cluster.run(create(format!("many{n}"))).unwrap();
    }
    let cursor = cluster.state.cursor();
    cluster.run(create("last".into())).unwrap();
    let changes = cluster.state.changes_since(&cursor).unwrap();
    assert!(changes.outline.is_none() && changes.pgs.is_empty() && changes.volumes.len() == 1);
    assert_eq!(cluster.state.volumes().busy().count(), 0);

    assert!(cluster.state.changes_since(&first).is_none(), "the log is bounded");
    let installed = ClusterState::decode(&cluster.state.encode()).unwrap();
    assert!(installed.changes_since(&cursor).is_none(), "a snapshot has no history");
    assert!(installed.volumes_concerned_since(&cluster.state.cursor()).is_none());
}
