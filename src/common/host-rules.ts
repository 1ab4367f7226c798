// What a host needs in order to exist, and to be given access to an export. The services check these rules
// against the cluster, and `shoal apply` against the hosts as its file would leave them.
import { ShoalError } from './errors.ts'

/** The names by which a host is recognized. */
export interface HostIdentity {
  name: string
  initiators: readonly string[]
  /** The fingerprints of its certificates. */
  certificates: readonly string[]
}

/** @throws ShoalError `usage` if nothing would identify the host. */
export function requireIdentity({ initiators, certificates }: Omit<HostIdentity, 'name'>): void {
  if (initiators.length + certificates.length > 0) return
  throw new ShoalError('usage', 'a host needs an initiator name or a certificate', {
    next: 'add --initiator IQN (on Linux, see /etc/iscsi/initiatorname.iscsi), or --tls-dir DIR for NBD',
  })
}

/** @throws ShoalError `conflict` if the host could not use an NBD export with TLS. */
export function requireCertificate({ name, certificates }: HostIdentity): void {
  if (certificates.length > 0) return
  throw new ShoalError('conflict', `host ${name} has no certificate`, {
    next: `shoal host set ${name} --tls-dir DIR`,
  })
}

/** @throws ShoalError `usage` if the host could not use an NVMe export. */
export function requireNqn({ name, initiators }: HostIdentity): void {
  if (initiators.some(one => one.startsWith('nqn.'))) return
  throw new ShoalError('usage', `host ${name} has no NVMe qualified name`, {
    next: `add the one from its /etc/nvme/hostnqn: shoal host set ${name} --initiator NQN`,
  })
}

/** @throws ShoalError `usage` if a host is in both lists. */
export function refuseTwoRoles(hosts: readonly string[], readOnlyHosts: readonly string[]): void {
  const both = hosts.find(name => readOnlyHosts.includes(name))
  if (both !== undefined)
    throw new ShoalError('usage', `host ${both} is named both as a writer and as read-only`)
}
