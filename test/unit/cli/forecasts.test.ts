// Tests that the dry runs of the policy commands and of `shoal apply` show the forecast of the placement,
// against the API and the real state machine. test/unit/cluster/growth.test.ts checks the forecast itself.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Forecast } from '../../../src/cli/format/placement.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addDisk, makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('forecasts in dry runs')
let fixture: ApiFixture

before(test, async () => {
  fixture = await startApi(data => {
    const state = threePeers()
    for (const peer of [1, 2, 3]) {
      addDisk(state, peer)
      Object.assign(state.disks.at(-1)!, { class: 'hdd', labels: ['bulk'] })
    }
    state.volumes.push(makeVolume(1, 'db'))
    Object.assign(state.policies[0]!, { labels: ['fast'] })
    for (const disk of state.disks.slice(0, 3)) disk.labels = ['fast']
    Object.assign(data, { state, selfId: 1 })
  })
})
test.after(() => fixture.close())

function shoal(line: string, input = '') {
  return runShoal([...line.split(' '), '--server', fixture.api.socketPath], { input })
}

async function forecastOf(line: string, input = ''): Promise<Forecast> {
  const { code, stdout, stderr } = await shoal(`${line} --dry-run --json`, input)
  assert.is(code, 0, stderr)
  return JSON.parse(stdout).forecast
}

test('a cluster file has one forecast for all policies, and its risks need a confirmation', async () => {
  const file =
    '[[policy]]\nname = "default"\nlabels = ["bulk"]\n[[policy]]\nname = "coded"\nec = "2+1"'
  const { effects, risks, moved } = await forecastOf('apply -', file)
  const members = effects.map(one => [one.policy, one.before.members, one.after.members])
  assert.equal(members, [
    ['default', 3, 3],
    ['coded', 0, 3],
  ])
  assert.equal([moved, risks.map(risk => risk.code)], [12, ['slower_media']])
  assert.match((await shoal('apply -', file)).stderr, /from flash to hard disks.*--confirm/s)
  assert.equal(fixture.data.proposals, [])
})

test('a new policy provides what its dry run has shown', async () => {
  const create = 'policy create hybrid --class flash:1,hdd:2'
  const planned = await forecastOf(create)
  assert.equal([planned.moved, fixture.data.proposals], [0, []])
  assert.is((await shoal(create)).code, 0)
  const { effects } = await fixture.api.call('placement.plan', {
    body: { change: { type: 'none' }, bytes_per_second: null },
  })
  assert.equal(effects[1]!.before, planned.effects[1]!.after)
})

test('a preview refuses a policy that lacks peers, as its change does', async () => {
  const set = 'policy set default --replicas 4'
  const [previewed, changed] = [await shoal(`${set} --dry-run`), await shoal(set)]
  assert.equal([previewed.code, previewed.stderr], [changed.code, changed.stderr])
  assert.is.not(changed.code, 0)
  assert.is((await shoal(`${set} --dry-run --allow-short`)).code, 0)
})

test('the dry run of a file fails if one of its steps would', async () => {
  const iqn = 'iqn.2004-10.com.example:h'
  const common = `volume = [{ name = "v", size = "1GiB" }]
    host = [{ name = "h", initiators = ["${iqn}"], chap = "none" }]`
  const refusals = {
    'nbd_export = [{ volume = "v", peer = "p1", listen = "127.0.0.1", hosts = ["h"] }]':
      'host h has no certificate',
    'nbd_export = [{ volume = "v", peer = "p9" }]': 'peer p9 does not exist',
    'nvme_export = [{ volume = "v", hosts = ["h"] }]': 'host h has no NVMe qualified name',
    'nvme_export = [{ volume = "v", port = 80 }]': 'invalid port',
    'iscsi_export = [{ volume = "v", peers = ["p2"] }]': 'p2 has no iSCSI portal',
    'iscsi_export = [{ volume = "v", hosts = ["h"], read_only_hosts = ["h"] }]': 'named both',
    'policy = [{ name = "four", replicas = 4 }]': 'policy four: ',
    'policy = [{ name = "default", replicas = 4 }]': 'policy default: ',
  }
  const proposed = fixture.data.proposals.length
  for (const [entry, message] of Object.entries(refusals)) {
    const body = { file: `${common}\n${entry}` }
    assert.match(
      String(await fixture.api.call('cluster_file.plan', { body }).catch(String)),
      message,
    )
  }
  await fixture.api.call('cluster_file.plan', { body: { file: common } })
  assert.is(fixture.data.proposals.length, proposed)
})

test('the dry run of a deletion refuses what the deletion refuses', async () => {
  assert.match((await shoal('policy delete default --dry-run')).stderr, 'in use by volumes')
  const { effects }: Forecast = JSON.parse((await shoal('policy delete hybrid -n --json')).stdout)
  assert.equal([effects.length, fixture.data.state!.policies.length], [1, 2])
})

test('a dry run refuses what a locked snapshot forbids', async () => {
  await fixture.mutate(({ volumes }) => {
    const names = { id: 1, group: 1, identity: '1'.repeat(32), name: 'kept', labels: {} }
    const times = { created_ms: 1, expires_ms: null, locked_until_ms: 2 ** 45, schedule_ms: null }
    volumes[0]!.tree.snapshots.push({
      ...names,
      ...times,
      layer: 1,
      size_bytes: 1,
      state: 'sealed',
    })
  })
  for (const change of ['--replicas 2', '--domain disk'])
    assert.match((await shoal(`policy set default ${change} -n`)).stderr, 'db@kept is locked')
  assert.is((await shoal('policy set default --class flash:1,hdd:2 -n')).code, 0)
})

test('a cluster file that moves a volume with snapshots is refused before any change', async () => {
  const file = '[[volume]]\nname = "new"\nsize = "1GiB"\n[[volume]]\nname = "db"\npolicy = "hybrid"'
  for (const line of ['apply - --dry-run', 'apply -'])
    assert.match((await shoal(line, file)).stderr, 'it has snapshots')
  assert.is(fixture.data.state!.volumes.length, 1)
})

test.run()
