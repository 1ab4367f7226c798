//! Reads the ranges of an export that changed since a snapshot, in ascending order. One connection
//! lists the ranges, and another reads them ahead of the consumer.

use std::collections::VecDeque;
use std::ops::Range;

use shoal_nbd::client::{Client, ClientError};

use crate::{Change, Changes, Error, Export, Job, REQUEST_BYTES_MAX, Totals};

/// The changes of one export. It reports its progress to the job, in bytes of data.
pub(crate) struct ChangedData<'a> {
    job: &'a Job,
    client: Client,
    changes: Box<dyn Iterator<Item = Result<Change, ClientError>>>,
    range: Range<u64>,
    totals: Totals,
    /// The ranges to deliver, in order. Each one with data has its reads in flight.
    queue: VecDeque<Change>,
}

/// Adds up the changes since the snapshot `base`, from the block-aligned byte `start` on, without
/// reading them.
///
/// # Errors
/// [`Error::Export`] if the export cannot be queried.
pub fn measure(
    job: &Job,
    export: &Export,
    base: Option<&str>,
    start: u64,
) -> Result<Totals, Error> {
    let mut totals = Totals::default();
    for change in Changes::open(job, export, base, start)? {
        totals.add(change?);
    }
    Ok(totals)
}

/// Returns the first `bytes` of an export, or all of a smaller one.
///
/// # Errors
/// [`Error::Export`] if the export cannot be read.
pub fn read_start(job: &Job, export: &Export, bytes: u32) -> Result<Vec<u8>, Error> {
    let mut client = job.open(export, None)?;
    client.start_read(0, client.size().min(bytes.into()) as u32)?;
    Ok(client.complete()?.expect("a read is in flight").data)
}

impl Totals {
    fn add(&mut self, change: Change) {
        if change.is_zero {
            self.zero_bytes += change.length;
        } else {
            self.data_bytes += change.length;
        }
    }
}

impl<'a> ChangedData<'a> {
    /// Compares `export` with the snapshot `base`, from the block-aligned byte `start` on. Without a
    /// base, all data counts as changed.
    pub(crate) fn open(
        job: &'a Job,
        export: &Export,
        base: Option<&str>,
        start: u64,
    ) -> Result<Self, Error> {
        // The ranges are listed twice, because a large volume may have too many to keep in memory.
        let totals = measure(job, export, base, start)?;
        job.set_progress(0, totals.data_bytes);
        let client = job.open(export, None)?;
        let changes = Box::new(Changes::open(job, export, base, start)?.in_pieces());
        let range = start..client.size();
        Ok(Self { job, client, changes, range, totals, queue: VecDeque::new() })
    }

    /// Opens `changes` that the caller has already listed.
    ///
    /// # Panics
    /// Unless they ascend within the bytes `range`.
    pub(crate) fn listed(
        job: &'a Job,
        export: &Export,
        range: Range<u64>,
        changes: Vec<Change>,
    ) -> Result<Self, Error> {
        let (mut totals, mut end) = (Totals::default(), range.start);
        for change in &changes {
            assert!(end <= change.offset, "the changes ascend");
            end = change.offset + change.length;
            totals.add(*change);
        }
        assert!(end <= range.end, "the changes lie within the range");
        job.set_progress(0, totals.data_bytes);
        let client = job.open(export, None)?;
        let changes = Box::new(changes.into_iter().map(Ok));
        Ok(Self { job, client, changes, range, totals, queue: VecDeque::new() })
    }

    /// Returns the bytes of the export within which the changes lie.
    pub(crate) fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Returns the size of the export, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.client.size()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Passes each range to `consume`, with its data unless it reads as zeros.
    pub(crate) fn for_each(
        mut self,
        mut consume: impl FnMut(Change, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while let Some(change) = self.changes.next().transpose()? {
            let (mut offset, end) = (change.offset, change.offset + change.length);
            while offset < end {
                self.deliver_until(self.job.depth() - 1, &mut consume)?;
                let mut length = end - offset;
                if !change.is_zero {
                    length = length.min(REQUEST_BYTES_MAX - offset % REQUEST_BYTES_MAX);
                    let step = self.job.read_bytes();
                    for at in (0..length).step_by(step as usize) {
                        self.client.start_read(offset + at, step.min(length - at) as u32)?;
                    }
                }
                self.queue.push_back(Change { offset, length, ..change });
                offset += length;
            }
        }
        self.deliver_until(0, &mut consume)
    }

    /// Delivers the oldest ranges until at most `queued` remain.
    fn deliver_until(
        &mut self,
        queued: usize,
        consume: &mut impl FnMut(Change, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for change in self.queue.drain(..self.queue.len().saturating_sub(queued)) {
            if change.is_zero {
                consume(change, &[])?;
                continue;
            }
            let mut data = self.client.complete()?.expect("each range with data has a read").data;
            while (data.len() as u64) < change.length {
                data.extend(self.client.complete()?.expect("the reads cover the range").data);
            }
            consume(change, &data)?;
            let (done, total) = self.job.progress();
            self.job.set_progress(done + change.length, total);
        }
        Ok(())
    }
}
