//! Copies data from write requests and to read requests. The device uses *user copy*: `pread` and
//! `pwrite` on the character device access the caller's memory directly, from any thread.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::{Queue, Tag};
use crate::abi;
use crate::device::Device;

/// The data of a held request.
///
/// The kernel knows the request only by its tag. After the commit, a copy would therefore reach the
/// next request with that tag.
pub struct RequestData<D> {
    device: D,
    queue: u16,
    tag: u16,
}

impl Queue {
    /// Returns the data of a request.
    ///
    /// # Panics
    /// If the tag holds no request.
    pub fn data(&self, tag: u16) -> RequestData<&Device> {
        assert_eq!(self.tags[usize::from(tag)], Tag::Held, "data of tag {tag} without request");
        RequestData { device: &self.device, queue: self.index, tag }
    }

    /// Like [`Self::data`], for another thread. The caller must drop the result before it commits the tag.
    pub fn shared_data(&self, tag: u16) -> RequestData<Arc<Device>> {
        let RequestData { queue, tag, .. } = self.data(tag);
        RequestData { device: self.device.clone(), queue, tag }
    }
}

impl<D: Deref<Target = Device>> RequestData<D> {
    /// Fills `into` with the first bytes of a held write. On success, all of `into` is initialized.
    ///
    /// # Errors
    /// The error of `pread`.
    ///
    /// # Panics
    /// If `into` exceeds the maximum I/O size.
    pub fn copy_from_request(&self, into: &mut [MaybeUninit<u8>]) -> io::Result<()> {
        self.check(0, into.len());
        let mut done = 0;
        while done < into.len() {
            let rest = &mut into[done..];
            let position = abi::data_position(self.queue, self.tag, done as u32);
            // SAFETY: `rest` is writable memory of that length.
            let count = unsafe {
                let start = rest.as_mut_ptr().cast();
                libc::pread(self.device.as_raw_fd(), start, rest.len(), position as libc::off_t)
            };
            match count {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                1.. => done += count as usize,
                _ => {
                    let error = io::Error::last_os_error();
                    if error.kind() != io::ErrorKind::Interrupted {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// Copies `data` to a held read, starting at byte `offset` of the request.
    ///
    /// The caller must supply every byte of the request before it commits a success. Any gap would
    /// expose stale kernel memory to the reader.
    ///
    /// # Errors
    /// The error of `pwrite`.
    ///
    /// # Panics
    /// If the range exceeds the maximum I/O size.
    pub fn copy_to_request(&self, offset: u32, data: &[u8]) -> io::Result<()> {
        self.check(offset, data.len());
        self.device.file().write_all_at(data, abi::data_position(self.queue, self.tag, offset))
    }

    /// Copies several slices into the buffer of a request, normally with one system call.
    pub fn copy_to_request_vectored(&self, offset: u32, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        self.check(offset, len);
        if self.write_vectored(offset, slices)? == len {
            return Ok(());
        }
        // After a short write, the slices are copied one at a time.
        let mut position = offset;
        for slice in slices {
            self.copy_to_request(position, slice)?;
            position += slice.len() as u32;
        }
        Ok(())
    }

    fn write_vectored(&self, offset: u32, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let position = abi::data_position(self.queue, self.tag, offset);
        // SAFETY: `IoSlice` has the layout of `iovec`, and the slices outlive the call.
        let done = unsafe {
            libc::pwritev(
                self.device.as_raw_fd(),
                slices.as_ptr().cast(),
                slices.len().min(libc::UIO_MAXIOV as usize) as libc::c_int,
                position as libc::off_t,
            )
        };
        usize::try_from(done).map_err(|_| io::Error::last_os_error())
    }

    fn check(&self, offset: u32, len: usize) {
        let end = (offset as usize).checked_add(len).expect("a length that fits the address space");
        assert!(end <= self.device.info().max_io_bytes as usize, "{end} bytes of data");
    }
}
