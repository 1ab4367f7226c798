//! Tests the limits on the I/O of volumes.

use shoal_local::chain_of;
use shoal_state::fixture::{Cluster, POLICY, export};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::{PeerId, VolumeId};

#[test]
fn each_limit_of_a_volume_overrides_that_of_its_policy() {
    let mut cluster = Cluster::new(3);
    let volume = VolumeId(1);
    let limits = IoLimits { iops_max: Some(100), bandwidth_max: Some(4096) };
    cluster.ok(Command::SetPolicyLimits { policy: POLICY, limits });
    let iops = |max| IoLimits { iops_max: Some(max), bandwidth_max: None };
    cluster.ok(Command::SetVolumeLimits { volume, limits: iops(200) });
    cluster.refused(Command::SetVolumeLimits { volume, limits: iops(0) });
    let state = ClusterState::decode(&cluster.state.encode()).unwrap();
    let limits = chain_of(&state, &state.volumes()[&volume]).unwrap().limits;
    assert_eq!([limits.iops, limits.bandwidth].map(|rate| rate.unwrap().get()), [200, 4096]);
}

#[test]
fn a_volume_has_the_limits_of_the_project_whose_prefix_its_name_has() {
    let mut cluster = Cluster::new(3);
    let cursor = cluster.state.cursor();
    let write = |prefix: &str, iops: u64| DocumentWrite {
        key: format!("project-io/{prefix}"),
        expected: 0,
        volume: None,
        body: Some(format!(r#"{{"write_iops_max":{iops}}}"#)),
    };
    cluster.ok(Command::WriteDocuments { writes: vec![write("lab-", 1), write("labs-", 2)] });
    let limit = |name| project_rates(name, &cluster.state).write.iops.map(|rate| rate.get());
    let names = ["a", "lab", "lab-", "lab-z", "lab.x", "labs-a", "z"];
    assert_eq!(names.map(limit), [None, None, Some(1), Some(1), None, Some(2), None]);
    assert_eq!(cluster.state.volumes_concerned_since(&cursor), None);
}

#[test]
fn a_suspension_stops_the_clients_of_a_snapshot_but_not_its_transfers() {
    let mut cluster = Cluster::new(3);
    let volume = cluster.create_volume("lab-db");
    let snapshot = cluster.begin_snapshot(&[volume], "s");
    let peer = PeerId(1);
    cluster.ok(Command::OpenSnapshot { volume, snapshot, peer });
    let reader = cluster.state.volumes().volume_at("lab-db@s", peer).unwrap().id;
    let body = Some(r#"{"suspended":true}"#.to_owned());
    let write = DocumentWrite { key: "project-io/lab-".into(), expected: 0, volume: None, body };
    cluster.ok(Command::WriteDocuments { writes: vec![write] });
    let is_suspended = |cluster: &Cluster| {
        let state = &cluster.state;
        chain_of(state, &state.volumes()[&reader]).unwrap().limits.project.is_suspended
    };
    let endpoint = Endpoint::NbdUnix { path: "/run/nbd.sock".into() };
    let owner = ExportOwner::Transfer { id: Hex([1; 8]), undo: None };
    cluster.ok(Command::CreateExport { volume: reader, peer, endpoint, owner });
    assert!(!is_suspended(&cluster));
    cluster.ok(export(reader, peer.0));
    assert!(is_suspended(&cluster));
}
