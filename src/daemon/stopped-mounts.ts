// Watches the file systems on this peer's devices, including those that other programs have mounted. One that has stopped after
// an error is a finding, and an event.

import { toShoalError } from '../common/errors.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { MachineFinding } from '../common/machine-finding.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { deviceNumber, ownMounts } from '../filesystems/mount-table.ts'
import { hasStopped, stoppedText } from '../filesystems/stopped.ts'

const checkMs = 10_000

interface StoppedMount {
  id: number
  volume: string
  dir: string
}

/**
 * Finds the mounted file systems that have stopped after an error, and keeps the result of its last
 * check.
 */
export class StoppedMounts {
  readonly #cluster: ClusterPort
  #stopped: StoppedMount[] = []
  /** The IDs of the volumes whose event has been recorded. */
  #recorded = new Set<number>()

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  start(loops: Loops): Loop {
    return loops.repeat('check the mounted file systems', checkMs, () => this.check())
  }

  findings(): MachineFinding[] {
    return this.#stopped.map(({ volume, dir }) => ({
      health: 'error',
      code: 'file_system_stopped',
      message: `the file system of ${volume} at ${dir} ${stoppedText}`,
      next:
        'correct the cause and stop its users; a new container or pod then mounts it again, ' +
        `and so does: shoal mount ${volume} ${shellQuote(dir)}`,
    }))
  }

  /**
   * Looks for mounted file systems that have stopped after an error, and records an event for each
   * new one.
   * @throws ShoalError `unavailable` without a data process, or if an event cannot be committed.
   */
  async check(): Promise<void> {
    this.#stopped = await this.#find()
    const ids = new Set(this.#stopped.map(one => one.id))
    this.#recorded = new Set([...this.#recorded].filter(id => ids.has(id)))
    for (const { id, volume } of this.#stopped.filter(one => !this.#recorded.has(one.id))) {
      await this.#cluster
        .recordEvent({
          severity: 'error',
          code: 'file_system_stopped',
          subject: `volume ${id}`,
          message: `the file system of ${volume} ${stoppedText}`,
        })
        .catch(thrown => {
          // A restricted client records no events, and has only the finding.
          if (toShoalError(thrown).data?.fault !== 'restricted') throw thrown
        })
      this.#recorded.add(id)
    }
  }

  /**
   * Returns the mounted file systems that have stopped. It omits shares, which report their own,
   * and fenced devices, which have another remedy.
   */
  async #find(): Promise<StoppedMount[]> {
    const served = await this.#cluster.data.request('device.list', { only_devices: true })
    const devices = served.filter(one => one.kind !== 'export' && one.state !== 'fenced')
    if (devices.length === 0) return []
    const [{ services }, table] = await Promise.all([this.#cluster.state(), ownMounts()])
    const stopped: StoppedMount[] = []
    for (const { volume_id: id, volume, path } of devices) {
      if (path === null || services.some(one => one.volume === id)) continue
      const number = await deviceNumber(path)
      const mounted = table.find(one => one.device === number)
      if (mounted && (await hasStopped(number, table)))
        stopped.push({ id, volume, dir: mounted.dir })
    }
    return stopped
  }
}
