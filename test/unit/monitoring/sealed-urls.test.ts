// Tests who receives a copy of an alert target's URL. test/e2e/monitoring/alerts.test.ts searches the disk of
// a real peer for it.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { secretChecks } from '../../../src/services/doctor/secret-checks.ts'
import { sealedUrls } from '../../../src/state/documents/alert-urls.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('sealed alert URLs')
const state = { ...threePeers(), voters: [1] }
state.peers[2]!.client = true
const peers: ApiFixture[] = []
const url = 'https://user:hunter2@chat.example/hooks/hunter3'
const target = { webhook: url, smtp: null, from: null, to: [], severity: 'warn' as const }

before(test, async () => {
  for (const selfId of [1, 2, 3])
    peers.push(await startApi(data => Object.assign(data, { state, selfId })))
})
test.after(async () => {
  for (const peer of peers) await peer.close()
})

async function onPeer(id: number) {
  const { cluster, services } = peers[id - 1]!
  cluster.invalidate()
  await services.alertUrls.pass(await cluster.state())
  return services.alertUrls
}
const open = async (id: number) =>
  (await (await onPeer(id)).open(state.alerts.targets[0]!.channel)).url
const notes = () =>
  secretChecks(state, 1, { path: '/d', isEncrypted: false }).map(one => one.message)

test('a client passes the URL on to all senders, voters or not, and then loses it', async () => {
  const added = await peers[2]!.api.call('alert.add_target', { body: { name: 'a', ...target } })
  assert.is(added.destination, 'https://chat.example')
  await failure(open(1), 'conflict')
  await onPeer(3)
  assert.equal([await open(1), await open(3)], [url, url])
  await onPeer(2)
  await onPeer(1)
  assert.is(await open(2), url)
  await failure(open(3), 'conflict')
  assert.not.match(JSON.stringify(state), 'hunter')
  assert.equal(notes(), [])
})

test('a comparison sees the sealed URL, and a removal deletes it', async () => {
  const { api } = peers[0]!
  const isEqual = async (webhook: string) =>
    (await api.call('alert.compare_target', { body: { name: 'a', ...target, webhook } })).equal
  assert.equal([await isEqual(url), await isEqual(`${url}x`)], [true, false])
  await api.call('alert.remove_target', { params: { name: 'a' } })
  assert.is(sealedUrls.all(state).size, 0)
})

test('a target that release 1.0 has stored in the clear keeps working, and is sealed after the upgrade', async () => {
  await peers[0]!.api.call('alert.add_target', { body: { name: 'old', ...target } })
  state.alerts.targets[0]!.channel.url = url
  state.level = 4
  assert.is(await open(3), url)
  assert.match(notes().join(), /any disk that is not encrypted: old$/)
  state.level = state.level_newest
  assert.is(await open(1), url)
  assert.not.match(JSON.stringify(state), 'hunter')
})

test('a target is replaced in one commit, so that a failure cannot leave none', async () => {
  const { api, data } = peers[0]!
  const add = (webhook: string, replace: boolean) =>
    api.call('alert.add_target', { body: { name: 'pager', ...target, webhook, replace } })
  await add(url, false)
  const urls = sealedUrls.all(state).size
  await failure(add('https://new.example/hook', false), 'exists')
  const earlier = data.calls.length
  assert.is((await add('https://new.example/hook', true)).destination, 'https://new.example')
  const requests = data.calls.slice(earlier).map(one => JSON.stringify(one.params))
  assert.match(requests.find(one => one?.includes('remove_alert_target'))!, 'add_alert_target')
  assert.is(sealedUrls.all(state).size, urls, 'the old URL is gone')
})

test.run()
