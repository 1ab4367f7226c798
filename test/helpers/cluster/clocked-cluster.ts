// Runs a cluster in which a test can set the wall clock of each peer.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { WallClock } from '../faults/wall-clock.ts'
import { NetCluster } from './net-cluster.ts'

/** A `NetCluster` whose peers start with an adjustable wall clock. */
export class ClockedCluster extends NetCluster {
  readonly #clocks = new Map<string, WallClock>()

  clock(name: string): WallClock {
    const known = this.#clocks.get(name)
    if (known) return known
    const clock = new WallClock(join(this.dir, `${name}.clock`))
    this.#clocks.set(name, clock)
    return clock
  }

  override start(name: string, prefix = this.clock(name).prefix): Promise<void> {
    return super.start(name, prefix)
  }

  /** Also removes the shared memory that libfaketime leaves behind when its process is killed. */
  override async down(): Promise<void> {
    const pids = this.names.flatMap(name => Object.values(this.pids(name)))
    await super.down()
    for (const pid of pids)
      for (const kind of ['faketime_shm', 'sem.faketime_sem'])
        rmSync(`/dev/shm/${kind}_${pid}`, { force: true })
  }
}
