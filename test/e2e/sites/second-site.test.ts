// Copies volumes between two real clusters of one peer each: by a mirror, by a backup to a directory,
// and by streams over the remote API. The long tests in this folder add faults and bad input.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { channelAddress } from '../../../src/common/channel-client.ts'
import { native, unwrap } from '../../../src/native.ts'
import { DirectoryBucket } from '../../../src/services/buckets/bucket.ts'
import { Archive } from '../../../src/services/protection/backups/format/archive.ts'
import { manifestKey, timeIn } from '../../../src/services/protection/backups/format/layout.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { filesWith } from '../../helpers/cluster/plaintext.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import {
  goldenImage,
  goldenKey,
  goldenTargets,
  unpackGoldenTarget,
} from '../../helpers/fixtures/golden-backups.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('second site')
const [a, b] = [new Site(), new Site()]
const MiB = 2 ** 20
const image = Buffer.alloc(8 * MiB)
const params = { name: 'm' }
const unset = {
  endpoint: null,
  region: null,
  ca: null,
  access_key_id: null,
  secret_access_key: null,
}

before(test, async () => {
  for (const site of [a, b]) await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await a.addRemote(b)
  await b.addRemote(a)
})
test.after(async () => {
  await Promise.all([a.down(), b.down()])
})

test('an imported image has its content, and its zeros take no space', async () => {
  noise(1, 2 * MiB).copy(image, MiB)
  const [raw, qcow2] = [join(a.dir, 'image.raw'), join(a.dir, 'image.qcow2')]
  writeFileSync(raw, image)
  await tool('qemu-img', 'convert', '-S', '0', '-O', 'qcow2', raw, qcow2)
  await a.run(`volume import db ${qcow2} --snapshot base`)
  await a.assertContent('db', image)
  const { ranges } = await a.api.call('snapshot.diff', {
    params: { name: 'db' },
    query: { to: 'base' },
  })
  assert.equal(ranges, [{ offset: MiB, length: 2 * MiB, zero: false }])
})

test('a mirror sends a group, and then only its changes', async () => {
  await createVolume(a.api, 'log', MiB)
  await a.run('mirror create m db log --to far --every 1d --wait')
  const sent = a.sentBytes
  await a.write('db', image, 6 * MiB, noise(2, 64 << 10))
  const point = await a.sync('m')
  assert.ok(a.sentBytes - sent < MiB)
  await b.assertContent(`db@${point}`, image)
  assert.ok((await b.snapshotsOf('log')).includes(point))
  const refusal = await b.api
    .call('export.create', { body: { volume: 'db', kind: 'nbd' } })
    .catch(String)
  assert.match(String(refusal), 'volume db is reserved by mirror m')
})

test('a point brings the labels along, except those of drivers and those set at the destination', async () => {
  const labelsAtB = async () =>
    (await b.api.call('volume.show', { params: { name: 'log' } })).labels
  const label = (site: Site, labels: Record<string, string | null>) =>
    site.api.call('volume.label', { params: { name: 'log' }, body: { labels } })
  const earlier = await labelsAtB()
  await label(b, { site: 'b' })
  await label(a, { tier: 'gold', old: '', site: 'a', 'csi.name': 'pvc' })
  await a.sync('m')
  assert.equal(await labelsAtB(), { ...earlier, old: '', site: 'b', tier: 'gold' })
  await label(a, { tier: 'silver', old: null, 'csi.name': null })
  await a.sync('m')
  assert.equal(await labelsAtB(), { ...earlier, site: 'b', tier: 'silver' })
})

test('a planned switch-over loses nothing, and reverses the direction', async () => {
  await a.write('db', image, 0, noise(3, 4096))
  await a.api.call('mirror.demote', { params })
  await a.untilMirror('m', 'the hand-over', one => one.role === 'secondary')
  await b.api.call('mirror.promote', { params, body: { force: false } })
  await b.write('db', image, 7 * MiB, noise(4, 4096))
  await a.assertContent(`db@${await b.sync('m')}`, image)
  assert.ok(b.sentBytes < MiB)
})

test('another cluster restores an incremental backup from the directory alone', async () => {
  const directory = join(b.dir, 'backups')
  mkdirSync(directory)
  const body = {
    name: 'nas',
    url: `file://${directory}`,
    key: null,
    encrypt: false,
    replace: false,
    ...unset,
  }
  for (const site of [a, b]) await site.api.call('backup_target.add', { body })
  await b.backUp('db', 'nas')
  await b.write('db', image, MiB, Buffer.concat([noise(5, 4096), Buffer.alloc(8192)]))
  const newest = await b.backUp('db', 'nas')
  const all = await a.api.call('backup.list', { params: { name: 'nas' } })
  assert.equal(
    all.map(one => [one.sequence, one.stored! < MiB]),
    [
      [0, false],
      [1, true],
    ],
  )
  await a.restore('nas', 'db', newest, 'restored')
  await a.assertContent('restored', image)
})

