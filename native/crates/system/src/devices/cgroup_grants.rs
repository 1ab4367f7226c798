//! Revokes the access that control groups have to the number of a removed device. The kernel gives that
//! number to the next device, and a container that may call mknod(2) could then open another volume
//! (docs/internals/clients.md).
//!
//! Only a group whose rules name the number is changed. One that may use all devices, as a privileged
//! container may, keeps that right.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use crate::os::error::cannot;

const CGROUP_DIR: &str = "/sys/fs/cgroup";

/// The commands and types of bpf(2), from `linux/bpf.h`.
const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_GET_FD_BY_ID: libc::c_int = 13;
const OBJ_GET_INFO_BY_FD: libc::c_int = 15;
const PROG_QUERY: libc::c_int = 16;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
const ALLOW_MULTI: u32 = 2;
const DEVCG_DEV_BLOCK: u32 = 1;
/// The kernel's limit for one group.
const PROGRAMS_MAX: usize = 64;
const INSTRUCTIONS_MAX: usize = 1 << 16;

/// The opcodes of "jump unless a register equals a constant", for 64 and for 32 bits.
const JUMPS_UNLESS_EQUAL: [u8; 2] = [0x55, 0x56];

/// `struct bpf_insn`, on a little-endian machine.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Instruction {
    opcode: u8,
    /// The source register in the high half, and the destination in the low half.
    registers: u8,
    offset: i16,
    constant: u32,
}

/// Denies the block device `major:minor` to every control group that was granted exactly that device.
/// Idempotent.
///
/// # Errors
/// The first failure to change a group. The other groups are changed all the same.
pub fn revoke(major: u32, minor: u32) -> io::Result<()> {
    let root = Path::new(CGROUP_DIR);
    let version_1 = root.join("devices");
    if version_1.join("devices.list").exists() {
        return each_group(&version_1, &|group| revoke_rule(group, major, minor));
    }
    each_group(root, &|group| revoke_by_program(group, major, minor))
}

fn each_group(group: &Path, change: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    // A group can end at any time.
    let own = change(group).or_else(|error| if group.exists() { Err(error) } else { Ok(()) });
    let children = fs::read_dir(group).into_iter().flatten().flatten();
    let groups = children.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut outcome = own.map_err(cannot("restrict", group.display()));
    for child in groups {
        let changed = each_group(&child.path(), change);
        outcome = outcome.and(changed);
    }
    outcome
}

/// Version 1 of cgroups has a list of rules.
fn revoke_rule(group: &Path, major: u32, minor: u32) -> io::Result<()> {
    let rule = format!("b {major}:{minor} ");
    if fs::read_to_string(group.join("devices.list"))?.lines().any(|line| line.starts_with(&rule)) {
        fs::write(group.join("devices.deny"), format!("{rule}rwm"))?;
    }
    Ok(())
}

/// Version 2 has programs, all of which must permit an access. Those of runc, crun, LXC and systemd
/// compare the major and then the minor number of each rule.
fn revoke_by_program(group: &Path, major: u32, minor: u32) -> io::Result<()> {
    let group = File::open(group)?;
    let programs = programs_of(&group)?;
    let compares = |one: &Instruction, number| {
        JUMPS_UNLESS_EQUAL.contains(&one.opcode) && one.constant == number
    };
    let is_rule = |pair: &[Instruction]| compares(&pair[0], major) && compares(&pair[1], minor);
    let is_named = programs.iter().any(|program| program.windows(2).any(is_rule));
    let denial = denial(major, minor);
    if !is_named || programs.iter().any(|program| *program == denial) {
        return Ok(());
    }
    let kind = pair(PROG_TYPE_CGROUP_DEVICE, denial.len() as u32);
    // SAFETY: the attributes point to the instructions, whose number they state, and to a C string.
    let program = unsafe { open(PROG_LOAD, &[kind, denial.as_ptr() as u64, c"".as_ptr() as u64])? };
    let files = pair(group.as_raw_fd() as u32, program.as_raw_fd() as u32);
    // SAFETY: the attributes contain no pointer.
    unsafe { bpf(PROG_ATTACH, &[files, pair(ATTACH_CGROUP_DEVICE, ALLOW_MULTI)]) }.map(drop)
}

