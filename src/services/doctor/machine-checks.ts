// The checks of `shoal doctor` that determine whether this machine is fit to run a peer. They are
// pure functions of the facts that machine.ts and attempts.ts collect.
import { formatSize } from '../../common/units.ts'
import type { Attempts } from './attempts.ts'
import { type Check, finding, ok } from './check.ts'
import type { Machine } from './machine.ts'

/** The first kernel with `IORING_SETUP_DEFER_TASKRUN`. */
const ioUringKernel = [6, 1] as const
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

/** The advice for each layer of the confinement that a kernel or a container may lack. */
const confinementAdvice: Record<string, string> = {
  landlock:
    'add landlock to the kernel parameter lsm=, or allow its system calls in the container or service',
  seccomp:
    'use a kernel with CONFIG_SECCOMP_FILTER, and allow seccomp(2) in the container or service',
}

/** Runs all machine checks. `isConfined` is the setting `data.confine`. */
export function machineChecks(machine: Machine, attempts: Attempts, isConfined = true): Check[] {
  return [
    checkIoUring(machine, attempts.ioUring),
    checkDeviceDrivers(machine, attempts.ublk),
    // Without io_uring, the attempts fail for that reason.
    ...(attempts.ioUring ? [] : [checkConfinement(attempts.confinement, isConfined)]),
    ...checkIsolatedMounts(machine),
    checkSwap(machine),
    checkOpenFileLimit(machine),
    checkFileSystem(machine, attempts.directory),
    checkFreeSpace(machine),
  ]
}

function checkIoUring(
  { ioUringDisabled, isRoot, kernel }: Machine,
  failure: Attempts['ioUring'],
): Check {
  if (failure === null) return ok('io_uring', 'works')
  const failed = (next: string) =>
    finding('error', 'io_uring', `the data process cannot run: ${failure.why}`, next)
  if (ioUringDisabled === 2 || (ioUringDisabled === 1 && !isRoot))
    return failed('sysctl -w kernel.io_uring_disabled=0')
  if (!isKernelAtLeast(kernel, ioUringKernel)) return failed('use Linux 6.1 or newer')
  if (!failure.isRefused)
    return failed('check the installation, and that the temporary directory is writable')
  return failed(
    'allow the io_uring system calls in the seccomp profile of the container or service ' +
      '(SystemCallFilter=), and in any SELinux or AppArmor policy',
  )
}

function checkDeviceDrivers(machine: Machine, failure: string | null): Check {
  const { kernel, hasUblk, hasNbd } = machine
  const name = 'devices'
  if (failure !== null) {
    const next =
      'run the daemon as root; in a container, grant access to the ublk devices, and share the PID namespace of the host'
    const instead = hasNbd ? '; devices will use nbd' : ''
    return finding(
      'note',
      name,
      `volumes cannot be attached through ublk: ${failure}${instead}`,
      next,
    )
  }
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

function checkConfinement(attempts: Attempts['confinement'], isConfined: boolean): Check {
  const name = 'confinement'
  if (!isConfined) {
    const next = 'remove data.confine from shoal.toml, and restart the daemon'
    return finding('warn', name, 'the data process is not confined', next)
  }
  const seeLog = 'see the start of log/data.log in the peer directory'
  if (typeof attempts === 'string')
    return finding('warn', name, `the confinement could not be checked: ${attempts}`, seeLog)
  const layersOf = (some: typeof attempts) => [...new Set(some.map(one => one.layer))]
  const allowed = attempts.filter(one => !one.is_refused)
  if (allowed.length === 0) return ok(name, layersOf(attempts).join(', '))
  const missing = layersOf(allowed)
  const examples = allowed.slice(0, 3).map(one => one.operation)
  const message = `the data process runs without ${missing.join(' and ')}, so it can ${examples.join(', ')}`
  return finding(
    'note',
    name,
    message,
    missing.map(one => confinementAdvice[one] ?? seeLog).join('; '),
  )
}

/**
 * Warns if the daemon's container has its own mount of a volume. The end of the container would
 * unmount it, which waits for the data process that has just ended.
 */
function checkIsolatedMounts({ isolatedMounts }: Machine): Check[] {
  if (isolatedMounts.length === 0) return []
  const message =
    `the daemon's container or sandbox has its own mount of a volume at ${isolatedMounts.join(', ')}: ` +
    'it keeps the device in use, and can hang when it is stopped'
  const next =
    'mount volumes on the host, and let its mounts propagate (rshared in a container, ' +
    'no MountFlags=private in a unit); then restart the daemon'
  return [finding('warn', 'mounts', message, next)]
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

function checkFileSystem({ dir }: Machine, failure: string | null): Check {
  const name = 'directory'
  if (failure !== null) {
    const next = "make it writable for the daemon's user, or choose another directory (--dir)"
    return finding('error', name, `cannot write to ${dir.path}: ${failure}`, next)
  }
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
