// The checks of `shoal doctor` that determine whether this machine is fit to run a peer. They are
// pure functions of the facts that machine.ts collects.
import { formatSize } from '../common/units.ts'
import { type Check, finding, ok } from './check.ts'
import type { Machine } from './machine.ts'

/** The first kernel whose ublk driver supports user copy. */
const ublkKernel = [6, 5] as const
/** The first kernel without a known ublk bug. */
const fixedUblkKernel = [6, 16] as const
const openFilesMin = 4096
const freeBytesMin = 256 * 2 ** 20
/** File systems that are unsuitable for the peer directory, by statfs `f_type`. */
const volatileFileSystems = new Map([
  [0x01021994, 'tmpfs'],
  [0x858458f6, 'ramfs'],
])
const remoteFileSystems = new Map([
  [0x6969, 'NFS'],
  [0xff534d42, 'CIFS'],
  [0xfe534d42, 'SMB'],
  [0x65735546, 'FUSE'],
])

/** Runs all machine checks. */
export function machineChecks(machine: Machine): Check[] {
  return [
    checkIoUring(machine),
    checkDeviceDrivers(machine),
    checkSwap(machine),
    checkOpenFileLimit(machine),
    checkFileSystem(machine),
    checkFreeSpace(machine),
  ]
}

function checkIoUring({ ioUringDisabled, isRoot }: Machine): Check {
  if (ioUringDisabled === 2 || (ioUringDisabled === 1 && !isRoot)) {
    const message = `kernel.io_uring_disabled is ${ioUringDisabled}: the data process cannot run`
    return finding('error', 'io_uring', message, 'sysctl -w kernel.io_uring_disabled=0')
  }
  return ok('io_uring', 'allowed')
}

function checkDeviceDrivers(machine: Machine): Check {
  const { kernel, hasUblk, hasNbd } = machine
  const name = 'devices'
  if (hasUblk && isKernelAtLeast(kernel, fixedUblkKernel)) return ok(name, `ublk, Linux ${kernel}`)
  if (hasUblk && isKernelAtLeast(kernel, ublkKernel)) {
    return finding(
      'note',
      name,
      `ublk on Linux ${kernel}: kernels before 6.16 have a ublk bug (CVE-2025-37906), unless ` +
        'the distribution has backported the fix',
      'use Linux 6.16 or newer if possible',
    )
  }
  const why = hasUblk ? `Linux ${kernel} is older than 6.5` : 'the kernel has no ublk driver'
  if (hasNbd) return finding('note', name, `${why}: devices will use nbd`, 'modprobe ublk_drv')
  const next = 'export volumes instead (shoal export create VOLUME), or install the module ublk_drv'
  return finding('note', name, `${why}, and nbd is unavailable: volumes cannot be attached`, next)
}

function checkSwap({ swapCount, swapMaxBytes }: Machine): Check {
  if (swapCount === 0) return ok('swap', 'none')
  if (swapMaxBytes === 0) return ok('swap', 'disabled for this service')
  return finding(
    'warn',
    'swap',
    'the data process may be swapped out, which stalls I/O',
    'set MemorySwapMax=0 for the service, or disable swap; never put swap on a volume',
  )
}

function checkOpenFileLimit({ openFilesMax }: Machine): Check {
  if (openFilesMax >= openFilesMin) return ok('open_files', `the limit is ${openFilesMax}`)
  const message = `the limit is ${openFilesMax}: connections from clients and peers may be refused`
  return finding(
    'warn',
    'open_files',
    message,
    `raise it to at least ${openFilesMin} (LimitNOFILE=)`,
  )
}

function checkFileSystem({ dir }: Machine): Check {
  const name = 'directory'
  const volatileName = volatileFileSystems.get(dir.fileSystem)
  if (volatileName) {
    const message = `${dir.path} is on ${volatileName}: a reboot erases the peer identity and cluster state`
    return finding('error', name, message, 'put the peer directory on persistent storage (--dir)')
  }
  const remoteName = remoteFileSystems.get(dir.fileSystem)
  if (remoteName) {
    const message = `${dir.path} is on ${remoteName}: if it stops responding, the peer cannot take part in consensus`
    return finding('warn', name, message, 'put the peer directory on a local disk')
  }
  return ok(name, dir.path)
}

function checkFreeSpace({ dir }: Machine): Check {
  if (dir.freeBytes >= freeBytesMin) return ok('room', `${formatSize(dir.freeBytes)} free`)
  return finding(
    'warn',
    'room',
    `only ${formatSize(dir.freeBytes)} free for ${dir.path}: logs and cluster state need more`,
    `keep at least ${formatSize(freeBytesMin)} free`,
  )
}

function isKernelAtLeast(kernel: string, [major, minor]: readonly [number, number]): boolean {
  const [actualMajor = 0, actualMinor = 0] = kernel.split(/[.-]/).map(Number)
  return actualMajor > major || (actualMajor === major && actualMinor >= minor)
}
