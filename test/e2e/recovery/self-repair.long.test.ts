// Tests faults of one peer that end without the operator: a lost consensus log, and a data process
// that hangs. It also tests that a move of exports reports a fault that does need the operator.
import { mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('self-repair')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const threeVoters = () => demo.waitForCluster('three voters', 'p1', one => one.may_fail === 1)

before(test, async () => {
  await demo.up()
  await threeVoters()
  await qemuIo(demo.uri, 'write -P 1 0 1M')
})
test.after(() => demo.down())

test('a voter that has lost its consensus log votes again', async () => {
  await demo.act('kill', 'p3')
  for (const file of ['log', 'state']) rmSync(join(demo.peer('p3').dir, 'meta', file))
  await demo.act('start', 'p3')
  await demo.waitForEvent('vote_restored')
  await threeVoters()
  await until('health', async () => (await api().call('status.show')).health === 'ok')
  await demo.act('kill', 'p2')
  await qemuIo(demo.uri, 'write -P 2 0 1M')
  await demo.act('start', 'p2')
})

test('a data process that hangs is replaced', async () => {
  await until('health', async () => (await api().call('status.show')).health === 'ok')
  process.kill(demo.peer('p1').data_pid!, 'SIGSTOP')
  assert.match((await failure(api().call('status.show'), 'timeout')).why!, 'heartbeats')
  const isHealthy = () =>
    api()
      .call('status.show')
      .then(
        one => one.health === 'ok',
        () => false,
      )
  await until('the restart', isHealthy)
  await qemuIo(demo.uri, 'read -P 2 0 1M')
})

test('a move of exports reports a socket that the new peer cannot open', async () => {
  const { dir, server } = demo.peer('p2')
  mkdirSync(join(dir, 'run', 'nbd.d', 'demo.sock'), { recursive: true })
  const body = { from: 'p1', takeover: true, dry_run: false }
  assert.match(
    (await failure(apiOf(server).call('export.move', { body }), 'io')).message,
    'demo.sock',
  )
})

test.run()
