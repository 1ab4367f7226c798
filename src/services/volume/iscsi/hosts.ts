// Implements the `shoal host` operations. A host is a machine that may be given access to iSCSI
// targets (docs/internals/iscsi.md, rules G15 and G16), and to NBD exports with TLS.

import { randomBytes } from 'node:crypto'
import type { Static, TObject } from 'typebox'
import { sleep } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { requireIdentity } from '../../../common/host-rules.ts'
import { canonicalInitiator, withPrefixLength } from '../../../common/initiators.ts'
import { checkName } from '../../../common/names.ts'
import { nvmeKeyOf } from '../../../common/nvme-secret.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, HostChap, HostRecord } from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import { hostCertificateEnds } from '../../../state/documents/certificate-ends.ts'
import { declinedSecrets, isOpenHost } from '../../../state/exports/open-hosts.ts'
import { exportedName, isFingerprint, tlsExports } from '../../../state/exports/tls-exports.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { SecretCopies } from './host-secrets.ts'
import { OpenLogins } from './logins.ts'
import type { CredentialsSchema, hostFields } from './schemas.ts'

/**
 * The time after a host's access is revoked, within which every write that a gateway had accepted
 * has ended.
 */
export const revocationMs = 4_000
/** The name under which targets authenticate themselves (native/crates/iscsi/src/chap.rs). */
const targetUser = 'shoal'

/** The CHAP mode: none, one-way (the host authenticates) or mutual. */
export type ChapMode = 'none' | 'one_way' | 'mutual'

/** The settings of a host. Null leaves one unchanged. */
export interface HostSettings {
  initiators: string[] | null
  /** The fingerprints of its certificates, as `sha256:HEX`. */
  certificates?: string[] | undefined
  /** When those certificates end, in ms since the Unix epoch, by fingerprint. */
  certificate_ends_ms?: Record<string, number> | undefined
  networks: string[] | null
  /**
   * A mode other than `none` replaces the secrets. A new host that would otherwise admit any machine gets
   * `one_way` by default.
   */
  chap: ChapMode | null
  /** The host's secret; by default it is generated. */
  secret: string | null
  /** Whether the host has ended all sessions of the exports that it has lost. */
  restarted?: boolean | undefined
}

/** A host as the API shows it. `volumes` are those that it may use. */
export type HostView = Static<TObject<typeof hostFields>>

/** New CHAP credentials, which cannot be read again. */
export type Credentials = Static<typeof CredentialsSchema>

/** Separates the two kinds of names that the record of a host keeps in one list. */
export function identityOf({ name, initiators: all }: HostRecord) {
  const initiators = all.filter(one => !isFingerprint(one))
  return { name, initiators, certificates: all.filter(isFingerprint) }
}

/** Builds the API's representation of a host. */
export function hostView(state: ClusterState, host: HostRecord): HostView {
  const { name, networks, chap } = host
  const { initiators, certificates } = identityOf(host)
  const targets = state.iscsi.targets.filter(one => one.access.some(({ host }) => host === name))
  const nvme = state.services.filter(
    ({ settings: { protocol } }) => protocol.type === 'nvme' && protocol.hosts.includes(name),
  )
  const volumes = [...targets, ...nvme].map(one => volumeWithId(state, one.volume)!.name)
  const exports = tlsExports(state).filter(one => one.endpoint.access.some(a => a.host === name))
  volumes.push(...new Set(exports.map(one => exportedName(state, one))))
  const mode = chap?.is_mutual ? 'mutual' : 'one_way'
  return { name, initiators, certificates, networks, chap: chap ? mode : 'none', volumes }
}

/**
 * Returns the record of the host `name`.
 * @throws ShoalError `not_found` if there is no host of this name.
 */
export function findHost(state: ClusterState, name: string): HostRecord {
  const found = state.iscsi.hosts.find(one => one.name === name)
  if (found) return found
  throw new ShoalError('not_found', `host ${name} does not exist`, {
    next: `list the hosts with shoal host list, or add it: shoal host create ${name} --initiator IQN`,
  })
}

/**
 * Adds a host, and returns it with its credentials if it has any.
 * @throws ShoalError `exists` if its name or one of its initiators is taken.
 */
export async function createHost(
  cluster: ClusterPort,
  selfId: () => number | null,
  name: string,
  settings: HostSettings,
) {
  return cluster.change(async state => {
    if (state.iscsi.hosts.some(one => one.name === checkName('host', name))) {
      throw new ShoalError('exists', `host ${name} already exists`, {
        next: `change it with: shoal host set ${name}`,
      })
    }
    const initiators = checkInitiators(state, name, identitiesOf(settings, []))
    const networks = (settings.networks ?? []).map(withPrefixLength)
    const needsSecret = settings.secret !== null || isOpenHost({ initiators, networks, chap: null })
    const wanted = { ...settings, chap: settings.chap ?? (needsSecret ? 'one_way' : null) }
    const { chap, credentials } = await newSecrets(cluster, selfId()!, { name, initiators }, wanted)
    const host = { name, initiators, networks, chap }
    return {
      writes: [
        ...recordEnds(state, name, settings),
        { type: 'create_host', host },
        ...recordChoice(state, name, wanted.chap),
      ],
      reply: ({ state }) => ({ ...hostView(state, host), credentials }),
    }
  })
}

/**
 * Changes a host. Gateways close the sessions that the new settings do not admit.
 * @throws ShoalError `not_found`; `exists` if another host has one of the initiators.
 */
