//! Tests of restricted clients (`docs/internals/restricted-clients.md`).

use std::collections::BTreeSet;

use serde_json::{Value, json};
use shoal_state::fixture::{Cluster, attach, export, key, new_disk, new_peer, seeds};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::{HeadEpoch, PeerId, VolumeId};

use super::formats::{every_command, populated_cluster};
use super::random::Generator;

const DENIED: Rejection = Rejection::Invalid { what: Kind::Peer, fault: Fault::Restricted };

pub fn project(prefix: &str, read_only: bool) -> Grant {
    Grant { scope: GrantScope::Prefix { prefix: prefix.into() }, read_only }
}

/// Admits a peer that asks to be a member, with the token of a restricted client.
fn admit(cluster: &mut Cluster, number: u64, grants: Vec<Grant>) -> PeerId {
    let hash = key(number);
    let grants = Some(grants);
    cluster.ok(Command::CreateToken { hash, expires_ms: 1_000_000, witness: false, grants });
    match cluster.ok(Command::UseToken { hash, peer: new_peer(number) }) {
        Applied::Peer { peer } => peer,
        other => panic!("{other:?}"),
    }
}

/// Returns a cluster whose client has the project `own-`, and has attached one of its volumes.
fn attached() -> (Cluster, PeerId, VolumeId) {
    let mut cluster = Cluster::new(3);
    let volume = cluster.create_volume("own-db");
    let client = admit(&mut cluster, 9, vec![project("own-", false)]);
    cluster.ok(attach(volume, client.0, None));
    (cluster, client, volume)
}

fn client_of(cluster: &Cluster, peer: PeerId) -> RestrictedClient<'_> {
    RestrictedClient::new(peer, &cluster.state).expect("the peer is restricted")
}

fn set_state(peer: PeerId, state: MemberState) -> Command {
    let name = None;
    let addresses = None;
    let domains = None;
    let state = Some(state);
    Command::UpdatePeer { peer, name, addresses, domains, state, maintenance_until_ms: None }
}

#[test]
fn the_token_decides_that_a_peer_is_restricted() {
    let (mut cluster, client, volume) = attached();
    let peer = &cluster.state.peers()[&client];
    assert!(peer.client && peer.is_restricted());
    cluster.refused(Command::AddDisk { disk: new_disk(client.0, 9) });
    let next = cluster.state.index() + 1;
    assert!(!cluster.state.apply_conf_change(next, ConfChange::AddLearner { peer: client }));
    let process = Hex([1; 16]);
    let expected = HeadEpoch(0);
    let basis = TakeBasis::Free;
    let generation = cluster.state.volumes()[&volume].generation_of(client).unwrap();
    cluster.refused(Command::TakeHead {
        volume,
        peer: client,
        process,
        generation,
        expected,
        basis,
    });
    let trusted = Command::ChangeGrants { peer: PeerId(2), add: vec![], remove: vec![] };
    assert_eq!(
        cluster.refused(trusted),
        Rejection::Invalid { what: Kind::Peer, fault: Fault::Trusted }
    );
}

#[test]
fn a_foreign_volume_does_not_exist_even_if_a_member_proposes_for_the_client() {
    let (mut cluster, client, _) = attached();
    for id in [1, 77] {
        let missing = Rejection::NotFound { what: Kind::Volume, id };
        for command in [attach(VolumeId(id), client.0, None), export(VolumeId(id), client.0)] {
            assert_eq!(client_of(&cluster, client).authorize(&command), Err(missing.clone()));
            assert_eq!(cluster.refused(command), missing);
        }
    }
}

#[test]
fn a_lower_grant_fences_the_attachment() {
    let ways: [fn(PeerId, VolumeId) -> Command; 3] = [
        |peer, _| Command::ChangeGrants {
            peer,
            add: vec![],
            remove: vec![project("own-", false).scope],
        },
        |peer, _| Command::ChangeGrants { peer, add: vec![project("own-", true)], remove: vec![] },
        |_, volume| Command::RenameVolume { volume, name: "other-db".into() },
    ];
    for lower in ways {
        let (mut cluster, peer, volume) = attached();
        cluster.ok(Command::ChangeGrants {
            peer,
            add: vec![project("more-", true)],
            remove: vec![],
        });
        cluster.ok(Command::RenameVolume { volume, name: "own-data".into() });
        assert!(client_of(&cluster, peer).has_attached(volume));
        cluster.ok(lower(peer, volume));
        let record = &cluster.state.volumes()[&volume];
        assert!(record.attachments.is_empty());
        assert!(record.fencing.iter().map(|fence| fence.peer).eq([peer]));
        assert!(record.job.is_some_and(|job| job != peer), "a server confirms the fence");
        let generations = vec![record.fencing[0].generation];
        super::snapshots::take_head(&mut cluster, volume);
        let head_epoch = cluster.state.volumes()[&volume].head.epoch;
        cluster.ok(Command::ConfirmFences { volume, head_epoch, generations });
        assert_eq!(cluster.state.volumes()[&volume].job, None);
        cluster.refused(attach(volume, peer.0, None));
    }
}

