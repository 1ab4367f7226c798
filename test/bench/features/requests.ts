// The rows of the table of features that measure requests: each kind of volume through an interface.
import { join } from 'node:path'
import { fullVolume } from '../sparse-disks.ts'
import { type Bench, MiB, type Scenario } from './bench.ts'
import { interfaces, type Load } from './interfaces.ts'

/** Prepares a kind of volume with data. Returns its name, and the peer of its client if that is not p1. */
type Prepare = (bench: Bench) => Promise<{ volume: string; peer?: string }>

/** The reads come first, because writes would change what a clone or a compressed volume holds. */
const loads: Load[] = [
  { name: '4 KiB read', rw: 'randread', blockBytes: 4096, depth: 32 },
  { name: '1 MiB read', rw: 'read', blockBytes: MiB, depth: 8 },
  { name: '4 KiB write', rw: 'randwrite', blockBytes: 4096, depth: 32 },
  { name: '1 MiB write', rw: 'write', blockBytes: MiB, depth: 8 },
]

const sequential = { rw: 'write', depth: 32 } as const
const sequentialLoads: Load[] = [
  { name: 'sequential 512 B write', blockBytes: 512, ...sequential },
  { name: 'sequential 4 KiB write', blockBytes: 4096, ...sequential },
  { name: 'sequential 64 KiB write', blockBytes: 65_536, ...sequential },
  { name: 'unaligned 64 KiB write', blockBytes: 65_536, ...sequential, more: ['--offset=512'] },
]

const snapshotCount = 30

/** Creates a volume with data. On full disks, a plain one exists already. */
async function filled(bench: Bench, ...flags: string[]) {
  if (bench.conditions.hasFullDisks && flags.length === 0) return { volume: fullVolume }
  await bench.site.run([`volume create v --size ${bench.conditions.bytes}`, ...flags].join(' '))
  await bench.site.withExport('v', uri => bench.fill(uri))
  return { volume: 'v' }
}

async function coded(bench: Bench) {
  await bench.site.run('policy create coded --ec 2+1')
  return filled(bench, '--policy coded')
}

async function cloned(bench: Bench, ancestors: number) {
  let { volume } = await filled(bench)
  for (let level = 1; level <= ancestors; level++) {
    await bench.site.run(`snapshot create ${volume}@base`)
    await bench.site.run(`volume clone ${volume}@base clone${level}`)
    volume = `clone${level}`
  }
  return { volume }
}

function degraded(prepare: Prepare): Prepare {
  return async bench => {
    const prepared = await prepare(bench)
    await bench.site.act('stop', 'p3')
    await bench.site.withExport(prepared.volume, uri => bench.fill(uri))
    return prepared
  }
}

const kinds: Record<string, Prepare> = {
  plain: filled,
  '30 snapshots': async bench => {
    const { volume } = await filled(bench)
    const size = `--size=${await bench.sizeOf(volume)} --norandommap`
    await bench.site.withExport(volume, async uri => {
      for (let index = 0; index < snapshotCount; index++) {
        await bench.site.run(`snapshot create ${volume}@s${index}`)
        const changed = `--io_size=${bench.conditions.bytes / 128} --randseed=${index}`
        await bench.fio(uri, `--rw=randwrite --bs=4k --iodepth=32 ${size} ${changed}`)
      }
    })
    return { volume }
  },
  clone: bench => cloned(bench, 1),
  'clone with four ancestors': bench => cloned(bench, 4),
  encrypted: async bench => {
    await bench.site.run(`key create --recovery-file ${join(bench.site.dir, 'recovery-key')}`)
    return filled(bench, '--encrypt')
  },
  compressed: async bench => {
    await filled(bench, '--compress')
    await bench.site.waitForFold()
    await bench.site.run('volume compress v --wait')
    return { volume: 'v' }
  },
  '2+1': coded,
  degraded: degraded(filled),
  'degraded 2+1': degraded(coded),
  'shared, without the head': async bench => {
    const { volume } = await filled(bench)
    await bench.site.run(`volume set ${volume} --shared`)
    await bench.export(volume)
    return { volume, peer: 'p2' }
  },
}

function scenarioOf(kind: string, via: string): Scenario {
  // Other interfaces merge or split such requests before the volume sees them.
  const hasSequential = via === 'NBD' && (kind === 'plain' || kind === '2+1')
  const all = hasSequential ? [...loads, ...sequentialLoads] : loads
  const rowOf = (load: Load) => `${kind}, ${via}: ${load.name}`
  return {
    rows: all.map(rowOf),
    run: async bench => {
      const { volume, peer = 'p1' } = await kinds[kind]!(bench)
      const client = await interfaces[via]!(bench, volume, peer)
      for (const load of all) await bench.requests(rowOf(load), load.blockBytes, () => client(load))
    },
  }
}

/**
 * Returns the scenarios for these interfaces. Unless `isCrossed` is set, only NBD meets every kind of volume,
 * and the other interfaces meet a plain one.
 */
export function requestScenarios(vias: string[], isCrossed: boolean): Scenario[] {
  const isMeasured = (kind: string, via: string) => {
    // iSCSI chooses its own peers, and always shares its volume.
    if (via.startsWith('iSCSI') && /^(shared|degraded)/.test(kind)) return false
    return isCrossed || kind === 'plain' || via === 'NBD'
  }
  return Object.keys(kinds).flatMap(kind =>
    vias.filter(via => isMeasured(kind, via)).map(via => scenarioOf(kind, via)),
  )
}
