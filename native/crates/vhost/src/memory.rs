//! The memory of a guest, by guest physical address, and the log of the pages that were written during a
//! migration. Every write to the guest passes through here, or is marked here by `Request::advance_lent`, so
//! none can miss the log (rule V9).

use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use shoal_types::mutant;
use vm_memory::{Bytes, VolatileMemory};

use crate::mapping::Mapping;
use crate::{Part, Result, Violation, require};

/// The most regions of one guest.
pub const REGIONS_MAX: usize = 256;
/// The most guest memory that one client may map. This limit and the next keep a client from using
/// up the address space of the process.
const GUEST_BYTES_MAX: u64 = 4 << 40;
const LOG_BYTES_MAX: u64 = 1 << 30;
/// The amount of guest memory that one bit of the migration's dirty log stands for, whatever the
/// size of the pages.
const LOG_PAGE_BYTES: u64 = 4096;
const OUTSIDE: Violation = Violation("an address is outside the guest's memory");

/// A region as the client describes it.
#[derive(Clone, Copy)]
pub struct RegionSpec {
    pub guest_address: u64,
    pub bytes: u64,
    /// The region's address in the client's process, by which the client names the rings.
    pub client_address: u64,
    pub file_offset: u64,
}

struct Region {
    spec: RegionSpec,
    mapping: Arc<Mapping>,
}

impl Region {
    fn end(&self) -> u64 {
        self.spec.guest_address + self.spec.bytes
    }
}

#[derive(Default)]
pub struct GuestMemory {
    /// The mapped regions of the guest's memory, disjoint and in ascending order.
    regions: Vec<Region>,
    log: Option<Mapping>,
    is_logging: bool,
}

impl GuestMemory {
    pub fn add(&mut self, spec: RegionSpec, file: OwnedFd) -> Result<()> {
        let mapped: u64 = self.regions.iter().map(|region| region.spec.bytes).sum();
        let has_room = self.regions.len() < REGIONS_MAX && spec.bytes <= GUEST_BYTES_MAX - mapped;
        require(has_room, "the guest has too much memory")?;
        let end = spec.guest_address.checked_add(spec.bytes).ok_or(OUTSIDE)?;
        let position = self.position(spec.guest_address);
        let is_free = self.regions.get(position).is_none_or(|next| end <= next.spec.guest_address);
        require(is_free, "two memory regions overlap")?;
        let mapping = Arc::new(Mapping::new(file, spec.file_offset, spec.bytes)?);
        self.regions.insert(position, Region { spec, mapping });
        Ok(())
    }

    pub fn remove(&mut self, guest_address: u64) {
        self.regions.retain(|region| region.spec.guest_address != guest_address);
    }

    pub fn remove_all(&mut self) {
        self.regions.clear();
    }

    /// Converts an address in the client's process into a guest address.
    pub fn translate(&self, client_address: u64) -> Result<u64> {
        let within = |Region { spec, .. }: &Region| {
            let offset = client_address.checked_sub(spec.client_address)?;
            (offset < spec.bytes).then(|| spec.guest_address + offset)
        };
        self.regions.iter().find_map(within).ok_or(OUTSIDE)
    }

    pub fn set_log(&mut self, file: OwnedFd, offset: u64, bytes: u64) -> Result<()> {
        require(bytes <= LOG_BYTES_MAX, "the migration log is too large")?;
        self.log = Some(Mapping::new(file, offset, bytes)?);
        Ok(())
    }

    pub fn set_logging(&mut self, is_logging: bool) {
        if self.is_logging && !is_logging {
            self.log = None;
        }
        self.is_logging = is_logging;
    }

    /// Returns whether writes must be logged, but the log has not arrived yet. A client that reconnects
    /// during a migration starts the queues first.
    pub fn awaits_log(&self) -> bool {
        self.is_logging && self.log.is_none()
    }

    pub fn read<const N: usize>(&self, address: u64) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_into(address, &mut bytes)?;
        Ok(bytes)
    }

    pub fn read_into(&self, address: u64, target: &mut [u8]) -> Result<()> {
        self.for_each_part(address, target.len(), |mapping, offset, part| {
            mapping.access(offset, part.len(), |source| {
                source.copy_to(&mut target[part]);
                Ok(())
            })
        })
    }

    /// Copies guest memory at `address` into `target`, all of which is initialized unless it fails.
    pub fn read_into_uninit(&self, address: u64, target: &mut [MaybeUninit<u8>]) -> Result<()> {
        self.for_each_part(address, target.len(), |mapping, offset, part| {
            mapping.read_into_uninit(offset, &mut target[part])
        })
    }

    pub fn write(&self, address: u64, bytes: &[u8]) -> Result<()> {
        self.for_each_part(address, bytes.len(), |mapping, offset, part| {
            mapping.write(offset, Part::Data(&bytes[part]))
        })?;
        self.mark(address, bytes.len())
    }

    pub fn write_zeros(&self, address: u64, len: usize) -> Result<()> {
        self.for_each_part(address, len, |mapping, offset, part| {
            mapping.write(offset, Part::Zeros(part.len()))
        })?;
        self.mark(address, len)
    }

    /// Reads an index of a ring. What the guest wrote before it is then visible.
    pub fn load_index(&self, address: u64) -> Result<u16> {
        let (region, offset) = self.find(address)?;
        region.mapping.access(offset, 2, |index| index.load(0, Ordering::Acquire)).map(u16::from_le)
    }

    /// Writes an index of a ring, after all earlier writes.
    pub fn store_index(&self, address: u64, value: u16) -> Result<()> {
        let (region, offset) = self.find(address)?;
        region
            .mapping
            .access(offset, 2, |index| index.store(value.to_le(), 0, Ordering::Release))?;
        self.mark(address, 2)
    }

    /// Returns the position of the first region that ends after `address`.
    fn position(&self, address: u64) -> usize {
        self.regions.partition_point(|region| region.end() <= address)
    }

    fn find(&self, address: u64) -> Result<(&Region, u64)> {
        let region = self.regions.get(self.position(address)).ok_or(OUTSIDE)?;
        Ok((region, address.checked_sub(region.spec.guest_address).ok_or(OUTSIDE)?))
    }

    /// Visits a range, which may span adjacent regions. For each part, `visit` receives its mapping, its
    /// offset there, and its position within the range.
    pub fn for_each_part(
        &self,
        address: u64,
        len: usize,
        mut visit: impl FnMut(&Arc<Mapping>, u64, Range<usize>) -> Result<()>,
    ) -> Result<()> {
        let mut done = 0;
        while done < len {
            let (region, offset) = self.find(address + done as u64)?;
            let count = (len - done).min((region.spec.bytes - offset) as usize);
            visit(&region.mapping, offset, done..done + count)?;
            done += count;
        }
        Ok(())
    }

    /// Marks a range of guest memory in the migration's dirty log, after it has been written. A
    /// mark before the write could be consumed too early.
    pub fn mark(&self, address: u64, len: usize) -> Result<()> {
        mutant!(PagesUnmarked => return Ok(()));
        let (true, Some(log)) = (self.is_logging, &self.log) else { return Ok(()) };
        for page in address / LOG_PAGE_BYTES..(address + len as u64).div_ceil(LOG_PAGE_BYTES) {
            log.access(page / 8, 1, |byte| {
                byte.get_atomic_ref::<AtomicU8>(0)?.fetch_or(1 << (page % 8), Ordering::Release);
                Ok(())
            })?;
        }
        Ok(())
    }
}
