// Injects the faults of the soak test, one or two at a time, and detects processes that exit without
// having been killed.
import { readFileSync } from 'node:fs'
import { peerPaths } from '../../../src/common/paths.ts'
import type { Dice } from '../../helpers/dice.ts'
import { LinkFaults, switchFaults } from '../../helpers/faults/links.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'
import { partner } from './mirrors.ts'
import type { Run } from './run.ts'
import { restrictedClient } from './volumes.ts'

/** These peers are paused and partitioned, but never killed, because a restart would hide a leak. */
export const survivors = ['p1', 'p2', restrictedClient, partner]
/** The two processes of a peer. */
export const parts = ['data', 'control'] as const

/** The number of switches. Each peer has a port at each. */
export const networks = 2

const mortals = ['p3', 'p4', 'p5']
const durationsMs = [500, 2_000, 4_000, 7_000, 12_000, 25_000]
const kinds = ['kill', 'kill', 'pause', 'partition', 'partition', 'path', 'path'] as const

/** A fault that is in effect. */
interface Fault {
  text: string
  end: () => unknown
}

/** The source of faults. Their sequence depends only on the seed. */
export class Faults {
  readonly #run: Run
  readonly #dice: Dice
  readonly #links: LinkFaults
  readonly #pids = new Map<string, string>()

  constructor(run: Run, dice: Dice) {
    this.#run = run
    this.#dice = dice
    this.#links = new LinkFaults(run.net)
    for (const name of run.net.names) this.#recordPids(name)
  }

  /** Injects a fault or two, and ends them after a random time. */
  async inject(): Promise<void> {
    const dice = this.#dice
    const [first, second] = [dice.pick(kinds), dice.pick(kinds)]
    const isDouble = dice.below(3) === 0 && first !== second
    // A kill comes first and ends last, so that no pause meets a process that is being replaced.
    const chosen = isDouble ? [first, second].sort() : [first]
    const victims = dice.shuffle(mortals).slice(0, dice.pick([1, 1, 1, 2]))
    const others = this.#run.net.names.filter(name => !victims.includes(name))
    const faults: Fault[] = []
    for (const kind of chosen) {
      if (kind === 'kill') faults.push(await this.#kill(victims))
      else if (kind === 'pause') faults.push(await this.#pause(dice.pick(others)))
      else faults.push(kind === 'path' ? this.#failPath() : this.#partition())
      this.#run.count(`faults: ${kind}`)
    }
    const ms = dice.pick(durationsMs)
    this.#run.log(`${faults.map(fault => fault.text).join('; ')}, for ${ms / 1000} s`)
    await sleep(ms)
    for (const fault of faults.reverse()) await fault.end()
  }

  /** Reports each panic, and each process that has exited without having been killed. */
  findCrashes(): void {
    const { net } = this.#run
    for (const [name, expected] of this.#pids) {
      const found = JSON.stringify(net.pids(name))
      if (found !== expected) this.#run.report(`${name} has crashed: ${expected} became ${found}`)
      this.#recordPids(name)
      // The IDs do not reveal a crash during a restart.
      const log = readFileSync(peerPaths(net.peer(name).dir).dataLog, 'utf8')
      for (const panic of log.match(/^.*panicked.*\n.*/gm) ?? [])
        this.#run.report(`${name}: ${panic}`)
    }
  }

  async #kill(names: string[]): Promise<Fault> {
    const { net } = this.#run
    const part = this.#dice.pick([undefined, undefined, ...parts])
    for (const name of names) await net.kill(name, part)
    const restart = async (name: string) => {
      // The control process restarts the data process.
      if (part !== 'data') await net.start(name)
      await this.#run.until(`the return of ${name}`, async () => {
        const isReady = await net
          .peer(name)
          .api.text('/readyz')
          .catch(() => false)
        return isReady && net.pids(name).data
      })
      this.#recordPids(name)
    }
    return {
      text: `kill ${part ?? 'all'} of ${names.join(' and ')}`,
      end: () => Promise.all(names.map(restart)),
    }
  }

  async #pause(name: string): Promise<Fault> {
    const paused = this.#dice.pick([parts, parts, ['data'], ['control']] as const)
    const pids = paused.map(part => this.#run.net.pids(name)[part]!)
    await pause(pids)
    return { text: `pause ${paused.join(' and ')} of ${name}`, end: () => resume(pids) }
  }

  #partition(): Fault {
    const { net } = this.#run
    const members = this.#dice.shuffle(this.#run.members.map(peer => peer.name))
    // The shapes are those of the members. The other two peers are on the far side.
    const [head, ...others] = [...members, restrictedClient, partner]
    const { name, cut } = this.#dice.pick(partitions)
    cut(net, head!, others)
    return { text: `${name} (${head}; ${others.join(' ')})`, end: () => net.heal() }
  }

  /** Fails a switch, or makes one port lossy, slow or unable to receive large packets. */
  #failPath(): Fault {
    const [dice, links] = [this.#dice, this.#links]
    const [name, network] = [dice.pick(this.#run.net.names), dice.below(networks)]
    const [port, kind] = [`port ${network} of ${name}`, dice.pick(switchFaults)]
    const [text, inject] = dice.pick<[string, () => void]>([
      [`switch ${network} fails (${kind})`, () => links.failSwitch(network, kind)],
      [`${port} loses 5 %`, () => links.losePackets(name, 0.05, network)],
      [`${port} runs at 10 Mbit/s`, () => links.limitRate(name, 10, network)],
      [`${port} drops large packets`, () => links.dropLargePackets(name, network)],
    ])
    inject()
    return { text, end: () => links.repair() }
  }

  #recordPids(name: string): void {
    this.#pids.set(name, JSON.stringify(this.#run.net.pids(name)))
  }
}
