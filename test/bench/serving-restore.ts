// `npm run bench -- --part serving-restore`: measures how soon a restore serves, with an encrypted target in
// MinIO behind a limited link. With `--against`, it also compares a whole restore with that of a revision.
// The row `database` needs root and PostgreSQL.
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { formatSize, parseSize } from '../../src/common/units.ts'
import { qemuIo } from '../helpers/clients/qemu-io.ts'
import { createVolume, exportAt } from '../helpers/cluster/api.ts'
import { BucketSite } from '../helpers/cluster/bucket-site.ts'
import { tool } from '../helpers/cluster/demo-cluster.ts'
import { noise } from '../helpers/cluster/site.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'
import { ImageDatabase } from '../helpers/platforms/image-database.ts'
import { LoopDevice } from '../helpers/platforms/loop-device.ts'
import { shoalPath } from '../helpers/run-shoal.ts'
import { sleep } from '../helpers/sleep.ts'
import { median } from './against/median.ts'
import { builtProgram } from './against/revision.ts'
import { clusterCpuSeconds } from './io/costs.ts'

const [MiB, GiB, TiB] = [2 ** 20, 2 ** 30, 2 ** 40]
const { values } = parseArgs({
  options: {
    part: { type: 'string' },
    against: { type: 'string' },
    'build-dir': { type: 'string' },
    rows: { type: 'string', default: 'read,database,whole' },
    rounds: { type: 'string', default: '3' },
    /** The bytes per second that all downloads share. */
    link: { type: 'string', default: '40MiB' },
    /** The size of the database's table. */
    size: { type: 'string', default: '4GiB' },
  },
})
const linkBytes = parseSize(values.link)

async function withSite<T>(
  program: string,
  diskBytes: number,
  work: (site: BucketSite) => Promise<T>,
): Promise<T> {
  const site = new BucketSite(program)
  try {
    await site.start(`${diskBytes}`)
    await site.store.createBucket('bench')
    await site.addTarget('bench')
    site.proxy.bytesPerSecond = linkBytes
    return await work(site)
  } finally {
    await site.stop()
  }
}

async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now()
  await work()
  return (performance.now() - startMs) / 1_000
}

async function repeat<T>(measure: (round: number) => Promise<T>): Promise<T[]> {
  const results: T[] = []
  while (results.length < Number(values.rounds)) results.push(await measure(results.length))
  return results
}

const listed = (figures: number[]) =>
  `${median(figures).toFixed(2)} (${figures.map(one => one.toFixed(2)).join(', ')})`

const purge = (site: BucketSite, name: string) =>
  site.api.call('volume.delete', { params: { name }, query: { purge: true } })

async function discardCopy(site: BucketSite): Promise<void> {
  await site.api.call('backup.cancel', { body: { volume: 'copy' } }).catch(thrown => {
    // A small restore may have ended.
    if (thrown.code !== 'not_found') throw thrown
  })
  await purge(site, 'copy')
}

/** Creates a volume with 1 GiB of random data in 64 evenly spaced pieces, and backs it up. */
async function backUpPieces(site: BucketSite, name: string, sizeBytes: number): Promise<void> {
  const file = join(site.dir, 'piece')
  writeFileSync(file, noise(1, 16 * MiB))
  await createVolume(site.api, name, sizeBytes)
  const offsets = Array.from({ length: 64 }, (_, index) => (index * sizeBytes) / 64)
  await site.withExport(name, uri =>
    qemuIo(uri, ...offsets.map(at => `write -s ${file} ${at} 16M`)),
  )
  await site.run(`backup create ${name} --to bench --wait`)
}

async function printFirstReads(site: BucketSite): Promise<void> {
  for (const sizeBytes of [GiB, TiB]) {
    await backUpPieces(site, `v${sizeBytes}`, sizeBytes)
    const times = await repeat(async round => {
      const startMs = performance.now()
      await site.run(`backup restore bench/v${sizeBytes} copy`)
      const seconds = await site.withExport('copy', async uri => {
        await qemuIo(uri, `read ${(sizeBytes / 64) * (63 - round)} 4k`)
        return (performance.now() - startMs) / 1_000
      })
      await discardCopy(site)
      return seconds
    })
    console.log(`first read of a volume of ${formatSize(sizeBytes)}: ${listed(times)} s`)
  }
}

