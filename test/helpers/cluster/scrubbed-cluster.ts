// A demo cluster for the tests that corrupt disks. It writes and verifies 24 MiB of data, and runs
// scrubs and disk checks.
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import type { ScrubResult } from '../../../src/data/state.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { DemoCluster, fio } from './demo-cluster.ts'

interface Scrub {
  is_done: boolean
  disks: { disk: number; peer: string; result: ScrubResult | null }[]
}

interface Disk {
  id: number
  peer: string
  path: string
}

const data = ['--size=24M', '--bs=64k', '--iodepth=8']

/** A demo cluster with one disk per peer. */
export class ScrubbedCluster extends DemoCluster {
  async fill(): Promise<void> {
    await fio({ uri: this.uri, rw: 'write', more: data })
  }

  /** Verifies what `fill` wrote. Throws on an I/O error or a mismatch. */
  async readBack(): Promise<void> {
    await fio({ uri: this.uri, rw: 'read', more: data })
  }

  async diskOf(peer: string): Promise<Disk> {
    const disks = await this.json<Disk[]>('p1', 'disk', 'list')
    return disks.find(disk => disk.peer === peer)!
  }

  /** Scrubs the volume on all disks, and returns the result of `peer`. */
  async scrubVolume(peer: string, volume = 'demo'): Promise<ScrubResult> {
    const found = await this.json<Scrub>('p1', 'volume', 'scrub', volume, '--wait')
    assert.ok(found.is_done && found.disks.every(disk => disk.result !== null))
    return found.disks.find(disk => disk.peer === peer)!.result!
  }

  async checkDisk(peer: string): Promise<ScrubResult> {
    const { id } = await this.diskOf(peer)
    // A peer stays in sync across a brief absence, so its store may still be opening.
    const ran = await poll(hangGuardMs, 200, async () => {
      const one = await this.shoal(peer, 'disk', 'scrub', String(id), '--wait', '--json')
      return one.stderr.includes('has no open store') ? undefined : one
    })
    assert.is(ran?.code, 0, ran?.stderr ?? `disk ${id} is not opened`)
    return (JSON.parse(ran!.stdout) as { result: ScrubResult }).result
  }
}
