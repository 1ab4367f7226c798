// Faults of the switches and ports of a `NetCluster`. Networks are numbered from 0.
import { execFileSync } from 'node:child_process'
import type { NetCluster } from '../cluster/net-cluster.ts'

/** The ways in which a switch fails. `large` drops only the packets of full size. */
export const switchFaults = ['silence', 'carrier', 'one-way', 'large'] as const

/** Injects faults, and remembers how to undo them. */
export class LinkFaults {
  readonly #net: NetCluster
  readonly #undo: (() => void)[] = []

  constructor(net: NetCluster) {
    this.#net = net
  }

  failSwitch(network: number, fault: (typeof switchFaults)[number] = 'silence'): void {
    const { names } = this.#net
    for (const name of fault === 'one-way' ? names.slice(1) : names) {
      if (fault === 'carrier') this.#unplug(name, network)
      else if (fault === 'large') this.dropLargePackets(name, network)
      else this.#drop(name, network)
    }
  }

  dropLargePackets(name: string, network = 0): void {
    this.#disableOffload(network)
    this.#drop(name, network, '-m', 'length', '--length', '1400:65535')
  }

  /** Drops this share of the packets that arrive at a peer's port. */
  losePackets(name: string, share: number, network = 0): void {
    this.#disableOffload(network)
    this.#drop(name, network, '-m', 'statistic', '--mode', 'random', '--probability', `${share}`)
  }

  /** Limits both directions of a peer's port. A small burst makes it behave like a slow cable. */
  limitRate(name: string, mbit: number, network = 0): void {
    const tbf = ['root', 'tbf', 'rate', `${mbit}mbit`, 'burst', '4k', 'latency', '20ms']
    const ends: [string[], string][] = [
      [[], this.#net.switchPort(name, network)],
      [['-n', this.#net.peer(name).namespace], `eth${network}`],
    ]
    for (const [where, device] of ends) {
      run('tc', ...where, 'qdisc', 'add', 'dev', device, ...tbf)
      this.#undo.push(() => run('tc', ...where, 'qdisc', 'del', 'dev', device, 'root'))
    }
  }

  /** Undoes these faults, and the partitions of the cluster. */
  repair(): void {
    for (const undo of this.#undo.splice(0)) undo()
    this.#net.heal()
  }

  #unplug(name: string, network: number): void {
    const port = this.#net.switchPort(name, network)
    run('ip', 'link', 'set', port, 'down')
    this.#undo.push(() => run('ip', 'link', 'set', port, 'up'))
  }

  #drop(name: string, network: number, ...match: string[]): void {
    const rule = ['-A', 'INPUT', '-i', `eth${network}`, ...match, '-j', 'DROP']
    run('ip', 'netns', 'exec', this.#net.peer(name).namespace, 'iptables', '-w', ...rule)
  }

  /** With segmentation offload, the firewall would see up to 64 KiB as one packet. */
  #disableOffload(network: number): void {
    for (const { namespace } of this.#net.peers) {
      const set = (count: number) =>
        run('ip', '-n', namespace, 'link', 'set', `eth${network}`, 'gso_max_segs', `${count}`)
      set(1)
      this.#undo.push(() => set(65_535))
    }
  }
}

function run(command: string, ...args: string[]): void {
  execFileSync(command, args, { stdio: ['ignore', 'ignore', 'pipe'] })
}
