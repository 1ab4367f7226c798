// `npm run bench -- --part features`: measures the processor time of each feature, through each interface
// and on a small and a large volume. With `--against`, it also prints the ratios to a revision.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { cpus, release, tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { envName } from '../../../src/common/config.ts'
import { parseSize } from '../../../src/common/units.ts'
import { packageRoot, programVersion } from '../../../src/common/version.ts'
import { buildRevision, resolveCommit } from '../against/revision.ts'
import { blkioFio } from '../blkio-fio.ts'
import { withSection } from '../io/page.ts'
import { dataPerMemoryByte } from '../small-budget.ts'
import { Bench, type Cost, fullGiB, GiB, MiB, type Scenario } from './bench.ts'
import { interfaces, obstacleTo } from './interfaces.ts'
import { fullVolumeScenarios, operationScenarios } from './operations.ts'
import { requestScenarios } from './requests.ts'
import { renderTable, type Sample } from './table.ts'

const heading = '### The table of features'
const usage = `usage: npm run bench -- --part features [OPTION...]
  --rows PATTERN   measure only the rows that this regular expression matches
  --crossed        measure every kind of volume through every interface, and not only through NBD
  --full-disks     start with disks that hold a volume of ${fullGiB} GiB, and with the default memory for that
  --sizes A,B      the sizes of the volumes, in multiples of 16MiB (default: 64MiB,512MiB)
  --rounds N       the number of runs whose median is taken (default: 3)
  --seconds N      the duration of each load (default: 2)
  --medium M       where the disks are: disk, or tmpfs for /dev/shm (default: disk)
  --against REV    also measure that revision, in turns, and print the ratios to it
  --build-dir DIR  build REV in DIR and keep it, or reuse the build there (default: a temporary folder)
  --json           print every run as JSON instead of the table
  --doc            also write the table to docs/internals/performance.md`

function readOptions() {
  const [text, flag] = [{ type: 'string' }, { type: 'boolean', default: false }] as const
  const { values } = parseArgs({
    options: {
      ...{ part: text, against: text, 'build-dir': text, crossed: flag, json: flag, doc: flag },
      'full-disks': flag,
      rows: { ...text, default: '' },
      sizes: { ...text, default: '64MiB,512MiB' },
      rounds: { ...text, default: '3' },
      seconds: { ...text, default: '2' },
      medium: { ...text, default: 'disk' },
    },
  })
  const invalid = (name: keyof typeof values) =>
    new Error(`${values[name]} is not valid for --${name}`)
  const count = (name: 'rounds' | 'seconds') => {
    if (!/^[1-9]\d?$/.test(values[name])) throw invalid(name)
    return Number(values[name])
  }
  const sizes = values.sizes.split(',').map(size => parseSize(size))
  if (sizes.some(bytes => bytes === 0 || bytes % (16 * MiB) !== 0)) throw invalid('sizes')
  if (!['disk', 'tmpfs'].includes(values.medium)) throw invalid('medium')
  if (values['full-disks'] && values.doc) throw new Error('--doc is for the ordinary table')
  const rows = new RegExp(values.rows)
  const scenarios = selectScenarios(rows, values.crossed, values['full-disks'])
  if (scenarios.length === 0) throw new Error(`no row matches ${values.rows}`)
  const commit = values.against === undefined ? null : resolveCommit(values.against)
  const [rounds, seconds] = [count('rounds'), count('seconds')]
  return { ...values, rows, scenarios, sizes, rounds, seconds, commit }
}

type Options = ReturnType<typeof readOptions>

function selectScenarios(rows: RegExp, isCrossed: boolean, hasFullDisks: boolean): Scenario[] {
  const vias = Object.keys(interfaces).filter(via => {
    const obstacle = obstacleTo(via)
    if (obstacle) console.error(`${via} is not measured: ${obstacle}`)
    return !obstacle
  })
  const all = [...requestScenarios(vias, isCrossed), ...operationScenarios]
  if (hasFullDisks) all.push(...fullVolumeScenarios)
  return all.filter(scenario => scenario.rows.some(row => rows.test(row)))
}

/** `roots` are the checkouts of the current build and, optionally, of the baseline. */
async function measure(roots: string[], options: Options): Promise<Sample[]> {
  const { scenarios, sizes, rounds, seconds, rows, 'full-disks': hasFullDisks } = options
  const samples: Sample[] = []
  for (const scenario of scenarios) {
    for (const bytes of sizes) {
      for (let round = 0; round < rounds; round++) {
        const costs = new Map<string, Cost[]>()
        // The order alternates, so that a drift of the machine's speed favours neither build.
        for (const root of round % 2 === 0 ? roots : roots.toReversed()) {
          const program = join(root, 'bin/shoal')
          const bench = new Bench({ program, bytes, seconds, rows, hasFullDisks })
          costs.set(root, await bench.run(scenario))
        }
        const [current, baseline] = roots.map(root => costs.get(root)!)
        for (const [index, cost] of current!.entries()) {
          samples.push({ bytes, current: cost, ...(baseline && { baseline: baseline[index]! }) })
          const before = baseline ? `, before ${baseline[index]!.time.toPrecision(3)}` : ''
          console.error(`${cost.row}: ${cost.time.toPrecision(3)} ${cost.unit}${before}`)
        }
      }
    }
  }
  return samples
}

async function measureBuilds(options: Options): Promise<Sample[]> {
  if (options.commit === null) return measure([packageRoot], options)
  const kept = options['build-dir']
  // npm starts a script in the repository, and not where the user is.
  const dir = kept
    ? resolve(process.env.INIT_CWD ?? '', kept)
    : mkdtempSync(join(temporaryDir, 'shoal-'))
  try {
    buildRevision(options.commit, dir)
    return await measure([packageRoot, dir], options)
  } finally {
    if (!kept) rmSync(dir, { recursive: true, force: true })
  }
}

function describe({ rounds, medium, commit }: Options): string {
  const machine = `${cpus().length} cores (${cpus()[0]?.model}, Linux ${release()})`
  const ratios = commit ? ` The ratio to commit ${commit.slice(0, 8)} follows in parentheses.` : ''
  const runs = rounds === 1 ? 'from one run' : `the median of ${rounds} runs`
  return `Each figure is ${runs} of release ${programVersion()} on ${medium}, with ${machine}.${ratios}`
}

let options: Options
try {
  options = readOptions()
} catch (thrown) {
  console.error(`error: ${(thrown as Error).message}\n${usage}`)
  process.exit(2)
}
const temporaryDir = tmpdir()
if (options.medium === 'tmpfs') process.env.TMPDIR = '/dev/shm'
// Polling would count waiting as work. The memory is the default of a peer, which the demo lowers.
process.env[envName('data.poll_us')] = '0'
const memoryBytes = options['full-disks'] ? (fullGiB * GiB) / dataPerMemoryByte : 512 * MiB
process.env[envName('data.memory')] = `${memoryBytes}`
process.env[envName('reconcile.resync_backoff_max')] = '0s'
// The first call builds fio, and blocks for so long that a cluster would close its connections.
if (options.scenarios.some(({ rows }) => rows[0]!.includes('vhost-user'))) blkioFio()
const samples = await measureBuilds(options)
const text = `${describe(options)}\n\n${renderTable(samples)}\n`
console.log(options.json ? JSON.stringify(samples, null, 2) : text)
if (options.doc) {
  const path = join(packageRoot, 'docs/internals/performance.md')
  writeFileSync(path, withSection(readFileSync(path, 'utf8'), heading, `${heading}\n\n${text}`))
}
