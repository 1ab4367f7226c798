// Turns the NBD export of a backup into a file that can be mounted (docs/internals/backups.md). QEMU's
// storage daemon serves the file through FUSE, and reconnects after a restart of Shoal's daemon. It puts a
// temporary overlay on the backup, so that the kernel can replay the journal of a file system.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { poll } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import { identifyProcess, isAlive, signalProcess } from '../../common/os/process-identity.ts'
import { isInPath } from '../../common/os/program-path.ts'
import { run } from '../../filesystems/file-systems.ts'
import type { Extent } from '../../filesystems/lvm-metadata.ts'
import { mountAt } from '../../filesystems/mount-table.ts'

/** How long the reads of a mounted backup wait for a daemon that restarts, before they fail. */
const reconnectSeconds = 60
const sectorBytes = 512
const exitMs = 10_000
/**
 * The qcow2 options of the overlay that takes the writes to a mounted backup. With subclusters of 4
 * KiB, a write to the overlay reads nothing from the backup.
 */
const overlayOptions = 'cluster_size=128k,extended_l2=on'
const withoutMounting = 'or read the backup over NBD instead: shoal export create TARGET/VOLUME'

/**
 * Checks that this machine can mount a backup.
 * @throws ShoalError `unsupported` unless the programs for a `BackupDevice` are installed.
 */
export function requirePrograms(): void {
  const missing = ['qemu-img', 'qemu-storage-daemon'].find(program => !isInPath(program))
  if (!missing) return
  throw new ShoalError('unsupported', `mounting a backup needs the program ${missing}`, {
    next: `install it, on Debian with the packages qemu-utils and qemu-system-common; ${withoutMounting}`,
  })
}

/** The storage daemon of one mounted backup, and its files in a private directory. */
export class BackupDevice {
  /** The file that has the content of the backup. */
  readonly path: string
  readonly #dir: string
  readonly #overlay: string
  readonly #pidFile: string

  constructor(dir: string) {
    this.#dir = dir
    this.path = join(dir, 'image')
    this.#overlay = join(dir, 'overlay.qcow2')
    this.#pidFile = join(dir, 'pid')
  }

  /** Starts the storage daemon, which outlives this process. `size` is in bytes. */
  start(socket: string, size: number): Promise<void> {
    const server = { type: 'unix', path: socket }
    return this.#serve({ driver: 'nbd', server, 'reconnect-delay': reconnectSeconds }, size)
  }

  /** Like `start`, but the content is that of `extents` of the file `image`, one after the other. */
  async startJoining(image: string, extents: readonly Extent[]): Promise<void> {
    // The descriptor of a VMDK is the only way to have QEMU concatenate ranges of a file.
    const filename = join(this.#dir, 'extents.vmdk')
    const header = [
      '# Disk DescriptorFile',
      'version=1',
      'CID=0',
      'parentCID=ffffffff',
      'createType="monolithicFlat"',
    ]
    const lines = extents.map(
      ({ offset, size }) => `RW ${size / sectorBytes} FLAT "${image}" ${offset / sectorBytes}`,
    )
    await makeDir(this.#dir, 0o700)
    writeFileSync(filename, [...header, ...lines, ''].join('\n'))
    const size = extents.reduce((sum, one) => sum + one.size, 0)
    await this.#serve({ driver: 'vmdk', file: { driver: 'file', filename } }, size)
  }

  async #serve(source: object, size: number): Promise<void> {
    await run('qemu-img', ['create', '-f', 'qcow2', '-o', overlayOptions, this.#overlay, `${size}`])
    writeFileSync(this.path, '')
    const node = {
      'node-name': 'image',
      driver: 'qcow2',
      file: { driver: 'file', filename: this.#overlay },
      backing: { ...source, 'read-only': true },
    }
    const fuse = `fuse,id=image,node-name=image,mountpoint=${this.path},writable=on,allow-other=off`
    const args = ['--blockdev', JSON.stringify(node), '--export', fuse]
    await run('qemu-storage-daemon', [...args, '--pidfile', this.#pidFile, '--daemonize']).catch(
      ({ message, why }: ShoalError) => {
        const next = `mounting needs /dev/fuse, and QEMU 7.1 or newer with FUSE; ${withoutMounting}`
        throw new ShoalError('io', message, { why, next })
      },
    )
  }

  /** Ends the storage daemon if it runs, and removes the mount that it may leave. */
  async stop(): Promise<void> {
    const daemon = this.#daemon()
    if (daemon && signalProcess(daemon, 'SIGTERM')) {
      const hasEnded = await poll(exitMs, 20, () => !isAlive(daemon) || undefined)
      if (!hasEnded) signalProcess(daemon, 'SIGKILL')
    }
    if (await mountAt(this.path)) await run('umount', ['--lazy', '--no-canonicalize', this.path])
  }

  /**
   * Returns the process that serves this device, if it still runs. A killed one leaves its pid
   * file, whose pid another process may have by now.
   */
  #daemon() {
    try {
      const pid = Number(readFileSync(this.#pidFile, 'utf8'))
      const isOurs = readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(this.#pidFile)
      return isOurs ? identifyProcess(pid) : undefined
    } catch {
      return undefined
    }
  }
}
