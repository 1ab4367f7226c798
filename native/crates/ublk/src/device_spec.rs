//! The specification of a device to create, and its conversion to the kernel's structures. It is
//! validated here, because the driver silently accepts invalid values.

use libublk_rs_sys::{
    self as sys, ublk_param_basic, ublk_param_discard, ublk_params, ublksrv_ctrl_dev_info,
};
use shoal_types::BLOCK_BYTES;

use crate::abi::{self, SECTOR_BYTES};
use crate::device_info::{Features, OwnerTag};

/// The default number of requests in flight per queue.
pub const DEPTH_DEFAULT: u16 = 128;
/// The default maximum size of a read or write, in bytes. It equals one replication message.
pub const IO_BYTES_DEFAULT: u32 = shoal_types::geometry::MESSAGE_BLOCKS_MAX * BLOCK_BYTES as u32;
/// The default maximum size of a discard or write-zeroes request, in bytes. It bounds the number of
/// extents that one request spans.
pub const TRIM_BYTES_DEFAULT: u32 = 128 << 20;
/// The default of the optimal I/O size that is reported to file systems: one chunk.
pub const IO_OPTIMUM_DEFAULT: u32 =
    shoal_types::geometry::CHUNK_BLOCKS_DEFAULT * BLOCK_BYTES as u32;

/// The parameters of a device to create.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeviceSpec {
    /// The capacity, a positive multiple of the logical block size.
    pub size_bytes: u64,
    /// The logical block size: 512 or 4096. The physical block size and the minimum I/O size are
    /// always 4096.
    pub logical_block_bytes: u32,
    /// Whether the device rejects writes.
    pub read_only: bool,
    /// The number of queues to request, from 1 to 4,096.
    pub queues: u16,
    /// The number of tags per queue, from 1 to 4,096.
    pub depth: u16,
    /// The maximum size of a read or write: a multiple of 4 KiB, up to 32 MiB.
    pub max_io_bytes: u32,
    /// The maximum size of a discard or write-zeroes request: a multiple of 4 KiB.
    pub max_trim_bytes: u32,
    /// The optimal I/O size. The driver can only report a power of two.
    pub optimal_io_bytes: u32,
    /// The tag that marks the device as this daemon's.
    pub owner: OwnerTag,
}

/// The error for an invalid field of a [`DeviceSpec`]. Each variant holds the offending value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SpecError {
    /// [`DeviceSpec::logical_block_bytes`] is invalid.
    #[error("block size {0} is neither 512 nor 4096")]
    LogicalBlock(u32),
    /// [`DeviceSpec::size_bytes`] is invalid.
    #[error("size {0} is not a positive multiple of the block size")]
    Size(u64),
    /// [`DeviceSpec::queues`] is invalid.
    #[error("queue count {0} is not between 1 and {max}", max = abi::QUEUES_MAX)]
    Queues(u16),
    /// [`DeviceSpec::depth`] is invalid.
    #[error("queue depth {0} is not between 1 and {max}", max = abi::QUEUE_DEPTH_MAX)]
    Depth(u16),
    /// [`DeviceSpec::max_io_bytes`] is invalid.
    #[error("maximum I/O size {0} is not a multiple of 4096 up to {max}", max = abi::IO_BYTES_MAX)]
    IoBytes(u32),
    /// [`DeviceSpec::max_trim_bytes`] is invalid.
    #[error("maximum discard size {0} is not a positive multiple of 4096")]
    TrimBytes(u32),
}

impl DeviceSpec {
    /// Returns the specification of a writable device with 512-byte blocks, one queue and the default
    /// limits.
    pub fn new(size_bytes: u64, owner: OwnerTag) -> Self {
        Self {
            size_bytes,
            logical_block_bytes: 512,
            read_only: false,
            queues: 1,
            depth: DEPTH_DEFAULT,
            max_io_bytes: IO_BYTES_DEFAULT,
            max_trim_bytes: TRIM_BYTES_DEFAULT,
            optimal_io_bytes: IO_OPTIMUM_DEFAULT,
            owner,
        }
    }

    /// Validates the specification.
    ///
    /// # Errors
    /// [`SpecError`] for the first invalid field.
    pub fn check(&self) -> Result<(), SpecError> {
        let block = self.logical_block_bytes;
        let whole_blocks = |bytes: u32| bytes > 0 && bytes.is_multiple_of(BLOCK_BYTES as u32);
        if block != 512 && block != BLOCK_BYTES as u32 {
            return Err(SpecError::LogicalBlock(block));
        }
        if self.size_bytes == 0 || !self.size_bytes.is_multiple_of(u64::from(block)) {
            return Err(SpecError::Size(self.size_bytes));
        }
        if self.queues == 0 || self.queues > abi::QUEUES_MAX {
            return Err(SpecError::Queues(self.queues));
        }
        if self.depth == 0 || self.depth > abi::QUEUE_DEPTH_MAX {
            return Err(SpecError::Depth(self.depth));
        }
        if !whole_blocks(self.max_io_bytes) || self.max_io_bytes > abi::IO_BYTES_MAX {
            return Err(SpecError::IoBytes(self.max_io_bytes));
        }
        if !whole_blocks(self.max_trim_bytes) {
            return Err(SpecError::TrimBytes(self.max_trim_bytes));
        }
        Ok(())
    }

