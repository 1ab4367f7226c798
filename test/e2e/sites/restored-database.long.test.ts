// Runs PostgreSQL and pgbench on a volume that is being restored over a slow link, and kills the peer that
// serves it. Every read, and the final content, must equal a model of the volume's bytes.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { exportAt } from '../../helpers/cluster/api.ts'
import { BucketSite } from '../../helpers/cluster/bucket-site.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { documentBytes, ImageDatabase } from '../../helpers/platforms/image-database.ts'
import { LoopDevice } from '../../helpers/platforms/loop-device.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { programs } from '../../helpers/services/two-servers.ts'
import { sized } from '../../helpers/size.ts'
import { until } from '../../helpers/until.ts'

requireRoot('mounting a restored volume')

const test = suite('a database on a volume that is being restored')
const site = new BucketSite()
const MiB = 2 ** 20
const size = sized(512, 1536) * MiB
const database = new ImageDatabase()
const { dir, imageFile, connection } = database

/** A file that nothing reads. The restore cannot end while the test holds one of its parts back. */
const ballast = noise(1, 24 * MiB)

let model: Buffer
/** The write whose outcome the end of its connection has left open. */
let inDoubt: { offset: number; data: Buffer } | undefined
const wrongReads: number[] = []

const sql = (query: string) => database.sql(query)
const restore = async () => (await site.api.call('backup.status')).restores[0]

/** Keeps the model up to date, and compares each read with it. */
function follow([header, data]: Buffer[], reply: Buffer | null): void {
  const [command, length] = [header!.readUInt16BE(6), header!.readUInt32BE(24)]
  const offset = Number(header!.readBigUInt64BE(16))
  const written = data ?? ([4, 6].includes(command) ? Buffer.alloc(length) : undefined)
  if (reply?.readUInt32BE(4) !== 0) inDoubt ??= written && { offset, data: written }
  else if (written) written.copy(model, offset)
  else if (command === 0 && !reply.subarray(16).equals(model.subarray(offset, offset + length)))
    wrongReads.push(offset)
}

/** Exports the volume on a peer, mounts it, and starts the database. */
async function serveOn(peer: string): Promise<number> {
  site.entry = peer
  const { id, uri } = await exportAt(site.api, 'copy', { takeover: true, limitMs: hangGuardMs })
  if (inDoubt) await settleDoubt(uri, inDoubt)
  const device = new LoopDevice(join(dir, peer), uri)
  device.observe = follow
  await device.start(size, false)
  await database.startOn(device)
  return id
}

/** Each sector of an unanswered write may be old or new. */
async function settleDoubt(uri: string, { offset, data }: NonNullable<typeof inDoubt>) {
  const [file, first] = [join(dir, 'doubt'), offset / 512]
  const options = ['bs=512', `skip=${first}`, `count=${first + data.length / 512}`]
  await tool('qemu-img', 'dd', '-f', 'raw', ...options, `if=${uri}`, `of=${file}`)
  const found = readFileSync(file)
  for (let at = 0; at < data.length; at += 512)
    if (found.subarray(at, at + 512).equals(data.subarray(at, at + 512)))
      data.copy(model, offset + at, at, at + 512)
  inDoubt = undefined
}

/** Runs pgbench until it has committed more transactions. Returns a lower bound of all, and its end. */
async function startBenchmark(): Promise<{ committed: number; ended: Promise<unknown> }> {
  const count = async () => Number(await sql('select count(*) from pgbench_history'))
  const earlier = await count()
  const args = [...connection, '-n', '-c', '2', '-R', '50', '-T', '600', 'postgres']
  const ended = once(spawn(`${programs}/pgbench`, args, { stdio: 'ignore' }), 'exit')
  await until('some transactions', async () => (await count()) > earlier + 100)
  return { committed: await count(), ended }
}

before(test, async () => {
  await database.create(size)
  writeFileSync(join(database.mount, 'ballast'), ballast)
  await tool(`${programs}/pgbench`, ...connection, '-iq', '-s', '1', 'postgres')
  await database.addDocuments(size / 2)
  await database.stop('SIGINT')
  model = readFileSync(imageFile)
  await site.start(`${(3 * size) / MiB}MiB`, 3)
  await site.store.createBucket('vault')
  await site.addTarget('vault')
  await site.run(`volume import db ${imageFile}`)
  await site.backUp('db', 'vault')
  await site.api.call('volume.delete', { params: { name: 'db' }, query: { purge: true } })
})
test.after(async () => {
  await database.stop('SIGQUIT')
  await site.stop()
  database.remove()
})

test('pgbench runs through the restore and the loss of the serving peer', async () => {
  const stored = (await site.api.call('backup.list', { params: { name: 'vault' } }))[0]!.stored!
  const held = model.indexOf(ballast.subarray(12 * MiB, 12 * MiB + 64))
  const release = Promise.withResolvers<boolean>()
  site.proxy.admits = request => {
    const bounds = /([0-9a-f]{12})-([0-9a-f]{12})-/.exec(request)?.slice(1) ?? []
    const [start = 0, end = 0] = bounds.map(hex => Number.parseInt(hex, 16))
    return start <= held && held < end ? release.promise : true
  }
  site.proxy.bytesPerSecond = 4 * MiB
  const startMs = performance.now()
  const { downloadedBytes } = await site.proxy.count(async () => {
    await site.run('backup restore vault/db copy')
    await serveOn('p2')
    assert.is(await sql('select length(body) from documents where id = 4711'), `${documentBytes}`)
  })
  const seconds = Math.round((performance.now() - startMs) / 1_000)
  console.log(`the first query took ${seconds} s, and ${downloadedBytes} of ${stored} bytes`)
  const first = await startBenchmark()
  assert.ok((await restore())!.unrestored! > 0, 'the restore has ended too early')
  await site.killAtOnce('p2')
  await database.stop('SIGQUIT')
  await first.ended

  const exported = await serveOn('p3')
  assert.ok(Number(await sql('select count(*) from pgbench_history')) >= first.committed)
  const second = await startBenchmark()
  assert.ok((await restore())!.unrestored! > 0, 'the restore has ended too early')
  site.proxy.bytesPerSecond = Infinity
  release.resolve(true)
  await until('the restore', async () => !(await restore()))
  const sums =
    '(select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)'
  assert.is(await sql(`select ${sums}`), 't')
  await database.stop('SIGINT')
  await second.ended
  await site.api.call('export.delete', { params: { id: exported }, query: { force: true } })
  assert.equal(wrongReads, [])
  await site.assertContent('copy', model)
})

test.run()
