// Runs commands twice with the real CLI, and checks what they report.
// test/e2e/cluster/automation.long.test.ts does that for many more, in a real cluster.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { createOnce } from '../../../src/cli/repeatable.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { cloneSourceLabel } from '../../../src/common/labels.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('repeatable commands')
let fixture: ApiFixture

before(test, async () => {
  const state = threePeers()
  state.peers[0]!.domains.rack = 'r1'
  const prepare = (data: ApiFixture['data']) => Object.assign(data, { state, selfId: 1 })
  fixture = await startApi(prepare, { flags: { 'peer.rack': 'r1' } })
})
test.after(() => fixture.close())

const shoal = (line: string) => runShoal([...line.split(' '), '--server', fixture.api.socketPath])

/** Returns `changed`, or the code of the error. */
async function outcome(line: string): Promise<boolean | string> {
  const result = JSON.parse((await shoal(`${line} --json`)).stdout)
  return result.error?.code ?? result.changed
}

test('a creation, a change and a deletion each say whether they changed anything', async () => {
  const create = 'volume create db --size 1GiB --if-absent'
  const remove = 'volume delete db --confirm db --if-exists'
  const seen = []
  for (const line of [create, 'volume resize db 2GiB', create, remove, remove])
    seen.push(await outcome(line))
  assert.equal(seen, [true, true, false, true, false])
})

test('a repeated command says once that nothing was changed', async () => {
  const create = 'volume create twice --size 1GiB --if-absent'
  await shoal(create)
  for (const line of [create, `${create} --json`, 'host delete esx --if-exists'])
    assert.is((await shoal(line)).stderr, 'nothing was changed\n', line)
})

test('the whole history can be listed', async () => {
  for (const line of ['history --all', 'history --since 1d']) {
    const { code, stderr } = await shoal(line)
    assert.is(code, 0, stderr)
  }
})

test('a creation accepts a volume that only its iSCSI export has made shared', async () => {
  const create = 'volume create lun --size 1GiB --if-absent'
  await outcome(`${create} --shared`)
  assert.is(await outcome(create), 'exists')
  await fixture.mutate(({ volumes, iscsi }) => {
    const volume = volumes.find(one => one.name === 'lun')!.id
    const settings = { last_tag: 0, access: [], is_enabled: false, was_shared: false }
    iscsi.targets.push({ id: 1, volume, name: 'iqn.lun', gateways: [], ...settings })
  })
  assert.is(await outcome(create), false)
  await fixture.mutate(state => state.iscsi.targets.pop())
})

test('a flatten can be repeated after it has finished', async () => {
  await outcome('volume create flat --size 1GiB')
  assert.is(await outcome('volume flatten flat'), 'conflict')
  await fixture.mutate(({ volumes }) => {
    volumes.find(one => one.name === 'flat')!.labels[cloneSourceLabel] = 'image@gold'
  })
  assert.is((await shoal('volume flatten flat --wait')).stdout, 'flattened flat\n')
})

test('an unknown peer is not taken for an absent object', async () => {
  assert.is(await outcome('host delete esx --if-exists --peer p9'), 'not_found')
})

test('a creation that loses a race returns the winner, unless that differs', async () => {
  const race = (size: number) => {
    const found = [undefined, { size: 1 }]
    return createOnce(
      { 'if-absent': true },
      {
        what: 'it',
        find: async () => found.shift(),
        request: { size },
        rules: () => ({}),
        create: () => Promise.reject(new ShoalError('exists', 'taken')),
      },
    )
  }
  assert.equal(await race(1), { size: 1, changed: false })
  assert.match((await failure(race(2), 'exists')).why!, 'size')
})

test('status --wait fails after its timeout', async () => {
  await fixture.mutate(state => Object.assign(state.peers[2]!, { state: 'down' }))
  assert.is((await shoal('status --wait --timeout 1ms')).code, 10)
})

test('the settings in force are shown with the changes that await a restart', async () => {
  const path = join(fixture.dir, 'shoal.toml')
  writeFileSync(path, '[log]\nkeep = 9\n[gossip]\nenabled = false')
  const { settings } = await fixture.api.call('config.show')
  assert.equal(
    settings.filter(one => one.source !== 'default' || 'next_start' in one),
    [
      { name: 'peer.rack', value: 'r1', source: 'the command line' },
      { name: 'gossip.enabled', value: true, source: 'default', next_start: false },
      { name: 'log.keep', value: 4, source: 'default', next_start: 9 },
    ],
  )
  writeFileSync(path, '[log]\nkep = 9')
  assert.match((await shoal('config show log')).stderr, /would not start again.*log\.kep/)
})

test('a zone in the file is not promised to a member', async () => {
  writeFileSync(join(fixture.dir, 'shoal.toml'), '[peer]\nzone = "west"')
  const { stdout, stderr } = await shoal('config show peer.zone')
  assert.match(stdout, /peer.zone +- +the cluster/)
  assert.match(stderr, /^warning: peer.zone = "west" is not in force.*--domain zone=west\n$/)
})

test('a mistake in the settings is found before the restart', async () => {
  const path = join(fixture.dir, 'shoal.toml')
  // The doctor would try to connect to the addresses.
  await fixture.mutate(({ peers }) => {
    for (const peer of peers) Object.assign(peer, { state: 'up', addresses: [] })
  })
  writeFileSync(path, '')
  assert.match((await shoal('peer ok-to-stop p1 --restart')).stdout, 'p1 is safe')
  writeFileSync(path, '[log]\nkep = 9')
  for (const line of ['peer ok-to-stop p1 --restart', 'doctor --exit-code']) {
    const { code, stdout } = await shoal(line)
    assert.is.not(code, 0)
    assert.match(stdout, /would not start again.*log\.kep/)
  }
})

test.run()
