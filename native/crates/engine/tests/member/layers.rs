//! Tests of reads through layers, and of volumes that the cluster has forgotten while a disk still holds state for them.

use shoal_engine::member::*;
use shoal_types::chain::{Access, ChainQuery, ChainRequest};
use shoal_types::*;

use super::harness::{Harness, LAYER, PG, S, V};

/// The disk was in none of the volume's PGs at the deletion, so the cluster did not wait for it. It
/// must not list the volume to a joiner.
#[test]
fn a_layer_is_forgotten_even_without_a_prior_deletion() {
    let mut harness = Harness::new(true);
    for layer in [LAYER, LayerId(99)] {
        harness.event(MemberEvent::ForgetLayer { layer });
        assert_eq!(harness.store(Ok(StoreReply::Done)), StoreOp::ForgetLayer { layer });
    }
    harness.request(Request::JoinOpen { pg: PG, join_at: PgEpoch(8), joiner: S, after: None });
    harness.store(Ok(StoreReply::Done));
    let nothing = Reply::JoinOpened { heads: vec![], layers: vec![], marks: vec![], more: false };
    assert_eq!(harness.replies, [nothing]);
    let open = Request::OpenLayer { volume: V, layer: LAYER, head_epoch: HeadEpoch(3) };
    assert_eq!(harness.refused(open), Refusal::Deleted);
}

/// The store installed a head epoch and stopped before the layer was opened. The volume was then
/// deleted while the store was offline.
#[test]
fn a_volume_with_only_a_head_epoch_is_forgotten_too() {
    let mut harness = Harness::new(true);
    harness.event(MemberEvent::ForgetLayer { layer: LAYER });
    harness.store(Ok(StoreReply::Done));
    let volume = VolumeId(7);
    let install = Request::Install {
        volume,
        pg: PG,
        head_epoch: HeadEpoch(2),
        pg_epoch: PgEpoch(5),
        role: Role::InSync,
        after: None,
    };
    harness.request(install);
    harness.store(Ok(StoreReply::Done));
    harness.ops.clear();
    harness.event(MemberEvent::ForgetVolume { volume });
    let ops: Vec<StoreOp> = harness.ops.drain(..).map(|(_, op)| op).collect();
    assert!(
        matches!(ops[..], [StoreOp::OpenLayer { volume: v, layer: a }, StoreOp::ForgetLayer { layer: b }]
            if v == volume && a == b),
        "{ops:?}"
    );
    harness.event(MemberEvent::ForgetVolume { volume });
    assert!(harness.ops.is_empty(), "the event is idempotent");
}

/// The disk joined the volume's PG after the root layer was written last, and never opened it.
#[test]
fn a_live_volume_keeps_its_head_epoch_when_its_only_local_layer_is_dropped() {
    let mut harness = Harness::new(true);
    let volumes = [(V, (ChainEpoch(1), LayerId(1)))].into_iter().collect();
    harness.event(MemberEvent::Chains(VolumeChains { newest: V, volumes }.into()));
    for layer in [LAYER, LayerId(99)] {
        harness.event(MemberEvent::ForgetLayer { layer });
    }
    harness.ops.clear();
    let deposed = Request::OpenLayer { volume: V, layer: LayerId(1), head_epoch: HeadEpoch(2) };
    assert_eq!(harness.refused(deposed), Refusal::StaleHead { installed: HeadEpoch(3) });
}

#[cfg(feature = "mutants")]
#[test]
#[should_panic]
fn a_head_epoch_that_goes_with_a_layer_is_detected() {
    shoal_engine::mutants::enable(Some(shoal_engine::mutants::Mutant::RowsGoWithLayer));
    a_live_volume_keeps_its_head_epoch_when_its_only_local_layer_is_dropped();
}

/// A head of a deleted volume may reach a member that has forgotten the volume and restarted.
#[test]
fn a_watermark_of_an_unknown_volume_is_not_stored() {
    let mut harness = Harness::new(true);
    let pgs = vec![(PG, PgEpoch(9), Version::new(1, 1))];
    harness.request(Request::Settle { volume: VolumeId(7), head_epoch: HeadEpoch(1), pgs });
    assert_eq!(harness.replies, [Reply::Settled]);
}

#[test]
fn a_layer_that_the_cluster_no_longer_lists_is_forgotten_with_its_volume() {
    let mut harness = Harness::new(true);
    harness.event(MemberEvent::ForgetVolume { volume: V });
    assert_eq!(harness.store(Ok(StoreReply::Done)), StoreOp::ForgetLayer { layer: LAYER });
}

#[test]
fn a_corrupt_block_fails_a_read_through_layers() {
    let mut harness = Harness::new(true);
    harness.request(Request::Chain(ChainRequest {
        volume: V,
        pg: PG,
        pg_epoch: PgEpoch(5),
        access: Access::Head(HeadEpoch(3)),
        layers: LayerSet::single(LAYER),
        query: ChainQuery::Read { block: 0, blocks: 1 },
    }));
    harness.store(Ok(StoreReply::Resolved(vec![(LAYER, Presence::Data)])));
    harness.store(Err(StoreError::BadBlock { block: 0 }));
    assert_eq!(harness.replies, [Reply::Refused(Refusal::BadBlock)]);
}

#[cfg(feature = "mutants")]
#[test]
#[should_panic]
fn a_corrupt_block_that_reads_as_absent_is_detected() {
    shoal_engine::mutants::enable(Some(shoal_engine::mutants::Mutant::BadFallsThrough));
    a_corrupt_block_fails_a_read_through_layers();
}
