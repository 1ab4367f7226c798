//! Tests of batches, which apply all of their commands or none.

use shoal_state::codec::{DecodeError, Reader, encode_lowest};
use shoal_state::fixture::{self, Cluster, POLICY};
use shoal_state::*;
use shoal_types::{PolicyId, VolumeId};

use super::random::Generator;

const CREATED: VolumeId = VolumeId(0);

pub fn batch(commands: Vec<Command>) -> Command {
    Command::Batch { commands: commands.try_into().expect("no batch is nested"), guard: None }
}

fn create(name: &str) -> Command {
    Command::CreateVolume {
        name: name.into(),
        size_bytes: 1 << 20,
        block_size: 512,
        policy: POLICY,
        labels: [].into(),
        shared: false,
        key: None,
    }
}

fn write_note(volume: Option<VolumeId>) -> Command {
    let key = "note/0".into();
    let body = Some("{}".into());
    Command::WriteDocuments { writes: vec![DocumentWrite { key, expected: 0, volume, body }] }
}

fn document_keys(cluster: &Cluster) -> Vec<String> {
    cluster.state.view().documents.into_iter().map(|document| document.key).collect()
}

#[test]
fn later_commands_name_what_the_batch_has_created() {
    let mut cluster = Cluster::new(3);
    let image = cluster.create_volume("image");
    let snapshot = cluster.begin_snapshot(&[image], "base");
    let mut clone = fixture::clone(image, snapshot, "a");
    let Command::CloneSnapshot { names, .. } = &mut clone else { unreachable!() };
    names.push("b".into());
    let weigh = Command::SetVolumeWeight { volume: CREATED, weight: Some(7) };
    let applied = cluster.ok(batch(vec![clone, weigh, write_note(Some(CREATED))]));
    let Applied::Volumes { volumes } = applied else { panic!("{applied:?}") };
    let weight_of = |id| cluster.state.volumes()[id].weight;
    assert_eq!([&image, &volumes[0], &volumes[1]].map(weight_of), [None, Some(7), Some(7)]);
    let keys: Vec<String> = volumes.iter().map(|id| format!("note/{}", id.0)).collect();
    assert_eq!(document_keys(&cluster), keys);

    let create = Command::CreatePolicy { policy: fixture::new_policy("other", 2, 8) };
    let cache = Command::SetPolicyCache { policy: PolicyId(0), caches: true };
    let applied = cluster.ok(batch(vec![create, cache, write_note(None)]));
    let Applied::Policy { policy } = applied else { panic!("{applied:?}") };
    assert!(cluster.state.policies()[&policy].caches);
    assert!(document_keys(&cluster).contains(&format!("note/{}", policy.0)));
}

#[test]
fn a_rejected_batch_changes_nothing() {
    let mut cluster = Cluster::new(3);
    let kept = cluster.create_volume("kept");
    let renamed = cluster.create_volume("old");
    let rejection = cluster.refused(batch(vec![
        create("new"),
        write_note(Some(CREATED)),
        Command::RenameVolume { volume: renamed, name: "other".into() },
        Command::DeleteVolume { volume: kept },
        Command::SetPolicyCache { policy: POLICY, caches: true },
        Command::SetVolumeWeight { volume: CREATED, weight: Some(0) },
    ]));
    assert_eq!(rejection, Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
    cluster.state.check().unwrap();
    cluster.refused(create("old"));
    assert_eq!(cluster.create_volume("new").0, renamed.0 + 1, "no ID was used up");
    cluster.create_volume("other");
}

#[test]
fn a_batch_holds_no_command_that_would_evade_the_leader() {
    let mut cluster = Cluster::new(3);
    let volume = cluster.create_volume("db");
    let fence = Command::FenceAttachment {
        volume,
        generation: 1,
        reason: FenceReason::LeaseOver,
        head_epoch: None,
    };
    for command in [fence, Command::ConfirmTime {}] {
        let rejection = cluster.refused(batch(vec![create("new"), command]));
        assert_eq!(
            rejection,
            Rejection::Invalid { what: Kind::Cluster, fault: Fault::Unsupported }
        );
    }
}

#[test]
fn a_batch_within_a_batch_is_not_decoded() {
    let (level, empty) = encode_lowest(&[], &batch(vec![]), u32::MAX);
    assert_eq!(level, 3);
    let nested = [&empty[..2], &1_u32.to_le_bytes(), &empty].concat();
    let decoded = Reader::at_level(&nested, level).unwrap().get_last::<Command>();
    assert_eq!(decoded, Err(DecodeError::Malformed { what: "batch within a batch" }));
    let json = r#"{"type":"batch","commands":[{"type":"batch","commands":[]}]}"#;
    assert!(serde_json::from_str::<Command>(json).is_err());
}

/// The commands of a batch share one log index, which is also the version of a document.
fn without_indexes(state: &ClusterState) -> serde_json::Value {
    let mut json = state_json(state);
    json["index"].take();
    for document in json["documents"].as_array_mut().into_iter().flatten() {
        document["version"].take();
    }
    json
}

#[test]
fn an_accepted_batch_has_the_effect_of_its_commands_in_a_row() {
    let mut accepted = 0;
    for seed in 0..6 {
        let mut generator = Generator::new(seed);
        let mut cluster = Cluster::new(4);
        for _ in 0..300 {
            let commands = generator.commands(&cluster.state);
            let mut in_a_row = cluster.state.clone();
            if cluster.run(batch(commands.clone())).is_err() {
                _ = cluster.run(commands[0].clone());
                continue;
            }
            accepted += 1;
            for command in commands {
                let id = cluster.fresh_id();
                let time_ms = cluster.state.time_ms();
                in_a_row.apply(in_a_row.index() + 1, &Proposal { id, time_ms, command }).unwrap();
            }
            assert_eq!(without_indexes(&in_a_row), without_indexes(&cluster.state), "seed {seed}");
        }
    }
    assert!(accepted > 20, "only {accepted} batches were accepted");
}
