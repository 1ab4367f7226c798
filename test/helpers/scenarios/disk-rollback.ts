// A demo cluster in which the disk of p3 is taken back to an older image while p3 is down.
import { constants, copyFileSync, readFileSync, statSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { apiOf, retried } from '../cluster/api.ts'
import { DemoCluster, tool } from '../cluster/demo-cluster.ts'
import { moveHead } from '../cluster/replica-contents.ts'
import { pause, wake } from '../faults/pause.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { sleep } from '../sleep.ts'

export class OlderImage {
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
    // In the peer's directory, which is gone when the demo is.
    const { dir } = this.demo.peer('p3')
    this.#saved = join(dir, 'saved.img')
    this.#markPath = join(dir, 'log-marks', `${disk.id}`)
  }

  save(): void {
    copyFileSync(this.#path, this.#saved, constants.COPYFILE_FICLONE)
  }

  /** Nothing is left on the disk. */
  wipe(): void {
    const { size } = statSync(this.#path)
    truncateSync(this.#path, 0)
    truncateSync(this.#path, size)
  }

  write(byte: number): Promise<string> {
    return tool('qemu-io', '-f', 'raw', '-c', `write -P ${byte} 0 32M`, this.demo.uri)
  }

  /** The image is taken while p3 runs, which is killed later. */
  async ofTheSameRun(older: number, newer: number, times: number): Promise<void> {
    const { demo } = this
    await this.write(older)
    const pids = [demo.peer('p3').data_pid!]
    await pause(pids)
    this.save()
    wake(pids)
    await demo.waitHealthy()
    await this.write(newer)
    await this.#untilMarked(newer)
    await demo.act('kill', 'p3')
    await this.putBackAndExpect(newer, times)
  }

  /** p3 is down. Its disk is filled anew, and then gives what was written last. */
  async putBackAndExpect(byte: number, times: number): Promise<void> {
    copyFileSync(this.#saved, this.#path, constants.COPYFILE_FICLONE)
    await this.startAndExpect(byte, times)
  }

  async startAndExpect(byte: number, times: number): Promise<void> {
    await this.demo.act('start', 'p3')
    await this.untilUnfit(times)
    await this.demo.waitHealthy()
    await this.#readAt('p3', byte)
    await this.#readAt('p1', byte)
  }

  /**
   * Until p3 has noted that its log came further than what was written until now: every second it
   * notes how far the log came, if it came any further.
   */
  async #untilMarked(byte: number): Promise<void> {
    const mark = () => readFileSync(this.#markPath, 'hex')
    const end = Date.now() + hangGuardMs
    const known = mark()
    await this.write(byte)
    while (mark() === known) {
      if (Date.now() > end) throw new Error('the mark of the log stays where it is')
      await sleep(50)
    }
  }

  /** How often the cluster has said of this disk that it cannot be trusted. */
  async timesUnfit(): Promise<number> {
    const events = await retried(hangGuardMs, () => this.#api('p1').call('event.list'))
    return events.filter(one => one.code === 'store_unfit' && one.subject === this.#subject).length
  }

  async untilUnfit(times: number): Promise<void> {
    const end = Date.now() + hangGuardMs
    while ((await this.timesUnfit()) < times) {
      if (Date.now() > end) throw new Error(`the rollback was not recognised: ${times}`)
      await sleep(200)
    }
    assert.is(await this.timesUnfit(), times)
  }

  /** The volume's head goes to this peer, which reads its own disk first. */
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
