//! The allocator of the data process: mimalloc, with transparent huge pages only once the process has
//! grown. They speed up copying and checksums, but would triple the memory of an idle process, because
//! every thread touches a few bytes of many regions (docs/decisions/0097-the-data-process-is-an-executable.md).
//!
//! `spawn_data` starts the process with huge pages disabled, and this module enables them.

use std::alloc::{GlobalAlloc, Layout};
use std::fs::File;
use std::io::Read;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use mimalloc::MiMalloc;

/// Huge pages are enabled when the private memory reaches this size.
const GROWN_BYTES: usize = 32 << 20;
/// The private memory is measured whenever this much more has been allocated.
const CHECK_INTERVAL_BYTES: usize = 4 << 20;
/// Smaller allocations are not counted, so that they touch no shared cache line.
const COUNTED_BYTES_MIN: usize = 4096;

/// The global allocator.
pub struct Allocator {
    has_grown: AtomicBool,
    /// The sum of the counted allocations, including those that have been freed. It wraps.
    allocated: AtomicUsize,
}

impl Allocator {
    pub const fn new() -> Self {
        Self { has_grown: AtomicBool::new(false), allocated: AtomicUsize::new(0) }
    }

    #[inline]
    fn count(&self, bytes: usize) {
        if bytes >= COUNTED_BYTES_MIN && !self.has_grown.load(Relaxed) {
            let before = self.allocated.fetch_add(bytes, Relaxed);
            if before % CHECK_INTERVAL_BYTES + bytes >= CHECK_INTERVAL_BYTES {
                self.check();
            }
        }
    }

    #[cold]
    fn check(&self) {
        if private_bytes().is_none_or(|bytes| bytes >= GROWN_BYTES) {
            self.has_grown.store(true, Relaxed);
            // SAFETY: this prctl takes no pointers.
            unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 0_u64, 0_u64, 0_u64, 0_u64) };
        }
    }
}

unsafe extern "C" {
    /// Frees mimalloc's unused pages. With `force`, it returns them to the kernel without the usual delay.
    safe fn mi_collect(force: bool);
}

/// Returns the memory that the calling thread has freed to the kernel.
pub fn release() {
    mi_collect(true);
}

/// Returns the resident memory that no file backs. It does not allocate.
fn private_bytes() -> Option<usize> {
    let mut text = [0; 160];
    let length = File::open("/proc/self/statm").ok()?.read(&mut text).ok()?;
    let mut pages = str::from_utf8(&text[..length]).ok()?.split(' ').map(str::parse::<usize>);
    let (resident, shared) = (pages.nth(1)?.ok()?, pages.next()?.ok()?);
    // SAFETY: sysconf takes no pointers.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    Some(resident.saturating_sub(shared) * page_bytes)
}

// SAFETY: every method passes its arguments to mimalloc unchanged, and `count` does not allocate.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        self.count(new_size);
        unsafe { MiMalloc.realloc(pointer, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }
}

#[cfg(test)]
mod tests {
    fn are_huge_pages_disabled() -> bool {
        // SAFETY: this prctl takes no pointers.
        unsafe { libc::prctl(libc::PR_GET_THP_DISABLE, 0_u64, 0_u64, 0_u64, 0_u64) == 1 }
    }

    #[test]
    fn huge_pages_are_enabled_by_growth_and_not_by_turnover() {
        // SAFETY: this prctl takes no pointers.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_u64, 0_u64, 0_u64, 0_u64) };
        let block = || std::hint::black_box(vec![1_u8; 64 << 10]);
        (0..2_000).for_each(|_| drop(block()));
        assert!(are_huge_pages_disabled());
        let _kept: Vec<_> = (0..1_000).map(|_| block()).collect();
        assert!(!are_huge_pages_disabled());
    }
}
