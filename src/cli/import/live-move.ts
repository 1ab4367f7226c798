// Moves one disk of a running libvirt domain to a new volume, with QEMU's own mirror
// (docs/internals/imports.md). The domain's XML decides what has happened, because virsh can end at any
// moment of the job.

import { existsSync } from 'node:fs'
import { text } from 'node:stream/consumers'
import type { ApiClient } from '../../api/client.ts'
import { ShoalError } from '../../common/errors.ts'
import { importLabel, liveCopyPrefix, liveSwitchPrefix } from '../../common/labels.ts'
import { Progress } from '../../common/text/progress.ts'
import { DomainVolumes } from '../../drivers/hypervisors/libvirt.ts'
import { type Element, parseXml, select, textAt } from '../../drivers/hypervisors/xml.ts'
import { run, start } from '../../images/programs.ts'
import type { CopyOptions, Destination } from './destination.ts'
import { firstLastingDifference } from './live-comparison.ts'

const hookPath = '/etc/libvirt/hooks/qemu.d/shoal'
const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const

/** What libvirt reports about a disk. A path is null unless it is that of a block device. */
interface DiskState {
  uuid: string
  isRunning: boolean
  device: string | null
  /** The file or device, if it holds the bytes of the disk as they are. */
  rawPath: string | null
  /** The destination of a running copy. */
  mirror: string | null
  /** Whether QEMU's copy of the disk has caught up with the guest's writes. */
  isMirrorReady: boolean
}

/** Moves one disk of a running libvirt domain to a Shoal volume. */
export class LiveMove {
  readonly #api: ApiClient
  readonly #destination: Destination
  readonly #domain: string
  readonly #disk: string