/** Restores the database, and returns the seconds until it has answered a query. */
async function restoreDatabase(
  site: BucketSite,
  database: ImageDatabase,
  { sizeBytes, id }: { sizeBytes: number; id: number },
): Promise<number> {
  const startMs = performance.now()
  await site.run('backup restore bench/db copy')
  const exported = await exportAt(site.api, 'copy', { limitMs: hangGuardMs })
  const device = new LoopDevice(join(database.dir, `device-${id}`), exported.uri)
  await device.start(sizeBytes, false)
  await database.startOn(device)
  const found = await database.sql(`select id from documents where id = ${id} and length(body) > 0`)
  const seconds = (performance.now() - startMs) / 1_000
  if (found !== `${id}`) throw new Error(`the database lacks the row ${id}`)
  await database.stop('SIGINT')
  await site.api.call('export.delete', { params: { id: exported.id }, query: { force: true } })
  await discardCopy(site)
  return seconds
}

/** Waits for the end of all backups and restores, which can take longer than a test may wait. */
async function untilEnded(site: BucketSite): Promise<void> {
  for (;;) {
    const { restores, backups } = await site.api.call('backup.status')
    if (restores.length === 0 && backups.every(one => one.state === 'idle')) return
    await sleep(200)
  }
}

const restoreWhole = (site: BucketSite, volume: string) =>
  secondsOf(async () => {
    await site.run(`backup restore bench/${volume} copy`)
    await untilEnded(site)
  })

async function printFirstQuery(site: BucketSite, tableBytes: number): Promise<void> {
  const database = new ImageDatabase()
  const sizeBytes = tableBytes + 2 * GiB
  try {
    await database.create(sizeBytes)
    await database.addDocuments(tableBytes)
    await database.stop('SIGINT')
    await createVolume(site.api, 'db', sizeBytes)
    await site.withExport('db', uri =>
      tool('nbdcopy', '--destination-is-zero', database.imageFile, uri),
    )
    rmSync(database.imageFile)
    await site.run('backup create db --to bench')
    await untilEnded(site)
    await purge(site, 'db')
    const idOf = (round: number) => Math.ceil(tableBytes / 4096 / (round + 1.5))
    const times = await repeat(round =>
      restoreDatabase(site, database, { sizeBytes, id: idOf(round) }),
    )
    const whole = await restoreWhole(site, 'db')
    const ratio = (median(times) / whole).toFixed(3)
    console.log(
      `first query: ${listed(times)} s, whole restore ${whole.toFixed(1)} s, ratio ${ratio}`,
    )
  } finally {
    await database.stop('SIGQUIT')
    database.remove()
  }
}

/** Returns the processor seconds of the data process for a fixed number of small requests. */
async function costOf(site: BucketSite, volume: string, flags: string[]): Promise<number> {
  const data = [{ pid: null, data_pid: site.peer('p1').data_pid }]
  const load = ['-f', 'raw', '-c', '100000', '-d', '32', '-s', '4k', '-S', '1028k', ...flags]
  return site.withExport(volume, async uri => {
    const before = clusterCpuSeconds(data)
    await tool('qemu-img', 'bench', ...load, uri)
    return clusterCpuSeconds(data) - before
  })
}

async function printWhole(site: BucketSite, old?: BucketSite): Promise<void> {
  const sites = old ? [site, old] : [site]
  for (const one of sites) await backUpPieces(one, 'whole', GiB)
  const rounds = await repeat(async round => {
    const times: number[] = []
    for (const one of sites) {
      if (round > 0) await purge(one, 'copy')
      times.push(await restoreWhole(one, 'whole'))
    }
    return times
  })
  const comparison = old ? `, ratio ${listed(rounds.map(([now, before]) => now! / before!))}` : ''
  console.log(`whole restore of 1GiB: ${listed(rounds.map(([now]) => now!))} s${comparison}`)
  // The backup has left a snapshot on its volume, so an ordinary one is written anew.
  await createVolume(site.api, 'plain', GiB)
  await site.withExport('plain', uri => qemuIo(uri, 'write -P 1 0 1G'))
  for (const [kind, flags] of Object.entries({ reads: [], writes: ['-w', '--pattern=1'] })) {
    const ratios = await repeat(
      async () => (await costOf(site, 'copy', flags)) / (await costOf(site, 'plain', flags)),
    )
    console.log(`processor time of ${kind}, restored against ordinary: ${listed(ratios)}`)
  }
}

const oldProgram = values.against ? builtProgram(values.against, values['build-dir']) : undefined
const rows = values.rows.split(',')
console.log(`link: ${formatSize(linkBytes)}/s`)
if (rows.includes('read')) await withSite(shoalPath, 6 * GiB, printFirstReads)
if (rows.includes('database')) {
  const tableBytes = parseSize(values.size)
  await withSite(shoalPath, 2 * tableBytes + 2 * GiB, site => printFirstQuery(site, tableBytes))
}
if (rows.includes('whole')) {
  await withSite(shoalPath, 6 * GiB, site =>
    oldProgram ? withSite(oldProgram, 6 * GiB, old => printWhole(site, old)) : printWhole(site),
  )
}
