// Implements `shoal peer set --iscsi-portal`. The portal is part of the cluster state; the peer's
// data process opens it, and reports the result there.

import { isIP } from 'node:net'
import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import { parseHostPort } from '../../../common/host-port.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type ClusterState, type PortalRecord, peerName } from '../../../data/state.ts'
import { portalOf } from '../../../state/exports/iscsi.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { findPeer } from '../../cluster/membership/peers.ts'
import type { PortalSchema } from './schemas.ts'

const defaultPort = 3260
const reportTimeoutMs = 15_000

/** A portal as the API shows it. It is `pending` until its peer has tried to listen. */
export type PortalView = Static<typeof PortalSchema>

/** Builds the API's representation of a portal. */
export function portalView(state: ClusterState, portal: PortalRecord): PortalView {
  const error = portal.report?.error ?? null
  const reported = error === null ? 'listening' : 'failed'
  const peer = peerName(state, portal.peer)
  return { peer, address: portal.address, state: portal.report ? reported : 'pending', error }
}

/**
 * Returns `ADDRESS:PORT` for an IP address with or without a port.
 * @throws ShoalError `usage` for anything else, including a wildcard.
 */
export function parsePortal(text: string): string {
  return parseListenAddress(text, defaultPort)
}

/** Parses a specific IP address with an optional port, whose default is `usual`. */
export function parseListenAddress(text: string, usual: number): string {
  const { host, port } = (isIP(text) ? { host: text, port: usual } : parseHostPort(text)) ?? {}
  if (host && port && isIP(host) && !/^[0.:]+$/.test(host))
    return isIP(host) === 6 ? `[${host}]:${port}` : `${host}:${port}`
  throw new ShoalError('usage', `invalid address "${text}"`, {
    why: 'hosts are sent to this address, so it must be one IP address of the peer',
    next: `use for example 10.0.0.1:${usual} or [fd00::1]:${usual}`,
  })
}

/**
 * Sets the portal of a peer, and waits until the peer listens, unless it is down. Idempotent.
 * @throws ShoalError `exists` if another peer has the address; `busy` if the peer cannot listen there,
 *   in which case its previous portal is restored.
 */
export async function setPortal(cluster: ClusterPort, name: string, text: string) {
  const address = parsePortal(text)
  const { before, peer } = await cluster.change(state => {
    const peer = findPeer(state, name)
    const other = state.iscsi.portals.find(one => one.address === address && one.peer !== peer.id)
    if (other) {
      const owner = peerName(state, other.peer)
      throw new ShoalError('exists', `${address} is the portal of ${owner}`, {
        next: `choose another address of ${name}; or free this one: shoal peer set ${owner} --iscsi-portal none`,
      })
    }
    return {
      writes: { type: 'set_portal', peer: peer.id, address },
      reply: ({ before }) => ({ before, peer }),
    }
  })
  const waitMs = peer.state === 'down' ? 0 : reportTimeoutMs
  const current = async () => portalOf(await cluster.state(), peer.id)?.report ?? undefined
  const report = (await cluster.until(waitMs, current)) ?? null
  if (!report?.error) return portalView(before, { peer: peer.id, address, report })
  const previous = portalOf(before, peer.id)?.address ?? null
  await cluster.change(state =>
    portalOf(state, peer.id)?.address === address
      ? { type: 'set_portal', peer: peer.id, address: previous }
      : [],
  )
  throw new ShoalError('busy', `${name} cannot listen on ${address}`, {
    why: report.error,
    next: `choose an address of ${name} with a free port, or stop the program that uses the port`,
  })
}

/**
 * Removes the portal of a peer. Idempotent.
 * @throws ShoalError `busy` while the peer is a gateway of a target.
 */
export async function removePortal(cluster: ClusterPort, name: string): Promise<void> {
  await cluster.change(state => {
    const { id } = findPeer(state, name)
    const used = state.iscsi.targets.filter(one => one.gateways.some(({ peer }) => peer === id))
    if (used.length > 0) {
      const volume = volumeWithId(state, used[0]!.volume)!.name
      throw new ShoalError('busy', `${name} is a gateway of ${volume}`, {
        ...(used.length > 1 && {
          why: `it serves ${used.length} targets; shoal export list shows them`,
        }),
        next: `shoal export set ${volume} --remove-peer ${name}`,
      })
    }
    return { type: 'set_portal', peer: id, address: null }
  })
}
