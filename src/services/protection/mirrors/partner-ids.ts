// Knows which cluster has the other side of a mirror. The record of the mirror names the one that has created
// it, but a rebuilt cluster can adopt that side (docs/internals/mirrors.md).

import { ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { Collection } from '../../../data/documents.ts'
import type { ClusterState, MirrorRecord } from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'

/** The most clusters that are remembered as former partners of one mirror, besides its creator. */
const formerMax = 16

/** The cluster that has adopted the other side of a mirror. */
interface Successor {
  /** The partner in the mirror's record. It tells that mirror from a later one with another partner. */
  replaces: string
  id: string
  /** The earlier successors, which have been replaced in their turn. Release 2.0.0 omits them. */
  former?: string[]
}

/** The successors, by the ID of the mirror's first volume. */
const successors = new Collection<Successor>('mirror-partner')

/** Returns the ID of the cluster that has the other side of a mirror. */
export function partnerOf(state: ClusterState, { volumes, partner }: MirrorRecord): string {
  const successor = successors.get(state, `${volumes[0]}`)
  return successor?.replaces === partner ? successor.id : partner
}

/**
 * Records that the cluster `id` has the other side of a mirror now. Idempotent.
 * @throws ShoalError `conflict` if another cluster has adopted that side from it. A cluster that was
 *   taken for lost would otherwise overwrite the data of its successor when it returns.
 */
export async function recordPartner(
  cluster: ClusterPort,
  { name, volumes, partner }: MirrorRecord,
  id: string,
): Promise<void> {
  const replace = (old: Successor | undefined): Successor => {
    if (old?.replaces !== partner) return { replaces: partner, id }
    if (old.id === id) return old
    const former = old.former ?? []
    if (id === partner || former.includes(id)) throw replacedError(name, old.id)
    return { replaces: partner, id, former: [...former, old.id].slice(-formerMax) }
  }
  await cluster.change(successors.edit(`${volumes[0]}`, replace, volumes[0]))
}

/** Forgets the successor of an earlier mirror that began with `volume`, before that gets a new mirror. */
export function forgetSuccessor(state: ClusterState, volume: number): Write {
  return successors.write(state, `${volume}`, undefined)
}

/** Returns the error that the replaced cluster shows to its operator. */
function replacedError(mirror: string, successor: string): ShoalError {
  const adopter = `the rebuilt cluster ${successor.slice(0, 8)}`
  return new ShoalError('conflict', `${adopter} has adopted mirror ${mirror} from this cluster`, {
    next: `if that cluster stays in use, here: shoal mirror delete ${mirror}; otherwise delete the mirror on both sides, rename the secondary's volumes, and create it again`,
  })
}
