// Tells the hosts that any machine can impersonate from those for which the operator has chosen that.
import { Collection } from '../../data/documents.ts'
import type { HostRecord } from '../../data/state.ts'
import { isFingerprint } from './tls-exports.ts'

/** The hosts for which the operator has declined a secret, by name. */
export const declinedSecrets = new Collection<true>('hosts-without-secret').ownedBy('host')

/** Returns whether a machine only has to state one of a host's initiator names in order to be admitted. */
export function isOpenHost({ initiators, networks, chap }: Omit<HostRecord, 'name'>): boolean {
  return chap === null && networks.length === 0 && initiators.some(one => !isFingerprint(one))
}
