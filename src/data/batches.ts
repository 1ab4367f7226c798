// Makes a request atomic (docs/decisions/0120-a-request-is-one-batch.md). A service collects the commands of
// a request, and this module proposes them as one batch. Below cluster level 3 it proposes them in a row, so
// a service validates first, and puts first the command that is most likely to be rejected.
import { crc32 } from 'node:zlib'
import { ShoalError, toShoalError } from '../common/errors.ts'
import type { ClusterPort } from './cluster-port.ts'
import type { Applied, Command } from './command.ts'
import { Collection } from './documents.ts'
import type { ClusterState } from './state.ts'

const batchLevel = 3
/** How often `revise` decides. In each round, one of the competing requests succeeds. */
const attemptsMax = 64

/** Only their versions matter. Subjects share them, so that their number is fixed. */
const revisions = new Collection<0>('revision')
const revisionCount = 32

/** In a batch, this ID stands for each object that an earlier command has created. */
export const createdId = 0

/**
 * Proposes all commands or none.
 * @throws As `ClusterPort.propose`. Below level 3, the error says if earlier commands were applied.
 */
export async function proposeAll(cluster: ClusterPort, commands: Command[]): Promise<void> {
  if (commands.length > 1 && (await cluster.state()).level >= batchLevel)
    return void (await cluster.propose({ type: 'batch', commands }))
  for (const [index, command] of commands.entries()) {
    await cluster.propose(command).catch(thrown => {
      throw index === 0 ? thrown : partlyApplied(thrown)
    })
  }
}

/** Corrects the error of a later command, which would claim that nothing was changed. */
function partlyApplied(thrown: unknown): ShoalError {
  const { code, message, data } = toShoalError(thrown)
  return new ShoalError(code, message, {
    why: `below cluster level ${batchLevel} the change takes several steps, and only the first ones were applied`,
    next: 'inspect the current settings, then repeat the command for the remaining ones',
    data: { ...data, is_partial: true },
  })
}

/**
 * Proposes the commands that `decide` derives from the current state, like `proposeAll`. If another request
 * has revised the same `subject` meanwhile, it calls `decide` again, which must therefore change nothing.
 *
 * @param subject Names what the commands read and then replace, such as `volume 7`.
 * @throws As `proposeAll`, and whatever `decide` throws.
 */
export async function revise(
  cluster: ClusterPort,
  subject: string,
  decide: (state: ClusterState) => Command[] | Promise<Command[]>,
): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    const state = await cluster.state()
    const revision = revisions.write(state, String(crc32(subject) % revisionCount), 0)
    const guard: Command[] =
      state.level >= batchLevel ? [{ type: 'write_documents', writes: [revision] }] : []
    const commands = await decide(state)
    if (commands.length === 0) return
    try {
      return await proposeAll(cluster, [...guard, ...commands])
    } catch (thrown) {
      const data = thrown instanceof ShoalError ? thrown.data : null
      if (data?.code !== 'stale' || data.is_partial || attempt === attemptsMax) throw thrown
    }
  }
}

/** A creation of volumes or of a policy, with what its command cannot carry. */
export interface Creation {
  /** Commands that make room for it. */
  preparation?: Command[]
  command: Command
  /** Returns the commands that complete one new object. `id` may be `createdId`. */
  completion: (id: number) => Command[]
  /** Deletes a new object that could not be completed. */
  discard: (id: number) => Promise<unknown>
}

/** Creates complete objects or none, and returns their IDs. @throws As `ClusterPort.propose`. */
export async function proposeCreation(cluster: ClusterPort, creation: Creation): Promise<number[]> {
  const { preparation = [], command, completion, discard } = creation
  const commands = [...preparation, command, ...completion(createdId)]
  if (commands.length > 1 && (await cluster.state()).level >= batchLevel)
    return idsOf(await cluster.propose({ type: 'batch', commands }))
  await proposeAll(cluster, preparation)
  const ids = idsOf(await cluster.propose(command))
  await completeOrDiscard(cluster, ids, { completion, discard })
  return ids
}

/** Proposes the completion of new objects in a row. If a command fails, it discards all of them. */
export async function completeOrDiscard(
  cluster: ClusterPort,
  ids: number[],
  { completion, discard }: Pick<Creation, 'completion' | 'discard'>,
): Promise<void> {
  try {
    for (const command of ids.flatMap(id => completion(id))) await cluster.propose(command)
  } catch (thrown) {
    for (const id of ids) await discard(id)
    throw thrown
  }
}

function idsOf(applied: Applied): number[] {
  if (applied.type === 'volumes') return applied.volumes
  if (applied.type === 'volume') return [applied.volume]
  if (applied.type === 'policy') return [applied.policy]
  throw new ShoalError('internal', 'the new object has no ID')
}
