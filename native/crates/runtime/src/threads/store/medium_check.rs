//! Verifies that the devices of a running store still hold it. Locks keep out only this host's programs,
//! and a drive can be erased, formatted or restored beneath an open descriptor.
//!
//! [`MediumCheck`] only chooses cells and judges them. The store thread reads them on its ring, one at a time,
//! so that it also notices when an idle disk hangs.

use std::io;

use bytes::Bytes;
use shoal_store::layout::{CELL_BYTES, LOG_DEVICE_OFFSET, Layout};
use shoal_store::{Device, DiskIo, Identity, IoKind, Probe, probe};

use super::write_samples::WriteSamples;
use crate::disk::port::DiskOp;

/// The interval between two checks that a disk still holds its store.
const INTERVAL_US: u64 = 10_000_000;
/// The delay of a check after the store has found a corrupt block.
const SUSPICION_US: u64 = 100_000;
/// One write that differs is ordinary corruption, which the checksums of the store handle.
const DIFFERENCES_MAX: usize = 1;

/// Why a store is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreFault {
    #[error("a write to its {} failed: {}", name(*.0), io::Error::from_raw_os_error(*.1))]
    Write(Device, i32),
    #[error("its {} cannot be read: {}", name(*.0), io::Error::from_raw_os_error(*.1))]
    Unreadable(Device, i32),
    #[error("its {} was erased or overwritten", name(*.0))]
    Erased(Device),
    #[error("it was formatted through another path or by another host")]
    Formatted,
    #[error("its recent writes have vanished from the drive")]
    RolledBack,
    #[error("its store found its own metadata unreadable, inconsistent or full")]
    Metadata,
}

fn name(device: Device) -> &'static str {
    match device {
        Device::Data => "drive",
        Device::Log => "log device",
    }
}

/// The read that is in flight to check that a disk still holds its store.
#[derive(Clone, Copy)]
enum Step {
    /// The superblock or the label at the start of a device.
    First(Device),
    /// The superblock's copy at the end of the device, because the first is bad. One bad copy is
    /// left to the scrub, which rewrites it.
    Last(Device),
    Sample {
        area: usize,
        index: usize,
        differences: usize,
    },
}

/// What the store thread does next in the check that a disk still holds its store.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Reads the cell at this offset, without decrypting it.
    Read(u64),
    Passed,
    Failed(StoreFault),
}

pub(crate) struct MediumCheck {
    identity: Identity,
    /// The store's layout when it was opened. It stays valid for this check, because growing a
    /// store moves neither the logs nor anything on the log device.
    layout: Layout,
    due_us: u64,
    step: Option<Step>,
    /// The recent writes to each log. With a log device, the drive's own cells are sampled too.
    samples: Vec<WriteSamples>,
    /// The store's counts of read errors and corrupt blocks, as last seen.
    read_failures: (u64, u64),
}

impl MediumCheck {
    pub fn new(identity: Identity, layout: Layout, now_us: u64) -> Self {
        let drive = layout.pages.map(|_| layout.cells);
        let areas = [layout.data_log, layout.meta_log].into_iter().chain(drive);
        let samples = areas.map(WriteSamples::new).collect();
        let due_us = now_us + INTERVAL_US;
        Self { identity, layout, due_us, step: None, samples, read_failures: (0, 0) }
    }

    /// Forgets the samples that a command of the store overwrites or discards.
    pub(super) fn on_issued(&mut self, io: &DiskIo) {
        let (offset, bytes) = match &io.kind {
            IoKind::Write { offset, bufs, .. } => {
                (*offset, bufs.iter().map(|buf| buf.len() as u64).sum())
            }
            IoKind::Discard { offset, len } => (*offset, *len),
            IoKind::Read { .. } | IoKind::Sync(_) => return,
        };
        self.samples.iter_mut().for_each(|area| area.forget(offset..offset + bytes));
    }

