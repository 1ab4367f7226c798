// Proves a backup end to end. It restores the newest backup of a volume into a scratch volume, and
// compares the digest of that with the digest of the backup's snapshot, which the cluster still has.
// `Restorer` runs the restore and deletes the scratch volume, so a crash leaves none behind.

import { poll, sleep } from '../../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../../common/errors.ts'
import { systemRandom } from '../../../../common/random.ts'
import { formatSize } from '../../../../common/units.ts'
import {
  type ClusterState,
  isActive,
  isEncrypted,
  policyName,
  type VolumeRecord,
} from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import { type TransferExport, unwrap } from '../../../../native.ts'
import { precedesAcceptedLoss } from '../../../../state/documents/accepted-loss.ts'
import { newKey } from '../../../../state/keys.ts'
import { snapshotWith, volumeById } from '../../../../state/sites.ts'
import { inBackground, type SiteContext, withSnapshot } from '../../jobs/job.ts'
import { fullName, idOf } from '../format/layout.ts'
import type { Targets } from '../targets/targets.ts'

const pollMs = 1_000
/** How long to wait for the disks to report their space, which is unknown just after a restart. */
const reportsTimeoutMs = 20_000
/**
 * The largest share of its policy's available space that the scratch volume of a test restore may
 * take.
 */
const spaceShareMax = 0.5

/** Returns the digest of an export, in hex. It depends neither on the size nor on the allocation. */
export function digestOf(source: TransferExport, signal: AbortSignal): Promise<string> {
  return inBackground(signal, null, async one => unwrap(await one.digest(source, false)).sha256)
}

/** An intact backup would fail its comparison with a snapshot that a loss has altered. */
function refuseAltered(
  state: ClusterState,
  { id, name }: VolumeRecord,
  snapshot: number,
  target: string,
): void {
  if (!precedesAcceptedLoss(state, id, snapshot)) return
  throw new ShoalError('not_found', `no backup of ${name} in ${target} can be tested`, {
    why: 'a test restore is compared with the snapshot of the newest backup, which is older than a recovery that may have lost data',
    next: `shoal backup create ${name} --to ${target}`,
  })
}

interface Started {
  backup: string
  volume: string
}

/** Starts the test restores. */
export class TestRestores {
  readonly #context: SiteContext
  readonly #targets: Targets

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  /**
   * Reads the snapshot of a volume's newest backup, starts its test restore, and returns the names of the
   * backup and of the scratch volume. `more` returns further writes for the commit of the start.
   * @throws ShoalError `not_found` if the backup or its snapshot is gone, or a loss may have altered that
   *   snapshot; `no_space`.
   */
  async start(
    target: string,
    volumeId: number,
    signal: AbortSignal,
    more: (state: ClusterState, started: Started) => Write[] = () => [],
  ): Promise<Started> {
    const { cluster } = this.#context
    const archive = await this.#targets.open(target)
    const state = await cluster.state()
    const volume = volumeById(state, volumeId)
    const job = state.sites.backups.find(one => one.volume === volumeId && one.target === target)
    if (!job) {
      throw new ShoalError(
        'not_found',
        `this cluster has not backed ${volume.name} up to ${target}`,
        {
          why: 'a test restore is compared with the snapshot from which the backup was taken',
          next: `check the objects instead: shoal backup verify ${target}/${volume.name}`,
        },
      )
    }
    const to = snapshotWith(volume, job.base?.identity)
    const namesakes = (await archive.backups(volume.name)).filter(
      one => one.snapshot === job.base?.name,
    )
    const id = namesakes.find(one => one.isSigned) ?? namesakes[0]
    if (!to || !id) {
      throw new ShoalError('not_found', `no backup of ${volume.name} in ${target} can be tested`, {
        why: 'a test restore is compared with the snapshot of the newest backup, and one of the two is gone',
        next: `shoal backup create ${volume.name} --to ${target}`,
      })
    }
    refuseAltered(state, volume, to.id, target)
    const span = { volume, from: null, to }
    const digest = await withSnapshot(this.#context, span, signal, async source => {
      const totals = await inBackground(signal, null, one => one.measure(source, null, 0))
      await this.#refuseWithoutSpace(volume, policyName(state, volume.policy), unwrap(totals).data)
      return digestOf(source, signal)
    })
    const { block_size, policy } = volume
    const name = `test-restore-${systemRandom.hex(4)}`
    const key = await newKey(cluster, isEncrypted(volume))
    const started = { backup: fullName(target, id), volume: name }
    await cluster.change(now => {
      refuseAltered(now, volume, to.id, target)
      const start = {
        type: 'start_restore',
        volume: { name, size_bytes: to.size_bytes, block_size, policy, ...key },
        source: { target, ...idOf(id), skips_damage: false, digest },
      } as const
      return [start, ...more(now, started)]
    })
    return started
  }

  /**
   * Runs the test restore of a volume, after those from this target that are running. A volume without a
   * backup is passed over, and so is one for which the space or a quota is too small, with an event.
   */
  async runIfPossible(target: string, volumeId: number, signal: AbortSignal): Promise<void> {
    const { cluster } = this.#context
    await this.#awaitEnd(target, signal)
    const volume = (await cluster.state()).volumes.find(one => one.id === volumeId)
    if (!volume || !isActive(volume)) return
    try {
      await this.start(target, volumeId, signal)
    } catch (thrown) {
      const { code, message } = toShoalError(thrown)
      if (code === 'not_found') return
      if (code !== 'no_space') throw thrown
      await cluster.recordEvent({
        severity: 'warn',
        code: 'test_restore_skipped',
        subject: `volume ${volumeId}`,
        message: `the backup of ${volume.name} in ${target} was not tested: ${message}`,
      })
    }
    await this.#awaitEnd(target, signal)
  }

  async #awaitEnd(target: string, signal: AbortSignal): Promise<void> {
    for (; ; await sleep(pollMs)) {
      signal.throwIfAborted()
      const { restores } = (await this.#context.cluster.state()).sites
      if (!restores.some(({ source }) => source.target === target && source.digest)) return
    }
  }

  async #refuseWithoutSpace({ name }: VolumeRecord, policy: string, bytes: number): Promise<void> {
    const reported = async () => (await this.#context.availableBytes(policy)) ?? undefined
    const available = await poll(reportsTimeoutMs, pollMs, reported)
    if (available !== undefined && bytes <= available * spaceShareMax) return
    const has =
      available === undefined
        ? 'not all of its disks have reported'
        : `it has ${formatSize(available)}`
    throw new ShoalError('no_space', `policy ${policy} has too little space to test ${name}`, {
      why: `a test restore of ${formatSize(bytes)} needs twice as much available, and ${has}`,
      next: 'free space or add disks, or verify the backup without --restore',
    })
  }
}
