//! Tests recovery from a disk with transient or permanent read errors, or one that stops
//! responding.

use bytes::Bytes;

use shoal_types::rng::SeededRng;

use super::log::{place, written};
use crate::io::{IoKind, READ_RETRY_MS};
use crate::tests::harness::disk::Image;
use crate::tests::harness::rig::{DISK_BYTES, Rig, params};
use crate::tests::harness::workload::Workload;
use crate::{IoError, Recovery, RecoveryError};

/// The largest number of consecutive failures that the retries still absorb.
const TRANSIENT_FAILURES: u32 = READ_RETRY_MS.len() as u32;

/// Recovers, and returns the end of the data log and the backoffs. `fails` decides from its cells
/// whether a read fails.
fn start(
    image: &Image,
    mut fails: impl FnMut(std::ops::Range<u64>) -> bool,
) -> (Result<u64, RecoveryError>, Vec<u64>) {
    let mut recovery = Recovery::new(params(DISK_BYTES, 5));
    let mut pauses = Vec::new();
    loop {
        let mut out = Vec::new();
        while let Some(io) = recovery.poll() {
            pauses.extend(recovery.pause_ms());
            out.push(io);
        }
        if let Some(outcome) = recovery.take() {
            return (outcome.map(|(found, _)| found.log_position()), pauses);
        }
        for io in out {
            let answer: Result<Option<Bytes>, IoError> = match io.kind {
                IoKind::Read { offset, len } if fails(offset / 4096..(offset + len) / 4096) => {
                    Err(IoError { code: 5 })
                }
                IoKind::Read { offset, len } => Ok(Some(image.read(offset, len))),
                _ => Ok(None),
            };
            recovery.on_io(io.id, answer);
        }
    }
}

fn with_bad_cells(image: &Image, bad: std::ops::Range<u64>) -> Result<u64, RecoveryError> {
    start(image, |cells| cells.start < bad.end && bad.start < cells.end).0
}

/// Returns a store with every kind of structure on its disk, and records in both logs.
fn used_store() -> (Image, Box<crate::Store>) {
    let mut rng = SeededRng::new(3);
    let mut rig = Rig::fresh(&mut rng);
    let mut workload = Workload::new();
    for i in 0..200 {
        let op = workload.next(&mut rng);
        rig.submit(op);
        if i == 150 {
            rig.settle(&mut rng);
            rig.store.checkpoint();
        }
    }
    rig.settle(&mut rng);
    (rig.disk.settle(), rig.store)
}

/// A power cut may leave an unreadable sector in the batch that was in flight and never
/// acknowledged.
#[test]
fn unreadable_cell_after_the_end_of_a_log_is_ignored() {
    let (image, store) = used_store();
    for (log, region) in
        [(&store.logs.data, store.cx.layout.data_log), (&store.logs.meta, store.cx.layout.meta_log)]
    {
        for distance in 0..5 {
            let cell = region.first + (log.head().lsn + distance) % region.cells;
            assert_eq!(with_bad_cells(&image, cell..cell + 1), Ok(store.logs.data.head().lsn));
        }
    }
}

/// A transient error on any cell causes neither data loss nor a report of damage.
#[test]
fn transient_read_error_changes_nothing() {
    let (image, store) = used_store();
    let cells = DISK_BYTES / 4096;
    let mut waited = 0;
    for cell in 0..cells {
        let mut left = TRANSIENT_FAILURES;
        let (found, pauses) = start(&image, |cells| {
            let fails = cells.contains(&cell) && left > 0;
            left -= u32::from(fails);
            fails
        });
        assert_eq!(found, Ok(store.logs.data.head().lsn), "cell {cell}");
        waited += u32::from(pauses.len() as u32 >= TRANSIENT_FAILURES - 1 && left == 0);
    }
    assert!(waited > 100, "{waited} cells were retried");
}

/// An unreadable cell counts as damage in the middle of the log. In the last batch, it is
/// indistinguishable from a torn write.
#[test]
fn unreadable_log_cell_is_treated_as_a_checksum_mismatch() {
    let mut rng = SeededRng::new(2);
    let (image, log) = written(&mut rng);
    let mut refused = 0;
    for lsn in log.tail().lsn..log.head().lsn {
        let mut flipped = image.clone();
        flipped.flip(place(&log, lsn) + 20, 1);
        let cell = place(&log, lsn) / 4096;
        let found = with_bad_cells(&image, cell..cell + 1);
        assert_eq!(found, start(&flipped, |_| false).0, "cell {lsn} of {log:?}");
        refused += u64::from(matches!(found, Err(RecoveryError::Damaged { .. })));
    }
    assert!(refused > 10);
}

/// The disk may return intact, so its errors mean neither damage nor the end of a log.
#[test]
fn unresponsive_disk_is_not_reported_as_damaged() {
    let (image, store) = used_store();
    let mut reads = 0;
    let intact = start(&image, |_| {
        reads += 1;
        false
    });
    assert_eq!(intact, (Ok(store.logs.data.head().lsn), Vec::new()));
    let mut failed = 0;
    for answered in 0..reads {
        let mut left = answered;
        let (found, _) = start(&image, |_| {
            let fails = left == 0;
            left -= u64::from(!fails);
            fails
        });
        match found {
            Err(RecoveryError::Io(_)) => failed += 1,
            // Everything except the cluster state was read.
            found => assert!(found == intact.0 && answered + 4 >= reads, "after {answered} reads"),
        }
    }
    assert!(failed > 4);
    let log = store.cx.layout.data_log;
    let silent = with_bad_cells(&image, log.first..log.end());
    assert!(matches!(silent, Err(RecoveryError::Io(_))), "{silent:?}");
}
