// The API route that names the processes which use a volume. Only their own peer knows them, so the route
// asks each peer that exports the volume. The check before a restart asks its peer in the same way.

import { json } from 'node:stream/consumers'
import { type Static, Type } from 'typebox'
import { peerName } from '../../data/state.ts'
import { findPeer } from '../../services/cluster/membership/peers.ts'
import { fencedClients } from '../../state/documents/flagged-clients.ts'
import { findVolume } from '../../state/lookups.ts'
import { endpoint, fillPath } from '../endpoints.ts'
import { define, type RouteInput } from '../route.ts'
import { readSettings } from './config.ts'
import { Model, Name } from './schemas.ts'

const askTimeoutMs = 3_000

const ClientSchema = Model('VolumeClient', {
  peer: Type.String(),
  kind: Type.Enum(['nbd', 'vhost-user']),
  pid: Type.Integer(),
  name: Type.String({ description: 'its program, and its virtual machine if it has one' }),
  fenced: Type.Boolean({ description: 'it is refused, because the export that it had has ended' }),
})
type Client = Static<typeof ClientSchema>
type Calling = Pick<RouteInput<unknown, unknown, unknown>, 'services' | 'caller'>

/** The route `volume.clients`. */
export const clientRoutes = {
  'volume.clients': define(
    {
      endpoint: 'GET /v1/volumes/:name/clients',
      summary: 'List the processes that use a volume through the unix sockets of its exports',
      params: Type.Object({ name: Name }),
      query: Type.Object({
        local: Type.Optional(Type.Boolean({ description: 'list only those on this peer' })),
      }),
      reply: Type.Object({
        clients: Type.Array(ClientSchema),
        unreported: Type.Array(Type.String(), { description: 'the peers that did not reply' }),
      }),
    },
    async ({ services, caller, params: { name }, query }) => {
      const state = await services.cluster.state()
      const { id } = findVolume(state, name)
      const { self, processes } = await services.localClients()
      const clients: Client[] = processes
        .filter(one => one.volume === id)
        .map(({ volume: _, ...process }) => ({ peer: peerName(state, self), ...process }))
      const isConcerned = (peer: number) =>
        state.exports.some(one => one.volume === id && one.peer === peer) ||
        fencedClients.get(state, `${peer}`)?.some(one => one.volume === id)
      const others = query.local ? [] : state.peers.filter(one => one.id !== self)
      const asked = others.filter(one => isConcerned(one.id))
      const input = { params: { name }, query: { local: true } }
      const replies = await Promise.all(
        asked.map(peer =>
          peer.state === 'down'
            ? null
            : ask<{ clients: Client[] }>({ services, caller }, peer.name, 'volume.clients', input),
        ),
      )
      return {
        clients: [...clients, ...replies.flatMap(reply => reply?.clients ?? [])],
        unreported: asked.filter((_, at) => replies[at] === null).map(one => one.name),
      }
    },
  ),
}

/** Describes the clients of a peer that may or may not reconnect after its restart. */
export async function unverifiedClientsOf(calling: Calling, name: string): Promise<string[]> {
  const { cluster, localClients, unverifiedClients } = calling.services
  const peer = findPeer(await cluster.state(), name)
  if (peer.state === 'down') return []
  if (peer.id === (await localClients()).self) return unverifiedClients(peer.id)
  const input = { params: { name: peer.name }, query: { restart: true } }
  const reply = await ask<{ unverified: string[] }>(calling, peer.name, 'peer.ok_to_stop', input)
  return reply?.unverified ?? [`${peer.name} has not reported its clients`]
}

/** Returns the mistake in a peer's settings that would keep its daemon from starting, if one is known. */
export async function settingsErrorOf(calling: Calling, name: string): Promise<string | null> {
  const { cluster, localClients } = calling.services
  const peer = findPeer(await cluster.state(), name)
  if (peer.state === 'down') return null
  if (peer.id === (await localClients()).self) return (await readSettings(calling.services)).error
  const reply = await ask<{ error: string | null }>(calling, peer.name, 'config.show', {})
  return reply?.error ?? null
}

/**
 * Sends a request to another peer. Returns null if the peer does not reply, or replies with an
 * error.
 */
async function ask<T>(
  { services, caller }: Calling,
  peer: string,
  route: 'volume.clients' | 'peer.ok_to_stop' | 'config.show',
  input: Parameters<typeof fillPath>[1],
): Promise<T | null> {
  const { method, path } = endpoint(route)
  const url = fillPath(path, input)
  const signal = AbortSignal.timeout(askTimeoutMs)
  try {
    const reply = await services.forwarder.send(peer, {
      method,
      url,
      body: undefined,
      caller,
      signal,
    })
    const body = (await json(reply!)) as T
    return reply!.statusCode === 200 ? body : null
  } catch {
    return null
  }
}
