//! The allocator of the data process: mimalloc, with transparent huge pages for large I/O buffers only.
//! They speed up large requests. The rest of the heap is sparse, because every thread touches a few bytes
//! of many regions, and khugepaged would keep filling the gaps for over an hour
//! (docs/decisions/0111-only-large-buffers-have-huge-pages.md).
//!
//! `spawn_data` starts the process with huge pages disabled, and `main` enables them through this module.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::{fs, ptr};

use mimalloc::MiMalloc;

/// I/O buffers are recognized by this alignment.
const BUFFER_ALIGN: usize = 4096;
/// Buffers up to this size come from the ordinary heap.
const SMALL_BYTES_MAX: usize = 32 << 10;
/// The address space for large buffers. If it is full, they come from the ordinary heap.
const ARENA_BYTES: usize = 1 << 30;

// The declarations are those of `mimalloc.h`, version 3, in which any thread may use a heap.
unsafe extern "C" {
    /// Frees mimalloc's unused pages. With `force`, it returns them to the kernel without the usual delay.
    safe fn mi_collect(force: bool);
    fn mi_reserve_os_memory_ex(
        bytes: usize,
        commit: bool,
        allow_large: bool,
        exclusive: bool,
        arena: *mut *mut c_void,
    ) -> c_int;
    fn mi_heap_new_in_arena(arena: *mut c_void) -> *mut c_void;
    fn mi_heap_malloc_aligned(heap: *mut c_void, bytes: usize, align: usize) -> *mut u8;
}

/// The global allocator.
pub struct Allocator {
    /// The heap of large buffers, or null. It is never destroyed.
    buffers: AtomicPtr<c_void>,
}

impl Allocator {
    pub const fn new() -> Self {
        Self { buffers: AtomicPtr::new(ptr::null_mut()) }
    }

    /// Enables huge pages, except for the first arena of the ordinary heap, which has 1 GiB. Call it once.
    /// After a failure, the process continues without them.
    pub fn enable_huge_pages(&self) {
        let Ok(maps) = fs::read_to_string("/proc/self/maps") else { return };
        let address = maps.as_ptr().addr();
        let mut ranges = maps.lines().filter_map(address_range);
        let Some(heap) = ranges.find(|range| range.contains(&address)) else { return };
        let mut arena = ptr::null_mut();
        // SAFETY: the advice does not change the contents of the mapping, `arena` is used only after it
        // was set, and the prctl takes no pointers.
        unsafe {
            if libc::madvise(heap.start as *mut c_void, heap.len(), libc::MADV_NOHUGEPAGE) == 0
                && mi_reserve_os_memory_ex(ARENA_BYTES, true, true, true, &raw mut arena) == 0
            {
                self.buffers.store(mi_heap_new_in_arena(arena), Release);
                libc::prctl(libc::PR_SET_THP_DISABLE, 0_u64, 0_u64, 0_u64, 0_u64);
            }
        }
    }

    /// Returns `None` if the ordinary heap has to provide the memory.
    #[inline]
    fn alloc_buffer(&self, layout: Layout) -> Option<*mut u8> {
        if layout.size() <= SMALL_BYTES_MAX || layout.align() != BUFFER_ALIGN {
            return None;
        }
        let heap = ptr::NonNull::new(self.buffers.load(Acquire))?;
        // SAFETY: the heap exists until the process ends.
        let start = unsafe { mi_heap_malloc_aligned(heap.as_ptr(), layout.size(), layout.align()) };
        (!start.is_null()).then_some(start)
    }
}

/// Returns the memory that the calling thread has freed to the kernel.
pub fn release() {
    mi_collect(true);
}

/// Parses the first field of a line of `/proc/self/maps`.
fn address_range(line: &str) -> Option<Range<usize>> {
    let (start, end) = line.split_once(' ')?.0.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

// SAFETY: all memory comes from mimalloc, which frees and resizes the blocks of any of its heaps.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.alloc_buffer(layout).unwrap_or_else(|| unsafe { MiMalloc.alloc(layout) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(pointer, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[repr(align(4096))]
    struct Block(#[expect(dead_code, reason = "only its size matters")] [u8; 4096]);

    fn buffer(bytes: usize) -> Vec<Block> {
        Vec::with_capacity(bytes / 4096)
    }

    /// Returns whether the mapping of `memory` has this flag; see proc_pid_smaps(5).
    fn has_flag<T>(memory: &[T], flag: &str) -> bool {
        let maps = fs::read_to_string("/proc/self/smaps").unwrap();
        let address = memory.as_ptr().addr();
        let is_other = |line: &&str| address_range(line).is_none_or(|at| !at.contains(&address));
        let flags = maps.lines().skip_while(is_other).find(|line| line.starts_with("VmFlags:"));
        flags.unwrap().split(' ').any(|one| one == flag)
    }

    #[test]
    fn only_large_buffers_have_huge_pages_and_a_full_arena_is_no_error() {
        let is_supported = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        crate::ALLOCATOR.enable_huge_pages();
        let large = std::thread::spawn(|| buffer(1 << 20)).join().unwrap();
        assert_eq!(has_flag(&large, "hg"), is_supported);
        assert_eq!(has_flag(&buffer(4096), "nh"), is_supported);
        assert_eq!(has_flag(&vec![1_u8; 1 << 20], "nh"), is_supported);
        // Huge pages would make the whole arena resident.
        // SAFETY: this prctl takes no pointers.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_u64, 0_u64, 0_u64, 0_u64) };
        let all: Vec<_> = (0..=ARENA_BYTES >> 21).map(|_| buffer(2 << 20)).collect();
        assert!(!has_flag(all.last().unwrap(), "hg"));
    }
}
