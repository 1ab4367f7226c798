// Decides whether a starting peer cannot be an old image of its machine
// (docs/internals/protocol.md, rule 57). Nothing can copy the drives of a physical machine
// consistently while it runs, so such a machine is no image if it was in service when it last
// stopped. `Control` keeps the mark that shows this, and passes the result to the data process.
import { access, readdir, readFile, realpath, rm, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { detectHypervisor } from '../../common/os/hypervisor.ts'
import type { PeerPaths } from '../../common/paths.ts'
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

  constructor(path: string) {
    this.#path = path
  }

  /** Writes the mark once. @throws The error of the file system, after which it can be repeated. */
  set(): Promise<void> {
    this.#writing ??= writeFile(this.#path, '', { mode: 0o600, flush: true }).catch(thrown => {
      this.#writing = undefined
      throw thrown
    })
    return this.#writing
  }

  /** Removes the mark at a clean shutdown. It is not set again. */
  async remove(): Promise<void> {
    await this.#writing?.catch(() => undefined)
    this.#writing = Promise.resolve()
    await rm(this.#path, { force: true })
  }
}

/** Returns whether this machine is physical, stopped while in service, and has only local drives. */
export async function hasSurvivedCrash(
  paths: PeerPaths,
  machine: Machine = thisMachine,
): Promise<boolean> {
  if (detectHypervisor(machine.root) !== null) return false
  try {
    await access(paths.serviceMark)
    const list = await readFile(join(paths.dir, 'disks.json'), 'utf8')
    const { disks } = JSON.parse(list) as { disks: ListedDisk[] }
    const areLocal = await Promise.all(disks.map(disk => isLocalDrive(disk.path, machine)))
    return areLocal.length > 0 && areLocal.every(Boolean)
  } catch {
    // The peer was shut down cleanly or has no disks. A missing disk may appear later, and be of any kind.
    return false
  }
}

async function isLocalDrive(disk: string, { root, deviceAt }: Machine): Promise<boolean> {
  const device = await deviceAt(disk)
  if (device === null) return false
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
