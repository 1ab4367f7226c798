//! Maps the files that a client shares. [`Mapping::access`] is the only way to their contents.
//!
//! A client can truncate such a file, and the next access then raises SIGBUS, which would end the process.
//! The handler replaces the missing page instead, and that access and all later ones fail (rule V10).

use std::cell::Cell;
use std::ffi::c_void;
use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, compiler_fence, fence};
use std::{io, mem, ptr, thread};

use vm_memory::{VolatileMemoryError, VolatileSlice};

use crate::{Part, Result, Violation, require};

/// The largest mapping that an I/O thread removes itself. If the client has exited, the removal
/// frees all of its memory, which can take seconds, so another thread removes larger ones.
const INLINE_UNMAP_BYTES_MAX: usize = 256 << 20;
const READ_WRITE: i32 = libc::PROT_READ | libc::PROT_WRITE;
const TRUNCATED: Violation = Violation("a shared file was truncated");

/// A range of this process's address space.
#[derive(Clone, Copy)]
struct Pages {
    start: usize,
    bytes: usize,
    page_bytes: usize,
}

impl Pages {
    fn unmap(self) {
        // SAFETY: the range is that of a `Mapping` which has been dropped.
        unsafe { libc::munmap(self.start as *mut c_void, self.bytes) };
    }
}

thread_local! {
    /// The mapping that this thread is accessing, or null.
    static ACCESSED: Cell<*const Mapping> = const { Cell::new(ptr::null()) };
}

static PREVIOUS_HANDLER: OnceLock<libc::sigaction> = OnceLock::new();

/// A part of a file that the client can change at any time.
// Lanes read it while its client's thread counts references, which must be in another cache line.
#[repr(align(64))]
pub struct Mapping {
    pages: Pages,
    /// The number of bytes between the start of the first mapped page and the requested part of the
    /// file.
    lead: usize,
    len: u64,
    /// It is set before a page is replaced, so a thread that has seen such a page also sees this.
    is_truncated: AtomicBool,
}

impl Mapping {
    /// Maps `len` bytes at `offset`. The file must be in memory, because a page fault in any other could
    /// block the thread indefinitely.
    pub fn new(fd: OwnedFd, offset: u64, len: u64) -> Result<Self> {
        // SAFETY: this command takes no argument. Only tmpfs and hugetlbfs support it.
        let seals = unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_GET_SEALS) };
        require(seals >= 0, "shared memory is not a memfd, or a file on tmpfs or hugetlbfs")?;
        let file = File::from(fd);
        let metadata = file.metadata().map_err(|_| Violation("a shared file is inaccessible"))?;
        let is_inside = offset.checked_add(len).is_some_and(|end| end <= metadata.len());
        require(len > 0 && is_inside, "shared memory extends beyond its file")?;
        let page_bytes = metadata.blksize() as usize;
        let lead = offset as usize % page_bytes;
        let bytes = (lead + len as usize).next_multiple_of(page_bytes);
        PREVIOUS_HANDLER.get_or_init(install_handler);
        let flags = libc::MAP_SHARED | libc::MAP_NORESERVE;
        let first = offset as i64 - lead as i64;
        // SAFETY: the kernel chooses an unused range.
        let start = unsafe {
            libc::mmap(ptr::null_mut(), bytes, READ_WRITE, flags, file.as_raw_fd(), first)
        };
        require(start != libc::MAP_FAILED, "shared memory cannot be mapped")?;
        // SAFETY: the range has just been mapped. The advice keeps the guest out of core dumps.
        unsafe { libc::madvise(start, bytes, libc::MADV_DONTDUMP) };
        let pages = Pages { start: start as usize, bytes, page_bytes };
        Ok(Self { pages, lead, len, is_truncated: AtomicBool::new(false) })
    }

    /// Runs `operation` on `len` bytes at `offset`. After a failure, whatever it has read is invalid.
    pub fn access<T>(
        &self,
        offset: u64,
        len: usize,
        operation: impl FnOnce(VolatileSlice) -> std::result::Result<T, VolatileMemoryError>,
    ) -> Result<T> {
        let is_inside = offset.checked_add(len as u64).is_some_and(|end| end <= self.len);
        require(is_inside, "an access is outside the shared memory")?;
        self.require_whole()?;
        let address = self.pages.start + self.lead + offset as usize;
        ACCESSED.set(self);
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the range is mapped while `self` lives, and this process has no references into it.
        let result = operation(unsafe { VolatileSlice::new(address as *mut u8, len) });
        compiler_fence(Ordering::SeqCst);
        ACCESSED.set(ptr::null());
        fence(Ordering::Acquire);
        self.require_whole()?;
        result.map_err(|_| Violation("a ring is misaligned"))
    }

    /// Fails if an access of any thread has found the file truncated.
    pub fn require_whole(&self) -> Result<()> {
        require(!self.is_truncated.load(Ordering::Relaxed), TRUNCATED.0)
    }

    /// Copies the bytes at `offset` into `target`, all of which is initialized unless it fails.
    pub fn read_into_uninit(&self, offset: u64, target: &mut [MaybeUninit<u8>]) -> Result<()> {
        self.access(offset, target.len(), |source| {
            // SAFETY: `target` is borrowed exclusively, and is only written.
            let target = unsafe { VolatileSlice::new(target.as_mut_ptr().cast(), target.len()) };
            source.copy_to_volatile_slice(target);
            Ok(())
        })
    }

    pub fn write(&self, offset: u64, part: Part) -> Result<()> {
        self.access(offset, part.bytes(), |target| {
            match part {
                Part::Data(data) => target.copy_from(data),
                // SAFETY: the slice is valid for writes of its length.
                Part::Zeros(len) => unsafe { target.ptr_guard_mut().as_ptr().write_bytes(0, len) },
            }
            Ok(())
        })
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let pages = self.pages;
        let is_delegated = pages.bytes > INLINE_UNMAP_BYTES_MAX
            && thread::Builder::new().name("unmap".into()).spawn(move || pages.unmap()).is_ok();
        if !is_delegated {
            pages.unmap();
        }
    }
}