#[test]
fn a_read_only_grant_does_not_displace_a_writer() {
    let (mut cluster, writer, volume) = attached();
    let scope = GrantScope::Volume { volume };
    let reader = admit(&mut cluster, 10, vec![Grant { scope, read_only: true }]);
    let generation = cluster.state.volumes()[&volume].generation_of(writer).unwrap();
    let read = |takeover| {
        let via = Via::Ublk;
        let queues = 1;
        let options = Default::default();
        Command::Attach { volume, peer: reader, via, read_only: true, queues, takeover, options }
    };
    let read_only = Rejection::Invalid { what: Kind::Attachment, fault: Fault::ReadOnlyGrant };
    assert_eq!(cluster.refused(read(Some(generation))), read_only);
    let reason = FenceReason::Ordered;
    let head_epoch = None;
    let fence = Command::FenceAttachment { volume, generation, reason, head_epoch };
    assert_eq!(client_of(&cluster, reader).authorize(&fence), Err(DENIED));
    cluster.ok(Command::Detach { volume, peer: writer, generation });
    assert_eq!(cluster.refused(attach(volume, reader.0, None)), read_only);
    cluster.ok(read(None));
}

#[test]
fn a_grant_does_not_take_a_volume_from_its_share() {
    check_volume_stays_with(|volume| (format!("workload/share:{}", volume.0), json!({})));
}

#[test]
fn a_grant_does_not_take_a_volume_from_its_service() {
    check_volume_stays_with(|volume| {
        let volumes = json!([{ "id": 77 }, { "id": volume.0 }]);
        ("workload/db".into(), json!({ "settings": { "protocol": { "volumes": volumes } } }))
    });
}

/// `workload` returns the key and the body of a document that claims a volume.
fn check_volume_stays_with(workload: impl Fn(VolumeId) -> (String, Value)) {
    let mut cluster = Cluster::new(3);
    let volume = cluster.create_volume("own-docs");
    let client = admit(&mut cluster, 9, vec![project("own-", false)]);
    let stranger = admit(&mut cluster, 10, vec![project("other-", false)]);
    cluster.ok(attach(volume, 1, None));
    let generation = cluster.state.volumes()[&volume].generation;
    let (reason, head_epoch) = (FenceReason::Ordered, None);
    let commands = [
        attach(volume, client.0, Some(generation)),
        export(volume, client.0),
        Command::FenceAttachment { volume, generation, reason, head_epoch },
    ];
    for command in &commands {
        assert_eq!(client_of(&cluster, client).authorize(command), Ok(()));
    }
    let (key, body) = workload(volume);
    let body = Some(body.to_string());
    let writes = vec![DocumentWrite { key, expected: 0, volume: Some(volume), body }];
    cluster.ok(Command::WriteDocuments { writes });
    let served = Rejection::Invalid { what: Kind::Volume, fault: Fault::Service };
    let missing = Rejection::NotFound { what: Kind::Volume, id: volume.0 };
    for command in &commands {
        assert_eq!(client_of(&cluster, client).authorize(command), Err(served.clone()));
        assert_eq!(client_of(&cluster, stranger).authorize(command), Err(missing.clone()));
    }
}

#[test]
fn a_client_sets_and_sees_the_label_of_its_docker_plugin() {
    let (mut cluster, client, volume) = attached();
    let changes = [("docker.peer".to_owned(), Some("c1".to_owned()))].into();
    let label = Command::SetLabels { volume, snapshot: None, changes };
    assert_eq!(client_of(&cluster, client).authorize(&label), Ok(()));
    cluster.ok(label);
    assert_eq!(client_of(&cluster, client).view().volumes()[&volume].labels["docker.peer"], "c1");
}

#[test]
fn a_client_sees_but_cannot_set_the_owner_and_the_mount_options() {
    let (mut cluster, client, volume) = attached();
    for key in ["docker.owner", "docker.mount-options"] {
        let changes = [(key.to_owned(), Some("value".to_owned()))].into();
        let label = Command::SetLabels { volume, snapshot: None, changes };
        assert!(client_of(&cluster, client).authorize(&label).is_err());
        cluster.ok(label);
        assert_eq!(client_of(&cluster, client).view().volumes()[&volume].labels[key], "value");
    }
}

