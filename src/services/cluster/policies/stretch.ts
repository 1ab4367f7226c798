// The policy of a stretch cluster, which keeps half of its replicas in each of two zones
// (docs/operating/two-servers.md#two-sites). It is an ordinary policy with a limit per zone.
import { defaults } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import { checkZone } from '../membership/zones.ts'
import { isEligible } from './pg-count.ts'

/** The fields of a new policy that are read or set when it is stretched over two zones. */
interface Shape {
  class: string | null
  copies: number | null
  ec?: string | null | undefined
  labels?: string[] | undefined
  max_per?: Partial<Record<string, number>> | undefined
}

/**
 * Returns `wanted` with the number of replicas and the limit that stretch it over `zones`.
 * @throws ShoalError `bad_request` if it cannot be halved; `not_found` for an unknown zone; `conflict` if
 *   it could also use a disk outside the zones.
 */
export function stretched<T extends Shape>(state: ClusterState, wanted: T, zones: string[]): T {
  if (zones.length !== 2 || zones[0] === zones[1]) {
    throw new ShoalError('bad_request', 'a policy is stretched over two different zones', {
      next: 'name both, as in --stretch east,west; for three zones, use --domain zone',
    })
  }
  const copies = wanted.copies ?? defaults.stretchCopies
  const zone = copies / 2
  if (wanted.ec != null || copies % 2 === 1 || (wanted.max_per?.zone ?? zone) !== zone) {
    throw new ShoalError(
      'bad_request',
      'a stretched policy has half of its replicas in each zone',
      {
        next: 'use --replicas 2, 4 or 6, without --ec or another limit per zone',
      },
    )
  }
  for (const name of zones) checkZone(state, name)
  const inside = state.peers.filter(peer => zones.includes(peer.domains.zone)).map(peer => peer.id)
  const selector = { rule: wanted.class, labels: wanted.labels ?? [] }
  const outside = state.disks.find(one => isEligible(one, selector) && !inside.includes(one.peer))
  if (outside) {
    const peer = peerName(state, outside.peer)
    throw new ShoalError(
      'conflict',
      `${peer} has disks, but is not in zone ${zones.join(' or ')}`,
      {
        next: `shoal peer set ${peer} --domain zone=ZONE; or select the disks with --label`,
      },
    )
  }
  return { ...wanted, copies, max_per: { ...wanted.max_per, zone } }
}
