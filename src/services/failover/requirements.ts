// The programs, libraries and kernel modules that each kind of service needs. A candidate reports
// what it lacks, and `shoal doctor` lists it.

import { existsSync } from 'node:fs'
import { readFile, stat } from 'node:fs/promises'
import { machine, release } from 'node:os'
import { join } from 'node:path'
import { findInPath, isInPath } from '../../common/os/program-path.ts'
import { runBounded } from '../../common/os/unresponsive.ts'

/** What can be required: a protocol of a share, a transport of NVMe, a kind of workload or of address. */
export type Feature = 'nfs' | 'smb' | 'tcp' | 'rdma' | 'unit' | 'domain' | 'ipv4' | 'ipv6'

interface Need {
  name: string
  isPresent: () => Promise<boolean> | boolean
  /** The Debian package that has it; absent for a part of the kernel. */
  debianPackage?: string
}

const libraryDirs = [`/usr/lib/${machine()}-linux-gnu`, '/usr/lib64', '/usr/lib']

/** Returns the path of a shared library, or undefined if it is not installed. */
export function findLibrary(name: string): string | undefined {
  return libraryDirs.map(dir => join(dir, name)).find(path => existsSync(path))
}

/** Returns whether this process can create units of the machine's systemd. */
export function hasSystemd(): boolean {
  return process.getuid?.() === 0 && existsSync('/run/systemd/system')
}

function program(name: string, debianPackage: string): Need {
  return { name, debianPackage, isPresent: () => isInPath(name) }
}

/** The identity of the last file that `hasIputilsArping` has accepted. */
let knownArping = ''

/**
 * Returns whether `arping` is that of iputils. Debian's package `arping` has another program of that name,
 * in which `-D` only prints dots, and the exit status has the opposite meaning.
 */
async function hasIputilsArping(): Promise<boolean> {
  const path = findInPath('arping')
  const file = path && (await stat(path).catch(() => null))
  if (!file) return false
  const identity = `${path} ${file.ino} ${file.ctimeMs}`
  if (identity === knownArping) return true
  const ending = await runBounded(path, ['-V'], 10_000)
  if (typeof ending === 'object' && ending.stdout.includes('iputils')) knownArping = identity
  return identity === knownArping
}

function library(name: string, debianPackage: string): Need {
  return { name, debianPackage, isPresent: () => findLibrary(name) !== undefined }
}

function kernelModule(name: string): Need {
  const isListed = async (file: string) => {
    const list = await readFile(join('/lib/modules', release(), file), 'utf8').catch(() => '')
    return list.includes(`/${name}.ko`)
  }
  const isPresent = async () =>
    existsSync(`/sys/module/${name.replaceAll('-', '_')}`) ||
    (await isListed('modules.builtin')) ||
    isListed('modules.dep')
  return { name: `the kernel module ${name}`, isPresent }
}

/**
 * The requirement of the ublk driver. Only a ublk device can stall, rather than fail, after a
 * takeover (rule F4).
 */
const ublk = kernelModule('ublk_drv')
const ip = program('ip', 'iproute2')
const arping: Need = {
  name: 'the arping of iputils',
  debianPackage: 'iputils-arping',
  isPresent: hasIputilsArping,
}
const floatingAddress = [ip, arping]

const needs: Record<Feature, Need[]> = {
  nfs: [
    program('ganesha.nfsd', 'nfs-ganesha'),
    library('ganesha/libfsalvfs.so', 'nfs-ganesha-vfs'),
    ...floatingAddress,
    ublk,
  ],
  smb: [
    program('smbd', 'samba'),
    library('libnss_wrapper.so', 'libnss-wrapper'),
    ...floatingAddress,
    ublk,
  ],
  unit: [program('systemctl', 'systemd')],
  domain: [program('virsh', 'libvirt-clients')],
  ipv4: floatingAddress,
  ipv6: [ip, program('ndisc6', 'ndisc6'), program('ndptool', 'libndp-tools')],
  tcp: [kernelModule('nvmet-tcp'), ublk],
  rdma: [kernelModule('nvmet-rdma'), ublk],
}

/** Returns what this machine lacks for the features and the remedy, or null if it has everything. */
export async function missingFor(
  features: readonly Feature[],
): Promise<{ what: string; next: string } | null> {
  const all = new Set(features.flatMap(feature => needs[feature]))
  const missing: Need[] = []
  for (const need of all) if (!(await need.isPresent())) missing.push(need)
  if (missing.length === 0) return null
  const packages = missing.flatMap(need => need.debianPackage ?? [])
  const steps = [
    ...(packages.length > 0 ? [`install ${packages.join(' ')}`] : []),
    ...(packages.length < missing.length ? ['boot a kernel that has the modules'] : []),
  ]
  return { what: missing.map(need => need.name).join(', '), next: steps.join(', and ') }
}

/**
 * Returns a sentence that says why this machine cannot provide `features`, or null if it can. The
 * daemon must also run as root.
 */
export async function whyUnsupported(features: readonly Feature[]): Promise<string | null> {
  const missing = await missingFor(features)
  if (missing) return `it lacks ${missing.what}; ${missing.next}`
  return process.getuid?.() === 0 ? null : 'its daemon does not run as root'
}
