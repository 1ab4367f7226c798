// Tests on real peers what an operator is told about a limited volume, a planned reboot, and scrubs.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, sleep } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { until } from '../../helpers/until.ts'

const test = suite('true answers')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up('--no-volume', '--disk-size', '96MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

const api = (peer = 'p1') => apiOf(demo.peer(peer).server)
const shoal = (line: string) => demo.shoal('p1', ...line.split(' '))

/** Returns the series of all peers. Only the leader has those of the whole cluster. */
async function metrics(): Promise<Map<string, number>> {
  const texts = await Promise.all(['p1', 'p2', 'p3'].map(peer => api(peer).text('/metrics')))
  return new Map(texts.flatMap(text => [...readExposition(text)]))
}

for (const shared of [false, true]) {
  test(`the latency and the queue of ${shared ? 'a shared' : 'an exclusive'} volume include the wait at its limit`, async () => {
    const params = { name: shared ? 'shared' : 'slow' }
    await createVolume(api(), params.name, 2 ** 23)
    await api().call('volume.set', { params, body: { shared } })
    await api().call('volume.set', { params, body: { iops_max: 50 } })
    const { id, uri } = await exportAt(api('p2'), params.name, { limitMs: hangGuardMs })
    const socket = (await poll(
      hangGuardMs,
      50,
      async () => (await NbdSocket.open(uri)) ?? undefined,
    ))!
    let isWriting = true
    const writers = Array.from({ length: 32 }, async (_, block) => {
      while (isWriting) await socket.write(block, Buffer.alloc(4096))
    })
    await until('32 requests take 640 ms each', async () => {
      const { write, in_flight, delay } = await api('p2').call('volume.io', { params, query: {} })
      const isQueued = in_flight >= 30 && in_flight <= 32
      return write.mean_us! > 500_000 && isQueued && delay?.cause === 'limit'
    })
    await until('another peer names the cause', async () =>
      /waits for +the I\/O limit/.test((await shoal(`volume show ${params.name}`)).stdout),
    )
    await until('the list of the console has it first', async () => {
      const query = { sort: 'p99_us', descending: true } as const
      const [first] = (await api().call('volume.search', { query })).volumes
      return first!.name === params.name && first!.p99_us! > 500_000
    })
    isWriting = false
    await Promise.all(writers)
    socket.close()
    const slowest = (await api('p2').call('slow.list')).find(one => one.volume === params.name)
    assert.ok(shared || slowest!.throttled_us! > 400_000)
    const series = `shoal_volume_throttled_seconds_total{volume="${params.name}"}`
    assert.ok((await metrics()).get(series)! > 1)
    await api('p2').call('export.delete', { params: { id } })
  })
}

test('the metrics have the size, space and snapshots of a volume that is not attached', async () => {
  assert.is((await shoal('snapshot create slow@one')).code, 0)
  const gauge = async (name: string) => (await metrics()).get(`shoal_volume_${name}{volume="slow"}`)
  await until('the space is measured', async () => (await gauge('used_bytes')) !== undefined)
  assert.equal([await gauge('size_bytes'), await gauge('snapshots')], [2 ** 23, 1])
  const all = await metrics()
  assert.equal([all.get('shoal_peers{state="up"}'), all.get('shoal_disks{state="in"}')], [3, 3])
})

test('background scrubs keep to their window, and each disk shows its last one', async () => {
  const scrubbed = async () => (await api().call('disk.list')).filter(one => one.scrubbed_at).length
  const hour = (ahead: number) => (new Date().getUTCHours() + ahead) % 24
  assert.is(
    (await shoal(`cluster set --scrub-interval 1s --scrub-window ${hour(2)}-${hour(3)}`)).code,
    0,
  )
  await until('the scrubs wait', async () => {
    return (await api().call('task.list')).filter(task => task.kind === 'scrub').length === 3
  })
  await sleep(5_000)
  assert.is(await scrubbed(), 0)

  await shoal('cluster set --scrub-window none')
  await until('all disks are scrubbed', async () => (await scrubbed()) === 3)
  assert.match((await shoal('cluster set --scrub-interval auto')).stdout, /scrub interval +auto/)
})

test('a planned reboot is guarded, explains its warnings, and ends after the resync', async () => {
  const { uri } = await exportAt(api(), 'slow', { limitMs: hangGuardMs })
  assert.is((await shoal('peer maintenance p3 on')).code, 0)
  await demo.act('stop', 'p3')
  await tool('qemu-io', '-f', 'raw', '-c', 'write 0 1M', uri)
  const warnings = (await api().call('status.show')).reasons.filter(one => one.severity !== 'ok')
  const unexplained = warnings.filter(one => !one.planned && one.code !== 'disk_slower_than_class')
  assert.equal([warnings.some(one => one.code === 'degraded'), unexplained], [true, []])
  assert.is((await shoal('peer maintenance p2 on')).code, 5)
  const ended = shoal('peer maintenance p3 off --wait')
  await demo.act('start', 'p3')
  assert.match((await ended).stdout, 'p3 is not in maintenance')
  assert.is((await api().call('status.show')).volumes.degraded, 0)
})

test.run()
