//! The allocator of the data process: a [`BufferArena`] for large I/O buffers, and mimalloc for the rest.
//! Only the arena has transparent huge pages, which speed up large requests. mimalloc's heap is sparse,
//! because every thread touches a few bytes of many regions, and khugepaged would keep filling the gaps
//! (docs/decisions/0111-only-large-buffers-have-huge-pages.md).
//!
//! `spawn_data` starts the process with huge pages disabled, and `main` enables them through this module.

use std::alloc::{GlobalAlloc, Layout};
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::OnceLock;
use std::{fs, io};

use mimalloc::MiMalloc;

use crate::buffer_arena::BufferArena;

/// I/O buffers are recognized by this alignment.
const BUFFER_ALIGN: usize = 4096;
/// Buffers up to this size come from the ordinary heap.
const SMALL_BYTES_MAX: usize = 32 << 10;

unsafe extern "C" {
    /// Frees mimalloc's unused pages. With `force`, it returns them to the kernel without the usual delay.
    safe fn mi_collect(force: bool);
}

/// The global allocator.
pub struct Allocator {
    buffers: OnceLock<BufferArena>,
}

impl Allocator {
    pub const fn new() -> Self {
        Self { buffers: OnceLock::new() }
    }

    /// Enables huge pages, except for the first GiB of mimalloc's heap. Call it once.
    ///
    /// # Errors
    /// If the kernel has no huge pages, or `/proc` is not mounted. The allocator still works.
    pub fn enable_huge_pages(&self) -> io::Result<()> {
        let arena = BufferArena::new()?;
        self.buffers.get_or_init(|| arena);
        let object = Box::new(0_u8);
        let address = (&raw const *object).addr();
        let maps = fs::read_to_string("/proc/self/maps")?;
        let mut ranges = maps.lines().filter_map(address_range);
        let heap = ranges.find(|range| range.contains(&address)).ok_or(io::ErrorKind::NotFound)?;
        // SAFETY: the advice does not change the contents of the mapping, and the prctl takes no pointers.
        let is_enabled = unsafe {
            libc::madvise(heap.start as *mut _, heap.len(), libc::MADV_NOHUGEPAGE) == 0
                && libc::prctl(libc::PR_SET_THP_DISABLE, 0_u64, 0_u64, 0_u64, 0_u64) == 0
        };
        if is_enabled { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Returns free memory to the kernel. Other threads keep what they have cached.
    pub fn release(&self) {
        mi_collect(true);
        if let Some(arena) = self.buffers.get() {
            arena.trim();
        }
    }

    #[inline]
    fn arena_for(&self, layout: Layout) -> Option<&BufferArena> {
        let is_large_buffer = layout.size() > SMALL_BYTES_MAX && layout.align() == BUFFER_ALIGN;
        if is_large_buffer { self.buffers.get() } else { None }
    }
}

/// Parses the first field of a line of `/proc/self/maps`.
fn address_range(line: &str) -> Option<Range<usize>> {
    let (start, end) = line.split_once(' ')?.0.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

// SAFETY: every block returns to the allocator that provided it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let buffer = self.arena_for(layout).and_then(|arena| arena.alloc(layout.size()));
        buffer.map_or_else(|| unsafe { MiMalloc.alloc(layout) }, NonNull::as_ptr)
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if self.arena_for(layout).is_none() {
            return unsafe { MiMalloc.realloc(pointer, layout, new_size) };
        }
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(new_size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(pointer, layout.size().min(new_size));
                self.dealloc(pointer, layout);
            }
            moved
        }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        match self.arena_for(layout) {
            Some(arena) if arena.contains(pointer) => unsafe { arena.free(pointer, layout.size()) },
            _ => unsafe { MiMalloc.dealloc(pointer, layout) },
        }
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
        assert_eq!(crate::ALLOCATOR.enable_huge_pages().is_ok(), is_supported);
        let large = std::thread::spawn(|| buffer(1 << 20)).join().unwrap();
        assert_eq!(has_flag(&large, "hg"), is_supported);
        assert_eq!(has_flag(&buffer(4096), "nh"), is_supported);
        assert_eq!(has_flag(&vec![1_u8; 1 << 20], "nh"), is_supported);
        let all: Vec<_> = (0..=512).map(|_| buffer(2 << 20)).collect();
        assert!(!has_flag(all.last().unwrap(), "hg"));
    }
}