    /// Records a command that was issued at `issued_us`, and has succeeded.
    pub(super) fn on_succeeded(&mut self, op: &DiskOp, issued_us: u64) {
        if let DiskOp::Write { offset, bufs, ciphertext, length, .. } = op {
            self.on_written(*offset, *length, ciphertext.as_ref().unwrap_or(&bufs[0]), issued_us);
        }
    }

    /// Samples a write of `length` bytes, which begins with `stored`. A busy log is checked early, before
    /// it overwrites its samples.
    fn on_written(&mut self, offset: u64, length: usize, stored: &Bytes, now_us: u64) {
        if let Some(area) = self.samples.iter_mut().find(|area| area.contains(offset)) {
            area.record(offset, length, stored, now_us);
            if area.is_half_overwritten() {
                self.due_us = self.due_us.min(now_us);
            }
        }
    }

    /// Brings the next check forward if the store has failed to read more blocks. Otherwise an erased disk
    /// would count as a failing one, and be drained.
    pub(super) fn note_read_failures(&mut self, counts: (u64, u64), now_us: u64) {
        if std::mem::replace(&mut self.read_failures, counts) != counts {
            self.due_us = self.due_us.min(now_us + SUSPICION_US);
        }
    }

    /// Returns the time at which the next check is due, unless one is running.
    pub(super) fn due_us(&self) -> Option<u64> {
        self.step.is_none().then_some(self.due_us)
    }

    /// Begins a check unless one is running, and returns the offset of its first read.
    pub(super) fn begin(&mut self, now_us: u64) -> Option<u64> {
        self.due_us()?;
        self.due_us = now_us + INTERVAL_US;
        self.step = Some(Step::First(Device::Data));
        self.samples.iter_mut().for_each(WriteSamples::begin_check);
        Some(0)
    }

    /// Judges the result of the last read: the cell, or an errno. `device_bytes` is the size of the store.
    ///
    /// # Panics
    /// If no check is running.
    pub(super) fn on_read(&mut self, cell: Result<&[u8], i32>, device_bytes: u64) -> Verdict {
        let step = self.step.take().expect("a check is running");
        let (Step::First(device) | Step::Last(device)) = step else {
            return self.on_sample(step, cell);
        };
        let is_own = |found: &Identity| {
            let key = |store: &Identity| (store.cluster_id, store.disk, store.store_uuid);
            key(found) == key(&self.identity)
        };
        match (cell.map(|cell| probe(cell, &[])), device) {
            (Ok(Probe::Shoal(found)), Device::Data) if is_own(&found.identity) => {}
            (Ok(Probe::Log(owner)), Device::Log) if is_own(&owner) => {}
            (Ok(Probe::Shoal(_) | Probe::Log(_) | Probe::Unfinished), _) => {
                return Verdict::Failed(StoreFault::Formatted);
            }
            _ if matches!(step, Step::First(_)) => {
                let offset = match (device, self.layout.pages) {
                    (Device::Log, Some(pages)) => pages.end() * CELL_BYTES,
                    _ => device_bytes - CELL_BYTES,
                };
                return self.read(Step::Last(device), offset);
            }
            (Ok(_), _) => return Verdict::Failed(StoreFault::Erased(device)),
            (Err(errno), _) => return Verdict::Failed(StoreFault::Unreadable(device, errno)),
        }
        if device == Device::Data && self.layout.pages.is_some() {
            return self.read(Step::First(Device::Log), LOG_DEVICE_OFFSET);
        }
        self.read_sample(0, 0, 0)
    }

    fn on_sample(&mut self, step: Step, cell: Result<&[u8], i32>) -> Verdict {
        let Step::Sample { area, index, differences } = step else {
            unreachable!("a sample was read")
        };
        let has_changed = cell.is_ok_and(|cell| self.samples[area].has_changed(index, cell));
        self.read_sample(area, index + 1, differences + usize::from(has_changed))
    }