#[test]
fn a_recovery_withdraws_all_grants_and_join_tokens() {
    let (mut cluster, client, volume) = attached();
    let hash = key(10);
    cluster.ok(Command::CreateToken { hash, expires_ms: 1_000_000, witness: false, grants: None });
    cluster.state = cluster.state.recover_from(PeerId(1), key(77), 2_000);
    assert_eq!(cluster.state.peers()[&client].grants, Some(vec![]));
    assert!(cluster.state.volumes()[&volume].attachments.is_empty());
    let events = cluster.state.view().events;
    let event = events.iter().find(|event| event.code == "grants_withdrawn").unwrap();
    assert!(event.message.ends_with(": project own-*"));
    cluster.refused(attach(volume, client.0, None));
    cluster.refused(Command::UseToken { hash, peer: new_peer(10) });
    let add = vec![project("own-", false)];
    cluster.ok(Command::ChangeGrants { peer: client, add, remove: vec![] });
    assert_eq!(
        cluster.state.peers()[&client].rights_on(&cluster.state.volumes()[&volume]),
        Rights::Write
    );
}

#[test]
fn a_running_server_is_the_proxy_while_the_client_has_the_volume() {
    let (mut cluster, peer, volume) = attached();
    let record = |cluster: &Cluster| cluster.state.volumes()[&volume].clone();
    let first = record(&cluster);
    let proxy = first.job.expect("a server runs the head");
    cluster.ok(set_state(proxy, MemberState::Down));
    let second = record(&cluster);
    assert!(second.job.is_some_and(|job| job != proxy && job != peer));
    assert_eq!((second.generation_of(proxy), &second.attachments), (None, &first.attachments));
    assert!(second.generation > first.generation);
    cluster.ok(set_state(proxy, MemberState::In));
    assert_eq!(record(&cluster).job, second.job);
    cluster.ok(Command::Detach { volume, peer, generation: first.attachments[0].generation });
    assert_eq!(record(&cluster).job, None);
}

#[test]
fn the_view_has_no_foreign_name_and_no_secret() {
    let mut cluster = populated_cluster();
    let own = cluster.create_volume("own-db");
    let foreign = cluster.create_volume("planted-volume");
    let changes = [("origin".to_owned(), Some("planted-label".to_owned()))].into();
    cluster.ok(Command::SetLabels { volume: own, snapshot: None, changes });
    cluster.begin_snapshot(&[own, foreign], "planted-snapshot");
    let neighbour = admit(&mut cluster, 77, vec![project("planted-", false)]);
    cluster.ok(export(foreign, neighbour.0));
    let client = admit(&mut cluster, 9, vec![project("own-", false)]);
    cluster.ok(attach(own, client.0, None));
    let join_token = Hex([0xa7; 32]);
    let api_token = Hex([0xa8; 32]);
    let hash = join_token;
    let expires_ms = 1_000_000;
    cluster.ok(Command::CreateToken { hash, expires_ms, witness: false, grants: None });
    let name = "planted-token".into();
    let hash = api_token;
    let role = Role::Admin;
    cluster.ok(Command::CreateApiToken { name, hash, role, ttl_ms: 9, scope: None, parent: None });

    let whole = cluster.state.encode();
    let view = client_of(&cluster, client).view().encode();
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    assert!(has(&view, b"own-db"));
    let names = ["planted-", "image", "p77", "/var/lib/shoal", "/run/nbd.sock", "p2:7442"];

    for planted in names.map(str::as_bytes).into_iter().chain([&join_token.0[..], &api_token.0[..]])
    {
        assert!(has(&whole, planted) && !has(&view, planted), "{}", planted.escape_ascii());
    }
}

/// Replaces the numeric fields of `value` that `targets` has too.
fn aim(value: &mut Value, targets: &Value) {
    for (name, field) in value.as_object_mut().into_iter().flatten() {
        if field.is_u64() && targets[name].is_u64() {
            *field = targets[name].clone();
        }
    }
}

/// Returns what the state says about everything but the volumes in `granted`.
fn outside(state: &ClusterState, granted: &BTreeSet<VolumeId>) -> Value {
    let mut all = state_json(state);
    let is_granted = |id: &Value| id.as_u64().is_some_and(|id| granted.contains(&VolumeId(id)));
    for (table, column) in
        [("volumes", "/id"), ("exports", "/volume"), ("held_names", "/claim/owner")]
    {
        if let Some(rows) = all[table].as_array_mut() {
            rows.retain(|row| !is_granted(row.pointer(column).expect("the column exists")));
        }
    }
    let mut tables = all.as_object().expect("the state is an object").clone();
    tables.retain(|_, rows| rows.as_array().is_none_or(|rows| !rows.is_empty()) && !rows.is_null());
    for name in ["index", "time_ms", "clock", "events"] {
        tables.remove(name);
    }
    Value::Object(tables)
}

