// Tests the order in which a killed data process is released: which of its threads the cleanup process
// waits for. No block device is involved.
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll, sleep } from '../../src/common/clock.ts'
import { identifyProcess } from '../../src/common/os/process-identity.ts'
import { startBareDataProcess } from '../helpers/bare-data-process.ts'
import { delayExit } from '../helpers/faults/delayed-exit.ts'
import { dataConfig } from '../helpers/fixtures/data-config.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'

if (process.getuid?.() !== 0) {
  console.log('tracing a thread of another process needs root')
  process.exit(77)
}

const test = suite('exit order')
/** This is longer than the cleanup process waits for a thread that has a time limit. */
const observationMs = 1_500
let dir: string
let data: Awaited<ReturnType<typeof startBareDataProcess>>

test.before.each(async () => {
  dir = fs.mkdtempSync(join(tmpdir(), 'shoal-exit-'))
  const configPath = join(dir, 'data.json')
  fs.writeFileSync(configPath, JSON.stringify(dataConfig(dir)))
  data = await startBareDataProcess(configPath, dir)
})
test.after.each(() => fs.rmSync(dir, { recursive: true }))

test('no ring is released while an I/O thread exists', async () => {
  const finishExit = await delayExit(await threadNamed(/^io-0$/))
  const rings = ringsOf(data.cleanup)
  assert.ok(rings.length > 0)
  const killed = data.kill(data.pid)
  try {
    await untilExited(data.pid)
    await sleep(observationMs)
    const remaining = ringsOf(data.cleanup)
    const released = rings.filter(ring => !remaining.includes(ring))
    assert.equal(released, [])
  } finally {
    await finishExit()
  }
  await killed
  await untilExited(data.cleanup)
})

test('a store thread that cannot exit does not delay the release', async () => {
  const disk = { path: join(dir, 'disk'), size: 2 ** 24, class: 'ssd' } as const
  await data.client.request('disk.add', { ...disk, wipe: true, existing: false })
  const finishExit = await delayExit(await threadNamed(/^store-/))
  const killed = data.kill(data.pid)
  try {
    await untilExited(data.cleanup)
  } finally {
    await finishExit()
  }
  await killed
})

/** Waits until the data process has a thread with a matching name, and returns its ID. */
async function threadNamed(name: RegExp): Promise<number> {
  const tasks = `/proc/${data.pid}/task`
  const nameOf = (tid: string) => ifPresent(() => fs.readFileSync(`${tasks}/${tid}/comm`, 'utf8'))
  const find = () => fs.readdirSync(tasks).find(tid => name.test(nameOf(tid).trim()))
  const tid = await poll(hangGuardMs, 20, find)
  assert.ok(tid, `no thread matches ${name}`)
  return Number(tid)
}

/** Returns the numbers of the descriptors that a process has for io_uring instances. */
function ringsOf(pid: number): string[] {
  const isRing = (fd: string) =>
    ifPresent(() => fs.readlinkSync(`/proc/${pid}/fd/${fd}`)).includes('io_uring')
  return identifyProcess(pid) ? fs.readdirSync(`/proc/${pid}/fd`).filter(isRing) : []
}

/** Returns what `read` finds in /proc, or an empty string if the entry has just disappeared. */
function ifPresent(read: () => string): string {
  try {
    return read()
  } catch {
    return ''
  }
}

async function untilExited(pid: number): Promise<void> {
  const hasExited = await poll(hangGuardMs, 20, () => !identifyProcess(pid) || undefined)
  assert.ok(hasExited, `process ${pid} is still running`)
}

test.run()
