// Tests how the control process reads the cluster state and reports rejected commands.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { ClusterPort, rejectionError } from '../../../src/data/cluster-port.ts'
import { failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const port = suite('cluster port')

/** Returns a port to a fake data process whose state has the tag `now.tag`. */
function makePort(now: { tag: string }) {
  const requests: unknown[] = []
  const request = async (_: string, params: { known?: string }) => {
    requests.push(params)
    if (params.known === now.tag) return { tag: now.tag, unchanged: true }
    return { ...threePeers(), tag: now.tag }
  }
  const data = { request } as unknown as DataPort
  const init = { clock: new SteppedClock(), random: seededRandom(1) }
  return { requests, cluster: new ClusterPort(data, init) }
}

port('reuses the previous state object while its tag is unchanged', async () => {
  const now = { tag: 'a' }
  const { requests, cluster } = makePort(now)
  const first = await cluster.state()
  cluster.invalidate()
  assert.is(await cluster.state(), first)
  now.tag = 'b'
  assert.is(await cluster.state(), first, 'the cache is fresh and was not invalidated')
  cluster.invalidate()
  const second = await cluster.state()
  assert.is(second.tag, 'b')
  cluster.invalidate()
  assert.is(await cluster.state(), second)
  assert.equal(requests, [{}, ...['a', 'a', 'b'].map(known => ({ known, is_short: true }))])
})

port('a wait follows each change without a timer, also one during its probe', async () => {
  const now = { tag: 'a' }
  const { cluster } = makePort(now)
  const change = (tag: string) => {
    now.tag = tag
    cluster.invalidate()
  }
  const seen: string[] = []
  const wait = cluster.until(Infinity, async () => {
    const { tag } = await cluster.state()
    seen.push(tag)
    if (tag === 'b') change('c')
    return tag === 'c' ? tag : undefined
  })
  await new Promise(setImmediate)
  change('b')
  await new Promise(setImmediate)
  assert.equal([...new Set(seen)], ['a', 'b', 'c'])
  assert.is(await wait, 'c')
  assert.is(await cluster.until(0, async () => undefined), undefined)
})

port('a backlog of changes causes few requests, and no caller gets an outdated state', async () => {
  const now = { tag: '' }
  const { requests, cluster } = makePort(now)
  const reads = Array.from({ length: 100 }, (_, change) => {
    now.tag = String(change)
    cluster.invalidate()
    return cluster.state()
  })
  const tags = (await Promise.all(reads)).map(state => Number(state.tag))
  assert.ok(tags.every((tag, change) => tag >= change))
  assert.is(requests.length, 5)
})

port('the error for a rejected promotion names the disk and the next step', () => {
  const message = 'pg1.0 has an in-sync replica on disk 3, which peer 2 can serve'
  const error = rejectionError({
    code: 'served',
    message,
    pg: { policy: 1, index: 0 },
    disk: 3,
    peer: 2,
  })
  assert.is(error.code, 'would_lose_data')
  assert.is(error.message, message)
  assert.match(error.next ?? '', /shoal disk undrain 3 /)
})

port('a rejection names its objects, whether a proposal or a request caused it', async () => {
  const fixture = await startApi(data => {
    data.state = { ...threePeers(), volumes: [makeVolume(1, 'db')] }
  })
  const { cluster, data } = fixture
  await cluster.state()
  const inUse = await failure(
    cluster.change(() => ({ type: 'delete_policy', policy: 1 })),
    'busy',
  )
  data.overrides.set('device.list', () => {
    throw new PretendError('conflict', 'by ID', { code: 'head_held', volume: 1, peer: 2 })
  })
  const held = await failure(cluster.data.request('device.list', {}), 'conflict')
  await fixture.close()
  assert.equal(
    [inUse.message, held.message],
    ['policy default is in use by volume db', 'peer p2 may still serve volume db'],
  )
})

port.run()
