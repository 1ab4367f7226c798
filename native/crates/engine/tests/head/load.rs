//! Tests that reads avoid a loaded replica.

use shoal_engine::head::*;
use shoal_types::*;

use super::harness::*;

/// Reads one block, which `loaded` returns after 20 ms and the others at once. Returns the replica.
fn read(harness: &mut Harness, loaded: Option<DiskId>) -> DiskId {
    harness.request(1, ClientOp::Read { offset: 0, len: 4096 });
    let [disk] = harness.sent_to()[..] else { panic!("{:?}", harness.sent) };
    harness.now_us += if Some(disk) == loaded { 20_000 } else { 100 };
    harness.answer_all(|_| Some(Reply::Blocks { blocks: vec![data(0, 1)] }));
    disk
}

#[test]
fn reads_leave_a_loaded_replica_and_return_when_it_has_recovered() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::Lease { valid_until_us: u64::MAX });
    let preferred = read(&mut harness, None);
    let mut count = |loaded| (0..100).filter(|_| read(&mut harness, loaded) == preferred).count();
    assert_eq!(count(None), 100);
    assert!(count(Some(preferred)) <= 7);
    (0..300).for_each(|_| _ = count(None));
    assert_eq!(count(None), 100);
}

#[test]
fn reads_stay_on_a_replica_that_has_stalled_once() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::Lease { valid_until_us: u64::MAX });
    let preferred = read(&mut harness, None);
    for _ in 0..20 {
        assert_eq!(read(&mut harness, Some(preferred)), preferred);
        assert!((0..50).all(|_| read(&mut harness, None) == preferred));
    }
}

#[test]
fn reads_stay_on_a_replica_whose_latency_is_that_of_the_heads_own_thread() {
    let mut harness = Harness::active(ReadMode::Lease);
    harness.event(HeadEvent::Lease { valid_until_us: u64::MAX });
    let preferred = read(&mut harness, None);
    harness.head.set_own_delay_us(19_000);
    assert!((0..100).all(|_| read(&mut harness, Some(preferred)) == preferred));
}
