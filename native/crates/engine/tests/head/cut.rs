//! Tests of the cut that precedes the seal of a snapshot.

use shoal_engine::head::*;
use shoal_types::*;

use super::harness::{A, B, C, Harness, LAYER, config, installed, view, written};

const TOP: LayerId = LayerId(11);
const GROUP: SnapshotId = SnapshotId(1);

fn chain(phase: CutPhase) -> Chain {
    Chain {
        readable: LayerSet::select([(LAYER, true), (TOP, true)]),
        live: vec![LAYER, TOP],
        cut: Some(CutOrder { group: GROUP, layer: LAYER, phase }),
        ..Chain::flat(LAYER)
    }
}

fn order(harness: &mut Harness, phase: CutPhase) {
    harness.event(HeadEvent::Chain { chain: Box::new(chain(phase)), views: vec![] });
    harness.answer_all(|r| matches!(r, Request::OpenLayer { .. }).then_some(Reply::LayerOpened));
}

fn reports(harness: &Harness) -> Vec<ChainReport> {
    let report = |command: &HeadCommand| match command {
        HeadCommand::Report { report, .. } => Some(*report),
        _ => None,
    };
    harness.other.iter().filter_map(report).collect()
}

fn written_layers(harness: &Harness) -> Vec<LayerId> {
    let layer = |(disk, _, request): &(DiskId, u64, Request)| match request {
        Request::Write(write) if *disk == A => Some(write.layer),
        _ => None,
    };
    harness.sent.iter().filter_map(layer).collect()
}

#[test]
fn a_single_volume_keeps_writing_while_it_cuts() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.write(1, 0, 7);
    order(&mut harness, CutPhase::Cut);
    harness.write(2, 1, 8);
    assert_eq!(written_layers(&harness), [LAYER, TOP]);
    assert_eq!(reports(&harness), []);
    harness.answer_all(|r| match r {
        Request::Write(write) if write.layer == LAYER => written(r),
        _ => None,
    });
    assert_eq!(reports(&harness), [ChainReport::Cut(GROUP)]);
}

#[test]
fn a_group_holds_writes_for_at_most_one_second() {
    let mut harness = Harness::active(ReadMode::Lease);
    order(&mut harness, CutPhase::Hold);
    harness.write(1, 0, 7);
    harness.advance(999_000);
    assert_eq!(written_layers(&harness), []);
    harness.advance(1_000);
    assert_eq!(written_layers(&harness), [TOP]);
    assert_eq!(reports(&harness).last(), Some(&ChainReport::Missed(GROUP)));
}

#[test]
fn a_head_cuts_only_after_its_takeover() {
    let reads = ReadMode::Lease;
    let mut harness = Harness::of(HeadConfig { chain: chain(CutPhase::Cut), ..config() }, reads);
    let views = vec![view(1, &[A, B, C], None)];
    harness.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads, views });
    harness.answer_all(|r| matches!(r, Request::OpenLayer { .. }).then_some(Reply::LayerOpened));
    assert_eq!(reports(&harness), []);
    harness.answer_all(|r| matches!(r, Request::Install { .. }).then(|| installed(vec![])));
    assert_eq!(reports(&harness), [ChainReport::Cut(GROUP)]);
}

#[cfg(feature = "mutants")]
#[test]
#[should_panic]
fn a_cut_before_the_takeover_is_detected() {
    shoal_engine::mutants::enable(Some(shoal_engine::mutants::Mutant::CutBeforeTakeover));
    a_head_cuts_only_after_its_takeover();
}
