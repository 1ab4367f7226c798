// What every step works with: the two clusters, the model, the random choices and the log of the run.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ApiClient } from '../../../src/api/client.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { Dice } from '../../helpers/dice.ts'
import { ClockedSite } from './clocked-site.ts'
import { Model, tenantPrefix, type Volume } from './model.ts'

/**
 * Changes the clusters and the model alike. It returns false, and changes nothing, if it does not apply
 * to the present state. Its choices depend only on the model, so that a seed always has the same steps.
 */
export type Step = (world: World) => Promise<unknown>

/** The steps of one feature by name, each with the number of times that a deck contains it. */
export type Steps = Record<string, [count: number, Step]>

/** Returns a step that runs `action` on a random volume that `isSuitable` accepts. */
export function onAny(
  isSuitable: (volume: Volume) => unknown,
  action: (world: World, volume: Volume) => Promise<unknown>,
): Step {
  return async (world: World) => {
    const volume = world.anyVolume(isSuitable)
    return volume !== undefined && action(world, volume)
  }
}

/** The state of one run. */
export class World {
  /** Holds the backup targets, and other files that belong to neither cluster. */
  readonly dir = mkdtempSync(join(tmpdir(), 'shoal-e2e-'))
  readonly sites = [new ClockedSite('a', this.dir), new ClockedSite('b', this.dir)] as const
  readonly model = new Model()
  readonly dice: Dice
  /** What the steps have done so far, one line each. */
  readonly log: string[] = []
  /** The number of commands that were refused as expected. */
  refusals = 0
  #serial = 0

  constructor(seed: number) {
    this.dice = new Dice(seed)
  }

  /** Starts the clusters. The first has a peer that does not vote, and the second a single peer. */
  async up(): Promise<void> {
    const [a, b] = this.sites
    await a.start(2, 2)
    await b.start(1, 3)
    await a.addRemote(b)
    await b.addRemote(a)
  }

  async down(): Promise<void> {
    await Promise.all(this.sites.map(site => site.down()))
    rmSync(this.dir, { recursive: true })
  }

  /** Adds a detail of the current step to the log. Volumes appear as `SITE/NAME#ID`. */
  note(...parts: (string | Volume)[]): void {
    const words = parts.map(part => (typeof part === 'string' ? part : titleOf(part)))
    this.log.push(`    ${words.join(' ')}`)
  }

  otherThan(site: ClockedSite): ClockedSite {
    return this.sites.find(one => one !== site)!
  }

  /** Returns true in one of `times` calls. */
  oneIn(times: number): boolean {
    return this.dice.below(times) === 0
  }

  /** Returns a random item, if there is one. */
  anyOf<T>(items: readonly T[]): T | undefined {
    return this.dice.pick(items)
  }

  anyVolume(isSuitable: (volume: Volume) => unknown = () => true): Volume | undefined {
    return this.anyOf(this.model.volumes.filter(isSuitable))
  }

  anyPeer(site: ClockedSite): string {
    return this.dice.pick(site.peers).name
  }

  /** Returns a client for a random peer. */
  admin(site: ClockedSite): ApiClient {
    return site.at(this.anyPeer(site))
  }

  /** Like `admin`, but may use the limited token if that covers the volumes `names`. */
  operator(site: ClockedSite, ...names: string[]): ApiClient {
    const isCovered = names.every(name => name.startsWith(tenantPrefix))
    if (!isCovered || this.oneIn(3)) return this.admin(site)
    this.note('with the limited token:')
    return site.remote()
  }

  /** Returns a name that the run has not used. */
  newName(prefix: string): string {
    return `${prefix}${++this.#serial}`
  }

  /** Returns incompressible data in which each sector differs from all earlier ones. */
  newData(bytes: number): Buffer {
    const serial = ++this.#serial
    const data = noise(serial % 256, bytes)
    for (let at = 0; at < bytes; at += 512) data.writeUInt32LE(serial, at)
    return data
  }
}

/** Names a volume in messages. */
export function titleOf({ site, name, id }: Volume): string {
  return `${site.name}/${name}#${id}`
}
