// `npm run bench -- --against REV`: builds another revision, runs the same workloads on it and on
// the current build in turns, and prints the median of the ratios.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { cpus, release, tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { envName } from '../../../src/common/config.ts'
import { formatSize, parseSize } from '../../../src/common/units.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { makeProgram } from '../../vm/program.ts'
import { comparisonHeading, withSection } from '../io/page.ts'
import { buildRevision, resolveCommit } from './revision.ts'
import type { Sizes } from './setup.ts'
import { compare, type Round, renderComparison } from './table.ts'
import { runWorkloads, type Workload, workloadGroups, workloads } from './workloads.ts'

const allRows = Object.keys(workloads) as Workload[]
const usage = `usage: npm run bench -- --against REV [OPTION...]
  --build-dir DIR  build REV in DIR and keep it, or reuse the build there (default: a temporary folder)
  --rows A,B       measure only some of: ${allRows.join(', ')};
                   all-lanes stands for the rows that show what lanes gain and cost
  --medium M       where the disks are: disk, or tmpfs for /dev/shm (default: disk)
  --rounds N       the number of ratios whose median is taken (default: 3)
  --size SIZE      the size of the filled volume (default: 2GiB, on tmpfs 512MiB)
  --seconds N      the duration of a fio run, at most 150 (default: 10, and 60 for writes at QD 32);
                   memory idles three times as long, a cluster settles as long before QD 1,
                   and restart kills that many processes
  --volumes N      the number of volumes beside which creation is measured (default: 2000)
  --link-threads N the setting data.link_threads (default: that of a peer, which is 0 on few cores)
  --json           print every round as JSON instead of the table
  --doc            also write the table to docs/internals/performance.md`

function readOptions() {
  const [text, flag] = [{ type: 'string' }, { type: 'boolean' }] as const
  const sizeOptions = { rounds: text, size: text, seconds: text, volumes: text }
  const { values } = parseArgs({
    options: {
      against: text,
      'build-dir': text,
      rows: text,
      medium: { type: 'string', default: 'disk' },
      'link-threads': text,
      ...sizeOptions,
      json: flag,
      doc: flag,
    },
  })
  const count = (name: 'rounds' | 'seconds' | 'volumes', fallback: number, max = Infinity) => {
    const value = Number(values[name] ?? fallback)
    if (Number.isInteger(value) && value >= 1 && value <= max) return value
    throw new Error(`${values[name]} is not valid for --${name}`)
  }
  const wanted = values.rows?.split(',').flatMap(name => workloadGroups[name] ?? name) ?? allRows
  const unknown = wanted.find(name => !(name in workloads))
  if (unknown !== undefined) throw new Error(`there is no row "${unknown}"`)
  if (!['disk', 'tmpfs'].includes(values.medium))
    throw new Error(`${values.medium} is not valid for --medium`)
  if (!/^[0-8]$/.test(values['link-threads'] ?? '0'))
    throw new Error(`${values['link-threads']} is not valid for --link-threads`)
  const sizes: Sizes = {
    volumeBytes: parseSize(values.size ?? (values.medium === 'tmpfs' ? '512MiB' : '2GiB')),
    sustainedSeconds: count('seconds', 60, 150),
    seconds: count('seconds', 10),
    volumes: count('volumes', 2_000),
  }
  const [commit, rounds] = [resolveCommit(values.against ?? ''), count('rounds', 3)]
  return { ...values, commit, rounds, sizes, rows: allRows.filter(name => wanted.includes(name)) }
}

type Options = ReturnType<typeof readOptions>

/** Memory and start times count as packaged, because a checkout may strip types at run time. */
async function runBuilds(baseline: string, options: Options): Promise<Round[]> {
  if (!options.rows.some(row => row === 'memory' || row === 'restart'))
    return runRounds({ baseline, current: packageRoot }, options)
  const [old, current] = [makeProgram(baseline), makeProgram()]
  try {
    return await runRounds({ baseline: old.dir, current: current.dir }, options)
  } finally {
    for (const program of [old, current]) program.remove()
  }
}

async function runRounds(
  roots: Record<keyof Round, string>,
  { rounds, rows, sizes }: Options,
): Promise<Round[]> {
  // The demo would otherwise use less than the default memory budget.
  process.env[envName('data.memory')] = '512MiB'
  process.env[envName('reconcile.resync_backoff_max')] = '0s'
  const results: Round[] = []
  while (results.length < rounds) {
    const round: Round = { baseline: {}, current: {} }
    // The order alternates, so that a drift of the machine's speed favours neither build.
    const sides = ['baseline', 'current'] as const
    const order = results.length % 2 === 0 ? sides : sides.toReversed()
    process.stderr.write(`round ${results.length + 1} of ${rounds}: ${order.join(', then ')}\n`)
    const checkouts = order.map(side => roots[side])
    const samples = await runWorkloads(checkouts, rows, sizes)
    for (const [index, side] of order.entries()) round[side] = samples[index]!
    results.push(round)
  }
  return results
}

/** Describes the conditions that the rows do not name. */
function describeMachine({ 'link-threads': linkThreads }: Options): string {
  const machine = `${cpus().length} cores (${cpus()[0]?.model}, Linux ${release()})`
  return linkThreads === undefined
    ? machine
    : `${machine} and \`data.link_threads = ${linkThreads}\``
}

function writeSection(table: string, options: Options): void {
  const { commit, rounds, sizes, medium } = options
  const linkFlag = options['link-threads'] ? ` --link-threads ${options['link-threads']}` : ''
  const path = join(packageRoot, 'docs/internals/performance.md')
  const section = `${comparisonHeading}

\`npm run bench -- --against ${commit.slice(0, 8)} --medium ${medium}${linkFlag} --doc\` generates this section.
Both builds ran in turns on one machine with ${describeMachine(options)}:
three peers, three replicas, and fio through NBD on a filled volume of ${formatSize(sizes.volumeBytes)}.
The writes at QD 32 ran for ${sizes.sustainedSeconds} s and the other fio workloads for ${sizes.seconds} s.
"Many" volumes are ${sizes.volumes}.
Each column is the median of ${rounds} rounds.

${table}
`
  writeFileSync(path, withSection(readFileSync(path, 'utf8'), comparisonHeading, section))
}

async function main(options: Options): Promise<void> {
  const kept = options['build-dir']
  // npm starts a script in the repository, and not where the user is.
  const dir = kept
    ? resolve(process.env.INIT_CWD ?? '', kept)
    : mkdtempSync(join(tmpdir(), 'shoal-'))
  try {
    buildRevision(options.commit, dir)
    if (options.medium === 'tmpfs') process.env.TMPDIR = '/dev/shm'
    if (options['link-threads']) process.env[envName('data.link_threads')] = options['link-threads']
    const rounds = await runBuilds(dir, options)
    const comparisons = compare(rounds)
    const table = renderComparison(options.commit.slice(0, 8), comparisons)
    const { commit, sizes } = options
    const machine = describeMachine(options)
    const json = JSON.stringify({ commit, machine, sizes, comparisons, rounds }, null, 2)
    console.log(options.json ? json : `${table}\n\nMeasured on ${options.medium} with ${machine}.`)
    if (options.doc) writeSection(table, options)
  } finally {
    if (!kept) rmSync(dir, { recursive: true, force: true })
  }
}

let options: Options
try {
  options = readOptions()
} catch (thrown) {
  console.error(`error: ${(thrown as Error).message}\n${usage}`)
  process.exit(2)
}
await main(options)
