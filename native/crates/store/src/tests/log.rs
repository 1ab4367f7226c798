//! The rules of the logs that a crash alone cannot put to the test.

use shoal_types::{HeadEpoch, LayerId, StoreOp, VolumeId};

use super::disk::{Disk, Image};
use super::model::Model;
use super::rig::{DISK_BYTES, Rig, find, formatted, identity, made_anew, recover};
use super::rng::Rng;
use super::workload::{data, pg_of};
use crate::admission::OPEN_CELLS;
use crate::batch::{BatchDraft, LogKind, LogPoint};
use crate::codec::Seal;
use crate::data_record::DataRecord;
use crate::dirty::Content;
use crate::mutants::{Mutant, enable};
use crate::ring::Ring;
use crate::{Damage, RecoveryError};

/// Some batches in the data log, none folded.
pub fn written(rng: &mut Rng) -> (Image, Ring) {
    let mut rig = Rig::fresh(rng);
    let (volume, layer) = (VolumeId(1), LayerId(2));
    rig.submit(StoreOp::OpenLayer { volume, layer });
    for i in 0..10 {
        let version = shoal_types::Version::new(1, i + 1);
        let (pg, stamp, body) = (pg_of(i), shoal_types::PgEpoch(1), data(layer, i, &[i]));
        let watermark = None;
        rig.submit(StoreOp::Write { volume, pg, layer, block: i, version, stamp, watermark, body });
        while rig.outstanding() > 0 {
            assert!(rig.step(rng));
        }
    }
    let log = rig.store.data_log.clone();
    assert!(log.used() >= 20);
    let disk = std::mem::replace(&mut rig.disk, Disk::new(Image::blank(0)));
    (disk.settle(), log)
}

pub fn place(log: &Ring, lsn: u64) -> u64 {
    let layout = crate::layout::Layout::choose(super::rig::DISK_BYTES).expect("large enough");
    assert_eq!(layout.data_log.cells, log.cells());
    Ring::place(layout.data_log, lsn).0
}

/// Puts a whole batch with one record behind the log's end.
fn append(image: &mut Image, log: &Ring, at: LogPoint) {
    append_many(image, log, at, 1);
}

/// One batch with so many records; where the next one belongs.
fn append_many(image: &mut Image, log: &Ring, at: LogPoint, record_count: u32) -> LogPoint {
    let mut records = Vec::new();
    for number in 0..u64::from(record_count) {
        let (volume, epoch) = (VolumeId(77 + number), HeadEpoch(5));
        DataRecord::Volume { volume, epoch }.encode(&mut records);
    }
    let identity = identity();
    let draft = BatchDraft {
        kind: LogKind::Data,
        at,
        start_id: 1,
        other_head: 0,
        store_uuid: &identity.store_uuid,
        data_cells: 0,
        record_count,
        records: &records,
    };
    let (bytes, next) = draft.encode(Seal::new(&identity.store_uuid));
    image.write(place(log, at.lsn), &bytes);
    next
}

fn knows_77(image: &Image, rng: &mut Rng) -> bool {
    let (_, outcome) = recover(Disk::new(image.clone()), rng, |_, _| {});
    outcome.expect("an intact log").0.head_epoch(VolumeId(77)) == HeadEpoch(5)
}

#[test]
fn a_batch_of_another_chain_is_not_taken() {
    let mut rng = Rng::new(1);
    let (mut image, log) = written(&mut rng);
    append(&mut image, &log, LogPoint { chain: log.head.chain ^ 1, ..log.head });
    assert!(!knows_77(&image, &mut rng));
    enable(Some(Mutant::NoChain));
    assert!(knows_77(&image, &mut rng), "the planted bug shows, so the test can fail");
    enable(None);
    append(&mut image, &log, log.head);
    assert!(knows_77(&image, &mut rng));
}

#[test]
fn a_hole_in_the_middle_is_damage_and_a_torn_end_is_not() {
    let mut rng = Rng::new(2);
    let (image, log) = written(&mut rng);
    // Cells that the first record of the run passes over.
    let skipped = log.batch_cells_max();
    let mut refused = 0;
    for lsn in log.tail.lsn..log.head.lsn {
        let mut damaged = image.clone();
        damaged.flip(place(&log, lsn) + 20, 1);
        let (_, outcome) = recover(Disk::new(damaged), &mut rng, |_, _| {});
        match outcome {
            Ok(_) if (log.tail.lsn + 1..log.tail.lsn + skipped).contains(&lsn) => {}
            Err(RecoveryError::Damaged { what: Damage::DataLogMiddle { end, found } }) => {
                assert!(end <= lsn && lsn < found);
                refused += 1;
            }
            // Only the last batch, header and block.
            Ok(_) => assert!(lsn + 2 >= log.head.lsn, "cell {lsn} of {log:?}"),
            Err(other) => panic!("{other:?}"),
        }
    }
    assert_eq!(refused, log.used() - 2 - (skipped - 1));
}

