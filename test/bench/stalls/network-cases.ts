// The scenarios of the stall benchmark in which a switch, a link or a port fails
// (docs/internals/paths.md). Their load reads back and verifies what it has written.
import { until } from '../../helpers/until.ts'
import type { StallBench } from './bench.ts'
import type { Case, Sample } from './cases.ts'

const portMbit = 100
const [first, second] = ['10.77.0.0/24', '10.78.0.0/24']

export const networkCases: Case[] = [
  {
    ...{ key: 'switch', name: 'the switch in use fails, with a second one present', networks: 2 },
    aim: '500, no eviction, and a return',
    measure: async bench => {
      await bench.useNetworks([first], [second])
      const sample = await bench.verified(async () => bench.faults.failSwitch(0))
      const back = await timed(() => bench.useNetworks([first], [second]))
      // The hold-down time doubles with each failure of a path.
      await bench.restartAll()
      return { ...sample, parts: { ...sample.parts, 'return after': back } }
    },
  },
  {
    ...{ key: 'standby', name: 'the standby switch is dead, until it is named', networks: 2 },
    aim: '60000',
    measure: async bench => {
      await bench.useNetworks([first], [second])
      bench.faults.failSwitch(1)
      const longestMs = await timed(() => named(bench, /path_down/))
      bench.faults.repair()
      await bench.restartAll()
      return { longestMs }
    },
  },
  {
    ...{ key: 'link', name: 'the link between two peers fails', aim: '1000, no eviction' },
    measure: async bench => {
      const user = await bench.member()
      const other = await bench.member(user)
      const sample = await bench.verified(async () => bench.net.cutBoth(user, other), { user })
      await bench.restartAll()
      return sample
    },
  },
  {
    ...{ key: 'lossy', name: 'one port loses 1 % of its packets', aim: 'p99 42, and named' },
    measure: bench =>
      badPort(bench, /link_lossy/, 50, name => bench.faults.losePackets(name, 0.01)),
  },
  {
    ...{ key: 'slow', name: `one port runs at ${portMbit} Mbit/s`, aim: 'named, no eviction' },
    measure: bench =>
      badPort(bench, /link_slow/, 35, name => bench.faults.limitRate(name, portMbit)),
  },
  {
    ...{ key: 'mtu', name: 'one of two ports of a peer drops large packets', networks: 2 },
    aim: 'named, no eviction',
    measure: async bench => {
      await bench.useNetworks([first], [second])
      return badPort(bench, /path_down/, 15, name => bench.faults.dropLargePackets(name))
    },
  },
  {
    ...{ key: 'mtu-only', name: 'the only port of a peer drops large packets' },
    aim: 'named, no other peer evicted',
    measure: bench =>
      badPort(bench, /peer_excluded|peer_down/, 30, name => bench.faults.dropLargePackets(name)),
  },
  {
    ...{ key: 'spread', name: `two links of ${portMbit} Mbit/s`, networks: 2 },
    aim: '1.6 times the bandwidth of one',
    measure: async bench => {
      const user = await bench.member()
      const stream = async (replication: string[]) => {
        await bench.useNetworks(replication, [])
        for (const network of [0, 1]) bench.faults.limitRate(user, portMbit, network)
        return bench.streamed(user)
      }
      const [one, two] = [await stream([first]), await stream([first, second])]
      return { ...two, parts: { 'times one link': two.bytesPerSecond! / one.bytesPerSecond! } }
    },
  },
]

/** Writes at depth 1 for `seconds`, while the port of another member has a fault that `code` names. */
async function badPort(
  bench: StallBench,
  code: RegExp,
  seconds: number,
  act: (name: string) => void,
): Promise<Sample> {
  const victim = await bench.member()
  const began = Date.now()
  let namedMs = 0
  const inject = async () => {
    act(victim)
    namedMs = await timed(() => named(bench, code))
  }
  const sample = await bench.verified(inject, { away: victim, seconds, depth: 1 })
  const others = (await bench.evictedSince(began)).filter(name => name !== victim).length
  await bench.restartAll()
  const parts = { 'evictions of other peers': others, p99: sample.p99Ms!, 'named after': namedMs }
  return { ...sample, parts: { ...sample.parts, ...parts } }
}

function named(bench: StallBench, code: RegExp): Promise<void> {
  return until(`the status reports ${code}`, async () => {
    const { reasons } = await bench.net.peer('p1').api.call('status.show')
    return reasons.some(reason => code.test(reason.code))
  })
}

async function timed(act: () => Promise<unknown>): Promise<number> {
  const begun = performance.now()
  await act()
  return performance.now() - begun
}
