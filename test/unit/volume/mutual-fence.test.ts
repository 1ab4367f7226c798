// Tests that of two peers which fence each other only one succeeds. It uses the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { fence } from '../../../src/services/volume/sharing.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('mutual fence')
let fixture: ApiFixture

test.before.each(async () => {
  fixture = await startApi(data => {
    const volumes = [makeVolume(1, 'a'), makeVolume(2, 'b')].map(one => ({ ...one, shared: true }))
    data.state = { ...threePeers(), volumes }
    data.selfId = 1
  })
  const device = {
    type: 'attach',
    via: 'ublk',
    read_only: false,
    queues: 1,
    takeover: null,
  } as const
  for (const volume of [1, 2]) {
    for (const peer of [1, 2]) await fixture.cluster.change(() => ({ ...device, volume, peer }))
  }
})
test.after.each(() => fixture.close())

/** No head confirms the fence here, so one that has been committed ends with a timeout. */
const fenceFromA = (peer: string, by: string) =>
  fence(fixture.cluster, 'a', { peer, by, if_attached: true, timeout_ms: 0 })

async function attachedPeers(): Promise<number[][]> {
  const { volumes } = await fixture.cluster.state()
  return volumes.map(volume => volume.attachments.map(one => one.peer))
}

function runAgent(parameters: string) {
  const env = { SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  return runShoal(['fence-agent'], { env, input: parameters.replaceAll(' ', '\n') })
}

test('of two simultaneous fences, one is refused', async () => {
  const both = [fenceFromA('p2', 'p1'), fenceFromA('p1', 'p2')]
  const codes = await Promise.all(both.map(one => one.catch(error => error.code)))
  assert.equal(codes.sort(), ['conflict', 'timeout'])
  assert.is((await attachedPeers())[0]!.length, 1)
})

test('a peer that has never attached the volume may fence', async () => {
  await failure(fenceFromA('p2', 'p3'), 'timeout')
  assert.equal(await attachedPeers(), [[1], [1, 2]])
})

test('the agent of a node that has lost the first volume fences nothing', async () => {
  await failure(fenceFromA('p1', 'p2'), 'timeout')
  const ran = await runAgent('action=off plug=p2 volumes=b,a power_timeout=1')
  assert.match(ran.stderr, 'p1 has itself been fenced from a')
  assert.equal(await attachedPeers(), [[2], [1, 2]])
})

test('the agent refuses a delay that is no number of seconds', async () => {
  const ran = await runAgent('action=off plug=p2 volumes=a delay=soon')
  assert.match(ran.stderr, 'the delay must be a number of seconds')
})

test.run()
