// Moves one disk of a running libvirt domain to a new volume, with QEMU's own mirror (decision 0180). The
// domain's XML decides what has happened, because virsh can end at any moment of the job.

import { existsSync } from 'node:fs'
import { text } from 'node:stream/consumers'
import type { ApiClient } from '../../api/client.ts'
import { ShoalError } from '../../common/errors.ts'
import { importLabel } from '../../common/labels.ts'
import { Progress } from '../../common/text/progress.ts'
import { DomainVolumes } from '../../drivers/hypervisors/libvirt.ts'
import { parseXml, select, textAt } from '../../drivers/hypervisors/xml.ts'
import { type Destination, volumeSizeFor } from './destination.ts'
import { run, start } from './programs.ts'

const hookPath = '/etc/libvirt/hooks/qemu.d/shoal'
const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const

/** What libvirt reports about a disk. A path is null unless it is that of a block device. */
interface DiskState {
  uuid: string
  isRunning: boolean
  device: string | null
  /** The destination of a running copy. */
  mirror: string | null
}

/** The move of one disk. */
export class LiveMove {
  readonly #api: ApiClient
  readonly #destination: Destination
  readonly #domain: string
  readonly #disk: string

  /** `source` is `libvirt:DOMAIN/DISK`. @throws ShoalError `usage` for another form. */
  constructor(api: ApiClient, source: string, destination: Destination) {
    const [, domain, disk] = /^libvirt:([^/]+)\/(\w+)$/.exec(source) ?? []
    if (!domain || !disk) {
      throw new ShoalError('usage', `invalid source "${source}"`, {
        next: 'use the form libvirt:DOMAIN/DISK, with a disk that "virsh domblklist DOMAIN" shows',
      })
    }
    this.#api = api
    this.#destination = destination
    this.#domain = domain
    this.#disk = disk
  }

