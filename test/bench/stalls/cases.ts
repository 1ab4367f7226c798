// The scenarios of the stall benchmark. Each injects one fault and has a target (`aim`, in
// milliseconds) for the stall that a client sees.
import type { StallBench } from './bench.ts'
import { networkCases } from './network-cases.ts'

/** The result of one trial. */
export interface Sample {
  longestMs: number
  /** The p99.9 latency of the trial's writes. Only scenarios that run a load have it. */
  p999Ms?: number
  p99Ms?: number
  bytesPerSecond?: number
  /** A breakdown of the stall in milliseconds, and other figures of the scenario. */
  parts?: Record<string, number>
}

/** One scenario. */
export interface Case {
  key: string
  name: string
  aim: string
  /** The number of switches of the cluster; one by default. */
  networks?: number
  measure: (bench: StallBench, trial: number) => Promise<Sample>
}

const frozenMs = 10_000
/** Duration of a load that spans the whole freeze of a control process. */
const longSeconds = 15

export const cases: Case[] = [
  {
    ...{ key: 'quiet', name: 'no fault', aim: '' },
    measure: bench => bench.loaded(async () => undefined),
  },
  {
    ...{ key: 'control', name: 'the control process of the head peer is killed' },
    aim: 'same as no fault',
    measure: async (bench, trial) => {
      const user = await userOf(bench, trial)
      return bench.loaded(() => bench.kill(user, 'control'), { user })
    },
  },
  {
    ...{ key: 'quiet-long', name: `no fault, for ${longSeconds} s`, aim: '' },
    measure: bench => bench.loaded(async () => undefined, { seconds: longSeconds }),
  },
  {
    ...{ key: 'frozen', aim: 'same as no fault' },
    name: `the control process of the head peer is frozen for 10 s, of ${longSeconds} s`,
    measure: async (bench, trial) => {
      const user = await userOf(bench, trial)
      const act = () => bench.freezeControl(user, frozenMs)
      return bench.loaded(act, { user, seconds: longSeconds })
    },
  },
  {
    ...{ key: 'member', name: 'a non-leader member is killed', aim: 'p99 1000' },
    measure: async (bench, trial) => {
      const user = await userOf(bench, trial)
      const victim = await bench.member(user)
      return bench.loaded(() => bench.kill(victim), { user })
    },
  },
  {
    ...{ key: 'silent', name: 'a member is silently partitioned', aim: '3000' },
    measure: async bench => {
      const victim = await bench.member()
      return bench.loaded(() => bench.vanish(victim), { away: victim })
    },
  },
  {
    ...{ key: 'leader', name: 'the leader, which holds a replica, is killed', aim: '4000' },
    measure: async bench => {
      const victim = await bench.leaderWithReplica()
      return bench.loaded(() => bench.kill(victim), { away: victim })
    },
  },
  {
    ...{ key: 'bare-leader', name: 'the leader, which holds no replica, is killed' },
    aim: 'p99.9 1.2x of quiet',
    measure: async bench => {
      const victim = await bench.leaderWithoutReplica()
      return bench.loaded(() => bench.kill(victim), { away: victim })
    },
  },
  {
    ...{ key: 'restart', name: 'a non-leader member restarts gracefully', aim: '50' },
    measure: async bench => {
      const victim = await bench.member()
      return bench.loaded(() => bench.restart(victim), { away: victim })
    },
  },
  {
    ...{ key: 'leader-restart', name: 'the leader restarts gracefully', aim: '50' },
    measure: async bench => {
      const victim = await bench.leaderWithReplica()
      return bench.loaded(() => bench.restart(victim), { away: victim })
    },
  },
  {
    ...{ key: 'takeover', name: "the head's peer is killed, until a write elsewhere completes" },
    aim: 'lease + 1000 = 3000',
    measure: (bench, trial) => bench.takeOver(trial),
  },
  {
    ...{ key: 'data', name: "the head's data process is killed, until a read completes" },
    aim: '2000',
    measure: async (bench, trial) => bench.restartData(await userOf(bench, trial)),
  },
  {
    ...{ key: 'move', name: 'a head moves gracefully, until a write elsewhere completes' },
    aim: '20',
    measure: (bench, trial) => bench.moveHead(trial),
  },
  ...networkCases,
]

/** Chooses the peer for the head. In every other trial it is the leader. */
function userOf(bench: StallBench, trial: number): Promise<string> {
  return trial % 2 === 1 ? bench.leaderWithReplica() : bench.member()
}
