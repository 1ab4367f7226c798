//! Additions to `libublk_rs_sys`, which generates the structures and command codes of the kernel's
//! `include/uapi/linux/ublk_cmd.h`. This module derives the values that the header only describes,
//! and asserts at compile time the layouts that this crate's unsafe code relies on.

use std::mem::offset_of;

use libublk_rs_sys as sys;

/// The unit of all offsets and lengths in the ublk interface, regardless of the logical block size.
pub const SECTOR_BYTES: u64 = 512;
/// The maximum number of tags in a queue.
pub const QUEUE_DEPTH_MAX: u16 = sys::UBLK_MAX_QUEUE_DEPTH as u16;
/// The maximum number of queues in a device.
pub const QUEUES_MAX: u16 = sys::UBLK_MAX_NR_QUEUES as u16;
/// The maximum size of a request in bytes, which the offset field of a user copy limits.
pub const IO_BYTES_MAX: u32 = 1 << sys::UBLK_IO_BUF_BITS;
/// The value of `ublk_params::len`. It covers the parameters before the zoned ones, which are unused.
pub const PARAMS_BYTES: u32 = offset_of!(sys::ublk_params, zoned).next_multiple_of(8) as u32;

/// Returns the position in `/dev/ublkcN` at which `pread` and `pwrite` access byte `offset` of a
/// request's data.
pub const fn data_position(queue: u16, tag: u16, offset: u32) -> u64 {
    assert!(offset < IO_BYTES_MAX && queue < QUEUES_MAX && tag < QUEUE_DEPTH_MAX);
    let request = (queue as u64) << sys::UBLK_QID_OFF | (tag as u64) << sys::UBLK_TAG_OFF;
    sys::UBLKSRV_IO_BUF_OFFSET as u64 + (request | offset as u64)
}

const _: () = {
    use sys::{
        ublk_param_basic, ublk_param_discard, ublk_params, ublksrv_ctrl_cmd, ublksrv_ctrl_dev_info,
        ublksrv_io_cmd, ublksrv_io_desc,
    };
    assert!(size_of::<ublksrv_ctrl_cmd>() == 32 && offset_of!(ublksrv_ctrl_cmd, data) == 16);
    assert!(size_of::<ublksrv_ctrl_dev_info>() == 64 && align_of::<ublksrv_ctrl_dev_info>() == 8);
    assert!(offset_of!(ublksrv_ctrl_dev_info, flags) == 24);
    assert!(offset_of!(ublksrv_ctrl_dev_info, owner_uid) == 40);
    assert!(size_of::<ublk_param_basic>() == 32 && size_of::<ublk_param_discard>() == 20);
    assert!(offset_of!(ublk_params, basic) == 8 && offset_of!(ublk_params, discard) == 40);
    assert!(offset_of!(ublk_params, devt) == 60 && PARAMS_BYTES == 80);
    assert!(size_of::<ublk_params>() >= PARAMS_BYTES as usize);
    assert!(size_of::<ublksrv_io_desc>() == 24 && size_of::<ublksrv_io_cmd>() == 16);
    assert!(offset_of!(ublksrv_io_cmd, addr) == 8);
};

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are what the header's macros yield on x86-64 and AArch64.
    #[test]
    fn command_codes_match_the_kernel_header() {
        assert_eq!(sys::UBLK_U_CMD_GET_DEV_INFO, 0x8020_7502);
        assert_eq!(sys::UBLK_U_CMD_ADD_DEV, 0xc020_7504);
        assert_eq!(sys::UBLK_U_CMD_DEL_DEV, 0xc020_7505);
        assert_eq!(sys::UBLK_U_CMD_START_DEV, 0xc020_7506);
        assert_eq!(sys::UBLK_U_CMD_STOP_DEV, 0xc020_7507);
        assert_eq!(sys::UBLK_U_CMD_SET_PARAMS, 0xc020_7508);
        assert_eq!(sys::UBLK_U_CMD_START_USER_RECOVERY, 0xc020_7510);
        assert_eq!(sys::UBLK_U_CMD_END_USER_RECOVERY, 0xc020_7511);
        assert_eq!(sys::UBLK_U_CMD_GET_FEATURES, 0x8020_7513);
        assert_eq!(sys::UBLK_U_CMD_DEL_DEV_ASYNC, 0x8020_7514);
        assert_eq!(sys::UBLK_U_CMD_UPDATE_SIZE, 0xc020_7515);
        assert_eq!(sys::UBLK_U_CMD_TRY_STOP_DEV, 0xc020_7517);
        assert_eq!(sys::UBLK_U_IO_FETCH_REQ, 0xc010_7520);
        assert_eq!(sys::UBLK_U_IO_COMMIT_AND_FETCH_REQ, 0xc010_7521);
    }

    #[test]
    fn flags_and_limits_match_the_kernel_header() {
        assert_eq!((sys::UBLK_F_USER_RECOVERY, sys::UBLK_F_USER_RECOVERY_REISSUE), (8, 16));
        assert_eq!((sys::UBLK_F_CMD_IOCTL_ENCODE, sys::UBLK_F_USER_COPY), (64, 128));
        assert_eq!((sys::UBLK_F_SAFE_STOP_DEV, sys::UBLK_IO_F_NOUNMAP), (1 << 17, 1 << 15));
        assert_eq!((sys::UBLK_S_DEV_DEAD, sys::UBLK_S_DEV_LIVE), (0, 1));
        assert_eq!((sys::UBLK_S_DEV_QUIESCED, sys::UBLK_S_DEV_FAIL_IO), (2, 3));
        assert_eq!((sys::UBLK_PARAM_TYPE_BASIC, sys::UBLK_PARAM_TYPE_DISCARD), (1, 2));
        assert_eq!((sys::UBLK_ATTR_READ_ONLY, sys::UBLK_IO_RES_ABORT), (1, -libc::ENODEV));
        assert_eq!((QUEUES_MAX, QUEUE_DEPTH_MAX, IO_BYTES_MAX), (4096, 4096, 1 << 25));
    }

    #[test]
    fn the_fields_of_a_data_position_do_not_overlap() {
        assert_eq!(data_position(0, 0, 0), 0x8000_0000);
        assert_eq!(data_position(0, 0, 512), 0x8000_0200);
        assert_eq!(data_position(0, 1, 0), 0x8000_0000 + (1 << 25));
        assert_eq!(data_position(3, 64, 1), 0x8000_0000 + (3 << 41) + (1 << 31) + 1);
        let last = data_position(QUEUES_MAX - 1, QUEUE_DEPTH_MAX - 1, IO_BYTES_MAX - 1);
        assert!(last < i64::MAX as u64);
    }
}
