//! Tests of batches with a guard, which are rejected if something that was read has changed.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_engine::mutants::Mutant;
use shoal_state::fixture::Cluster;
use shoal_state::limits::RECENT_CHANGES_MAX;
use shoal_state::*;

use super::changes::create;
use super::mutants::needs_rule;
use super::random::Generator;

/// What the cluster observes or counts, and no transaction can depend on.
const OBSERVED: &str = "index time_ms map_epoch topology_epoch incarnation events faults scrubs \
    disk_checks damage peers_down disks_down left given_up voted never_vote missing unreported drives \
    snapshot_groups alerts.revision alerts.active alerts.notifications";

pub fn guarded(read: &ClusterState, reads: &[&str], commands: Vec<Command>) -> Command {
    let reads = reads.iter().map(|&name| name.into()).collect();
    let guard =
        ReadGuard { incarnation: read.incarnation(), index: read.index(), reads, has_reply: true };
    Command::Batch { commands: commands.try_into().unwrap(), guard: Some(guard) }
}

/// Returns whether `now` rejects a transaction that has read `reads` in `read`.
fn conflicts(now: &ClusterState, read: &ClusterState, reads: &[&str]) -> bool {
    let command = guarded(read, reads, vec![]);
    let proposal = Proposal { id: hex::Hex([0xfe; 16]), time_ms: 0, command };
    let outcome = now.clone().apply(now.index() + 1, &proposal);
    matches!(outcome, Err(Rejection::Stale { what: Kind::Transaction, .. }))
}

/// Returns every value that a control process can read, under the name with which it guards it.
fn parts_of(state: &ClusterState) -> BTreeMap<String, Value> {
    let Value::Object(view) = state_json(state) else { unreachable!() };
    let mut parts = BTreeMap::new();
    let mut add = |name: String, value: &Value| {
        let values = parts.entry(name).or_insert_with(|| Value::Array(Vec::new()));
        values.as_array_mut().unwrap().push(value.clone());
    };
    for (table, mut value) in view {
        for row in value.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            row.retain(|field, _| !["pgs", "fill_factor"].contains(&field.as_str()));
        }
        let rows = value.as_array().into_iter().flatten();
        match table.as_str() {
            "volumes" | "readers" => rows.for_each(|row| {
                add(table.clone(), &row["id"]);
                add(format!("{table}/{}", row["id"]), &row["id"]);
                if table == "volumes" && row["state"] == "active" && row["recycled"].is_null() {
                    add(format!("names/{}", row["name"].as_str().unwrap()), &row["id"]);
                }
                let fields = row.as_object().unwrap().iter().filter(|one| one.0 != "pg_count");
                fields.for_each(|(field, value)| {
                    add(format!("{table}/{}.{field}", row["id"]), value)
                });
            }),
            "documents" => rows.for_each(|row| {
                let key = row["key"].as_str().unwrap();
                add(format!("documents/{key}"), row);
                add(format!("documents/{}/", key.split('/').next().unwrap()), row);
            }),
            "exports" => rows.for_each(|row| {
                add(format!("exports/{}", row["volume"]), row);
                add(table.clone(), row);
            }),
            "iscsi" | "sites" | "alerts" => {
                value
                    .as_object()
                    .unwrap()
                    .iter()
                    .for_each(|(key, one)| add(format!("{table}.{key}"), one));
            }
            _ => add(table, &value),
        }
    }
    parts.retain(|name, _| !OBSERVED.split_whitespace().any(|one| one == name));
    parts
}

/// Returns whether random commands conflict with a reader of each part that they have changed.
fn every_change_conflicts(seed: u64, commands: usize) -> bool {
    let mut generator = Generator::new(seed);
    let mut cluster = Cluster::new(4);
    let mut old = parts_of(&cluster.state);
    for _ in 0..commands {
        let read = cluster.state.clone();
        _ = cluster.run(generator.command(&cluster.state));
        let new = parts_of(&cluster.state);
        for name in old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)) {
            // Whoever reads a field of a row also reads that the row exists.
            let row = name.split('.').next().filter(|start| start.contains('/')).unwrap_or(name);
            if !conflicts(&cluster.state, &read, &[name, row]) {
                eprintln!("seed {seed}: a reader of {name} does not notice its change");
                return false;
            }
        }
        old = new;
    }
    true
}

#[test]
fn a_transaction_notices_every_change_of_what_it_has_read() {
    assert!(
        shoal_state::fixture::seeds(4).into_iter().all(|seed| every_change_conflicts(seed, 250))
    );
    assert!(needs_rule(Mutant::ReadsUnchecked, || every_change_conflicts(0, 30)));
}

#[test]
fn unrelated_changes_do_not_conflict() {
    let mut cluster = Cluster::new(3);
    let (db, other) = (cluster.create_volume("db"), cluster.create_volume("other"));
    let read = cluster.state.clone();
    cluster.create_volume("new");
    cluster.ok(Command::RenameVolume { volume: other, name: "renamed".into() });
    cluster.ok(Command::SetVolumeWeight { volume: db, weight: Some(7) });
    let (row, name) = (format!("volumes/{}", db.0), format!("volumes/{}.name", db.0));
    assert!(!conflicts(&cluster.state, &read, &["names/db", &row, &name, "peers", "volumes.tree"]));
    assert!(conflicts(&cluster.state, &read, &["volumes.weight"]));
}

#[test]
fn a_peer_that_installs_a_snapshot_decides_alike() {
    let mut cluster = Cluster::new(3);
    let read = cluster.state.clone();
    cluster.create_volume("db");
    let installed = ClusterState::decode(&cluster.state.encode()).unwrap();
    assert!(conflicts(&installed, &read, &["names/db"]));
    assert!(!conflicts(&installed, &read, &["names/other", "peers"]));
}

#[test]
fn a_read_that_is_older_than_the_record_conflicts() {
    let mut cluster = Cluster::new(3);
    let read = cluster.state.clone();
    for n in 0..RECENT_CHANGES_MAX / 2 {
        cluster.run(create(format!("many{n}"))).unwrap();
    }
    assert!(conflicts(&cluster.state, &read, &["names/many0"]));
    assert!(!conflicts(&cluster.state, &read, &[]));
}

#[test]
fn a_reply_holds_no_later_change() {
    let mut cluster = Cluster::new(3);
    let volume = cluster.create_volume("db");
    let weigh = Command::SetVolumeWeight { volume, weight: Some(7) };
    cluster.ok(guarded(&cluster.state, &["names/db"], vec![weigh]));
    let index = cluster.state.index();
    cluster.ok(Command::RenameVolume { volume, name: "later".into() });
    let changed = &StateChanges::of_transaction(index, &cluster.state).unwrap().volumes[0].volume;
    assert_eq!((changed.name.as_str(), changed.weight), ("db", Some(7)));
}