/// Checks the view, and returns its volumes.
fn check_view(cluster: &Cluster, client: PeerId) -> BTreeSet<VolumeId> {
    let view = ClusterState::decode(&client_of(cluster, client).view().encode()).unwrap();
    for volume in view.volumes().values() {
        assert!(volume.name.starts_with("v1") || volume.name.starts_with("v2"));
        assert!(volume.encryption.key().is_none_or(|key| key.sealed == Hex([0; 92])));
    }
    let shown = state_json(&view);
    let empty = state_json(&Cluster::empty().state);
    let public = "index time_ms clock map_epoch topology_epoch incarnation peers peers_down voters policies volumes exports held_names";
    for (name, table) in shown.as_object().unwrap() {
        let is_empty = *table == empty[name] || *table == json!([]);
        assert!(is_empty || public.split(' ').any(|one| one == name), "{name}: {table}");
    }
    view.volumes().keys().copied().collect()
}

/// Members apply random commands. In between, the client tries each of them, every sample and its usual
/// commands: on its own volume, in its own name, and with both.
#[test]
fn no_command_of_a_hostile_client_changes_anything_outside_its_grant() {
    let samples = every_command();
    let mut accepted = BTreeSet::new();
    for seed in seeds(3) {
        let mut generator = Generator::new(seed);
        let mut cluster = Cluster::new(4);
        cluster.create_volume("v1");
        cluster.create_volume("v2");
        let client = admit(&mut cluster, 9, vec![project("v1", false), project("v2", true)]);
        for sample in &samples {
            let granted = check_view(&cluster, client);
            let drawn = generator.command(&cluster.state);
            let own = generator.random.pick(&Vec::from_iter(granted.clone())).copied();
            let generation = own.and_then(|id| cluster.state.volumes()[&id].generation_of(client));
            let both = json!({"peer": client, "volume": own, "generation": generation});
            let volume = VolumeId(1);
            let peer = PeerId(1);
            let detach = Command::Detach { volume, peer, generation: 1 };
            let usual = [attach(volume, 1, None), export(volume, 1), detach];
            let usual = generator.random.pick(&usual).expect("the list is not empty");
            for targets in [json!({"volume": own}), json!({"peer": client}), both] {
                for command in [&drawn, sample, usual] {
                    let mut value = json!(command);
                    aim(&mut value, &targets);
                    let Ok(command) = serde_json::from_value::<Command>(value) else { continue };
                    if client_of(&cluster, client).authorize(&command).is_err() {
                        continue;
                    }
                    let before = outside(&cluster.state, &granted);
                    accepted.extend(cluster.run(command.clone()).ok().map(|_| command.name()));
                    assert_eq!(before, outside(&cluster.state, &granted), "{seed}: {command:?}");
                }
            }
            if !matches!(drawn, Command::ChangeGrants { .. } | Command::RemovePeer { .. }) {
                drop(cluster.run(drawn));
            }
            super::properties::check_invariants(&cluster.state);
        }
    }
    let allowed =
        "Attach CreateExport DeleteExport Detach FenceAttachment HoldName SetForwarder SetLabels";
    assert!(
        accepted.len() >= 3 && accepted.iter().all(|name| allowed.contains(name)),
        "{accepted:?}"
    );
}

#[test]
fn the_view_has_the_freezes_of_the_granted_volumes() {
    let (mut cluster, client, own) = attached();
    let foreign = cluster.create_volume("other-db");
    let write = |volume: VolumeId| DocumentWrite {
        key: format!("freeze/{}", volume.0),
        expected: 0,
        volume: Some(volume),
        body: Some("{}".into()),
    };
    cluster.ok(Command::WriteDocuments { writes: vec![write(own), write(foreign)] });
    let documents = client_of(&cluster, client).view().view().documents;
    assert_eq!(documents.iter().map(|one| one.volume).collect::<Vec<_>>(), [Some(own)]);
}

#[test]
fn no_host_is_admitted_until_the_leader_has_recorded_each_recovery() {
    let listed = [HostAccess { host: "kvm".into(), read_only: false }];
    let is_admitted = |cluster: &Cluster| !admitted_hosts(&listed, &cluster.state).is_empty();
    let mut cluster = Cluster::new(3);
    let mut expected = 0;
    for _ in 0..2 {
        assert!(is_admitted(&cluster));
        cluster.state = cluster.state.recover_from(PeerId(1), key(77), 2_000);
        assert!(!is_admitted(&cluster));
        let body = Some(cluster.state.incarnation().to_string());
        let key = "services-recovered/last".into();
        let writes = vec![DocumentWrite { key, expected, volume: None, body }];
        cluster.ok(Command::WriteDocuments { writes });
        expected = cluster.state.index();
    }
    assert!(is_admitted(&cluster));
}
