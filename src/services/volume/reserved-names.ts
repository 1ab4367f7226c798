// Implements `shoal export reserved`, and the warning that precedes a full table of reserved names
// (docs/internals/clients.md).
import type { Static } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import type { Finding } from '../../common/finding.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import { isInForce } from '../../state/exports/held-names.ts'
import { volumeWithId } from '../../state/lookups.ts'
import type { ReservedNameSchema } from './schemas.ts'

/** `FORMER_NAMES_MAX` of the state machine. */
const formerNamesMax = 10_000
const warningRatio = 0.8
/** No volume and no snapshot has this ID, so every hold is one of another owner. */
const nobody = 0

/** Returns the reserved names, oldest first. */
export function reservedNames(state: ClusterState): Static<typeof ReservedNameSchema>[] {
  return state.held_names
    .filter(one => isInForce(state, one))
    .map(({ claim: { name, kind, owner }, since_ms }) => ({
      name,
      kind,
      owner_id: owner,
      since: new Date(since_ms).toISOString(),
    }))
}

/**
 * Ends all reservations of a name.
 * @throws ShoalError `not_found` if it has none.
 */
export async function releaseName(name: string, cluster: ClusterPort): Promise<void> {
  await cluster.change(state => {
    const holds = reservedNames(state).filter(one => one.name === name)
    if (holds.length === 0) {
      throw new ShoalError('not_found', `the name ${name} is not reserved`, {
        next: 'shoal export reserved list',
      })
    }
    const kinds = [...new Set(holds.map(one => one.kind))]
    return kinds.map(
      kind => ({ type: 'reuse_name', claim: { kind, name, owner: nobody } }) as const,
    )
  })
}

/** Warns before the cluster refuses forced deletions. Names that their volumes still have do not count. */
export function reservedNameFindings(state: ClusterState): Finding[] {
  const limit = warningRatio * formerNamesMax
  if (state.held_names.length < limit) return []
  const { length } = state.held_names.filter(
    ({ claim }) => claim.kind !== 'nbd' || volumeWithId(state, claim.owner)?.name !== claim.name,
  )
  if (length < limit) return []
  const message = `${length} names are reserved for old clients; from ${formerNamesMax} on, no export can be deleted or renamed by force`
  const next =
    'release those whose clients have been stopped: shoal export reserved release --older-than 30d'
  return [{ health: 'warn', code: 'reserved_names_full', message, next }]
}
