// Tests what the host of a unit does with a real ext4 on a loop device.
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock as clock } from '../../../src/common/clock.ts'
import { ProgramHost } from '../../../src/services/failover/workloads/program-host.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('mounting a file system')
const test = suite('program host')
let runDir = ''
let host: ProgramHost
const shell = (script: string) =>
  execFileSync('sh', ['-ec', script], { cwd: runDir, encoding: 'utf8' })

test.before.each(() => {
  runDir = mkdtempSync(join(tmpdir(), 'shoal-host-'))
  shell(`truncate -s 8M disk; mkfs.ext4 -q disk; mkdir data other copy
    mount -o loop disk data; touch mounted-0`)
  const volumes = [{ id: 1, name: 'db', dir: join(runDir, 'data') }]
  host = new ProgramHost({
    spec: { type: 'workload', name: 'db', kind: 'unit', target: 'db', volumes, address: null },
    ...{ kind: 'unit', runDir, logPath: join(runDir, 'log'), holdMs: 10_000, clock },
    ...{ devices: null as never, mounter: null as never },
  })
})

test.after.each(() => {
  spawnSync('umount', ['data', 'other', 'copy'], { cwd: runDir })
  rmSync(runDir, { recursive: true })
})

test('the last writes reach the device although the file system stays in use', async () => {
  shell('mount --bind data other; echo last >data/saved')
  await host.tearDown(false)
  assert.is(shell('cp disk moved; mount -o loop moved copy; cat copy/saved'), 'last\n')
})

test('a volume that is unmounted beneath its unit impairs it', async () => {
  assert.is(await host.whyImpaired(), null)
  shell('umount data')
  assert.match(`${await host.whyImpaired()}`, 'db has been unmounted')
})

test.run()