test('the golden backup is restored, and a new manifest has the golden layout', async () => {
  const directory = join(a.dir, 'golden')
  unpackGoldenTarget('encrypted', directory)
  const body = { name: 'old', url: `file://${directory}`, key: goldenKey, replace: false, ...unset }
  await a.api.call('backup_target.add', { body })
  const newest = (await a.api.call('backup.list', { params: { name: 'old' } })).at(-1)!
  await a.restore('old', 'gold', newest.snapshot, 'gold')
  await a.assertContent('gold', goldenImage())
  const [written] = await a.api.call('backup.list', { params: { name: 'nas' } })
  const [, golden] = Object.entries(goldenTargets.plain).find(([key]) =>
    key.startsWith('manifests/'),
  )!
  const layoutOf = (text: string) =>
    text.replace(/: "[^"]*"/g, ': TEXT').replace(/: \d+/g, ': NUMBER')
  const text = readFileSync(join(b.dir, 'backups', manifestKey(written!)), 'utf8')
  // Release 1.0 ignores the fields that were added since.
  const added =
    ',\n  "manual": true,\n  "volume_id": NUMBER,\n  "snapshot_id": NUMBER,\n  "incarnation": NUMBER,\n  "lineage": TEXT,\n  "volume_created_at": TEXT,\n  "data_bytes": NUMBER'
  const lists = ',\n  "parts": {\n    PART: TEXT\n  },\n  "changes_sha256": TEXT,\n  "previous": []'
  assert.is(
    layoutOf(text).replace(/"0{12}-000000800000-\d+"/, 'PART'),
    layoutOf(golden).replace('\n}', `${added}${lists}\n}`),
  )
})

test("a project's target loses the configuration of the cluster, and never gets it again", async () => {
  const directory = join(a.dir, 'own')
  mkdirSync(directory)
  await a.run(`backup target add own file://${directory} --no-encrypt`)
  await createVolume(a.api, 'lab-db', MiB)
  await createVolume(a.api, 'rival-db', MiB)
  const saved = () => filesWith(directory, '"document"')
  const ofCluster = () => filesWith(directory, 'rival-db')
  await a.backUp('lab-db', 'own')
  await until('the whole configuration', async () => ofCluster().length > 0)
  await a.run('project create lab --target own')
  await until('the excerpt', async () => saved().length === 1 && ofCluster().length === 0)
  await a.run('project set lab --target none')
  await a.backUp('lab-db', 'own')
  await until('the next one', async () => saved().length > 1)
  assert.equal(ofCluster(), [])
})

test('the backups of two clusters under one name are not confused', async () => {
  await createVolume(b.api, 'restored', MiB)
  const own = await a.backUp('restored', 'nas')
  // The name of a backup states its time in whole seconds.
  await until('a newer backup', async () => timeIn(await b.backUp('restored', 'nas')) > timeIn(own))
  const selector = { target: 'nas', volume: 'restored', snapshot: null }
  const restore = { body: { ...selector, name: 'x', policy: null, skip_damaged: false } }
  assert.match(await a.api.call('backup.restore', restore).then(String, String), 'another cluster')
  const deletion = a.api.call('backup.delete', { body: { ...selector, dry_run: false } })
  assert.match(await deletion.then(String, String), 'several clusters')
  const all = await a.api.call('backup.list', {
    params: { name: 'nas' },
    query: { volume: 'restored' },
  })
  assert.equal(
    all.filter(one => one.own).map(one => one.snapshot),
    [own],
  )
  assert.match((await failure(b.api.call('backup.restore', restore), 'conflict')).why!, own)
})