    /// Reads the next sample, from the one with the index `first` in `area` on.
    fn read_sample(&mut self, area: usize, first: usize, differences: usize) -> Verdict {
        if differences > DIFFERENCES_MAX {
            return Verdict::Failed(StoreFault::RolledBack);
        }
        match self.samples.get(area).map(|samples| samples.next_to_check(first)) {
            Some(Some((index, offset))) => {
                self.read(Step::Sample { area, index, differences }, offset)
            }
            Some(None) => self.read_sample(area + 1, 0, differences),
            None => {
                self.samples.iter_mut().for_each(WriteSamples::end_check);
                Verdict::Passed
            }
        }
    }

    fn read(&mut self, step: Step, offset: u64) -> Verdict {
        self.step = Some(step);
        Verdict::Read(offset)
    }
}

#[cfg(test)]
mod tests {
    use shoal_store::{FormatParams, IoId, LogDevice};
    use shoal_types::DiskId;

    use super::*;
    use crate::disk::DiskFile;

    const CELL: usize = CELL_BYTES as usize;
    const BYTES: usize = 16 << 20;

    /// The contents of a formatted disk and of its log device.
    #[derive(Clone)]
    struct Media([Vec<u8>; 2]);

    fn format(name: &str, disk: u64, has_log: bool) -> (MediumCheck, Media) {
        let paths = ["data", "log"].map(|kind| {
            let file = format!("shoal-check-{name}-{disk}-{kind}-{}", std::process::id());
            let path = std::env::temp_dir().join(file);
            std::fs::File::create(&path).unwrap().set_len(BYTES as u64).unwrap();
            path
        });
        let mut file = DiskFile::open(&paths[0]).unwrap();
        file.log = has_log.then(|| Box::new(DiskFile::open(&paths[1]).unwrap()));
        let identity = Identity {
            cluster_id: [1; 16],
            disk: DiskId(disk),
            store_uuid: [2; 16],
            incarnation: 1,
        };
        let log = has_log.then(|| LogDevice { bytes: file.size, path: paths[1].clone() });
        let params =
            FormatParams { identity, device_bytes: file.size, previous_log_position: 0, log };
        let check = MediumCheck::new(identity, params.layout().unwrap(), 0);
        super::super::format(&file, params).unwrap().unwrap();
        let media = Media(paths.each_ref().map(|path| std::fs::read(path).unwrap()));
        paths.iter().for_each(|path| std::fs::remove_file(path).unwrap());
        (check, media)
    }

    impl Media {
        fn cell(&mut self, offset: u64) -> &mut [u8] {
            let (device, position) = Device::locate(offset);
            &mut self.0[device as usize][position as usize..][..CELL]
        }

        /// Writes cell `index` of the data log, as the store would.
        fn append(&mut self, check: &mut MediumCheck, index: u64, byte: u8) {
            self.write(check, check.layout.data_log.offset() + index * CELL_BYTES, byte, 0);
        }

        fn write(&mut self, check: &mut MediumCheck, offset: u64, byte: u8, now_us: u64) {
            let kind = IoKind::Write { offset, bufs: vec![vec![byte; CELL].into()], durable: true };
            check.on_issued(&DiskIo { id: IoId(1), kind });
            self.cell(offset).fill(byte);
            check.on_written(offset, CELL, &vec![byte; CELL].into(), now_us);
        }

        fn check(&mut self, check: &mut MediumCheck) -> Verdict {
            self.check_at(check, 0)
        }

        fn check_at(&mut self, check: &mut MediumCheck, now_us: u64) -> Verdict {
            let mut verdict = Verdict::Read(check.begin(now_us).unwrap());
            while let Verdict::Read(offset) = verdict {
                verdict = check.on_read(Ok(self.cell(offset)), BYTES as u64);
            }
            verdict
        }
    }

