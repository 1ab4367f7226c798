// The second cluster of the soak test, which has one peer, and a mirror in each direction. Every recovery
// point is read at its secondary.
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { createPolicy } from '../../helpers/cluster/api.ts'
import type { NetPeer } from '../../helpers/cluster/net-cluster.ts'
import type { Client } from './clients.ts'
import { Image } from './image.ts'
import { Operator } from './operator.ts'
import type { Run } from './run.ts'

/** The peer of the second cluster. */
export const partner = 'p7'
/** The volume of which the second cluster is the primary. Its mirror has the same name. */
export const incoming = 'incoming'

const outgoing = 'outgoing'
const incomingImage = new Image(2048)
/** The chores request every point, so that they know what it must contain. */
const yearMs = 365 * 86_400_000
/** Few points are kept, so that their number levels off early. */
const keep = [{ period_ms: 60_000, count: 3 }]

/** Creates the second cluster and both mirrors, and waits for their first points. */
export async function provisionMirrors(run: Run): Promise<void> {
  const [near, far] = [run.net.peer('p1'), await run.net.addPeer(partner)]
  await far.api.call('cluster.init', { body: { name: 'far' } })
  await run.net.addDisk(far)
  await run.until('a policy', () => createPolicy(far.api, 'default', { copies: 1, pg_count: 2 }))
  const size = incomingImage.blocks * blockBytes
  await far.api.call('volume.create', {
    body: { name: incoming, size, policy: 'default', block_size: 4096 },
  })
  await createMirror(run, outgoing, near, [far])
  await createMirror(run, incoming, far, run.members)
}

async function createMirror(run: Run, name: string, from: NetPeer, to: NetPeer[]): Promise<void> {
  const { api } = to[0]!
  const access = { name: 'mirror', role: 'mirror', ttl_ms: yearMs } as const
  const { token } = await api.call('token.create', { body: access })
  await run.until(`the remote of ${name}`, async () => {
    const shown = await Promise.all(to.map(peer => peer.api.call('remote.show')))
    const urls = [...new Set(shown.flatMap(one => one.urls))]
    const body = { name: 'other', urls, token, ca: shown[0]!.ca, replace: true }
    return shown.every(one => one.urls.length > 0) && from.api.call('remote.add', { body })
  })
  const unset = { limit: null, policy: null, decrypt: false }
  const body = { name, volumes: [name], remote: 'other', every_ms: yearMs, ...unset }
  await from.api.call('mirror.create', { body })
  const params = { name }
  await run.until(
    `the first point of ${name}`,
    async () => (await api.call('mirror.show', { params })).last_point,
  )
  await api.call('mirror.set', { params, body: { keep } })
  await api.call('named_schedule.release', { body: { volumes: [name], dry_run: false } })
}

/** A chore that sends a point of a volume in use to the second cluster. */
export function sendPoint(operator: Operator, clients: Client[]): Promise<void> {
  const { image } = clients.find(client => client.name === outgoing)!
  return transfer(outgoing, image, operator, atPartner(operator))
}

/** A chore that writes in the second cluster, and receives the point. */
export async function receivePoint(operator: Operator): Promise<void> {
  const far = atPartner(operator)
  await far.use(incoming, incomingImage, 20)
  await transfer(incoming, incomingImage, far, operator)
}

function atPartner({ run, dice }: Operator): Operator {
  return new Operator(run, dice, run.net.peer(partner))
}

async function transfer(name: string, image: Image, from: Operator, to: Operator): Promise<void> {
  const params = { name }
  let snapshot = ''
  const expected = await image.capture(async () => {
    await from.change('mirror.sync', { params })
    const mirror = await from.ask('mirror.show', { params }, one => !one.sync_pending)
    snapshot = mirror.last_point!.snapshot!
  })
  await to.verifySnapshot(`${name}@${snapshot}`, expected)
}
