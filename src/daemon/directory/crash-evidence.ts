// Decides whether a starting peer cannot be an old image of its machine
// (docs/internals/protocol.md, rule 57). Nothing can copy the drives of a physical machine
// consistently while it runs, so such a machine is no image if it was in service when it last
// stopped. `Control` keeps the mark that shows this, and passes the result to the data process.
//
// A virtual machine has no such evidence. Linux's driver for the VM generation ID (drivers/virt/vmgenid.c)
// only reseeds the kernel's random numbers, and sends a uevent if the ID changes while it runs. It offers no
// way to read the ID, so nothing can be compared across a boot. Under QEMU, root could read the ID from the
// firmware's file etc/vmgenid_guid, but an unchanged ID proves nothing: it belongs to the definition of the
// machine, and stays the same when a disk image is copied back, or its storage is rolled back.
import { access, readdir, readFile, realpath, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { mutant } from '../../common/mutants.ts'
import { detectHypervisor } from '../../common/os/hypervisor.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { ClusterState } from '../../data/state.ts'
import { majorAndMinor } from '../../disk/drive-identity.ts'
import type { ListedDisk } from './disk-list.ts'

/** What the decision reads of the machine. */
export interface Machine {
  /** The directory with /proc and /sys. */
  root: string
  /** Returns `MAJOR:MINOR` of the block device at `path`, or null for any other file. */
  deviceAt: (path: string) => Promise<string | null>
}

const thisMachine: Machine = {
  root: '/',
  async deviceAt(path: string): Promise<string | null> {
    const found = await stat(path, { bigint: true })
    return found.isBlockDevice() ? majorAndMinor(found.rdev) : null
  },
}

/** The sysfs path of a drive behind a controller of this machine. */
const localDrive = /^\/sys\/devices\/(pci|platform\/).*\/(nvme\/nvme\d+|host\d+)\//
/** iSCSI, Fibre Channel and paravirtual disks also have a SCSI host, but their storage can take snapshots. */
const remoteDrive = /\/(session\d+|rport-[^/]+|virtio\d+)\//
/** With native multipathing, an NVMe namespace belongs to its subsystem instead of a controller. */
const nvmeSubsystem = /^\/sys\/devices\/virtual\/nvme-subsystem\/nvme-subsys\d+(?=\/)/

/**
 * The file that exists from a peer's first contact with a leader until its clean shutdown. The mere start
 * of a process does not set it, because a restored image could then become trusted by a crash.
 */
export class ServiceMark {
  readonly #path: string
  #writing: Promise<void> | undefined
  #isRemoved = false

  constructor(path: string) {
    this.#path = path
  }

  /**
   * Writes the mark once this peer reaches a leader.
   * @throws The error of the file system, after which it can be repeated.
   */
  async follow({ reachable }: Pick<ClusterState, 'reachable'>): Promise<void> {
    if (mutant('EvidenceWithoutLeader')) reachable = true
    if (!reachable || this.#isRemoved) return
    this.#writing ??= writeFile(this.#path, '', { mode: 0o600, flush: true }).catch(thrown => {
      this.#writing = undefined
      throw thrown
    })
    await this.#writing
  }

  /** Writes the mark again after it was deleted, if this process had set it. */
  async restore(): Promise<void> {
    if (this.#writing === undefined) return
    await this.#writing
    this.#writing = undefined
    await this.follow({ reachable: true })
  }

  /** Removes the mark at a clean shutdown. It is not set again. */
  async remove(): Promise<void> {
    this.#isRemoved = true
    await this.#writing?.catch(() => undefined)
    if (mutant('EvidenceAfterShutdown')) return
    await rm(this.#path, { force: true })
  }
}

/** Returns whether this machine is physical, stopped while in service, and has only local drives. */
export async function hasSurvivedCrash(
  paths: PeerPaths,
  machine: Machine = thisMachine,
): Promise<boolean> {
  let isVirtual = detectHypervisor(machine.root) !== null
  if (mutant('EvidenceOfGuest')) isVirtual = false
  if (isVirtual) return false
  try {
    await access(paths.serviceMark)
    const list = await readFile(join(paths.dir, 'disks.json'), 'utf8')
    const { disks } = JSON.parse(list) as { disks: ListedDisk[] }
    const areLocal = await Promise.all(disks.map(disk => isLocalDrive(disk.path, machine)))
    if (mutant('EvidenceOfOneDrive')) return areLocal.some(Boolean)
    return areLocal.length > 0 && areLocal.every(Boolean)
  } catch {
    // The peer was shut down cleanly or has no disks. A missing disk may appear later, and be of any kind.
    return false
  }
}

async function isLocalDrive(disk: string, { root, deviceAt }: Machine): Promise<boolean> {
  const device = await deviceAt(disk)
  if (device === null) return false
  if (mutant('EvidenceOfRemoteDrive')) return true
  const target = await realpath(join(root, 'sys/dev/block', device))
  const path = join('/', target.slice(root.length))
  const subsystem = nvmeSubsystem.exec(path)?.[0]
  if (subsystem === undefined) return localDrive.test(path) && !remoteDrive.test(path)
  const dir = join(root, subsystem)
  const controllers = (await readdir(dir)).filter(name => /^nvme\d+$/.test(name))
  const transportOf = (name: string) => readFile(join(dir, name, 'transport'), 'utf8')
  const transports = await Promise.all(controllers.map(transportOf))
  return transports.length > 0 && transports.every(one => one.trim() === 'pcie')
}
