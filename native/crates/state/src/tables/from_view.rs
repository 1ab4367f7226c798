//! Rebuilds a cluster state from its [`StateView`], so that the TypeScript unit tests can run the real
//! state machine on their fixtures. Peers never do this: they exchange snapshots.

use std::collections::BTreeMap;

use shoal_engine::insync::{JoiningRecord, MemberRecord, PgRecord};
use shoal_types::{PgEpoch, PgId};

use crate::hex::Hex;
use crate::view::PolicyView;
use crate::{
    Access, ApiAccess, ChangeLog, ClusterState, Counters, Disks, Exports, FillFactors, Integrity,
    Journal, Losses, Maintenance, Peers, PgTable, Placement, RecoveryHistory, RecoveryInventory,
    RestoreProgress, Services, StateView, Voters,
};

impl ClusterState {
    /// Returns a state whose [`Self::view`] equals `view`. The view is not validated. What it does not
    /// contain gets a default: the next IDs follow the highest ones in use, and no outcomes are cached.
    ///
    /// # Panics
    /// If a PG's index is not below its policy's `pg_count`.
    pub fn from_view(view: StateView) -> Self {
        let volumes = &[&view.volumes[..], &view.readers].concat();
        Self {
            journal: journal(&view),
            disks: disks(&view),
            placement: placement(&view),
            maintenance: maintenance(&view),
            history: recovery_history(&view),
            peers: Peers {
                records: index(&view.peers, |peer| (peer.id, peer.clone())),
                voters: Voters { voters: view.voters, learners: view.learners },
                tie_break: view.tie_break,
            },
            volumes: index(volumes, |one| (one.volume.id, one.volume.clone())).into(),
            snapshot_groups: index(&view.snapshot_groups, |group| (group.id, group.clone())),
            exports: Exports {
                records: index(&view.exports, |export| (export.id, export.clone())).into(),
                name_log: Default::default(),
                held_names: view.held_names,
            },
            units: index(&view.iscsi.targets, |target| (target.volume, Default::default())),
            iscsi: view.iscsi,
            services: Services { all: view.services },
            access: Access {
                join_tokens: index(&view.tokens, |token| (token.hash, token.clone())),
                api: ApiAccess {
                    tokens: index(&view.api_tokens, |token| (token.name.clone(), token.clone())),
                    ca: view.api_ca,
                    endpoints: index(&view.api_endpoints, |one| (one.peer, one.clone())),
                },
                authority: view.authority,
            },
            sites: view.sites,
            alerts: view.alerts,
            keys: view.keys,
            faults: view.faults,
            restored: RestoreProgress { missing: view.missing, ..RestoreProgress::default() },
            losses: Losses { records: view.losses, ..Losses::default() },
            integrity: Integrity {
                damage: index(&view.damage, |damage| (damage.volume, damage.clone())),
                scrubs: view.scrubs,
                disk_checks: view.disk_checks,
            },
            tasks: view.tasks,
            documents: view.documents.into(),
            ..Self::empty(view.cluster_id, view.name, view.authority_key)
        }
    }
}

fn journal(view: &StateView) -> Journal {
    Journal {
        incarnation: view.incarnation,
        level: view.level,
        index: view.index,
        time_ms: view.time_ms,
        clock: view.clock,
        map_epoch: view.map_epoch,
        topology_epoch: view.topology_epoch,
        counters: counters(view),
        events: view.events.clone().into(),
        changes: ChangeLog::starting_at(view.map_epoch),
        ..Journal::default()
    }
}

fn disks(view: &StateView) -> Disks {
    Disks {
        records: index(&view.disks, |one| (one.disk.id, one.disk.clone())),
        drives: index(&view.drives, |drive| (drive.disk, drive.clone())),
        labels: index(&view.disks, |one| (one.disk.id, one.labels.clone())),
        fill: FillFactors(index(&view.disks, |one| (one.disk.id, one.fill_factor))),
    }
}

