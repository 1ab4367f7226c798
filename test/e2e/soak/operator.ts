// Runs the commands of one chore on one peer, and repeats each until its outcome is known. Keeping to
// one peer ensures that an abandoned request does not wait in a paused peer while later ones proceed.
import type { CallInput } from '../../../src/api/client.ts'
import type { Reply } from '../../../src/api/contract.ts'
import type { EndpointName } from '../../../src/api/endpoints.ts'
import { type ErrorCode, ShoalError } from '../../../src/common/errors.ts'
import { isSnapshotName } from '../../../src/common/names.ts'
import type { NetPeer } from '../../helpers/cluster/net-cluster.ts'
import type { Dice } from '../../helpers/dice.ts'
import { Client } from './clients.ts'
import { openSocket, overNbd } from './connections.ts'
import type { Image } from './image.ts'
import type { Run } from './run.ts'

/** The commands of an operator at `peer`. */
export class Operator {
  readonly run: Run
  readonly dice: Dice
  readonly peer: NetPeer

  constructor(run: Run, dice: Dice, peer = dice.pick(run.members)) {
    this.run = run
    this.dice = dice
    this.peer = peer
  }

  /** Makes a change. The error `done` means that an earlier attempt has made it. */
  async change<K extends EndpointName>(name: K, input: CallInput<K>, done?: ErrorCode) {
    await this.run.until(this.#label(name, input), () =>
      this.peer.api.call(name, input).then(
        () => true,
        thrown => (thrown instanceof ShoalError && thrown.code === done) || Promise.reject(thrown),
      ),
    )
    this.run.count(name)
  }

  /** Repeats a call until its reply satisfies `isTrue`, and returns that reply. */
  ask<K extends EndpointName>(
    name: K,
    input: CallInput<K> = {},
    isTrue: (reply: Reply<K>) => unknown = () => true,
  ): Promise<NonNullable<Reply<K>>> {
    return this.run.until(this.#label(name, input), async () => {
      const reply = await this.peer.api.call(name, input)
      if (isTrue(reply)) return reply
      throw new ShoalError('busy', `the reply is ${JSON.stringify(reply)}`)
    })
  }

  /** Exports a volume or a snapshot, makes `steps` random requests, and reads all of it. */
  async use(name: string, image: Image, steps = 0): Promise<void> {
    const open = async () => {
      const socket = await openSocket(this.peer, name, false)
      return socket && overNbd(this.run, socket)
    }
    const client = new Client(this.run, this.dice, { name, image, open })
    try {
      for (let step = 0; step < steps; step++) await client.step()
      await client.verify()
    } finally {
      client.close()
    }
    const done = isSnapshotName(name) ? 'conflict' : 'not_found'
    await this.change('export.delete_of_volume', { params: { name }, query: { force: true } }, done)
    // A conflict can have other causes than an earlier attempt.
    await this.ask('export.list', {}, all =>
      all.every(one => one.volume !== name || one.kind !== 'nbd'),
    )
  }

  /** Reads a snapshot, which from then on must not change. */
  async verifySnapshot(name: string, image: Image): Promise<void> {
    await this.use(name, image)
    image.freeze()
    this.run.count('snapshots read')
  }

  /** Takes snapshots as a group. `keepMs` makes them expire. */
  snapshot(snapshots: string[], keepMs: number | null = null): Promise<void> {
    const body = { snapshots, keep_ms: keepMs, lock_ms: null, freeze: false, if_absent: true }
    return this.change('snapshot.create', { body })
  }

  deleteSnapshot(name: string): Promise<void> {
    const body = { snapshots: [name], force: false, dry_run: false }
    return this.change('snapshot.delete', { body }, 'not_found')
  }

  purge(name: string): Promise<void> {
    return this.change('volume.delete', { params: { name }, query: { purge: true } }, 'not_found')
  }

  /** Scrubs a volume, and throws if that finds anything. Returns the number of blocks read. */
  async scrub(name: string): Promise<number> {
    const { id } = await this.ask('volume.scrub', { params: { name } })
    const input = { params: { name }, query: { id } }
    const { disks } = await this.ask('volume.scrubbed', input, scrub => scrub?.is_done)
    const results = disks.flatMap(disk => disk.result ?? [])
    if (results.some(one => one.bad + one.repaired + one.lost + one.postponed + one.metadata > 0))
      throw new Error(`the scrub of ${name} has found damage: ${JSON.stringify(disks)}`)
    this.run.count('scrubs')
    return results.reduce((sum, one) => sum + one.blocks, 0)
  }

  #label(name: string, input: object): string {
    return `${name} ${JSON.stringify(input)} on ${this.peer.name}`
  }
}