/// Returns the program that permits everything but one block device. Its argument is a
/// `struct bpf_cgroup_dev_ctx`.
fn denial(major: u32, minor: u32) -> [Instruction; 10] {
    [
        (0xb7, 0x00, 0, 1),               // r0 = 1
        (0x61, 0x12, 0, 0),               // r2 = access_type
        (0x57, 0x02, 0, 0xffff),          // r2 &= 0xffff
        (0x61, 0x14, 4, 0),               // r4 = major
        (0x61, 0x15, 8, 0),               // r5 = minor
        (0x55, 0x02, 3, DEVCG_DEV_BLOCK), // if r2 != block, go to the exit
        (0x55, 0x04, 2, major),           // if r4 != major, go to the exit
        (0x55, 0x05, 1, minor),           // if r5 != minor, go to the exit
        (0xb7, 0x00, 0, 0),               // r0 = 0
        (0x95, 0x00, 0, 0),               // exit
    ]
    .map(|(opcode, registers, offset, constant)| Instruction {
        opcode,
        registers,
        offset,
        constant,
    })
}

/// Returns the device programs that are attached to a group itself.
fn programs_of(group: &File) -> io::Result<Vec<Vec<Instruction>>> {
    let mut ids = [0u32; PROGRAMS_MAX];
    let target = pair(group.as_raw_fd() as u32, ATTACH_CGROUP_DEVICE);
    // SAFETY: the attributes point to the array, whose length they state.
    match unsafe { bpf(PROG_QUERY, &[target, 0, ids.as_mut_ptr() as u64, ids.len() as u64]) } {
        // The directory is no group, or this kernel has no such programs.
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::EBADF | libc::EINVAL | libc::ENOSYS)) =>
        {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
        Ok(_) => ids.into_iter().take_while(|id| *id != 0).map(instructions_of).collect(),
    }
}

fn instructions_of(id: u32) -> io::Result<Vec<Instruction>> {
    // SAFETY: the attributes contain no pointer.
    let program = unsafe { open(PROG_GET_FD_BY_ID, &[id.into()])? };
    let mut instructions = vec![Instruction::default(); INSTRUCTIONS_MAX];
    let bytes = size_of_val(instructions.as_slice()) as u32;
    // The start of `struct bpf_prog_info`, with `xlated_prog_len` and `xlated_prog_insns`.
    let mut info = [0, 0, pair(0, bytes), 0, instructions.as_mut_ptr() as u64];
    let request = pair(program.as_raw_fd() as u32, size_of_val(&info) as u32);
    // SAFETY: the attributes point to `info`, and that points to the vector. Each states its size.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, &[request, info.as_mut_ptr() as u64])? };
    instructions.truncate((info[2] >> 32) as usize / size_of::<Instruction>());
    Ok(instructions)
}

/// Joins two consecutive fields of 32 bits.
fn pair(first: u32, second: u32) -> u64 {
    u64::from(first) | u64::from(second) << 32
}

/// Runs a command of [`bpf`] that returns a file descriptor.
///
/// # Safety
/// As for [`bpf`].
unsafe fn open(command: libc::c_int, fields: &[u64]) -> io::Result<OwnedFd> {
    // SAFETY: the caller vouches for the pointers, and the descriptor is new.
    unsafe { bpf(command, fields).map(|fd| OwnedFd::from_raw_fd(fd)) }
}

/// Calls bpf(2) with a `union bpf_attr` that begins with `fields`.
///
/// # Safety
/// Each pointer among the fields must be valid for what the command does with it.
unsafe fn bpf(command: libc::c_int, fields: &[u64]) -> io::Result<libc::c_int> {
    let mut attributes = [0u64; 16];
    attributes[..fields.len()].copy_from_slice(fields);
    let bytes = size_of_val(&attributes);
    // SAFETY: the array has the stated size, and the caller vouches for its pointers.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_mut_ptr(), bytes) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as libc::c_int) }
}
