// Interrupts a command with SIGKILL at a random time and then repeats it, to check that commands
// are idempotent and leave no partial state.
import { ShoalError } from '../../../src/common/errors.ts'
import type { seededRandom } from '../../../src/common/random.ts'
import { retry } from '../cluster/api.ts'
import type { NetCluster } from '../cluster/net-cluster.ts'
import { sleep, within } from '../sleep.ts'

const limitMs = 120_000
/** The assumed duration of a command that has not been measured yet. */
const defaultDurationMs = 200
const retryDelayMs = 100

/** The process or processes to kill. Without `part`, both processes of the peer are killed. */
export interface Victim {
  name: string
  /** Kill the leader, not the peer that receives the command. */
  isLeader: boolean
  part?: 'data' | 'control'
}

/** Every kind of victim. */
export const victims: Victim[] = [
  { name: 'data process killed', isLeader: false, part: 'data' },
  { name: 'control process killed', isLeader: false, part: 'control' },
  { name: 'both killed', isLeader: false },
  { name: 'leader killed', isLeader: true },
]

/** A command under test. */
export interface Stage {
  name: string
  /** The peer that receives the command. */
  at: string
  send: () => Promise<unknown>
  /** Error codes that mean that the first attempt has already taken effect. */
  done: string[]
  /** Returns whether the cluster has reached the expected final state. */
  check: () => Promise<boolean>
}

/** Runs commands against a cluster and kills a process during each. */
export class CommandInterrupter {
  readonly #net: NetCluster
  readonly #random: ReturnType<typeof seededRandom>
  /** The longest duration of each command so far, by name. */
  readonly #tookMs = new Map<string, number>()

  constructor(net: NetCluster, random: ReturnType<typeof seededRandom>) {
    this.#net = net
    this.#random = random
  }

  /** Interrupts the command, repeats it, and waits for the expected final state. */
  async run(victim: Victim, stage: Stage): Promise<void> {
    const afterMs = await this.interrupt(victim, stage)
    const startedAt = Date.now()
    const outcome = await this.repeat(stage.send, stage.done)
    const tookMs = Date.now() - startedAt
    if (outcome === 'ok') this.#recordDuration(stage.name, Math.min(tookMs, 2_000))
    await until(`${stage.name}, ${victim.name} after ${afterMs} ms`, stage.check)
    console.log(`      ${stage.name}: killed after ${afterMs} ms, retry: ${outcome}, ${tookMs} ms`)
  }

  /** Sends the command, kills the victim and restarts it. Returns the delay of the kill in ms. */
  async interrupt(victim: Victim, { name, at, send }: Stage): Promise<number> {
    const target = victim.isLeader ? await this.#net.leader() : at
    const startedAt = Date.now()
    const asked = send().then(
      () => this.#recordDuration(name, Date.now() - startedAt),
      () => undefined,
    )
    const afterMs = Math.round(
      this.#random.fraction() * 1.2 * (this.#tookMs.get(name) ?? defaultDurationMs),
    )
    await sleep(afterMs)
    await this.#net.kill(target, victim.part)
    // The control process restarts a dead data process.
    if (victim.part !== 'data') await this.#net.start(target)
    await within(limitMs, asked)
    return afterMs
  }

  /**
   * Repeats a request until it succeeds or fails with a code in `done`. Returns 'ok' or that code.
   */
  async repeat(send: () => Promise<unknown>, done: string[]): Promise<string> {
    const end = Date.now() + limitMs
    for (;;) {
      try {
        await send()
        return 'ok'
      } catch (thrown) {
        if (!(thrown instanceof ShoalError)) throw thrown
        if (done.includes(thrown.code)) return thrown.code
        if (Date.now() > end) throw thrown
      }
      await sleep(retryDelayMs)
    }
  }

  #recordDuration(name: string, ms: number): void {
    this.#tookMs.set(name, Math.max(this.#tookMs.get(name) ?? 0, ms))
  }
}

/** Polls until `isTrue` returns true, ignoring API errors. `what` names the condition in errors. */
export async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + limitMs
  while (!(await retry(limitMs, isTrue))) {
    if (Date.now() > end) throw new Error(`timed out after ${limitMs} ms waiting until ${what}`)
    await sleep(retryDelayMs)
  }
}