test('a new volume of an old name neither displaces nor expires the earlier backups', async () => {
  const content = Buffer.alloc(MiB)
  await createVolume(a.api, 'reused', MiB)
  await a.write('reused', content, 0, noise(7, 4096))
  const earlier = await a.backUp('reused', 'nas')
  await a.api.call('volume.rename', { params: { name: 'reused' }, body: { name: 'moved' } })
  await createVolume(a.api, 'reused', MiB)
  await a.backUp('reused', 'nas')
  const selector = { target: 'nas', volume: 'reused', snapshot: null }
  const body = { ...selector, name: 'reused@newest', policy: null, skip_damaged: false }
  assert.match((await failure(a.api.call('backup.restore', { body }), 'conflict')).why!, earlier)
  assert.ok((await a.api.call('event.list')).some(one => one.code === 'backup_name_reused'))
  const options = { policy: null, encrypt: undefined, skip_damaged: false }
  const earlierCluster = (await a.api.call('backup.list', { params: { name: 'nas' } })).find(
    one => one.own,
  )!.cluster_id
  const { volumes: all } = await a.api.call('backup.restore_all', {
    body: { target: 'nas', cluster: earlierCluster, ...options, suffix: '' },
  })
  assert.is(all.find(one => one.volume === 'reused')!.state, 'failed')

  const rules = { every_ms: 1_000, keep_ms: 1_000, keep_min: 1, full_every_ms: 1_000, limit: null }
  const job = { volume: 'reused', target: 'nas' }
  await a.api.call('backup.schedule', { body: { ...job, ...rules } })
  await until('an expiry', async () =>
    (await a.api.call('event.list')).some(one => one.code === 'backups_expired'),
  )
  await a.api.call('backup.unschedule', { params: job })
  await a.backUp('reused', 'nas')

  // The volume continues the earlier history once it has been rolled back to that.
  const rollback = { ...body, snapshot: earlier, name: 'reused', rollback: true }
  await a.api.call('backup.restore', { body: rollback })
  await until('the rollback', async () => (await a.api.call('backup.status')).restores.length === 0)
  await a.assertContent('reused', content)
  const newest = await a.backUp('reused', 'nas')
  const { backup } = await a.api.call('backup.restore', { body: { ...body, dry_run: true } })
  assert.is(backup, `nas/reused@${newest}`)
})

test('the next steps lead to the shrink of a volume with a backup schedule', async () => {
  await createVolume(a.api, 'wide', 2 * MiB)
  const job = { volume: 'wide', target: 'nas' }
  const rules = {
    every_ms: 31_536_000_000,
    keep_ms: 31_536_000_000,
    full_every_ms: null,
    limit: null,
  }
  await a.api.call('backup.schedule', { body: { ...job, ...rules } })
  await until('the backup', async () => {
    const { backups } = await a.api.call('backup.status')
    return backups.some(one => one.volume === 'wide' && one.last)
  })
  const shrink = () =>
    a.api.call('volume.shrink', { params: { name: 'wide' }, body: { size: MiB } })
  const { next } = await failure(shrink(), 'refused')
  const [unschedule, remove] = next!.match(/(?<=shoal )[^;]+/g)!
  await a.run(unschedule!)
  await a.run(`${remove} --confirm ${remove!.split('@')[1]}`)
  await until('the shrink', () => shrink().then(Boolean))
})

test('a volume that release 1.1 has restored beside earlier backups is reported once', async () => {
  await createVolume(a.api, 'heir', MiB)
  await a.write('heir', Buffer.alloc(MiB), 0, noise(8, 4096))
  await a.backUp('heir', 'nas')
  const list = () =>
    a.api.call('backup.list', { params: { name: 'nas' }, query: { volume: 'heir' } })
  // Its predecessor has a manifest without a lineage, in an earlier chain.
  const archive = new Archive('nas', new DirectoryBucket(join(b.dir, 'backups')), null)
  const { lineage: _, ...manifest } = (await archive.backups('heir'))[0]!.manifest!
  const earlier = { chain: `2000${manifest.chain.slice(4)}`, snapshot: 'earlier', volume_id: 0 }
  await archive.manifests.put({ ...manifest, ...earlier })
  const reports = async () =>
    [await a.api.call('event.list'), (await a.api.call('status.show')).reasons].map(
      all =>
        all.filter(one => one.code === 'backup_name_reused' && /heir/.test(one.message)).length,
    )
  for (const sequence of [1, 2]) {
    await a.backUp('heir', 'nas')
    assert.is((await list()).at(-1)!.sequence, sequence)
    assert.equal(await reports(), [1, 1])
  }
  const body = { target: 'nas', volume: 'heir', snapshot: 'earlier', dry_run: false }
  await a.api.call('backup.delete', { body })
  assert.equal(await reports(), [1, 0])
})

