// The scenario of the rollback tests. While p3 is down, its disk is replaced with an older image of
// itself, as after restoring a snapshot. The cluster must detect this and rebuild the disk.
import { constants, copyFileSync, readFileSync, statSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { apiOf, retry } from '../cluster/api.ts'
import { DemoCluster, tool } from '../cluster/demo-cluster.ts'
import { moveHead } from '../cluster/replica-contents.ts'
import { pause, resume } from '../faults/pause.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { sleep } from '../sleep.ts'

/** A demo cluster with a saved image of p3's disk. */
export class DiskRollbackScenario {
  readonly demo = new DemoCluster()
  #path = ''
  #saved = ''
  #subject = ''
  #markPath = ''

  async up(...args: string[]): Promise<void> {
    await this.demo.up(...args)
    const disks = await this.#api('p1').call('disk.list')
    const disk = disks.find(one => one.peer === 'p3')!
    this.#path = disk.path
    this.#subject = `disk ${disk.id}`
    // Keep the image in the peer's directory, so that `demo down` removes it.
    const { dir } = this.demo.peer('p3')
    this.#saved = join(dir, 'saved.img')
    this.#markPath = join(dir, 'log-marks', `${disk.id}`)
  }

  /** Saves an image of the disk. */
  save(): void {
    copyFileSync(this.#path, this.#saved, constants.COPYFILE_FICLONE)
  }

  /** Replaces the contents of the disk with zeros. */
  wipe(): void {
    const { size } = statSync(this.#path)
    truncateSync(this.#path, 0)
    truncateSync(this.#path, size)
  }

  /** Fills the first 32 MiB of the volume with `byte`. */
  write(byte: number): Promise<string> {
    return tool('qemu-io', '-f', 'raw', '-c', `write -P ${byte} 0 32M`, this.demo.uri)
  }

  /**
   * Saves an image while p3 is running, writes newer data, then kills p3 and restores the image.
   */
  async rollBackWithinRun(older: number, newer: number, times: number): Promise<void> {
    const { demo } = this
    await this.write(older)
    const pids = [demo.peer('p3').data_pid!]
    await pause(pids)
    this.save()
    resume(pids)
    await demo.waitHealthy()
    await this.write(newer)
    await this.#waitForLogMark(newer)
    await demo.act('kill', 'p3')
    await this.restoreAndExpect(newer, times)
  }

  /** Restores the saved image while p3 is down, then continues as `startAndExpect`. */
  async restoreAndExpect(byte: number, times: number): Promise<void> {
    copyFileSync(this.#saved, this.#path, constants.COPYFILE_FICLONE)
    await this.startAndExpect(byte, times)
  }

  /**
   * Starts p3, expects its disk to be declared unfit for the `times`-th time and rebuilt, and
   * verifies that the volume contains `byte`.
   */
  async startAndExpect(byte: number, times: number): Promise<void> {
    await this.demo.act('start', 'p3')
    await this.waitUntilUnfit(times)
    await this.demo.waitHealthy()
    await this.#readAt('p3', byte)
    await this.#readAt('p1', byte)
  }

  /**
   * Writes, and waits until p3 has persisted a log position beyond all earlier writes. A peer
   * persists that position once a second if it has advanced.
   */
  async #waitForLogMark(byte: number): Promise<void> {
    const mark = () => readFileSync(this.#markPath, 'hex')
    const end = Date.now() + hangGuardMs
    const known = mark()
    await this.write(byte)
    while (mark() === known) {
      if (Date.now() > end) throw new Error('the persisted log position did not advance')
      await sleep(50)
    }
  }

  /** Returns how often the cluster has declared this disk unfit. */
  async countUnfitEvents(): Promise<number> {
    const events = await retry(hangGuardMs, () => this.#api('p1').call('event.list'))
    return events.filter(one => one.code === 'store_unfit' && one.subject === this.#subject).length
  }

  async waitUntilUnfit(times: number): Promise<void> {
    const end = Date.now() + hangGuardMs
    while ((await this.countUnfitEvents()) < times) {
      if (Date.now() > end) throw new Error(`rollback number ${times} was not detected`)
      await sleep(200)
    }
    assert.is(await this.countUnfitEvents(), times)
  }

  /** Verifies the volume with its head at this peer, which reads the local replica. */
  async #readAt(name: string, byte: number): Promise<void> {
    const { demo } = this
    await moveHead(demo, name)
    const read = await tool('qemu-io', '-f', 'raw', '-c', `read -P ${byte} 0 32M`, demo.uri)
    assert.not.match(read, /verification failed/)
  }

  #api(name: string) {
    return apiOf(this.demo.peer(name).server)
  }
}
