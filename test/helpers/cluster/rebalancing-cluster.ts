// A demo cluster for tests of data movement. While it waits for a rebalance, it checks that no PG
// gives up a replica before the replacement is in sync.

import * as assert from 'uvu/assert'
import { sleep } from '../sleep.ts'
import { apiOf } from './api.ts'
import { DemoCluster } from './demo-cluster.ts'

interface Pg {
  index: number
  members: number[]
  in_sync: number[]
  joining: number | null
}

/** The fields of `shoal cluster map` that tests use. */
export interface MapView {
  peers: { id: number; name: string; state: string; rack: string }[]
  disks: { id: number; peer: string; state: string }[]
  policies: { name: string; copies: number; pgs: Pg[] }[]
}

interface Task {
  kind: string
  id: string
  state: string
  members_left: number | null
}

const pollMs = 300
/** Consecutive idle polls after which any pending change must have been planned. */
const idlePollsRequired = 8

/** A `DemoCluster` that can inspect placement and wait for it to settle. */
export class RebalancingCluster extends DemoCluster {
  map(peer = 'p1'): Promise<MapView> {
    return this.json<MapView>(peer, 'cluster', 'map')
  }

  tasks(peer = 'p1'): Promise<Task[]> {
    return this.json<Task[]>(peer, 'task', 'list')
  }

  /** Returns the ID of the peer's first disk. */
  async diskOf(peer: string): Promise<number> {
    return (await this.map()).disks.find(disk => disk.peer === peer)!.id
  }

  /**
   * Waits until no movement is running or pending and every PG has `width` members. Fails if a PG
   * is ever seen with fewer than `copies` replicas in sync.
   */
  async settle(limitMs: number, copies = 3, peer = 'p1', width = 3): Promise<MapView> {
    const api = apiOf(this.peer(peer).server)
    const end = Date.now() + limitMs
    let left: Task[] = []
    let idlePolls = 0
    while (Date.now() < end) {
      const map = (await api.call('cluster.map')) as unknown as MapView
      this.#assertRedundancy(map, copies)
      left = (await api.call('task.list')).filter(
        task => ['rebuild', 'rebalance'].includes(task.kind) || isOpen(task),
      )
      const isComplete = map.policies.every(policy => policy.pgs.every(pg => isSettled(pg, width)))
      idlePolls = left.length === 0 && isComplete ? idlePolls + 1 : 0
      if (idlePolls === idlePollsRequired) return map
      await sleep(pollMs)
    }
    throw new Error(`placement did not settle within ${limitMs} ms: ${JSON.stringify(left)}`)
  }

  #assertRedundancy(map: MapView, copies: number): void {
    for (const policy of map.policies) {
      for (const { index, in_sync } of policy.pgs) {
        assert.ok(in_sync.length >= copies, `PG ${index} has only disks ${in_sync} in sync`)
      }
    }
  }
}

function isOpen(task: Task): boolean {
  return task.id.startsWith('drain-') && task.state !== 'done'
}

function isSettled({ joining, members, in_sync }: Pg, width: number): boolean {
  return joining === null && members.length === width && in_sync.length === width
}

/** Returns the number of PG memberships of each disk, over all policies. */
export function membersByDisk(map: MapView): Map<number, number> {
  const counts = new Map(map.disks.map(disk => [disk.id, 0]))
  for (const policy of map.policies) {
    for (const { members } of policy.pgs)
      for (const disk of members) counts.set(disk, counts.get(disk)! + 1)
  }
  return counts
}

/** Asserts that no two members of a PG share a failure domain, as given by `domainOf`. */
export function assertApart(map: MapView, domainOf: (disk: number) => string): void {
  for (const { pgs } of map.policies) {
    for (const { index, members } of pgs) {
      const domains = new Set(members.map(domainOf))
      assert.is(
        domains.size,
        members.length,
        `PG ${index} has two members in one of ${[...domains]}`,
      )
    }
  }
}

/** Asserts that each of these equally weighted disks is within one PG of its share. */
export function assertEven(map: MapView, disks: readonly number[]): void {
  const counts = membersByDisk(map)
  const total = [...counts.values()].reduce((sum, count) => sum + count, 0)
  const share = total / disks.length
  for (const disk of disks) {
    const count = counts.get(disk)!
    assert.ok(Math.abs(count - share) < 1, `disk ${disk} is in ${count} PGs; its share is ${share}`)
  }
}
