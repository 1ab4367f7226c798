// Tests the parser, the planner and the dump of cluster files against the API and the real state machine.
// test/e2e/cluster/automation.long.test.ts covers the exports, the backups and the command itself.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { visibleLabels } from '../../../src/clients/apply/applied-labels.ts'
import { retention } from '../../../src/clients/apply/fields.ts'
import { formatToml, parseFile, toDocument } from '../../../src/clients/apply/file.ts'
import { kinds } from '../../../src/clients/apply/kinds/index.ts'
import {
  formatChange,
  neededSections,
  Planner,
  readInventory,
} from '../../../src/clients/apply/plan.ts'
import { Rebuild } from '../../../src/clients/apply/rebuild.ts'
import { keepsLess } from '../../../src/common/retention.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { digestOf } from '../gossip/fixtures.ts'

const test = suite('cluster files')
let fixture: ApiFixture

before(test, async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
test.after(() => fixture.close())

async function plan(text: string, ...pruned: string[]) {
  const { api } = fixture
  const inventories = { wanted: parseFile(text), current: await readInventory(api) }
  return new Planner(inventories, pruned, { api, readFile: () => 'a-secret-of-a-host\n' }).plan()
}

/** Applies a file, checks that nothing remains to be done, and describes the changes. */
async function apply(text: string, ...pruned: string[]): Promise<string[]> {
  const changes = await plan(text, ...pruned)
  for (const change of changes) await change.run()
  assert.equal((await plan(text, ...pruned)).map(formatChange), [])
  return changes.map(formatChange)
}

const refusal = (text: string, ...pruned: string[]) =>
  plan(text, ...pruned).then(
    () => 'accepted',
    ({ message, next }) => `${message}; ${next}`,
  )
const risks = async (text: string, ...pruned: string[]) =>
  (await plan(text, ...pruned)).flatMap(one => one.risk ?? [])
const show = (name: string) => fixture.api.call('volume.show', { params: { name } })

const file = `
[[snapshot_schedule]]
volume = "db"
every = "1h"
keep = "24h,7d,12mo"
[[volume]]
name = "db"
size = "1G"
policy = "two"
weight = 200
cache = true
labels = { team = "shop", "docker.name" = "Db" }
[[policy]]
name = "two"
replicas = 2
iops_max = 1000
snapshot_space_max = "50%"
overcommit_max = 2.5
cache = true
[[host]]
name = "esx"
initiators = ["IQN.1998-01.com.vmware:B", "iqn.1998-01.com.vmware:a"]
networks = ["10.0.0.1"]
[[alert_target]]
name = "chat"
url = "https://chat.example.com/SECRET"
`

test('a file creates its objects in a possible order, and prints no secret', async () => {
  const changes = await apply(file)
  const order = changes.map(line => line.split(' ')[1])
  assert.equal(order, ['alert_target', 'policy', 'host', 'volume', 'snapshot_schedule'])
  assert.not.match(changes.join(), 'SECRET')
  const { size, policy, weight, limits, cached } = await show('db')
  assert.equal([size, policy, weight, limits.iops_max, cached], [2 ** 30, 'two', 200, 1000, true])
})

test('a dump matches its cluster in both formats, and restores a changed setting', async () => {
  const document = toDocument(await readInventory(fixture.api))
  const [dump, all] = [formatToml(document), kinds.map(kind => kind.section)]
  assert.equal(await plan(dump, ...all), [])
  assert.equal(await plan(JSON.stringify({ schema_version: 1, ...document }), ...all), [])
  assert.match(dump, 'keep = "24h,7d,12mo"')
  await fixture.api.call('volume.set', { params: { name: 'db' }, body: { iops_max: 5 } })
  assert.equal(await apply(dump), ['change volume db: iops_max 5 -> "none"'])
})

test("omitted keys, a grown size and a driver's labels stay", async () => {
  await fixture.api.call('volume.resize', { params: { name: 'db' }, body: { size: 2 ** 31 } })
  await apply('[[volume]]\nname = "db"\nsize = "1GiB"\nlabels = { tier = "1" }')
  const { size, weight, labels } = await show('db')
  const expected = { tier: '1', 'docker.name': 'Db' }
  assert.equal([size, weight, visibleLabels(labels)], [2 ** 31, 200, expected])
})

test('a file removes only the labels that it has set, however many those are', async () => {
  const labelled = (labels: object) => JSON.stringify({ volume: [{ name: 'db', labels }] })
  const keys = async () => Object.keys(visibleLabels((await show('db')).labels)).sort()
  const body = { labels: { backup: 'daily', owner: 'a' } }
  await fixture.api.call('volume.label', { params: { name: 'db' }, body })
  const long = Array.from({ length: 12 }, (_, at) => [`${'k'.repeat(50)}${at}`, ''])
  await apply(labelled({ ...Object.fromEntries(long), owner: 'b' }))
  assert.is((await keys()).length, 15)
  assert.not.match(formatToml(toDocument(await readInventory(fixture.api))), 'shoal.applied')
  await apply(labelled({}))
  assert.equal((await show('db')).labels, { backup: 'daily', 'docker.name': 'Db' })
  const release = { labels: { 'docker.name': null } }
  await fixture.api.call('volume.label', { params: { name: 'db' }, body: release })
})

test('the settings of the cluster are one table, and a shorter retention is a risk', async () => {
  const text = '[cluster]\nrebuild_after = "20m"\nscrub_window = "22-6"\nlongest_lock = "0s"'
  assert.match((await apply(text))[0]!, /^change cluster: rebuild_after "\w+" -> "20m"/)
  const { rebuild_after_ms, scrub_window } = await fixture.api.call('cluster.show')
  assert.equal([rebuild_after_ms, scrub_window], [1_200_000, '22:00-06:00 UTC'])
  assert.match((await risks('[cluster]\nvolume_retention = "1s"'))[0]!, 'purge deleted volumes')
  assert.match(await refusal('[[cluster]]'), 'cluster: expected one table')
})

test('the limits of the rebalance and the tie-breaker are tables too', async () => {
  await apply('[rebalance]\nper_disk = 3\ndisk_rate = "50MiB"')
  const limits = await fixture.api.call('task.limits', { params: { id: 'rebalance' } })
  assert.equal([limits.per_disk, limits.disk_rate], [3, 50 * 2 ** 20])
  assert.match(await refusal('[rebalance]\npeer_rate = "1KiB"'), 'too low')
  await apply('[rebalance]\ndisk_rate = "none"')

  const tieBreaker = (url: string) => `[tie_breaker]\nurl = "${url}"`
  assert.equal(await risks(tieBreaker('operator')), [])
  await apply(tieBreaker('operator'))
  assert.match(formatToml(toDocument(await readInventory(fixture.api))), tieBreaker('operator'))
  assert.match((await risks(tieBreaker('none')))[0]!, 'stop the cluster')
  await apply(tieBreaker('none'))
})

test('a change of the secret part of a URL is found', async () => {
  const target = '[[alert_target]]\nname = "chat"\nurl = "https://chat.example.com/OTHER"'
  assert.equal(await apply(target), ['change alert_target chat'])
  assert.match(await refusal(target.replace('https', 'ftp')), 'alert_target chat: ')
})

test('whatever loses data or redundancy is a risk, and nothing else', async () => {
  const schedule = (keep: string) =>
    `[[snapshot_schedule]]\nvolume="db"\nevery="1h"\nkeep="${keep}"`
  assert.equal(await risks(schedule('24h,7d')), ['keep fewer snapshots of db'])
  assert.equal(await risks(schedule('48h,7d,12mo')), [])
  assert.is((await apply(schedule('48h,7d,12mo'))).length, 1)
  assert.match((await risks('[[policy]]\nname="two"\nreplicas=1'))[0]!, 'from 2 to 1 replicas')
  const move = '[[policy]]\nname="new"\nreplicas=1\n[[volume]]\nname="db"\npolicy="new"'
  assert.match((await risks(move))[0]!, 'survives fewer failures')
  assert.equal(await risks(move.replace('replicas=1', 'replicas=3')), [])
  assert.match(
    (await risks('[[policy]]\nname="two"\ndomain="disk"'))[0]!,
    'let one peer hold several',
  )
  const toDisks = move.replace('replicas=1', 'replicas=3\ndomain="disk"')
  assert.match((await risks(toDisks))[0]!, 'survives fewer failures')
  const volume = (line: string) => `[[volume]]\nname="db"\n${line}`
  // The capacity is known only once the other peers have reported their disks.
  for (const { id, peer } of fixture.data.state!.disks) {
    const digest = digestOf(0)
    const disk = { ...digest.disks[0]!, id, used_bytes: 0, free_bytes: 2 ** 30 }
    fixture.peer.recordDigest(peer, { ...digest, disks: [disk] })
  }
  assert.match((await risks(volume('size="50TiB"')))[0]!, 'grow db to 50TiB, which is more than')
  assert.match((await risks(volume('snapshot_space_max="1G"')))[0]!, 'scheduled ones are deleted')
  assert.is((await apply(volume('snapshot_space_max="1G"'))).length, 1)
  assert.is((await apply(volume('snapshot_space_max="none"'))).length, 1)
  assert.equal(await risks('', 'volume'), ['delete volume db with its snapshots'])
})

test('a mistake is reported with its place, before anything changes', async () => {
  const cases = {
    'volume = ': 'syntax error in line 1',
    '[[volumes]]': 'did you mean "volume"?',
    '[volume]\nname="a"': 'begin each entry with a line [[volume]]',
    '[[volume]]\nname="a"\nsze="1G"': 'volume a: unknown key "sze"; did you mean "size"?',
    '[[volume]]\nname="a"\nsize=1': 'volume a: size: expected a quoted string',
    '[[volume]]\nname="a"': 'volume a: the key "size" is missing',
    '[[volume]]\nname="db"\n[[volume]]\nname="db"': 'listed twice',
    '[[volume]]\nname="a"\nsize="1G"\npolicy="fats"': 'volume a: policy fats does not exist',
    '[[volume]]\nname="db"\nblock_size=512\n[[policy]]\nname="two"\nec="2+1"': 'ec cannot change',
    '[[schedule]]\nname="s"\nlabels=[]\nevery="1d"\nkeep="7d"\nat="2:30"': 'invalid time of day',
    '[[host]]\nname="h"\nchap="one_way"': 'the key "secret_file" is missing',
  }
  for (const [text, expected] of Object.entries(cases)) assert.match(await refusal(text), expected)
  assert.match(await refusal('[[volume]]\nname="db"\npolicy="two"', 'policy'), 'would be pruned')
})

test('only the named sections are pruned, and never the successor of a volume', async () => {
  assert.equal(await plan(''), [])
  assert.equal(await apply('', 'host', 'alert_target'), [
    'delete host esx',
    'delete alert_target chat',
  ])
  const [deletion] = await plan('', 'volume')
  await fixture.api.call('volume.rename', { params: { name: 'db' }, body: { name: 'old' } })
  const outdated = '[[volume]]\nname = "db"\nsize = "1GiB"'
  assert.match(await refusal(outdated, 'volume'), 'volume db: it has been renamed to old')
  await apply(`${outdated}\n[[volume]]\nname = "old"`)
  assert.is(await deletion!.run().catch(thrown => thrown.code), 'not_found')
  assert.equal(await apply('[[volume]]\nname = "old"', 'volume'), ['delete volume db'])
  assert.is((await fixture.api.call('volume.list_deleted')).length, 1)
  const [creation] = await plan(`${outdated}\n[[volume]]\nname = "old"`)
  assert.match(creation!.risk!, 'recycle bin')
})

test('the volumes of drivers are not pruned, and the file can refer to them', async () => {
  const { api } = fixture
  const owners = ['docker.name', 'csi.name', 'cinder.project', 'pve.name', 'opennebula.managed']
  const others = ['libvirt.domain', 'shoal.source', 'tier', 'virtio.serial']
  for (const name of [...owners, ...others]) {
    const body = { name, size: 2 ** 20, policy: null, block_size: 512 as const }
    await api.call('volume.create', { body: { ...body, labels: { [name]: 'x' } } })
  }
  const file = '[[volume]]\nname = "old"'
  assert.equal(
    (await apply(file, 'volume')).toSorted(),
    others.map(name => `delete volume ${name}`),
  )
  const schedule = '[[snapshot_schedule]]\nvolume = "csi.name"\nevery = "1h"\nkeep = "2h"'
  assert.is(await refusal(`${file}\n${schedule}`, 'volume'), 'accepted')
  for (const name of owners) await api.call('volume.delete', { params: { name } })
})

test('a plan reads only the sections that it needs, and an empty file prunes nothing', () => {
  const needed = (text: string, ...pruned: string[]) => [...neededSections(parseFile(text), pruned)]
  const exported = '[[iscsi_export]]\nvolume="db"\nhosts=["esx"]'
  assert.equal(needed(exported, 'schedule'), [
    'iscsi_export',
    'volume',
    'host',
    'schedule',
    'policy',
  ])
  assert.throws(() => needed('# The template has failed.', 'volume'), /has no entries/)
})

test('a schedule keeps its volumes when their policy is renamed', async () => {
  const { api } = fixture
  await apply('[[schedule]]\nname="s"\npolicy="two"\nevery="1d"\nkeep="7d"')
  const rename = ['policy', 'set', 'two', '--rename', 'pair', '--server', api.socketPath]
  assert.is((await runShoal(rename)).code, 0)
  const [schedule] = await api.call('named_schedule.list')
  assert.equal([schedule!.policy, schedule!.volumes], ['pair', ['old']])
  assert.match(await fixture.services.metrics(), 'shoal_protection_volumes{state="pending"} 1\n')
})

test('every retention has a form that parses to the same tiers', () => {
  const entry = { every: 7_200_000 }
  const odd = [
    { period_ms: 7_200_000, count: 3 },
    { period_ms: 3 * 86_400_000, count: 2 },
  ]
  for (const tiers of [odd, retention.parse('6h,7d,4w', entry)])
    assert.equal(retention.parse(retention.format(tiers, entry), entry), tiers)
  assert.not(keepsLess(retention.parse('1d,2w', entry), retention.parse('1d,14d', entry)))
})

test('a project has its images, which a rebuilt cluster lacks', async () => {
  const project = (name: string, image: string) =>
    `[[project]]\nname = "${name}"\nimages = ["${image}"]`
  await createVolume(fixture.api, 'debian')
  await takeSnapshot(fixture.api, 'debian@12')
  await apply(project('vms', 'debian@12'))
  assert.equal((await fixture.api.call('project.list'))[0]!.images, ['debian@12'])
  const saved = JSON.stringify({ project: [{ name: 'lost', images: ['gone@1'] }] })
  const rows = await new Rebuild(fixture.api, saved, {
    isDryRun: false,
    takesOver: true,
  }).beforeVolumes()
  assert.equal(rows, [{ kind: 'project', name: 'lost', state: 'created', why: null }])
  await apply('[[policy]]\nname = "default"', 'project')
  await fixture.api.call('volume.delete', { params: { name: 'debian' } })
})

test('a project is created, changed and pruned, and keeps its prefix', async () => {
  const project = (keys: string) => `[[project]]\nname = "lab"\n${keys}`
  await apply(
    project('size_max = "1TiB"\nlock_max = "0s"\nsnapshots_max = 0\npolicies = ["default"]'),
  )
  assert.equal(await apply(project('size_max = "none"\npolicies = "any"')), [
    'change project lab: size_max "1TiB" -> "none", policies ["default"] -> "any"',
  ])
  assert.match(await refusal(project('prefix = "x-"')), 'prefix cannot change')
  assert.equal(await apply('[[policy]]\nname = "default"', 'project'), ['delete project lab'])
})

test('an export that has moved to another peer stays there, also with --prune', async () => {
  const entry = 'nbd_export = [{ volume = "vm", peer = "p2" }]'
  await createVolume(fixture.api, 'vm')
  await fixture.api.call('export.create', { body: { volume: 'vm', kind: 'nbd' } })
  assert.equal(await plan(entry, 'nbd_export'), [])
})

test('the origin of a new volume is checked before anything changes', async () => {
  await createVolume(fixture.api, 'base')
  await takeSnapshot(fixture.api, 'base@s')
  const wrong = {
    'from = "none@s"': 'snapshot none@s does not exist',
    'from = "base@s"\nsize = "4KiB"': 'cannot be smaller',
    'from = "vm"': 'expected VOLUME@SNAPSHOT',
    'import = "disk.qcow2"': 'expected a URL',
    'import = "https://a.test/b"\nfrom = "vm@s"': 'only one of',
    'size = "1MiB"\nsnapshot = "s"': 'expected "import"',
  }
  for (const [keys, error] of Object.entries(wrong))
    assert.match(await refusal(`[[volume]]\nname = "new"\n${keys}`), error)
})

test('an existing volume must have the origin that its entry names', async () => {
  const entry = (name: string, keys: string) => `[[volume]]\nname = "${name}"\n${keys}`
  const image = (digit: string) => `import = "https://a.test/b"\nchecksum = "${digit.repeat(64)}"`
  await takeSnapshot(fixture.api, 'base@newer')
  await apply(entry('staging', 'from = "base@s"'))
  await apply(entry('staging', 'from = "base@s"\nlabels = { team = "shop" }'))
  assert.is((await show('staging')).labels['shoal.origin'], 'base@s')
  for (const keys of ['from = "base@newer"', image('a')])
    assert.match(await refusal(entry('staging', keys)), 'is a clone of base@s')
  for (const keys of ['from = "staging@s"', image('a')])
    assert.match(await refusal(entry('base', keys)), 'has no record of its origin')
  const body = { labels: { 'shoal.checksum': 'a'.repeat(64) } }
  await fixture.api.call('volume.label', { params: { name: 'base' }, body })
  assert.equal(await plan(entry('base', image('a'))), [])
  assert.match(await refusal(entry('base', image('b'))), 'its origin cannot change')
  assert.not.match(formatToml(toDocument(await readInventory(fixture.api))), /shoal\.(or|ch)/)
})

test('each key that a dump omits is compared, or only steers a creation', () => {
  const comparedByKind = [
    /^volume\.(from|import|checksum)$/,
    /^alert_target\./,
    /^mirror\.remote_policy$/,
    /^service\.serve_on$/,
    /^backup_target\.(peer_credentials|virtual_hosted)$/,
  ]
  const steering = /\.(allow_short|decrypt|format|mkfs|snapshot)$|^volume\.at$/
  const ignored = kinds.flatMap(({ section, fields, secrets = [] }) =>
    Object.keys(fields)
      .filter(key => fields[key]!.isWriteOnly && !secrets.includes(key))
      .map(key => `${section}.${key}`)
      .filter(key => ![...comparedByKind, steering].some(one => one.test(key))),
  )
  assert.equal(ignored, [])
})

test.run()