  /**
   * Copies the disk, and switches the domain to the volume. After a failure, the domain keeps its old disk.
   * @throws ShoalError `refused` for a domain that cannot move; `exists`; `busy`; `io`.
   */
  async run(showsProgress: boolean): Promise<void> {
    const name = this.#destination.target.volume
    const { uuid, isRunning } = await this.#read()
    const size = await this.#checkedSize(isRunning)
    // The device has the volume's name, so only this label marks the volume as unfinished.
    const mark = `libvirt:${uuid}/${this.#disk}`
    let volume = await this.#destination.find()
    if (volume?.labels[importLabel] !== mark) {
      await this.#destination.refuseTaken()
      volume = await this.#destination.createUnfinished(name, size, mark)
    }
    const ifId = volume.id
    const attachment = new DomainVolumes(this.#api, {
      uuid,
      disks: [{ volume: name, socket: null, id: ifId }],
    })
    const discard = async () => {
      const [error] = await attachment.release()
      if (error) throw error
      await this.#api.call('volume.delete', { params: { name }, query: { purge: true }, ifId })
    }
    const device = await this.#attach(attachment).catch(async thrown => {
      if (!volume.attachments.length) await discard()
      throw thrown
    })
    const failure = await this.#mirrorTo(device, size, showsProgress)
    if (failure !== null) {
      await discard()
      throw new ShoalError('io', `the move has failed, and ${this.#domain} keeps its old disk`, {
        why: failure,
        next: `check "shoal df" and /var/log/libvirt/qemu/${this.#domain}.log, and run the command again`,
      })
    }
    await this.#destination.markFinished(ifId)
    await this.#refuseOldDefinition(device)
  }

  /** Returns the size of the disk in bytes, if the domain can move. */
  async #checkedSize(isRunning: boolean): Promise<number> {
    if (!isRunning) {
      throw new ShoalError('refused', `the domain ${this.#domain} is not running`, {
        next: 'start it, or import the file or device of its disk',
      })
    }
    if (!existsSync(hookPath)) {
      throw new ShoalError('refused', "Shoal's hook for libvirt is not installed", {
        why: 'nothing would attach the volume at the next start of the domain',
        next: `install -D /usr/share/shoal/libvirt/shoal ${hookPath}, and restart libvirtd`,
      })
    }
    const size = Number(/Capacity:\s*(\d+)/.exec(await this.#virsh('domblkinfo', this.#disk))?.[1])
    if (size === volumeSizeFor(size)) return size
    throw new ShoalError('refused', `the size of ${this.#disk} is no multiple of 4 KiB`, {
      why: 'QEMU mirrors only to a disk of exactly the same size',
      next: `virsh blockresize ${this.#domain} ${this.#disk} ${volumeSizeFor(size)}B`,
    })
  }

  /** Attaches the volume as the hook would, and returns the path of its device. */
  async #attach(attachment: DomainVolumes): Promise<string> {
    await attachment.attach()
    const devices = await this.#api.call('device.list')
    const { volume } = this.#destination.target
    return devices.find(one => one.volume === volume && one.kind !== 'export')!.device
  }

  /** Returns null once the domain uses `device`. Otherwise no job is left, and it returns the cause. */
  async #mirrorTo(device: string, size: number, showsProgress: boolean): Promise<string | null> {
    const before = await this.#read()
    if (before.device === device) return null
    if (before.mirror === device) {
      throw new ShoalError('busy', `libvirt is already copying ${this.#disk} to ${device}`, {
        next: `if no import is running: virsh blockjob ${this.#domain} ${this.#disk} --abort, and run the command again`,
      })
    }
    const errors = await this.#blockCopy(device, size, showsProgress)
    // The job may end by itself in between, so only the next reading counts.
    if ((await this.#read()).mirror === device)
      await this.#virsh('blockjob', this.#disk, '--abort').catch(() => undefined)
    return (await this.#read()).device === device ? null : errors
  }

  /** Runs the job until the switch, a failure or a signal, and returns the messages of virsh. */
  async #blockCopy(device: string, size: number, showsProgress: boolean): Promise<string> {
    const { child, output, exit } = start([
      ...['virsh', 'blockcopy', '--domain', this.#domain, this.#disk],
      ...['--dest', device, '--blockdev', '--format', 'raw', '--reuse-external', '--transient-job'],
      // Otherwise the copy never catches up with a guest that writes quickly.
      '--synchronous-writes',
      ...['--wait', '--verbose', '--pivot'],
    ])
    const bar = showsProgress ? new Progress('copy', 'bytes') : null
    const progress = /\rBlock Copy: \[ *([\d.]+) %\]/g
    child.stderr!.on('data', chunk => {
      const percent = [...String(chunk).matchAll(progress)].at(-1)?.[1]
      if (percent) bar?.update(Math.floor((size * Number(percent)) / 100), size)
    })
    const stop = () => child.kill('SIGKILL')
    for (const signal of signals) process.on(signal, stop)
    const [said, { errors }] = await Promise.all([text(output), exit])
    for (const signal of signals) process.off(signal, stop)
    if (child.killed) return 'the command was interrupted'
    return `${`\r${errors}`.replace(progress, '')} ${said}`.trim().replace(/\s+/g, ' ')
  }

  /** libvirt updates the definition only if that names the same disk as the running domain did. */
  async #refuseOldDefinition(device: string): Promise<void> {
    if ((await this.#read('--inactive')).device === device) return
    throw new ShoalError(
      'conflict',
      `${this.#domain} runs on ${device}, but would start from another disk`,
      {
        next: `run "virsh edit ${this.#domain}", and make ${device} the source of ${this.#disk}`,
      },
    )
  }

  async #read(...flags: string[]): Promise<DiskState> {
    const domain = parseXml(await this.#virsh('dumpxml', ...flags), 'domain')
    const disk = select(domain, 'devices/disk').find(
      one => select(one, 'target')[0]?.getAttribute('dev') === this.#disk,
    )
    const deviceAt = (path: string) => (disk && select(disk, path)[0]?.getAttribute('dev')) ?? null
    return {
      uuid: textAt(domain, 'uuid'),
      isRunning: domain.hasAttribute('id'),
      device: deviceAt('source'),
      mirror: deviceAt('mirror/source'),
    }
  }

  async #virsh(command: string, ...args: string[]): Promise<string> {
    const { status, output, errors } = await run(
      'virsh',
      command,
      '--domain',
      this.#domain,
      ...args,
    )
    if (status === 0) return output
    throw new ShoalError('io', `virsh ${command} has failed`, {
      why: errors,
      next: `check "virsh domblklist ${this.#domain}", and run the command again`,
    })
  }
}