test('a schedule is removed while its volume is in the recycle bin', async () => {
  const scheduled = async () =>
    (await a.api.call('backup.status')).backups.filter(one => one.schedule).map(one => one.volume)
  const scheduleAndDelete = async () => {
    await createVolume(a.api, 'gone', MiB)
    await a.run('schedule add --volume gone --to nas --every 365d --keep 730d')
    await a.backUp('gone', 'nas')
    await a.api.call('volume.delete', { params: { name: 'gone' } })
  }
  const remove = (volume: string) =>
    a.api.call('backup.unschedule', { params: { volume, target: 'nas' } })
  await scheduleAndDelete()
  await remove('gone')
  assert.equal(await scheduled(), [])

  await scheduleAndDelete()
  await createVolume(a.api, 'gone', MiB)
  assert.match(await remove('gone').then(String, String), 'has no backup schedule')
  await remove((await scheduled())[0]!)
  assert.equal(await scheduled(), [])
  await a.api.call('backup_target.remove', { params: { name: 'nas' } })
})

test('send and receive work through the remote API', async () => {
  const access = async (site: Site) => {
    const body = { name: 'admin', role: 'admin', ttl_ms: 3_600_000 } as const
    writeFileSync(join(site.dir, 'token'), (await site.api.call('token.create', { body })).token)
    const { url, ca_file } = site.peer('p1')
    return `--server ${url} --ca-file ${ca_file} --token-file ${site.dir}/token`
  }
  const point = await b.sync('m')
  const send = `"$0" snapshot send db@${point} ${await access(a)}`
  const receive = `"$0" snapshot receive piped ${await access(b)}`
  await tool('bash', '-o', 'pipefail', '-c', `${send} | ${receive}`, shoalPath)
  await b.assertContent(`piped@${point}`, image)
})

test('a revocation closes the data channel of its token, and ends its unused ticket', async () => {
  const body = { name: 'stolen', role: 'admin', ttl_ms: 3_600_000 } as const
  const { token } = await b.api.call('token.create', { body })
  const { url, ca_file } = b.peer('p1')
  const api = new ApiClient({ url, ca: readFileSync(ca_file, 'utf8'), token })
  const offer = async (volume: string) => {
    const target = { volume, from: null, to: 's', identities: null, size: MiB, policy: null }
    const { id, channel } = await api.call('transfer.receive', {
      body: { ...target, block_size: 512, channel: true },
    })
    // Another caller holds the transfer, so that only the token can end the channel.
    return { id, channel: channel!, held: b.api.call('transfer.hold', { params: { id } }) }
  }
  const offers = [await offer('open'), await offer('unused')]
  const transfer = new (native().Transfer)()
  unwrap(await transfer.connect(channelAddress(url), offers[0]!.channel))
  await b.api.call('token.revoke', { params: { name: 'stolen' } })
  for (const { id, channel, held } of offers) {
    const wait = b.api.call('channel.wait', { body: { secret: channel.ticket, broken: false } })
    await failure(wait, 'unauthorized')
    await b.api.call('transfer.end', { params: { id }, body: { complete: false } })
    await held
  }
  transfer.close()
})

test('a primary yields to the report of a promotion only after --auto-yield', async () => {
  await a.api.call('mirror.promote', { params, body: { force: true } })
  const isDecided = (one: { role: string; error: unknown }) => one.role !== 'primary' || one.error
  const { role, error } = await b.untilMirror('m', 'the reaction of the old primary', isDecided)
  assert.is(role, 'primary')
  assert.match(error!.next!, 'shoal mirror demote m --force')
  await b.run('mirror set m --auto-yield')
  await b.untilMirror('m', 'the old primary to yield', one => one.role === 'secondary')
  const entries = await b.api.call('history.list', { query: { match: 'mirror.auto_yield' } })
  assert.equal([entries.at(-1)?.actor, entries.at(-1)?.input], ['cluster', '{"name":"m"}'])

  await a.sync('m')
  await a.api.call('mirror.demote', { params })
  await a.untilMirror('m', 'the hand-over', one => one.role === 'secondary')
  await b.api.call('mirror.promote', { params, body: { force: false } })
})

test('a rescue of a secondary that stopped in the middle of a point yields the previous one', async () => {
  const point = await b.sync('m')
  await b.run('mirror set m --limit 64KiB')
  await b.write('db', Buffer.from(image), 0, noise(6, 8 * MiB))
  const sent = b.sentBytes
  await b.api.call('mirror.sync', { params })
  await until('a part of the point', () => b.sentBytes > sent + 128 * 1024)
  await waitForStateBackups(a)
  await a.killAtOnce('p1')
  const [disk, to] = [join(a.peer('p1').dir, 'disks/disk1'), join(a.dir, 'rescued')]
  const { code, stdout } = await runShoal(['rescue', 'extract', disk, '--volume=db', '--to', to])
  assert.ok(readFileSync(to).equals(image))
  assert.match(stdout, `extracted db@${point} to`)
  assert.is(code, 0)
})

test.run()