export async function setHost(
  cluster: ClusterPort,
  selfId: () => number | null,
  name: string,
  settings: HostSettings,
) {
  const { view, mayRevoke } = await cluster.change(async before => {
    const isInUse = hostView(before, findHost(before, name)).volumes.length > 0
    const identities = identitiesOf(settings, findHost(before, name).initiators)
    const isChanged = settings.initiators !== null || settings.certificates !== undefined
    const initiators = isChanged ? checkInitiators(before, name, identities) : null
    const networks = settings.networks?.map(withPrefixLength) ?? null
    const old = findHost(before, name)
    const next = {
      ...old,
      initiators: initiators ?? old.initiators,
      networks: networks ?? old.networks,
    }
    if (settings.chap === null && isOpenHost(next) && !isOpenHost(old)) {
      throw new ShoalError('usage', `any machine could then log in as host ${name}`, {
        next: 'add --chap; or --no-chap if every machine on the storage network is trusted',
      })
    }
    const { chap, credentials } = await newSecrets(cluster, selfId()!, next, settings)
    const remove_chap = settings.chap === 'none'
    const update = { type: 'update_host', name, initiators, networks, chap, remove_chap } as const
    const mayRevoke = isInUse && (isChanged || networks || settings.chap)
    return {
      writes: [
        ...recordEnds(before, name, settings),
        update,
        ...recordChoice(before, name, settings.chap),
      ],
      reply: ({ state }) => ({
        view: { ...hostView(state, findHost(state, name)), credentials },
        mayRevoke,
      }),
    }
  })
  if (settings.restarted) await new OpenLogins(cluster).forget(name)
  if (mayRevoke) await sleep(revocationMs)
  return view
}

/**
 * Deletes the record of a host.
 * @throws ShoalError `not_found`; `busy` while a target lists the host.
 */
export async function deleteHost(cluster: ClusterPort, name: string): Promise<void> {
  await cluster.change(state => {
    const { volumes } = hostView(state, findHost(state, name))
    if (volumes.length > 0) {
      throw new ShoalError('busy', `host ${name} has access to ${volumes.slice(0, 5).join(', ')}`, {
        next: `for each of its volumes: shoal export set ${volumes[0]} --remove-host ${name}`,
      })
    }
    return { type: 'delete_host', name }
  })
}

/** Records whether the operator has declined a secret, so that the status does not ask for one. */
function recordChoice(state: ClusterState, name: string, mode: ChapMode | null): Write[] {
  return mode === null ? [] : [declinedSecrets.write(state, name, mode === 'none' || undefined)]
}

/**
 * Records when the new certificates of a host expire. This may precede a change that fails, because
 * only the certificates that a host admits are reported.
 */
function recordEnds(state: ClusterState, name: string, settings: HostSettings): Write[] {
  const { certificates = [], certificate_ends_ms: added } = settings
  if (added === undefined) return []
  const admitted = state.iscsi.hosts.find(one => one.name === name)?.initiators ?? []
  const all = Object.entries({ ...hostCertificateEnds.get(state, name), ...added })
  const kept = all.filter(([one]) => [...admitted, ...certificates].includes(one))
  return [hostCertificateEnds.write(state, name, Object.fromEntries(kept))]
}

/**
 * Returns a host's initiator names and certificate fingerprints after a change. The cluster state
 * keeps both in one list, but a change can replace either kind alone.
 */
function identitiesOf({ initiators, certificates }: HostSettings, old: string[]): string[] {
  const next = {
    initiators: initiators ?? old.filter(one => !isFingerprint(one)),
    certificates: certificates ?? old.filter(isFingerprint),
  }
  requireIdentity(next)
  return [...next.initiators, ...next.certificates]
}

/** Returns the initiator names in their canonical form, and refuses those that another host has. */
function checkInitiators(state: ClusterState, host: string, given: string[]): string[] {
  const initiators = [...new Set(given.map(canonicalInitiator))]
  for (const other of state.iscsi.hosts.filter(one => one.name !== host)) {
    const taken = other.initiators.find(one => initiators.includes(one))
    if (taken === undefined) continue
    throw new ShoalError('exists', `${taken} is an initiator of host ${other.name}`, {
      next: 'give each machine its own name; cloned machines often share /etc/iscsi/initiatorname.iscsi',
    })
  }
  return initiators
}

/**
 * Returns a new CHAP secret with 96 random bits. Its length suits Windows, which accepts 12 to 16
 * characters.
 */
function generateSecret(): string {
  return randomBytes(12).toString('base64url')
}

async function newSecrets(
  cluster: ClusterPort,
  self: number,
  { name: user, initiators }: Pick<HostRecord, 'name' | 'initiators'>,
  settings: HostSettings,
): Promise<{ chap: HostChap | null; credentials: Credentials | null }> {
  if (settings.chap === null || settings.chap === 'none') {
    if (settings.secret === null) return { chap: null, credentials: null }
    throw new ShoalError('usage', 'a secret needs CHAP', { next: 'add --chap' })
  }
  const hasNqn = initiators.some(one => one.startsWith('nqn.'))
  const secret = settings.secret ?? generateSecret()
  const mutual_secret = settings.chap === 'mutual' ? generateSecret() : null
  const chap = await cluster.data.request('iscsi.seal', { secret, mutual_secret })
  if (chap.copies.length === 0) {
    // This peer passes the secrets on once a peer has a portal, or serves the host over NVMe.
    const { sealing_key } = await cluster.data.request('secret.open', { sealed: [] })
    const sealed = await new SecretCopies(cluster, self).seal(sealing_key, {
      secret,
      mutual_secret,
    })
    chap.copies.push({ peer: self, sealed })
  }
  const mutual_user = mutual_secret === null ? null : targetUser
  const nvmeKey = (of: string | null) => (hasNqn && of !== null ? nvmeKeyOf(of) : null)
  const keys = { nvme_key: nvmeKey(secret), nvme_controller_key: nvmeKey(mutual_secret) }
  return { chap, credentials: { user, secret, mutual_user, mutual_secret, ...keys } }
}