fn placement(view: &StateView) -> Placement {
    let policies = &view.policies;
    let auto_grow = policies.iter().filter(|one| one.follows_disks);
    let deferred = |one: &PolicyView| Some((one.policy.id, one.deferred_min_in_sync?));
    Placement {
        policies: index(policies, |one| (one.policy.id, one.policy.clone())),
        tables: index(policies, |one| (one.policy.id, table(one))),
        rules: index(policies, |one| (one.policy.id, one.rules.clone())),
        auto_grow: auto_grow.map(|one| one.policy.id).collect(),
        deferred_min_in_sync: policies.iter().filter_map(deferred).collect(),
        automatic_policy: view.automatic_policy,
        movement: view.movement.movement,
        rates: view.movement.rates,
    }
}

fn index<T, K: Ord, V>(items: &[T], entry: impl Fn(&T) -> (K, V)) -> BTreeMap<K, V> {
    items.iter().map(entry).collect()
}

fn recovery_history(view: &StateView) -> RecoveryHistory {
    let inventory = RecoveryInventory {
        is_open: view.unreported.is_some(),
        unreported: view.unreported.clone().unwrap_or_default(),
        ..RecoveryInventory::default()
    };
    RecoveryHistory { inventory, ..RecoveryHistory::default() }
}

fn counters(view: &StateView) -> Counters {
    fn highest<T, N: Ord + Default>(items: &[T], id: impl Fn(&T) -> N) -> N {
        items.iter().map(id).max().unwrap_or_default()
    }
    Counters {
        peer: highest(&view.peers, |peer| peer.id.0),
        disk: highest(&view.disks, |one| one.disk.id.0),
        policy: highest(&view.policies, |one| one.policy.id.0),
        volume: highest(&[&view.volumes[..], &view.readers].concat(), |one| one.volume.id.0),
        lineage: highest(&view.volumes, |one| one.volume.lineage.0),
        layer: highest(&view.volumes, |one| one.volume.tree.stored().max()).unwrap_or_default().0,
        snapshot: highest(&view.volumes, |one| highest(&one.volume.tree.snapshots, |s| s.id.0)),
        export: highest(&view.exports, |export| export.id)
            .max(highest(&view.iscsi.targets, |target| target.id))
            .max(highest(&view.services, |service| service.id)),
        event: highest(&view.events, |event| event.id),
    }
}

fn maintenance(view: &StateView) -> Maintenance {
    Maintenance {
        settings: view.settings,
        peers_down: index(&view.peers_down, |down| (down.peer, down.since_ms)),
        disks_down: index(&view.disks_down, |down| (down.disk, down.since_ms)),
        left: index(&view.left, |peer| (*peer, Hex([0; 16]))),
        given_up: view.given_up.clone(),
        voted: &view.voters | &view.voted,
        never_vote: view.never_vote.clone(),
        preferred_zone: view.preferred_zone.clone(),
        continuations: Default::default(),
    }
}

fn table(view: &PolicyView) -> PgTable {
    let mut table = PgTable::new(view.policy.id, view.policy.pg_count);
    for pg in &view.pgs {
        let member = |(index, &disk): (usize, _)| {
            let out = pg.out.iter().find(|out| out.disk == disk);
            let (out_at, full) = out.map_or((PgEpoch::ZERO, false), |out| (out.out_at, out.full));
            MemberRecord {
                disk,
                out_at,
                full,
                position: pg.positions.get(index).copied().unwrap_or(0),
            }
        };
        let joining = pg.joining.as_ref();
        let record = PgRecord {
            pg: PgId { policy: view.policy.id, index: pg.index },
            epoch: pg.epoch,
            members: pg.members.iter().enumerate().map(member).collect(),
            in_sync: pg.in_sync.clone(),
            joining: joining.map(|join| JoiningRecord { disk: join.disk, join_at: join.join_at }),
            last_full: PgEpoch::ZERO,
            layout: view.policy.layout(),
        };
        table.set(pg.index, record);
    }
    table
}
