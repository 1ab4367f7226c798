// The rows of the table of features that measure whole operations, such as a discard or a backup.
import { mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { poll } from '../../../src/common/clock.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { addPlainTarget } from '../../helpers/cluster/plain-target.ts'
import { fullVolume, waitForRedundancy } from '../sparse-disks.ts'
import { type Bench, fullGiB, GiB, type Scenario } from './bench.ts'

const limitMs = 3_600_000
const pollMs = 250
const sparseGiB = 256
const sparseBlocks = 2_000
const scatteredBlocks = 20_000

/** Creates the volume "v" from the file "image", which has this machine's programs and libraries. */
async function withFiles(bench: Bench): Promise<{ uri: string; image: string }> {
  const { bytes } = bench.conditions
  const image = join(bench.site.dir, 'image')
  const files = 'while :; do tar -c /usr/bin /usr/lib /usr/share 2>/dev/null || exit; done'
  await tool('sh', '-c', `(${files}) | head -c ${bytes} >"$0"; truncate -s ${bytes} "$0"`, image)
  await bench.site.run(`volume create v --size ${bytes}`)
  const uri = await bench.export('v')
  await tool('nbdcopy', image, uri)
  return { uri, image }
}

async function waitFor(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  if (!(await poll(limitMs, pollMs, async () => (await isTrue()) || undefined)))
    throw new Error(`timed out waiting for ${what}`)
}

/** Runs a command of the build in a shell. */
function shell({ site, conditions }: Bench, line: string): Promise<string> {
  const script = `SHOAL_SERVER="$1" "$0" ${line}`
  return tool('sh', '-c', script, conditions.program, site.peer('p1').server)
}

/** Discards a range in requests of at most 1 GiB, as `fstrim` does. */
function discard(uri: string, bytes: number): Promise<string> {
  const offsets = Array.from({ length: Math.ceil(bytes / GiB) }, (_, index) => index * GiB)
  const commands = offsets.flatMap(at => ['-c', `discard ${at} ${Math.min(GiB, bytes - at)}`])
  return tool('qemu-io', '-f', 'raw', '-d', 'unmap', ...commands, uri)
}

async function deleteSnapshot({ site }: Bench, name: string): Promise<void> {
  await site.api.call('snapshot.delete', {
    body: { snapshots: [name], force: false, dry_run: false },
  })
  await waitFor('the merge', async () => (await site.api.call('task.list')).length === 0)
}

/** Overwrites `scatteredBlocks` blocks anywhere in the volume that fills the disks. */
function scatter(bench: Bench): Promise<void> {
  const extent = `--size=${fullGiB * GiB} --io_size=${scatteredBlocks * 4096} --norandommap`
  const job = `--rw=randwrite --bs=4k --iodepth=32 --randrepeat=0 ${extent}`
  return bench.site.withExport(fullVolume, uri => bench.fio(uri, job))
}

/** Returns a scenario whose steps refer to their rows by key. */
function scenario<Rows extends Record<string, string>>(
  rows: Rows,
  run: (bench: Bench, rows: Rows) => Promise<void>,
): Scenario {
  return { rows: Object.values(rows), run: bench => run(bench, rows) }
}

export const operationScenarios: Scenario[] = [
  scenario(
    {
      status: 'block status of 256 GiB with 2,000 blocks',
      first: 'discard of 256 GiB with 2,000 blocks',
      again: 'the same discard again',
      full: 'discard of a full volume',
    },
    async (bench, rows) => {
      const bytes = sparseGiB * GiB
      await bench.site.run(`volume create sparse --size ${bytes}`)
      const sparse = await bench.export('sparse')
      const extent = `--size=${bytes} --io_size=${sparseBlocks * 4096} --norandommap`
      await bench.fio(sparse, `--rw=randwrite --bs=4k --iodepth=32 ${extent}`)
      await bench.task(rows.status, () => tool('nbdinfo', '--map', sparse))
      await bench.task(rows.first, () => discard(sparse, bytes))
      await bench.task(rows.again, () => discard(sparse, bytes))
      if (!bench.wants(rows.full)) return
      const { uri } = await withFiles(bench)
      await bench.operation(rows.full, () => discard(uri, bench.conditions.bytes))
    },
  ),
  scenario(
    { whole: 'snapshot deletion, all changed', scattered: 'snapshot deletion, scattered changes' },
    async (bench, rows) => {
      const { uri } = await withFiles(bench)
      await bench.site.run('snapshot create v@one')
      await bench.fill(uri)
      await bench.operation(rows.whole, () => deleteSnapshot(bench, 'v@one'))
      await bench.site.run('snapshot create v@two')
      const changed = bench.conditions.bytes / 8
      await bench.fio(uri, `--rw=randwrite --bs=4k --iodepth=32 --io_size=${changed}`)
      await bench.operation(rows.scattered, () => deleteSnapshot(bench, 'v@two'), changed)
    },
  ),
  scenario(
    { scrub: 'scrub', flatten: 'flatten', move: 'change of policy to 2+1', pack: 'compression' },
    async (bench, rows) => {
      const { site } = bench
      await withFiles(bench)
      await bench.operation(rows.scrub, () => site.run('volume scrub v --wait'))
      await site.run('snapshot create v@base')
      await site.run('volume clone v@base c')
      await bench.operation(rows.flatten, () => site.run('volume flatten c --wait'))
      await site.run('policy create coded --ec 2+1')
      const move = 'volume set c --policy coded --confirm c --wait'
      await bench.operation(rows.move, () => site.run(move))
      await site.run('volume set v --compress')
      await bench.operation(rows.pack, () => site.run('volume compress v --wait'))
    },
  ),
  scenario({ send: 'send', receive: 'receive', import: 'import' }, async (bench, rows) => {
    const { image } = await withFiles(bench)
    await bench.site.run('snapshot create v@s')
    await bench.operation(rows.send, () => shell(bench, `snapshot send v@s >${image}.stream`))
    await bench.operation(rows.receive, () => shell(bench, `snapshot receive r <${image}.stream`))
    const command = `volume import i ${image} --format raw --force`
    await bench.operation(rows.import, () => bench.site.run(command))
  }),
  scenario({ backup: 'backup to a directory', restore: 'restore' }, async (bench, rows) => {
    const { site } = bench
    await withFiles(bench)
    const target = join(site.dir, 'target')
    mkdirSync(target)
    await site.run(await addPlainTarget(line => site.run(line), 't', target))
    await bench.operation(rows.backup, () => site.run('backup create v --to t --wait'))
    await bench.operation(rows.restore, () => site.run('backup restore t/v back --wait'))
  }),
  scenario({ mirror: 'mirror, full transfer' }, async (bench, rows) => {
    const [{ api }, far] = [bench.site, await bench.addSite()]
    await withFiles(bench)
    const role = { name: 'far', role: 'mirror', ttl_ms: 86_400_000 } as const
    const { token } = await far.api.call('token.create', { body: role })
    const { url, ca_file } = far.peer('p1')
    const remote = { name: 'far', urls: [url], token, ca: readFileSync(ca_file, 'utf8') }
    await api.call('remote.add', { body: { ...remote, replace: false } })
    const command = 'mirror create m v --to far --every 1h --wait'
    await bench.operation(rows.mirror, () => bench.site.run(command))
  }),
  scenario({ resync: 'resync of one replica' }, async (bench, rows) => {
    const { site } = bench
    const { uri } = await withFiles(bench)
    await site.act('stop', 'p3')
    await bench.fill(uri)
    await bench.operation(rows.resync, async () => {
      await site.act('start', 'p3')
      await waitForRedundancy(site)
    })
  }),
]

/** The operations on the volume that fills the disks. None of them has to read its data. */
export const fullVolumeScenarios: Scenario[] = [
  scenario(
    {
      status: 'full volume: block status',
      snapshot: 'full volume: snapshot',
      send: 'full volume: incremental send of 20,000 blocks',
      usage: 'full volume: list with the usage',
      merge: 'full volume: deletion of a snapshot with 20,000 changed blocks',
      resync: 'full volume: resync of 20,000 blocks',
      discard: 'full volume: discard of an eighth',
      purge: 'full volume: purge',
    },
    async (bench, rows) => {
      const { site } = bench
      await site.withExport(fullVolume, uri =>
        bench.step(rows.status, () => tool('nbdinfo', '--map', '--totals', uri)),
      )
      await bench.step(rows.snapshot, () => site.run(`snapshot create ${fullVolume}@one`))
      await scatter(bench)
      await site.run(`snapshot create ${fullVolume}@two`)
      const send = `snapshot send ${fullVolume}@two --from one >${join(site.dir, 'stream')}`
      await bench.step(rows.send, () => shell(bench, send))
      await bench.step(rows.usage, () => site.run('volume list'))
      await bench.step(rows.merge, () => deleteSnapshot(bench, `${fullVolume}@one`))
      await deleteSnapshot(bench, `${fullVolume}@two`)
      await site.act('stop', 'p3')
      await scatter(bench)
      await bench.step(rows.resync, async () => {
        await site.act('start', 'p3')
        await waitForRedundancy(site)
      })
      await site.withExport(fullVolume, uri =>
        bench.step(rows.discard, () => discard(uri, (fullGiB * GiB) / 8)),
      )
      await bench.step(rows.purge, async () => {
        await site.run(`volume delete ${fullVolume} --purge --confirm ${fullVolume}`)
        await waitFor('the free space', async () =>
          (await site.api.call('disk.list')).every(({ used }) => used === 0),
        )
      })
    },
  ),
]
