// Tests that `demo down` stops exactly the processes of its own demo.
import { spawn } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { writeDemo } from '../../../src/clients/demo/demo-file.ts'
import { demoDown, demoStatus } from '../../../src/clients/demo/down.ts'
import { planDemo } from '../../../src/clients/demo/plan.ts'
import { identifyProcess, isAlive, writePidFile } from '../../../src/common/os/process-identity.ts'

const processes = suite('demo processes')
const root = mkdtempSync(join(tmpdir(), 'shoal-demo-'))
processes.after(() => rmSync(root, { recursive: true }))

/** Creates a one-peer demo whose `pidFile` refers to a sleeping process. */
function demoWith(name: string, pidFile: string) {
  const dir = join(root, name)
  const wanted = { dir, peers: 1, disks: 1, disk_size: 2 ** 30, has_volume: false }
  mkdirSync(join(dir, 'p1/run'), { recursive: true })
  writeDemo(planDemo(wanted, undefined, () => 1))
  const child = spawn('sleep', ['600'])
  writePidFile(join(dir, 'p1/run', pidFile), child.pid!)
  return { dir, process: identifyProcess(child.pid!)! }
}

processes('down stops a daemon that has only just been spawned', async () => {
  const { dir, process } = demoWith('young', 'spawned.pid')
  await demoDown(dir, false)
  assert.not(isAlive(process))
})

processes(
  'down on a copied directory removes the copy and leaves the original running',
  async () => {
    const { dir, process } = demoWith('original', 'control.pid')
    const copy = join(root, 'copy')
    cpSync(dir, copy, { recursive: true })
    const shown = await demoStatus(copy)
    assert.equal(
      [shown.dir, ...shown.peers.map(peer => [peer.dir, peer.pid])],
      [copy, [join(copy, 'p1'), null]],
    )
    await demoDown(copy, false)
    assert.not(existsSync(copy))
    assert.ok(isAlive(process))
    await demoDown(dir, false)
    assert.not(isAlive(process))
  },
)

processes.run()