/// What a start found in the log is in memory block by block, and goes to cells by itself.
#[test]
fn replayed_blocks_take_what_is_counted_and_are_folded() {
    let mut rng = Rng::new(4);
    let (image, _) = written(&mut rng);
    let (disk, outcome) = recover(Disk::new(image), &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, outcome.expect("an intact log").0, Model::default());
    let dirty = &rig.store.state.dirty;
    assert_eq!(dirty.blocks(), 10);
    for (_, block) in dirty.chunks().flat_map(|(_, chunk)| chunk.iter()) {
        let Content::Inline { data, .. } = &block.content else { panic!("small writes") };
        assert!(data.is_unique(), "it keeps what it was read with");
    }
    rig.settle(&mut rng);
    assert_eq!((rig.store.stats().folds, rig.store.stats().memory.dirty), (1, 0));
}

/// However often a store starts without ever folding, it starts again.
#[test]
fn three_hundred_starts_do_not_fill_the_log() {
    let mut rng = Rng::new(3);
    let (mut image, _) = written(&mut rng);
    for _ in 0..300 {
        let (disk, outcome) = recover(Disk::new(image), &mut rng, |_, _| {});
        assert!(outcome.is_ok(), "{:?}", outcome.err());
        image = disk.settle();
    }
}

/// Whoever cannot ask the cluster about a store leaves its disk as it was: an older image does not grow
/// by being opened.
#[test]
fn a_start_in_vain_writes_nothing() {
    let mut rng = Rng::new(3);
    let mut disk = Disk::new(formatted(DISK_BYTES));
    let mut ends = std::collections::BTreeSet::new();
    for _ in 0..5 {
        ends.insert(find(&mut disk, &mut rng, |_, _| {}).expect("sound").0.log_position());
    }
    assert_eq!((ends.len(), disk.writes), (1, 0));
    let (mut disk, store) = recover(disk, &mut rng, |_, _| {});
    let begun = store.expect("sound").0.log_position();
    assert!(ends.iter().all(|end| *end < begun), "one that serves leaves a record");
    assert_eq!(find(&mut disk, &mut rng, |_, _| {}).expect("sound").0.log_position(), begun);
}

/// An image was taken while the last batch of a run was in flight; the disk itself lost that batch in a crash. It must not
/// matter how full the log was.
#[test]
fn a_run_begins_beyond_what_the_one_before_had_in_flight() {
    let mut rng = Rng::new(3);
    let (written, log) = written(&mut rng);
    let most = log.batch_cells_max();
    for room in OPEN_CELLS + 1..3 * most {
        let (mut image, mut head) = (written.clone(), log.head);
        while log.tail.lsn + log.cells() - head.lsn > room {
            head = append_many(&mut image, &log, head, 1);
        }
        let mut older = image.clone();
        let cells = (room - OPEN_CELLS).min(most - 1);
        let end = append_many(&mut older, &log, head, cells as u32 * 4096 / 20);
        assert!(end.lsn > head.lsn && end.lsn <= head.lsn + cells);
        let found = find(&mut Disk::new(older), &mut rng, |_, _| {}).expect("sound").0;
        assert_eq!(found.log_position(), end.lsn);
        let begun = recover(Disk::new(image), &mut rng, |_, _| {}).1.expect("sound").0;
        assert!(begun.log_position() > end.lsn, "with {room} cells left");
    }
}

/// A log that starts have filled makes room for what is written then.
#[test]
fn a_log_full_of_starts_takes_writes() {
    let mut rng = Rng::new(3);
    let mut image = formatted(DISK_BYTES);
    for _ in 0..30 {
        image = recover(Disk::new(image), &mut rng, |_, _| {}).0.settle();
    }
    let (disk, store) = recover(Disk::new(image), &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("sound").0, Model::default());
    assert!(rig.store.data_log.room() <= 1);
    rig.submit(StoreOp::OpenLayer { volume: VolumeId(1), layer: LayerId(2) });
    rig.settle(&mut rng);
    assert_eq!(rig.outstanding(), 0);
}

/// A disk that was replaced may come back: it logged on after it was heard of last, more than the new one
/// will for long, and must not pass for the newer of the two.
#[test]
fn a_store_made_anew_begins_beyond_all_that_the_one_before_logged() {
    let mut rng = Rng::new(3);
    let mut old = Rig::fresh(&mut rng);
    let heard = old.store.log_position();
    let (volume, layer) = (VolumeId(1), LayerId(2));
    old.submit(StoreOp::OpenLayer { volume, layer });
    for i in 0.. {
        if old.store.log_position() > heard + 3 * old.store.data_log.cells() {
            break;
        }
        let (pg, version) = (pg_of(0), shoal_types::Version::new(1, i + 1));
        let (stamp, watermark) = (shoal_types::PgEpoch(1), Some(version));
        let body = data(layer, 0, &[i]);
        old.submit(StoreOp::Write { volume, pg, layer, block: 0, version, stamp, watermark, body });
        old.settle(&mut rng);
    }
    let image = made_anew(DISK_BYTES, heard);
    let found = find(&mut Disk::new(image.clone()), &mut rng, |_, _| {}).expect("sound").0;
    let (new, reached) = (found.log_position(), old.store.log_position());
    assert!(new > reached, "{new} of the new one, {reached} of the old one");
    let (mut disk, store) = recover(Disk::new(image), &mut rng, |_, _| {});
    let begun = store.expect("sound").0.log_position();
    assert_eq!(find(&mut disk, &mut rng, |_, _| {}).expect("sound").0.log_position(), begun);
}
