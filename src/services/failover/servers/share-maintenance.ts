// Checks, repairs and trims the file system of a share on its owner, and records the outcome
// (docs/internals/failover.md, rule S6). `ShareHost` calls it.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import type { Log } from '../../../common/log.ts'
import { makeDir } from '../../../common/os/make-dir.ts'
import { formatSize } from '../../../common/units.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { peerName } from '../../../data/state.ts'
import { probe } from '../../../filesystems/file-systems.ts'
import { fsck } from '../../../filesystems/fsck.ts'
import { withLock } from '../../../filesystems/lock.ts'
import type { VolumeMounter } from '../../../filesystems/volume-mounter.ts'
import {
  type Share,
  type ShareTask,
  type TaskOutcome,
  updateMaintenance,
  withOutcome,
} from '../../../state/exports/shares.ts'

/** Dependencies of `ShareMaintenance`. */
export interface ShareMaintenanceInit {
  name: string
  mountPoint: string
  /** The file for the output of a check. */
  logPath: string
  cluster: ClusterPort
  mounter: VolumeMounter
  log: Log
}

type Result = Pick<TaskOutcome, 'result' | 'message'>

/** Returns the check or the repair that is requested for a share, if any. */
export function requestedCheck({ maintenance }: Share): ShareTask | undefined {
  return maintenance?.task?.kind === 'trim' ? undefined : maintenance?.task
}

/** Owns the running trim of one share, and the result of its last task. */
export class ShareMaintenance {
  readonly #init: ShareMaintenanceInit
  #trim: AbortController | undefined
  /** A task is not repeated because its result could not be recorded, or is not in the state yet. */
  #last: { id: string; epoch: number; result: Result } | undefined

  constructor(init: ShareMaintenanceInit) {
    this.#init = init
  }

  /**
   * Performs the `requestedCheck` on `device`, after `unmount`. A failure of either is its outcome.
   * @throws ShoalError if the outcome cannot be recorded; the reason of `signal`, and the request remains.
   */
  async check(
    share: Share,
    device: string,
    unmount: () => Promise<void>,
    signal: AbortSignal,
  ): Promise<void> {
    const { file_system } = share.settings.protocol.share
    const task = requestedCheck(share)!
    await this.#perform(share, task, signal, async () => {
      // Writes that fail would interrupt a repair, and the file system might not mount again (rule S5).
      const full = await this.#init.mounter.fullDiskFinding()
      if (full) throw new ShoalError('no_space', full.message, { next: full.next })
      await unmount()
      const type = (await probe(device))?.type ?? file_system
      return withLock(this.#init.name, () => this.#fsck(task, device, type, signal))
    })
  }

  async #fsck(task: ShareTask, device: string, type: string, signal: AbortSignal): Promise<Result> {
    const { mountPoint: dir, logPath } = this.#init
    await makeDir(dir)
    const mode = { repair: task.kind === 'repair', discardJournal: task.discards_journal }
    const result = await fsck({ device, type, dir, logPath, signal, ...mode })
    const messages = {
      clean: 'the file system has no errors',
      damaged: `the file system has errors; see ${logPath}`,
      repaired: `the file system was repaired, and ${task.snapshot} has its former state; see ${logPath}`,
    }
    return { result, message: messages[result] }
  }

  /** Starts the requested trim in the background, unless it is running. The file system must be mounted. */
  startTrim(share: Share): void {
    const task = share.maintenance?.task
    if (task?.kind !== 'trim' || this.#trim) return
    this.#trim = new AbortController()
    const { signal } = this.#trim
    void this.#perform(share, task, signal, () => trim(this.#init.mountPoint, signal))
      .catch(err => this.#init.log.debug({ err }, 'a trim will be repeated'))
      .finally(() => {
        this.#trim = undefined
      })
  }

  /** Interrupts a trim, which would keep the file system mounted. Its request remains. */
  stopTrim(): void {
    this.#trim?.abort()
  }

  async #perform(
    share: Share,
    { id }: ShareTask,
    signal: AbortSignal,
    work: () => Promise<Result>,
  ): Promise<void> {
    const { cluster, log, name } = this.#init
    const { epoch, owner } = share
    if (this.#last?.id !== id || this.#last.epoch !== epoch) {
      const result = await work().catch(failure)
      signal.throwIfAborted()
      log.info({ share: name, ...result }, 'the maintenance of a share has ended')
      this.#last = { id, epoch, result }
    }
    const where = { peer: peerName(await cluster.state(), owner), time_ms: await cluster.nowMs() }
    const outcome = { id, ...this.#last.result, ...where }
    // The device of a former owner may have been fenced under the tool. Its successor starts again.
    await updateMaintenance(cluster, share, (record, current) =>
      record.task?.id === id && current.epoch === epoch ? withOutcome(record, outcome) : record,
    )
  }
}

async function trim(dir: string, signal: AbortSignal): Promise<Result> {
  const options = { signal, killSignal: 'SIGKILL', env: { ...process.env, LC_ALL: 'C' } } as const
  const { stdout } = await promisify(execFile)('fstrim', ['--verbose', dir], options)
  const bytes = Number(/\((\d+) bytes\)/.exec(stdout)?.[1] ?? 0)
  return { result: 'trimmed', message: `${formatSize(bytes)} of free space was discarded` }
}

function failure(thrown: unknown): Result {
  const { message, why, next } = toShoalError(thrown)
  const text = [message, why, next].filter(Boolean).join('; ')
  return { result: 'failed', message: text.replace(/\s+/g, ' ').slice(0, 1000) }
}
