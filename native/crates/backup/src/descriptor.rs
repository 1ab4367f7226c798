//! Reads and writes the file, pipe or socket that carries a stream. Another process may have made
//! it non-blocking, and its other end may stall, so every access waits in `poll` first.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::FileTypeExt;
use std::sync::Arc;

use crate::Job;

/// How long a wait lasts before it checks whether the job was cancelled.
const POLL_MS: i32 = 200;

/// A duplicate of the caller's file descriptor.
pub struct Descriptor {
    file: File,
    job: Arc<Job>,
}

impl Descriptor {
    /// Duplicates `fd`. Reads and writes fail once `job` is cancelled.
    pub fn new(fd: BorrowedFd, job: Arc<Job>) -> io::Result<Self> {
        Ok(Self { file: fd.try_clone_to_owned()?.into(), job })
    }

    /// Returns the bytes that remain to be read, if this is a regular file.
    pub fn remaining(&self) -> Option<u64> {
        let length = self.file.metadata().ok().filter(|metadata| metadata.is_file())?.len();
        length.checked_sub((&self.file).stream_position().ok()?)
    }

    /// Writes `count` zeros. At the end of a regular file they become a hole.
    pub(crate) fn write_zeros(&mut self, count: u64) -> io::Result<()> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        if count > 0 && self.remaining() == Some(0) {
            let end = self.file.stream_position()? + count;
            self.file.set_len(end)?;
            return self.file.seek(SeekFrom::Start(end)).map(drop);
        }
        for done in (0..count).step_by(ZEROS.len()) {
            self.write_all(&ZEROS[..(count - done).min(ZEROS.len() as u64) as usize])?;
        }
        Ok(())
    }

    fn when_ready(
        &self,
        events: i16,
        mut access: impl FnMut(&File) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            self.job.check()?;
            let mut pollfd = libc::pollfd { fd: self.file.as_raw_fd(), events, revents: 0 };
            // SAFETY: the pointer refers to exactly one `pollfd`.
            if unsafe { libc::poll(&raw mut pollfd, 1, POLL_MS) } <= 0 {
                continue;
            }
            match access(&self.file) {
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                result => return result,
            }
        }
    }
}

impl Read for Descriptor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.when_ready(libc::POLLIN, |mut file| file.read(buffer))
    }
}

impl Write for Descriptor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.when_ready(libc::POLLOUT, |mut file| file.write(bytes))
    }

    /// Makes a file or a block device durable, so that a backup that has succeeded survives a power failure.
    fn flush(&mut self) -> io::Result<()> {
        let kind = self.file.metadata()?.file_type();
        if kind.is_file() || kind.is_block_device() { self.file.sync_all() } else { Ok(()) }
    }
}
