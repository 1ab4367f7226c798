// Executes an accepted recovery plan, for `shoal volume recover` and `shoal policy recover`.
import type { ClusterPort } from '../../data/cluster-port.ts'
import { pgResults } from '../../data/command.ts'
import type { ClusterState } from '../../data/state.ts'
import { type LossCommand, LossRecorder } from '../../state/documents/accepted-loss.ts'
import { basisOf, type Promotion, pgOf } from './recovery.ts'

const attemptsMax = 5

/**
 * Promotes replicas and abandons PGs, as planned in the state `planned`. A resync that starts or ends
 * without success raises the epoch of its PG, so a refused change is repeated while its basis is the same.
 * @returns The number of PGs that have changed in other ways, and were left alone.
 */
export async function runRecovery(
  cluster: ClusterPort,
  planned: ClusterState,
  promotions: readonly Promotion[],
  restarts: readonly Promotion[] = [],
): Promise<number> {
  const keyOf = ({ pg }: Pick<Promotion, 'pg'>) => `${pg.policy}.${pg.index}`
  let left = promotions.length + restarts.length
  for (let attempt = 1; ; attempt++) {
    const commands: LossCommand[] = promotions.map(one => ({ type: 'pg_promote', ...one }))
    if (restarts.length > 0) commands.push({ type: 'pg_abandon', items: [...restarts] })
    const results = (await new LossRecorder(cluster).propose(commands)).flatMap(pgResults)
    const refused = new Set(results.filter(one => one.result === 'refused').map(keyOf))
    left -= promotions.length + restarts.length - refused.size
    if (refused.size === 0 || attempt === attemptsMax) return left
    await cluster.catchUp()
    const state = await cluster.state()
    const renew = (change: Promotion): Promotion[] => {
      const pg = refused.has(keyOf(change)) ? pgOf(state, change) : undefined
      if (!pg || pg.epoch === change.expected) return []
      return basisOf(state, change) === basisOf(planned, change)
        ? [{ ...change, expected: pg.epoch }]
        : []
    }
    promotions = promotions.flatMap(renew)
    restarts = restarts.flatMap(renew)
  }
}