/// Installs the signal handler that survives a failed access to a mapping, and returns the previous
/// handler.
fn install_handler() -> libc::sigaction {
    // SAFETY: all zeros is a valid action, and the handler has the signature that SA_SIGINFO requires.
    unsafe {
        let (mut action, mut previous): (libc::sigaction, libc::sigaction) = mem::zeroed();
        action.sa_sigaction = on_bus_error as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        assert_eq!(libc::sigaction(libc::SIGBUS, &raw const action, &raw mut previous), 0);
        previous
    }
}

extern "C" fn on_bus_error(_signal: i32, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes valid information.
    let address = unsafe { (*info).si_addr() } as usize;
    // SAFETY: the pointer is set only while this thread borrows the mapping.
    if let Some(mapping) = unsafe { ACCESSED.get().as_ref() }
        && let Pages { start, bytes, page_bytes } = mapping.pages
        && let offset = address.wrapping_sub(start)
        && offset < bytes
    {
        mapping.is_truncated.store(true, Ordering::SeqCst);
        let page = (start + offset - offset % page_bytes) as *mut c_void;
        let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the page belongs to the mapping that this thread is accessing.
        if unsafe { libc::mmap(page, page_bytes, READ_WRITE, flags, -1, 0) } == page {
            return;
        }
    }
    // The fault has another cause. It repeats when this handler returns, and reaches the previous one.
    if let Some(previous) = PREVIOUS_HANDLER.get() {
        // SAFETY: the kernel has filled in this action.
        unsafe { libc::sigaction(libc::SIGBUS, previous, ptr::null_mut()) };
    }
}

/// Creates a file of `bytes` zeros in memory.
///
/// # Errors
/// If the process may open no more files.
pub fn memory_file(bytes: u64) -> io::Result<File> {
    // SAFETY: the name ends with a NUL.
    let fd = unsafe { libc::memfd_create(c"shoal-vhost".as_ptr(), libc::MFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just opened the descriptor.
    let file = unsafe { File::from_raw_fd(fd) };
    file.set_len(bytes)?;
    Ok(file)
}