  /**
   * Prepares the move of the disk `source`, which has the form `libvirt:DOMAIN/DISK`.
   * @throws ShoalError `usage` for another form.
   */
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
   * @returns Whether the volume was compared with the disk.
   * @throws ShoalError `refused` for a domain that cannot move; `exists`; `busy`; `io`.
   */
  async run(options: CopyOptions): Promise<boolean> {
    const name = this.#destination.target.volume
    const before = await this.#read()
    const { uuid } = before
    const size = await this.#checkedSize(before.isRunning)
    // The device has the volume's name, so only a label marks the volume as unfinished
    // (docs/internals/imports.md).
    const copying = `${liveCopyPrefix}${uuid}/${this.#disk}`
    const copied = `${liveSwitchPrefix}${uuid}/${this.#disk}`
    let volume = await this.#destination.find()
    if (!volume || ![copying, copied].includes(volume.labels[importLabel] ?? '')) {
      await this.#destination.refuseTaken()
      volume = await this.#destination.createUnfinished(name, size, copying)
    }
    const ifId = volume.id
    const attachment = new DomainVolumes(this.#api, {
      uuid,
      disks: [{ volume: name, socket: null, id: ifId, isMoveTarget: true }],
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
    this.#refuseRunningCopy(before, device)
    const hasSwitched = before.device === device
    const source = options.verifies && !hasSwitched ? before.rawPath : null
    const steps = async (signal: AbortSignal) => {
      const bar = (label: string) => (options.showsProgress ? new Progress(label, 'bytes') : null)
      await this.#destination.setMark(ifId, copying)
      await this.#blockCopy(device, size, bar('copy'), signal)
      if (source !== null) await compare({ source, copy: device }, size, bar('comparison'), signal)
      signal.throwIfAborted()
      await this.#destination.setMark(ifId, copied)
      await this.#virsh('blockjob', this.#disk, '--pivot')
    }
    const failure = hasSwitched ? null : await this.#switchTo(device, steps)
    if (failure !== null) {
      await discard()
      throw new ShoalError('io', `the move has failed, and ${this.#domain} keeps its old disk`, {
        why: failure,
        next: `check "shoal df" and /var/log/libvirt/qemu/${this.#domain}.log, and run the command again`,
      })
    }
    await this.#destination.setMark(ifId, null)
    await this.#refuseOldDefinition(device)
    return source !== null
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
    return Number(/Capacity:\s*(\d+)/.exec(await this.#virsh('domblkinfo', this.#disk))?.[1])
  }

  /** Attaches the volume as the hook would, and returns the path of its device. */
  async #attach(attachment: DomainVolumes): Promise<string> {
    await attachment.attach()
    const devices = await this.#api.call('device.list')
    const { volume } = this.#destination.target
    return devices.find(one => one.volume === volume && one.kind !== 'export')!.device
  }

  #refuseRunningCopy({ mirror }: DiskState, device: string): void {
    if (mirror !== device) return
    const steps = [
      `virsh suspend ${this.#domain}`,
      `virsh blockjob ${this.#domain} ${this.#disk} --abort`,
      `virsh resume ${this.#domain}`,
    ]
    throw new ShoalError('busy', `libvirt is already copying ${this.#disk} to ${device}`, {
      next: `if no import is running: ${steps.join('; ')}; then run the command again`,
    })
  }

  /**
   * Runs `steps` until their end, a failure or a signal. Returns null if the domain then uses `device`.
   * Otherwise no job is left, and it returns the cause.
   */
  async #switchTo(device: string, steps: (signal: AbortSignal) => Promise<void>) {
    const interruption = new AbortController()
    const stop = () => interruption.abort(new Error('the command was interrupted'))
    for (const signal of signals) process.on(signal, stop)
    const cause = await steps(interruption.signal).then(
      () => 'libvirt has not switched to the volume',
      thrown => (thrown instanceof ShoalError && thrown.why) || String(thrown.message),
    )
    try {
      if ((await this.#read()).mirror === device) await this.#cancelCopy()
    } finally {
      for (const signal of signals) process.off(signal, stop)
    }
    // The job may end by itself in between, so only this reading counts.
    return (await this.#read()).device === device ? null : cause
  }

  /**
   * Cancels the job while the domain is paused, as a precaution for QEMU 7.2 (docs/internals/imports.md).
   * A domain that was paused before stays paused.
   */
  async #cancelCopy(): Promise<void> {
    const wasRunning = (await this.#virsh('domstate')).trim() === 'running'
    try {
      if (wasRunning) await this.#virsh('suspend').catch(() => undefined)
      await this.#virsh('blockjob', this.#disk, '--abort').catch(() => undefined)
    } finally {
      if (wasRunning) await this.#resume()
    }
  }

  /** Resumes the domain, unless its pause has failed. */
  async #resume(): Promise<void> {
    if ((await this.#virsh('domstate')).trim() === 'paused') await this.#virsh('resume')
  }

  /** Starts the job, and returns once both disks are equal and receive every write of the guest. */
  async #blockCopy(device: string, size: number, bar: Progress | null, signal: AbortSignal) {
    signal.throwIfAborted()
    const { child, output, exit } = start([
      // In this process group, virsh would receive a Ctrl-C too, and cancel the job without a pause.
      'setsid',
      ...['virsh', 'blockcopy', '--domain', this.#domain, this.#disk],
      ...['--dest', device, '--blockdev', '--format', 'raw', '--reuse-external', '--transient-job'],
      // Otherwise the copy never catches up with a guest that writes quickly.
      '--synchronous-writes',
      ...['--wait', '--verbose'],
    ])
    const progress = /\rBlock Copy: \[ *([\d.]+) %\]/g
    child.stderr!.on('data', chunk => {
      const percent = [...String(chunk).matchAll(progress)].at(-1)?.[1]
      if (percent) bar?.update(Math.floor((size * Number(percent)) / 100), size)
    })
    signal.addEventListener('abort', () => child.kill('SIGKILL'))
    const [said, { errors }] = await Promise.all([text(output), exit])
    signal.throwIfAborted()
    const { mirror, isMirrorReady } = await this.#read()
    if (mirror === device && isMirrorReady) return
    throw new Error(`${`\r${errors}`.replace(progress, '')} ${said}`.trim().replace(/\s+/g, ' '))
  }

  /**
   * Fails if the domain's saved definition does not name `device`. libvirt updates the definition
   * only if that names the same disk as the running domain did.
   */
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
      rawPath: disk ? rawPathOf(disk) : null,
      mirror: deviceAt('mirror/source'),
      isMirrorReady:
        disk !== undefined && select(disk, 'mirror')[0]?.getAttribute('ready') === 'yes',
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

/**
 * Returns the path of a libvirt disk if it is a plain raw image, and otherwise null. QEMU keeps the
 * tables of other formats in its memory, so no other program can read such a disk.
 */
function rawPathOf(disk: Element): string | null {
  const isRaw = select(disk, 'driver')[0]?.getAttribute('type') === 'raw'
  const transforms = ['encryption', 'source/encryption', 'source/slices']
  if (!isRaw || transforms.some(path => select(disk, path).length > 0)) return null
  const source = select(disk, 'source')[0]
  return source?.getAttribute('dev') || source?.getAttribute('file') || null
}

async function compare(
  paths: { source: string; copy: string },
  size: number,
  bar: Progress | null,
  signal: AbortSignal,
): Promise<void> {
  const onProgress = (bytes: number) => bar?.update(bytes, size)
  const offset = await firstLastingDifference(paths, size, { onProgress, signal })
  if (offset === null) return
  throw new Error(
    `the volume differs from ${paths.source} at byte ${offset}; a discard by the guest can cause that too`,
  )
}
