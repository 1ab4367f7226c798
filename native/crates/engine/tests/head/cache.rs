//! Tests of a head's use of the read cache, in the cases that the simulator cannot tell from a miss.

use shoal_engine::cache::{CacheCommand, CacheEvent};
use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

fn cached() -> Chain {
    Chain { is_cached: true, ..Chain::flat(LAYER) }
}

fn with_cache(chain: Chain) -> Harness {
    let mut harness = Harness::of(HeadConfig { chain, ..config() }, ReadMode::Lease).activated();
    harness.event(HeadEvent::Cache(CacheEvent::Available(true)));
    harness
}

fn take_commands(harness: &mut Harness) -> Vec<CacheCommand> {
    let of_cache = |command| if let HeadCommand::Cache(one) = command { Some(one) } else { None };
    harness.other.drain(..).filter_map(of_cache).collect()
}

/// Starts a read of block 3, and returns the ID of its lookup if it has one.
fn read(harness: &mut Harness) -> Option<u64> {
    harness.request(1, ClientOp::Read { offset: 3 * 4096, len: 4096 });
    match take_commands(harness)[..] {
        [CacheCommand::Lookup { lookup_id, .. }] => Some(lookup_id),
        _ => None,
    }
}

fn respond(harness: &mut Harness, lookup_id: u64, block: Option<BlockState>) {
    let blocks = block.map(|block| vec![block]);
    harness.event(HeadEvent::Cache(CacheEvent::LookedUp { lookup_id, blocks }));
}

fn answer_read(harness: &mut Harness) {
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(3, 7)] }));
    let seven = Segment::Data(vec![7; 4096].into());
    assert_eq!(std::mem::take(&mut harness.done), [(1, Ok(ClientReply::Read(vec![seven])))]);
}

#[test]
fn a_volume_without_the_setting_never_addresses_the_cache() {
    let mut harness = with_cache(Chain::flat(LAYER));
    assert_eq!(read(&mut harness), None);
    answer_read(&mut harness);
    harness.write(2, 3, 9);
    assert!(take_commands(&mut harness).is_empty());
}

#[test]
fn a_read_asks_a_member_when_the_cache_hangs_and_ignores_its_late_response() {
    let mut harness = with_cache(cached());
    let lookup_id = read(&mut harness).unwrap();
    harness.advance(50_000);
    assert!(harness.sent.is_empty());
    harness.advance(50_000);
    respond(&mut harness, lookup_id, Some(BlockState::Zero));
    answer_read(&mut harness);
}

#[cfg(feature = "mutants")]
#[test]
fn a_hit_waits_for_a_confirmation_round_once_the_lease_has_lapsed() {
    use shoal_engine::mutants::{Mutant, enable};
    let completes_unconfirmed = || {
        let mut harness = with_cache(cached());
        let lookup_id = read(&mut harness).unwrap();
        harness.event(HeadEvent::Lease { valid_until_us: 0 });
        respond(&mut harness, lookup_id, Some(data(3, 7)));
        let is_done = !harness.done.is_empty();
        harness
            .answer_all(|one| matches!(one, Request::Confirm { .. }).then_some(Reply::Confirmed));
        assert_eq!(harness.done.len(), 1);
        is_done
    };
    assert!(!completes_unconfirmed());
    enable(Some(Mutant::CacheHitWithoutLease));
    assert!(completes_unconfirmed());
    enable(None);
}

#[test]
fn entries_are_forgotten_when_the_blocks_may_change_without_a_write() {
    let chain = |chain| HeadEvent::Chain { chain: Box::new(chain), views: Vec::new() };
    let lost = [(0, 4096)].into_iter().collect();
    for (events, is_forgotten) in [
        (vec![HeadEvent::View(view(2, &[A, B], None))], false),
        (
            vec![view(2, &[B], None), view(3, &[A], None)]
                .into_iter()
                .map(HeadEvent::View)
                .collect(),
            true,
        ),
        (vec![chain(Chain { lost, ..cached() })], true),
        (vec![chain(Chain::flat(LAYER)), chain(cached())], true),
    ] {
        let mut harness = with_cache(cached());
        let lookup_id = read(&mut harness).unwrap();
        events.into_iter().for_each(|event| harness.event(event));
        let commands = take_commands(&mut harness);
        assert_eq!(matches!(commands[..], [CacheCommand::Forget(_)]), is_forgotten, "{commands:?}");
        respond(&mut harness, lookup_id, Some(data(3, 1)));
        assert_eq!(harness.done.is_empty(), is_forgotten, "a hit from before is no longer trusted");
    }
}