    #[test]
    fn a_device_must_keep_one_of_its_two_signatures() {
        let (mut check, intact) = format("ends", 1, true);
        for (device, first) in [(Device::Data, 0), (Device::Log, LOG_DEVICE_OFFSET)] {
            let mut media = intact.clone();
            media.cell(first).fill(0);
            assert_eq!(media.check(&mut check), Verdict::Passed);
            media.0[device as usize].fill(0);
            assert_eq!(media.check(&mut check), Verdict::Failed(StoreFault::Erased(device)));
        }
        let (_, mut other) = format("ends", 2, false);
        assert_eq!(other.check(&mut check), Verdict::Failed(StoreFault::Formatted));
        check.begin(0);
        assert!(matches!(check.on_read(Err(libc::EIO), BYTES as u64), Verdict::Read(_)));
        let fault = StoreFault::Unreadable(Device::Data, libc::EIO);
        assert_eq!(check.on_read(Err(libc::EIO), BYTES as u64), Verdict::Failed(fault));
    }

    #[test]
    fn a_rollback_is_noticed_although_writes_continue_and_one_corrupt_cell_is_not_one() {
        let (mut check, mut media) = format("rollback", 1, false);
        let mut image = media.clone();
        // The log wraps around between two checks.
        for byte in 1..=3 {
            (0..3).for_each(|index| media.append(&mut check, index, byte));
            assert_eq!(media.check(&mut check), Verdict::Passed);
        }
        media.cell(check.layout.data_log.offset() + CELL_BYTES)[9] ^= 1;
        assert_eq!(media.check(&mut check), Verdict::Passed);
        (3..9).for_each(|index| image.append(&mut check, index, 4));
        assert_eq!(image.check(&mut check), Verdict::Failed(StoreFault::RolledBack));
    }

    /// Writes 900 cells of `area` in turn, `gap_us` apart, and runs the checks that become due. Before the
    /// write with the number `at`, the media return to their contents of `lost` writes earlier.
    fn notices_rollback(name: &str, has_log: bool, gap_us: u64, lost: u64, at: u64) -> bool {
        let (mut check, mut media) = format(name, at, has_log);
        let area = if has_log { check.layout.cells } else { check.layout.data_log };
        let mut image = None;
        for number in 0..900 {
            if number == at - lost {
                image = Some(media.clone());
            }
            if number == at {
                media = image.take().unwrap();
            }
            let now_us = number * gap_us;
            let offset = area.offset() + number % area.cells * CELL_BYTES;
            media.write(&mut check, offset, 1 + (number / area.cells) as u8, now_us);
            if check.due_us().unwrap() <= now_us
                && media.check_at(&mut check, now_us) != Verdict::Passed
            {
                assert!(number >= at, "a check has failed before the rollback");
                return true;
            }
        }
        false
    }

    #[test]
    fn a_short_rollback_between_two_checks_is_noticed() {
        for at in [305, 333, 399] {
            assert!(notices_rollback("steady", false, 100_000, 12, at), "1.2 s before write {at}");
            assert!(notices_rollback("sparse", false, 30_000_000, 2, at), "two writes before {at}");
            assert!(notices_rollback("busy", false, 10, 40, at), "a sixth of the log before {at}");
            assert!(
                notices_rollback("drive", true, 100_000, 12, at),
                "beside a log device, at {at}"
            );
        }
        assert!(!notices_rollback("intact", false, 10, 0, 300));
    }

    #[test]
    fn discarded_cells_are_no_evidence() {
        let (mut check, mut media) = format("discard", 1, true);
        let offset = check.layout.cells.offset();
        let image = media.clone();
        (0..2).for_each(|index| media.write(&mut check, offset + index * CELL_BYTES, 1, 0));
        check.on_issued(&DiskIo {
            id: IoId(1),
            kind: IoKind::Discard { offset, len: 2 * CELL_BYTES },
        });
        media = image;
        assert_eq!(media.check(&mut check), Verdict::Passed);
    }
}
