//! Writes an exported snapshot as a stream. One connection lists the changed ranges, and another
//! reads them ahead of the output.

use std::collections::VecDeque;
use std::io::{BufWriter, Write};

use shoal_nbd::client::Client;

use crate::stream::{Header, Writer};
use crate::{Change, Changes, DEPTH, Error, Export, Job, REQUEST_BYTES_MAX, Totals};

const BUFFER_BYTES: usize = 256 << 10;

/// Writes the changes of `export` since the snapshot `from`, or else all its data, as a stream that
/// ends in the snapshot `to`. Progress counts the bytes of data.
///
/// # Errors
/// Any [`Error`]. The output then lacks its end record.
pub fn send(
    job: &Job,
    export: &Export,
    (from, to): (Option<&str>, &str),
    output: impl Write,
) -> Result<Totals, Error> {
    // The ranges are listed twice, because a large volume may have too many to keep in memory.
    let mut totals = Totals::default();
    for change in Changes::open(job, export, from, 0)? {
        let Change { length, is_zero, .. } = change?;
        *(if is_zero { &mut totals.zero_bytes } else { &mut totals.data_bytes }) += length;
    }
    let client = job.open(export, None)?;
    let header = Header { from: from.map(Into::into), to: Some(to.into()), size: client.size() };
    let writer = Writer::new(BufWriter::with_capacity(BUFFER_BYTES, output), &header)?;
    let mut sender = Sender { job, client, writer, queue: VecDeque::new() };
    job.set_progress(0, totals.data_bytes);
    for change in Changes::open(job, export, from, 0)? {
        sender.add(change?)?;
    }
    sender.write_until(0)?;
    sender.writer.finish()?;
    Ok(totals)
}

struct Sender<'a, W> {
    job: &'a Job,
    client: Client,
    writer: Writer<W>,
    /// The records to write, in order. Each data record has a read in flight.
    queue: VecDeque<Change>,
}

impl<W: Write> Sender<'_, W> {
    fn add(&mut self, change: Change) -> Result<(), Error> {
        let (mut offset, end) = (change.offset, change.offset + change.length);
        while offset < end {
            self.write_until(DEPTH - 1)?;
            let mut length = end - offset;
            if !change.is_zero {
                length = length.min(REQUEST_BYTES_MAX - offset % REQUEST_BYTES_MAX);
                self.client.start_read(offset, length as u32)?;
            }
            self.queue.push_back(Change { offset, length, ..change });
            offset += length;
        }
        Ok(())
    }

    /// Writes the oldest records until at most `queued` remain.
    fn write_until(&mut self, queued: usize) -> Result<(), Error> {
        for Change { offset, length, is_zero } in
            self.queue.drain(..self.queue.len().saturating_sub(queued))
        {
            if is_zero {
                self.writer.zeros(offset, length)?;
                continue;
            }
            let read = self.client.complete()?.expect("each data record has a read");
            self.writer.data(offset, &read.data)?;
            let (done, total) = self.job.progress();
            self.job.set_progress(done + length, total);
        }
        Ok(())
    }
}
