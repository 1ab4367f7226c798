//! The memory of large I/O buffers: an address range with transparent huge pages, shared by all threads.
//!
//! A single buffer keeps its whole huge page resident, so each one takes the lowest address that fits.
//! The pages at the top empty after a burst, and [`BufferArena::trim`] returns them to the kernel.

use std::ptr::{self, NonNull};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{io, mem};

/// The size of a huge page, and of the largest buffer.
const PAGE_BYTES: usize = 2 << 20;
/// A buffer occupies consecutive units of one page.
const UNIT_BYTES: usize = PAGE_BYTES / u128::BITS as usize;
const PAGES: usize = 512;

/// A first-fit allocator for 1 GiB of address space, which stays mapped until the process ends.
pub struct BufferArena {
    start: NonNull<u8>,
    pages: Mutex<[Page; PAGES]>,
}

// SAFETY: the arena never accesses the memory, and the mutex gives each unit to one caller at a time.
unsafe impl Send for BufferArena {}
// SAFETY: as above.
unsafe impl Sync for BufferArena {}

#[derive(Clone, Copy)]
struct Page {
    /// One bit for each free unit.
    free: u128,
    is_resident: bool,
}

impl BufferArena {
    /// Reserves the address space.
    ///
    /// # Errors
    /// Those of mmap(2).
    pub fn new() -> io::Result<Self> {
        let bytes = (PAGES + 1) * PAGE_BYTES;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a new anonymous mapping does not affect existing memory.
        let mapping = unsafe { libc::mmap(ptr::null_mut(), bytes, access, flags, -1, 0) };
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // A kernel without huge pages refuses the advice, and provides ordinary ones.
        // SAFETY: the advice does not change the contents of the mapping.
        unsafe { libc::madvise(mapping, bytes, libc::MADV_HUGEPAGE) };
        let start = mapping.map_addr(|address| address.next_multiple_of(PAGE_BYTES));
        Ok(Self {
            start: NonNull::new(start.cast()).expect("a mapping does not start at 0"),
            pages: Mutex::new([Page { free: u128::MAX, is_resident: false }; PAGES]),
        })
    }

    /// Returns `bytes` of uninitialized memory, aligned to 16 KiB. Returns `None` if `bytes` is 0 or
    /// exceeds 2 MiB, or if no page has room.
    pub fn alloc(&self, bytes: usize) -> Option<NonNull<u8>> {
        if !(1..=PAGE_BYTES).contains(&bytes) {
            return None;
        }
        let units = bytes.div_ceil(UNIT_BYTES);
        self.lock().iter_mut().enumerate().find_map(|(index, page)| {
            let first = first_run(page.free, units)?;
            *page = Page { free: page.free & !mask(first, units), is_resident: true };
            // SAFETY: the offset is within the mapping.
            Some(unsafe { self.start.add(index * PAGE_BYTES + first * UNIT_BYTES) })
        })
    }

    /// Returns whether `pointer` points into this arena.
    pub fn contains(&self, pointer: *const u8) -> bool {
        self.offset(pointer) < PAGES * PAGE_BYTES
    }

    /// Frees a buffer.
    ///
    /// # Safety
    /// [`Self::alloc`] must have returned `pointer` for `bytes`, and the buffer must not be used again.
    pub unsafe fn free(&self, pointer: *mut u8, bytes: usize) {
        let offset = self.offset(pointer);
        let units = mask(offset % PAGE_BYTES / UNIT_BYTES, bytes.div_ceil(UNIT_BYTES));
        self.lock()[offset / PAGE_BYTES].free |= units;
    }

    /// Returns the empty pages to the kernel. Other threads wait for one page at most.
    pub fn trim(&self) {
        for index in 0..PAGES {
            let mut pages = self.lock();
            let page = &mut pages[index];
            if page.free == u128::MAX && mem::take(&mut page.is_resident) {
                // SAFETY: the page is within the mapping, and the lock keeps it empty.
                unsafe {
                    let start = self.start.add(index * PAGE_BYTES);
                    libc::madvise(start.as_ptr().cast(), PAGE_BYTES, libc::MADV_DONTNEED);
                }
            }
        }
    }

    fn offset(&self, pointer: *const u8) -> usize {
        pointer.addr().wrapping_sub(self.start.addr().get())
    }

    fn lock(&self) -> MutexGuard<'_, [Page; PAGES]> {
        // An allocator must not panic.
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the lowest position at which `length` consecutive bits are set.
fn first_run(bits: u128, length: usize) -> Option<usize> {
    // Each bit of `starts` begins a run of `found` bits.
    let (mut starts, mut found) = (bits, 1);
    while found < length && starts != 0 {
        let step = found.min(length - found);
        starts &= starts >> step;
        found += step;
    }
    (starts != 0).then(|| starts.trailing_zeros() as usize)
}

fn mask(first: usize, length: usize) -> u128 {
    u128::MAX >> (u128::BITS as usize - length) << first
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_buffer_takes_the_lowest_gap_that_lies_within_one_page() {
        let arena = BufferArena::new().unwrap();
        let mut live = BTreeMap::<usize, usize>::new();
        for step in 0..5000_usize {
            let random = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
            if live.len() > random % 200 {
                let offset = *live.keys().nth(random % live.len()).unwrap();
                // SAFETY: `live` has the offset and the size of each buffer.
                unsafe {
                    arena.free(arena.start.as_ptr().add(offset), live.remove(&offset).unwrap())
                };
                continue;
            }
            let bytes = 1 + random % (PAGE_BYTES >> (step % 6));
            let mut expected = 0;
            for (&offset, &length) in live.iter().chain([(&usize::MAX, &0)]) {
                if expected % PAGE_BYTES + bytes > PAGE_BYTES {
                    expected = expected.next_multiple_of(PAGE_BYTES);
                }
                if expected + bytes <= offset {
                    break;
                }
                expected = expected.max((offset + length).next_multiple_of(UNIT_BYTES));
            }
            assert_eq!(arena.offset(arena.alloc(bytes).unwrap().as_ptr()), expected, "step {step}");
            live.insert(expected, bytes);
        }
    }

    #[test]
    fn an_oversized_buffer_and_a_full_arena_are_refused() {
        let arena = BufferArena::new().unwrap();
        assert_eq!(arena.alloc(PAGE_BYTES + 1), None);
        let all: Vec<_> = (0..PAGES).map(|_| arena.alloc(PAGE_BYTES).unwrap().as_ptr()).collect();
        assert_eq!(arena.alloc(1), None);
        assert!(all.iter().all(|buffer| arena.contains(*buffer)));
        assert!(!arena.contains(all[0].wrapping_sub(1)));
        assert!(!arena.contains(all[PAGES - 1].wrapping_add(PAGE_BYTES)));
    }

    #[test]
    fn a_trim_discards_only_empty_pages() {
        let arena = BufferArena::new().unwrap();
        let bytes = PAGE_BYTES / 2;
        let buffers = [(); 3].map(|()| arena.alloc(bytes).unwrap().as_ptr());
        // SAFETY: the arena stays mapped, and no other thread uses it.
        unsafe {
            for buffer in buffers {
                buffer.write(7);
            }
            arena.free(buffers[0], bytes);
            arena.free(buffers[2], bytes);
            arena.trim();
            assert_eq!(buffers.map(|buffer| buffer.read()), [7, 7, 0]);
        }
    }
}