    pub(crate) fn info(&self) -> ublksrv_ctrl_dev_info {
        ublksrv_ctrl_dev_info {
            nr_hw_queues: self.queues,
            queue_depth: self.depth,
            max_io_buf_bytes: self.max_io_bytes,
            dev_id: u32::MAX, // The driver picks the number.
            ublksrv_pid: -1,
            flags: Features::REQUIRED.0 | Features::OPTIONAL.0,
            ublksrv_flags: self.owner.to_bits(),
            ..Default::default()
        }
    }

    /// Returns the device parameters. They declare no volatile cache, because acknowledged writes
    /// are durable, so the kernel sends no flushes.
    pub(crate) fn params(&self) -> ublk_params {
        let sectors = |bytes: u32| (u64::from(bytes) / SECTOR_BYTES) as u32;
        let block_shift = BLOCK_BYTES.trailing_zeros() as u8;
        ublk_params {
            len: abi::PARAMS_BYTES,
            types: sys::UBLK_PARAM_TYPE_BASIC | sys::UBLK_PARAM_TYPE_DISCARD,
            basic: ublk_param_basic {
                attrs: if self.read_only { sys::UBLK_ATTR_READ_ONLY } else { 0 },
                logical_bs_shift: self.logical_block_bytes.trailing_zeros() as u8,
                physical_bs_shift: block_shift,
                io_opt_shift: self.optimal_io_bytes.trailing_zeros() as u8,
                io_min_shift: block_shift,
                max_sectors: sectors(self.max_io_bytes),
                chunk_sectors: 0,
                dev_sectors: self.size_bytes / SECTOR_BYTES,
                virt_boundary_mask: 0,
            },
            discard: ublk_param_discard {
                discard_alignment: 0,
                discard_granularity: BLOCK_BYTES as u32,
                max_discard_sectors: sectors(self.max_trim_bytes),
                max_write_zeroes_sectors: sectors(self.max_trim_bytes),
                max_discard_segments: 1,
                reserved0: 0,
            },
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> DeviceSpec {
        DeviceSpec::new(1 << 30, OwnerTag(7))
    }

    #[test]
    fn defaults_pass_and_become_parameters() {
        let spec = DeviceSpec { read_only: true, ..spec() };
        spec.check().unwrap();
        let params = spec.params();
        assert_eq!(params.len, 80);
        assert_eq!(params.basic.attrs, sys::UBLK_ATTR_READ_ONLY);
        assert_eq!((params.basic.logical_bs_shift, params.basic.physical_bs_shift), (9, 12));
        assert_eq!((params.basic.io_min_shift, params.basic.io_opt_shift), (12, 17));
        assert_eq!(params.basic.max_sectors, 2048);
        assert_eq!(params.basic.dev_sectors, 1 << 21);
        assert_eq!(params.discard.max_discard_sectors, (128 << 20) / 512);
        assert_eq!(spec.info().ublksrv_flags, OwnerTag(7).to_bits());
    }

    #[test]
    fn invalid_values_are_rejected() {
        let bad = |change: &dyn Fn(&mut DeviceSpec)| {
            let mut spec = spec();
            change(&mut spec);
            spec.check().unwrap_err()
        };
        assert_eq!(bad(&|s| s.logical_block_bytes = 1024), SpecError::LogicalBlock(1024));
        assert_eq!(bad(&|s| s.size_bytes = 0), SpecError::Size(0));
        assert_eq!(bad(&|s| s.size_bytes = 1000), SpecError::Size(1000));
        assert_eq!(bad(&|s| s.queues = 0), SpecError::Queues(0));
        assert_eq!(bad(&|s| s.depth = 4097), SpecError::Depth(4097));
        assert_eq!(bad(&|s| s.max_io_bytes = 1 << 26), SpecError::IoBytes(1 << 26));
        assert_eq!(bad(&|s| s.max_io_bytes = 6000), SpecError::IoBytes(6000));
        assert_eq!(bad(&|s| s.max_trim_bytes = 0), SpecError::TrimBytes(0));
        let big_blocks = DeviceSpec { logical_block_bytes: 4096, size_bytes: 4608, ..spec() };
        assert_eq!(big_blocks.check(), Err(SpecError::Size(4608)));
    }
}
