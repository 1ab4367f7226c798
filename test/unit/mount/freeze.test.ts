// Tests that a frozen file system is always thawed, with the real kernel on a loop device.
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Mounter } from '../../../src/drivers/mount/mounter.ts'
import { whileFrozen } from '../../../src/filesystems/freeze.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { LoopVolumes, needLoopDevices } from '../../helpers/fixtures/loop-volumes.ts'

needLoopDevices()
const test = suite('freeze')
const { signal } = new AbortController()
let volumes: LoopVolumes
let dir: string
let device: string
before(test, async () => {
  volumes = await LoopVolumes.start()
  const { api } = volumes.fixture
  await api.call('volume.create', {
    body: { name: 'a', size: 2 ** 25, policy: null, block_size: 512 },
  })
  dir = join(volumes.fixture.dir, 'mount point')
  const request = { volume: 'a', dir, mkfs: 'ext4', options: [], takeover: false } as const
  await new Mounter(api, console.log).mount(request)
  device = volumes.devices.get('a')!.path
})
test.after(async () => {
  fsfreeze('--unfreeze')
  await volumes.close()
})

const fsfreeze = (flag: string) => spawnSync('fsfreeze', [flag, dir]).status === 0
/** The kernel refuses to freeze a file system twice. */
const isFrozen = () => !(fsfreeze('--freeze') && fsfreeze('--unfreeze'))
/** A write waits while the file system is frozen. */
const untilThawed = () => writeFile(join(dir, 'probe'), 'x')

test('the file system is frozen during the work, and thawed after success or failure', async () => {
  assert.ok(await whileFrozen([device], signal, async () => isFrozen()))
  assert.not(isFrozen())
  const failed = whileFrozen([device], signal, () => Promise.reject(new Error('failed')))
  assert.is(await failed.catch(error => error.message), 'failed')
  assert.not(isFrozen())
})

test('it is thawed when the work outlasts the limit, which is reported', async () => {
  await failure(whileFrozen([device], signal, untilThawed, 50), 'timeout')
})

test('it is thawed when the process group that froze it is killed', async () => {
  const code = `
    const { whileFrozen } = await import('${import.meta.resolve('../../../src/filesystems/freeze.ts')}')
    const hang = () => new Promise(() => console.log('frozen'))
    await whileFrozen(['${device}'], new AbortController().signal, hang, 3_600_000)`
  const child = spawn(process.execPath, ['--input-type=module', '-e', code], { detached: true })
  await once(child.stdout, 'data')
  assert.ok(isFrozen())
  process.kill(-child.pid!, 'SIGKILL')
  await untilThawed()
})

test("another program's freeze is left in place, and an unmounted device is refused", async () => {
  const unreachable = async () => assert.unreachable()
  assert.ok(fsfreeze('--freeze'))
  await failure(whileFrozen([device], signal, unreachable), 'io')
  assert.ok(fsfreeze('--unfreeze'))
  await failure(whileFrozen(['/dev/null'], signal, unreachable), 'conflict')
})

test.run()
