// Two sites with two peers each, and a witness in a third, in network namespaces. The west has a
// bridge of its own, behind a veth pair whose counters show the traffic on the link between the sites.
import { execFileSync, spawnSync } from 'node:child_process'
import { sleep } from '../sleep.ts'
import { until } from '../until.ts'
import { isHealthy } from './health.ts'
import { NetCluster, type NetOptions } from './net-cluster.ts'

/** The peers of each site. */
export const sites = { east: ['p1', 'p2'], west: ['p3', 'p4'], witness: ['p5'] }
/** The name of a site, which is also its zone. */
export type Site = keyof typeof sites

const siteNames = Object.keys(sites) as Site[]

/** Returns the site of a peer. */
export function siteOf(peer: string): Site {
  return siteNames.find(site => sites[site].includes(peer))!
}

/** A cluster without a policy, whose links between the sites can fail. */
export class StretchCluster {
  readonly net: NetCluster

  constructor(options: Partial<NetOptions> = {}) {
    const zones = Object.fromEntries(
      Object.values(sites)
        .flat()
        .map(peer => [peer, siteOf(peer)]),
    )
    const roles = { peers: 5, diskless: sites.witness, witness: sites.witness[0]!, zones }
    this.net = new NetCluster({ ...roles, hasOwnPolicy: true, resyncBackoff: false, ...options })
  }

  /** Starts the cluster, and moves the west behind the link. */
  async up(): Promise<void> {
    await this.net.up()
    const bridge = `${this.#link}b`
    const ownEnd = `${this.#link}w`
    const main = this.net.switchPort('p1').replace(/v1$/, '')
    process.once('exit', this.#removeLink)
    ip('link', 'add', bridge, 'up', 'type', 'bridge')
    ip('link', 'add', this.#link, 'type', 'veth', 'peer', 'name', ownEnd)
    ip('link', 'set', this.#link, 'master', main, 'up')
    ip('link', 'set', ownEnd, 'master', bridge, 'up')
    for (const peer of sites.west) ip('link', 'set', this.net.switchPort(peer), 'master', bridge)
  }

  async down(): Promise<void> {
    await this.net.down()
    process.off('exit', this.#removeLink)
    this.#removeLink()
  }

  readonly #removeLink = () => {
    for (const link of [`${this.#link}b`, this.#link]) spawnSync('ip', ['link', 'del', link])
  }

  get #link(): string {
    return this.net.switchPort('p1').replace(/v1$/, 's')
  }

  /** Returns the bytes that have entered and left the west, including those of the witness. */
  linkBytes(): number {
    type Counters = { stats64: Record<'rx' | 'tx', { bytes: number }> }
    const [{ stats64 }] = JSON.parse(ip('-json', '-stats', 'link', 'show', this.#link)) as [
      Counters,
    ]
    return stats64.rx.bytes + stats64.tx.bytes
  }

  /** Drops all packets between two sites. */
  cut(one: Site, other: Site): void {
    this.net.split(sites[one], sites[other])
  }

  /** Waits for health, apart from `link_slow`, which a loaded machine causes on any virtual link. */
  waitHealthy(): Promise<void> {
    return until('health', async () => {
      const { health, reasons } = await this.net.peer('p1').api.call('status.show')
      const others = reasons.filter(reason => reason.code !== 'link_slow')
      if (isHealthy({ health, reasons: others })) return true
      throw new Error(JSON.stringify(others))
    })
  }

  /** Suspends one leader after another, until a peer of `site` leads. */
  async moveLeader(site: Site): Promise<void> {
    const { net } = this
    for (let leader = await net.leader(); siteOf(leader) !== site; leader = await net.leader()) {
      const pid = net.pids(leader).data!
      const other = net.names.find(name => name !== leader)!
      process.kill(pid, 'SIGSTOP')
      await until('another leader', async () => (await net.leader(other)) !== leader)
      process.kill(pid, 'SIGCONT')
      await sleep(500)
      await this.waitHealthy()
    }
  }
}

function ip(...args: string[]): string {
  return execFileSync('ip', args, { encoding: 'utf8' })
}
