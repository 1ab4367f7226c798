// The command line of the gossip simulator, which `scripts/gossip-sim` runs
// (docs/internals/gossip-simulator.md).
import { randomInt } from 'node:crypto'
import { resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { parsePositiveDuration } from '../../../src/common/duration.ts'
import { mutants } from '../../../src/common/mutants.ts'
import { installBareNodes } from './bare-node.ts'
import { measure } from './measure.ts'
import { type GossipMutant, runSeed, scenarios } from './scenarios.ts'
import { type Options, World } from './world.ts'

const usage = `usage: scripts/gossip-sim --for TIME | --seed N | --scenario NAME | --measure [OPTIONS]
  --for TIME       run fresh seeds for this long, such as 20m; with --seed, begin with that one
  --seed N         replay one seed, and print its trace
  --scenario NAME  run a fixed scenario, and print its trace:
                     ${Object.keys(scenarios).join('\n                     ')}
  --measure        print the idle cost, and the times to detect a death and to heal a partition
  --bare           with --measure, leave libp2p out, and count only the bytes of heartbeats
  --peers N        the size of the cluster (default: drawn by the seed, and 1000 for --measure)
  --mutant NAME    activate a mutant of src/common/mutants.ts
  --old DIR        run half of the peers from a checkout of release 3.0, and then upgrade them`

const text = { type: 'string' } as const
const flag = { type: 'boolean' } as const
const known = {
  ...{ for: text, seed: text, scenario: text, peers: text, mutant: text, old: text },
  ...{ measure: flag, bare: flag, help: flag },
}

function parseNumber(what: string, digits: string | undefined, min: number, max: number) {
  if (digits === undefined) return undefined
  const value = Number(digits)
  if (/^\d+$/.test(digits) && value >= min && value <= max) return value
  throw new Error(`${what} must be a number from ${min} to ${max}`)
}

async function parseCommandLine() {
  const { values } = parseArgs({ options: known })
  const { scenario, mutant, old } = values
  const modes = [values.for, scenario, values.measure, values.help].filter(one => one !== undefined)
  if (modes.length > 1 || (modes.length === 0 && values.seed === undefined))
    throw new Error('give one of --for, --seed, --scenario and --measure')
  if (values.bare && !values.measure) throw new Error('--bare needs --measure')
  if (scenario !== undefined && !Object.hasOwn(scenarios, scenario))
    throw new Error(`unknown scenario ${scenario}`)
  if (mutant !== undefined && !Object.hasOwn(mutants, mutant))
    throw new Error(`unknown mutant ${mutant}`)
  const oldModule = old && (await import(resolve(old, 'src/gossip/cluster-gossip.ts')))
  return {
    ...values,
    seed: parseNumber('--seed', values.seed, 0, 2 ** 32 - 1),
    peers: parseNumber('--peers', values.peers, 2, 10_000),
    forMs: values.for === undefined ? undefined : parsePositiveDuration(values.for),
    options: { mutant: mutant as GossipMutant | undefined, oldProgram: oldModule?.ClusterGossip },
  }
}

type CommandLine = Awaited<ReturnType<typeof parseCommandLine>>

/** Runs a script, and returns whether it has passed. */
async function run(options: Options, script: (world: World) => Promise<void>): Promise<boolean> {
  const violation = await new World(options).run(script)
  if (violation) console.log(`seed ${options.seed}: ${violation.check}: ${violation.message}`)
  return violation === undefined
}

async function runFreshSeeds({ seed, peers, options }: CommandLine, forMs: number) {
  const first = seed ?? randomInt(2 ** 31)
  let [next, failed] = [first, 0]
  for (const endMs = performance.now() + forMs; performance.now() < endMs; next++)
    if (!(await run({ ...options, seed: next }, world => runSeed(world, peers)))) failed++
  console.log(`seeds ${first} to ${next - 1}: ${next - first - failed} passed, ${failed} failed`)
  return failed === 0
}

function runCommand(line: CommandLine): Promise<boolean> {
  const { seed = 1, peers, scenario, forMs, options } = line
  if (forMs !== undefined) return runFreshSeeds(line, forMs)
  if (line.measure) {
    // Noise throws and catches an error for each message, and its stack trace would be 4 % of the run.
    Error.stackTraceLimit = 0
    if (line.bare) installBareNodes()
    const setup = { count: peers ?? 1_000, isBare: line.bare === true }
    return run({ ...options, seed }, world => measure(world, setup, console.log))
  }
  const traced = { ...options, seed, trace: console.log }
  return run(traced, scenario ? scenarios[scenario]!.script : world => runSeed(world, peers))
}

const line = await parseCommandLine().catch((error: Error) => {
  console.error(`${error.message}\n${usage}`)
  process.exit(2)
})
if (line.help) console.log(usage)
else process.exit((await runCommand(line)) ? 0 : 1)
