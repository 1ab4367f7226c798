// Runs a deep, verifying load on volumes that are divided into lanes and joined three times a second,
// through snapshots, merges, kills and takeovers.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { envName } from '../../../src/common/config.ts'
import { before } from '../../helpers/before.ts'
import { countOrdered, DeepLoad, deepLoadBytes } from '../../helpers/clients/deep-load.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, exportAt, retry } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { sized } from '../../helpers/size.ts'
import { until } from '../../helpers/until.ts'

const test = suite('lanes')
const demo = new DemoCluster()
const settings = {
  [envName('data.io_threads')]: '3',
  [envName('data.lanes')]: '4',
  SHOAL_FORCE_LANES: 'changing',
}
const snapshotsPerRound = sized(3, 12)

before(test, async () => {
  Object.assign(process.env, settings)
  await demo.up('--no-volume')
  await demo.json('p1', 'key', 'create', '--recovery-file', join(demo.dir, 'recovery-key'))
  await demo.json('p1', 'policy', 'create', 'coded', '--ec', '2+1', '--groups', '8')
})
test.after(async () => {
  for (const name of Object.keys(settings)) delete process.env[name]
  await demo.down()
})

const at = (peer: string): ApiClient => apiOf(demo.peer(peer).server)

async function serve(peer: string, volume: string, takeover = false): Promise<string> {
  return (await exportAt(at(peer), volume, { takeover, limitMs: hangGuardMs })).uri
}

/** Waits until the volume has several lanes at this peer, and the load has continued. */
async function waitForLanes(load: DeepLoad, peer: string, volume: string): Promise<void> {
  await load.waitForProgress()
  await until(`the lanes of ${volume}`, async () => {
    const metrics = readExposition(await at(peer).text('/metrics'))
    return metrics.get(`shoal_volume_lanes{volume="${volume}"}`)! > 1
  })
}

/** Takes snapshots, checks that each has a prefix of the ordered writes, and has them merged. */
async function snapshotAndMerge(load: DeepLoad, peer: string, volume: string): Promise<void> {
  const taken = []
  for (let index = 0; index < snapshotsPerRound; index++) {
    await waitForLanes(load, peer, volume)
    const name = `${volume}@${peer}-${index}`
    const body = { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false }
    const least = load.ordered
    await retry(hangGuardMs, () => at(peer).call('snapshot.create', { body }))
    taken.push({ name, least, most: load.ordered + 1 })
  }
  // The later ones are read after the earlier ones have been deleted.
  for (const { name, least, most } of taken) {
    const { id, uri } = await exportAt(at(peer), name, { limitMs: hangGuardMs })
    const socket = (await NbdSocket.open(uri))!
    const count = await countOrdered(socket).finally(() => socket.close())
    assert.ok(least <= count && count <= most, `${name} has ${count} writes: ${least} to ${most}`)
    await retry(hangGuardMs, () => at(peer).call('export.delete', { params: { id } }))
    await demo.json(peer, 'snapshot', 'delete', name, '--confirm', name)
  }
  await demo.waitFor('the merges', ({ tasks }) => tasks.every(({ kind }) => kind !== 'merge'))
  await load.waitForProgress()
}

async function withLoad(
  volume: string,
  flags: string[],
  use: (load: DeepLoad) => Promise<void>,
): Promise<void> {
  await demo.json('p1', 'volume', 'create', volume, '--size', `${deepLoadBytes}`, ...flags)
  const load = new DeepLoad(await serve('p1', volume))
  try {
    await use(load)
  } finally {
    await load.stop()
  }
}

test('a replicated volume keeps its data through snapshots, kills and takeovers', () =>
  withLoad('plain', [], async load => {
    await snapshotAndMerge(load, 'p1', 'plain')

    await demo.act('kill', 'p3')
    await waitForLanes(load, 'p1', 'plain')
    await demo.act('start', 'p3')
    await demo.waitHealthy()

    await waitForLanes(load, 'p1', 'plain')
    await demo.killAtOnce('p1')
    await demo.act('start', 'p1')
    await waitForLanes(load, 'p1', 'plain')
    await demo.waitHealthy()

    // The lanes of the old head wake up with requests in flight, after the takeover.
    await waitForLanes(load, 'p1', 'plain')
    const pids = [demo.peer('p1').data_pid!, demo.peer('p1').pid!]
    await pause(pids)
    await load.follow(() => serve('p2', 'plain', true)).finally(() => resume(pids))
    await waitForLanes(load, 'p2', 'plain')
    await demo.waitHealthy()

    await waitForLanes(load, 'p2', 'plain')
    await load.follow(() => serve('p3', 'plain', true))
    await snapshotAndMerge(load, 'p3', 'plain')
  }))

test('an encrypted, erasure-coded volume does so through snapshots, growth and a takeover', () =>
  withLoad('coded', ['--policy', 'coded', '--encrypt'], async load => {
    await snapshotAndMerge(load, 'p1', 'coded')
    await demo.json('p1', 'volume', 'resize', 'coded', `${2 * deepLoadBytes}`)
    await waitForLanes(load, 'p1', 'coded')
    await load.follow(() => serve('p2', 'coded', true))
    await waitForLanes(load, 'p2', 'coded')
  }))

test('a volume changes its policy under the load', () =>
  withLoad('moved', [], async load => {
    await waitForLanes(load, 'p1', 'moved')
    await demo.json('p1', 'volume', 'set', 'moved', '--policy', 'coded', '--confirm', 'moved')
    await waitForLanes(load, 'p1', 'moved')
    await demo.waitFor('the change of policy', ({ tasks }) => tasks.length === 0)
    await waitForLanes(load, 'p1', 'moved')
  }))

test.run()
