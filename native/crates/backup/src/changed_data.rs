//! Reads the ranges of an export that changed since a snapshot, in ascending order. One connection
//! lists the ranges, and another reads them ahead of the consumer.

use std::collections::VecDeque;

use shoal_nbd::client::Client;

use crate::{Change, Changes, DEPTH, Error, Export, Job, REQUEST_BYTES_MAX, Totals};

/// The changes of one export. It reports its progress to the job, in bytes of data.
pub(crate) struct ChangedData<'a> {
    job: &'a Job,
    client: Client,
    changes: Changes,
    totals: Totals,
    /// The ranges to deliver, in order. Each one with data has a read in flight.
    queue: VecDeque<Change>,
}

impl<'a> ChangedData<'a> {
    /// Compares `export` with the snapshot `base`. Without one, all data counts as changed.
    pub(crate) fn open(job: &'a Job, export: &Export, base: Option<&str>) -> Result<Self, Error> {
        // The ranges are listed twice, because a large volume may have too many to keep in memory.
        let mut totals = Totals::default();
        for change in Changes::open(job, export, base, 0)? {
            let Change { length, is_zero, .. } = change?;
            *(if is_zero { &mut totals.zero_bytes } else { &mut totals.data_bytes }) += length;
        }
        job.set_progress(0, totals.data_bytes);
        let (client, changes) = (job.open(export, None)?, Changes::open(job, export, base, 0)?);
        Ok(Self { job, client, changes, totals, queue: VecDeque::new() })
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
                self.deliver_until(DEPTH - 1, &mut consume)?;
                let mut length = end - offset;
                if !change.is_zero {
                    length = length.min(REQUEST_BYTES_MAX - offset % REQUEST_BYTES_MAX);
                    self.client.start_read(offset, length as u32)?;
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
            let read = self.client.complete()?.expect("each range with data has a read");
            consume(change, &read.data)?;
            let (done, total) = self.job.progress();
            self.job.set_progress(done + change.length, total);
        }
        Ok(())
    }
}
