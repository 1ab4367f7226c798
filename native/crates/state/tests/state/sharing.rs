//! Tests of the commands for shared volumes, fences and clients.

use shoal_state::fixture::{Cluster, attach, export, new_disk, new_peer};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::{HeadEpoch, PeerId, VolumeId};

const VOLUME: VolumeId = VolumeId(1);

fn record(cluster: &Cluster) -> &Volume {
    &cluster.state.volumes()[&VOLUME]
}

/// Returns a cluster in which peers 1 and 2 have the volume attached, under generations 1 and 2.
fn shared() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.ok(attach(VOLUME, 1, None));
    cluster.ok(Command::SetShared { volume: VOLUME, shared: true });
    cluster.ok(attach(VOLUME, 2, Some(1)));
    cluster
}

fn take(cluster: &Cluster, peer: PeerId, basis: TakeBasis) -> Command {
    let volume = VOLUME;
    let process = Hex([1; 16]);
    let expected = record(cluster).head.epoch;
    let generation = record(cluster).generation_of(peer).unwrap();
    Command::TakeHead { volume, peer, process, generation, expected, basis }
}

fn fence(generation: u64, head_epoch: Option<HeadEpoch>) -> Command {
    let volume = VOLUME;
    let reason = FenceReason::Ordered;
    Command::FenceAttachment { volume, generation, reason, head_epoch }
}

fn confirm(head_epoch: u32, generations: &[u64]) -> Command {
    let head_epoch = HeadEpoch(head_epoch);
    let generations = generations.to_vec();
    Command::ConfirmFences { volume: VOLUME, head_epoch, generations }
}

#[test]
fn a_volume_stays_shared_while_it_has_several_attachments() {
    let mut cluster = shared();
    assert_eq!((record(&cluster).attachments.len(), record(&cluster).fenced.len()), (2, 0));
    let unshare = Command::SetShared { volume: VOLUME, shared: false };
    let several = Rejection::Invalid { what: Kind::Volume, fault: Fault::Shared };
    assert_eq!(cluster.refused(unshare.clone()), several);
    cluster.ok(Command::Detach { volume: VOLUME, peer: PeerId(2), generation: 2 });
    cluster.ok(unshare);
    assert!(matches!(cluster.refused(attach(VOLUME, 2, None)), Rejection::Attached { .. }));
    cluster.ok(take(&cluster, PeerId(1), TakeBasis::Free));
}

#[test]
fn each_peer_has_its_own_exports_even_on_the_same_path() {
    let mut cluster = shared();
    let volume = VOLUME;
    for peer in [2, 3] {
        cluster.ok(export(volume, peer));
    }
    cluster.ok(Command::Detach { volume, peer: PeerId(1), generation: 1 });
    cluster.ok(fence(2, None));
    assert!(cluster.state.exports().values().map(|export| export.peer).eq([PeerId(3)]));
    cluster.ok(Command::DeleteExport { export: 2 });
    assert_eq!(record(&cluster).attachments, []);
}

#[test]
fn confirmed_reads_do_not_let_an_attachment_depose_another() {
    let mut cluster = shared();
    let policy = record(&cluster).policy;
    let reads = Some(ReadMode::Confirmed);
    cluster.ok(Command::SetPolicy { policy, name: None, min_in_sync: None, reads });
    cluster.ok(take(&cluster, PeerId(1), TakeBasis::Free));
    let depose = take(&cluster, PeerId(2), TakeBasis::Confirmed);
    assert!(matches!(cluster.refused(depose.clone()), Rejection::HeadHeld { .. }));
    cluster.ok(fence(1, None));
    cluster.ok(depose);
}

#[test]
fn a_late_registration_does_not_replace_a_forwarder() {
    let mut cluster = shared();
    let start =
        Command::SetForwarder { volume: VOLUME, generation: 1, expected: 0, is_running: true };
    cluster.ok(start.clone());
    assert!(matches!(cluster.refused(start), Rejection::Stale { current: 1, .. }));
}

#[test]
fn an_attachment_that_others_wait_for_is_only_suspended() {
    for reason in [FenceReason::LeaseOver, FenceReason::Unresponsive] {
        let mut cluster = shared();
        let volume = VOLUME;
        cluster.ok(export(volume, 2));
        let start =
            |expected| Command::SetForwarder { volume, generation: 2, expected, is_running: true };
        cluster.ok(start(0));
        for _ in 0..2 {
            cluster.ok(Command::FenceAttachment {
                volume,
                generation: 2,
                reason,
                head_epoch: None,
            });
        }
        let Volume { attachments, forwarders, fencing, .. } = record(&cluster);
        assert_eq!((attachments.len(), fencing.len(), cluster.state.exports().len()), (2, 0, 1));
        assert_eq!(forwarders[..], [Forwarder { generation: 2, epoch: 1, is_running: false }]);
        cluster.ok(start(1));
    }
}

#[test]
fn only_the_current_head_of_another_attachment_confirms_a_fence() {
    let mut cluster = shared();
    cluster.ok(take(&cluster, PeerId(1), TakeBasis::Free));
    cluster.ok(fence(1, None));
    cluster.refused(confirm(1, &[1]));
    cluster.refused(fence(2, Some(HeadEpoch(1))));
    cluster.ok(fence(2, None));
    let job = record(&cluster).job.expect("a job head confirms if no attachment is left");
    cluster.ok(take(&cluster, job, TakeBasis::LeaseOver));
    cluster.refused(confirm(1, &[1, 2]));
    cluster.ok(confirm(2, &[1, 2]));
    assert_eq!((record(&cluster).fencing.len(), record(&cluster).job), (0, None));
}

#[test]
fn a_client_attaches_volumes_but_has_no_disks_and_no_vote() {
    let mut cluster = Cluster::new(3);
    cluster.ok(Command::AddPeer { peer: NewPeer { client: true, ..new_peer(4) } });
    cluster.ok(attach(VOLUME, 4, None));
    let no_disks = Rejection::Invalid { what: Kind::Disk, fault: Fault::Client };
    assert_eq!(cluster.refused(Command::AddDisk { disk: new_disk(4, 9) }), no_disks);
    for (peer, is_allowed) in [(PeerId(4), false), (PeerId(3), true)] {
        let index = cluster.state.index() + 1;
        let change = ConfChange::AddLearner { peer };
        assert_eq!(cluster.state.apply_conf_change(index, change), is_allowed);
    }
}
