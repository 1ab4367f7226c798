// Restores older images of a disk, taken at various times, and puts back a disk that had been
// replaced. Each must be detected and rebuilt, and clients must read their latest writes.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { fio } from '../../helpers/cluster/demo-cluster.ts'
import { DiskRollbackScenario } from '../../helpers/scenarios/disk-rollback.ts'

const limitMs = 120_000

const test = suite('rolled-back disk')
const disk = new DiskRollbackScenario()
const { demo } = disk
before(test, () => disk.up())
test.after(() => demo.down())

test('a clean restart or a kill is not mistaken for a rollback', async () => {
  await disk.write(0x11)
  await demo.act('stop', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
  await disk.write(0x12)
  await demo.act('kill', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
  assert.is(await disk.countUnfitEvents(), 0)
})

test('an image from an earlier run is detected after a stop and after a kill', async () => {
  for (const [times, end] of (['stop', 'kill'] as const).entries()) {
    await demo.act('stop', 'p3')
    disk.save()
    await demo.act('start', 'p3')
    await demo.waitHealthy(limitMs)
    const value = 0x21 + times
    await disk.write(value)
    await demo.act(end, 'p3')
    await disk.restoreAndExpect(value, times + 1)
  }
})

test('an image from the same run is detected after a kill', () =>
  disk.rollBackWithinRun(0x41, 0x42, 3))

test('a replaced disk is detected when it is put back after the rebuild', async () => {
  const known = await disk.countUnfitEvents()
  // Wrap the data log several times, far beyond the position that was registered at startup.
  const small = ['--bs=4k', '--iodepth=16', '--size=96M', '--do_verify=0']
  await fio({ uri: demo.uri, rw: 'write', more: small })
  await disk.write(0x51)
  await demo.act('kill', 'p3')
  disk.save()
  disk.wipe()
  await demo.act('start', 'p3')
  await disk.waitUntilUnfit(known + 1)
  await demo.waitHealthy(limitMs)
  await disk.write(0x52)
  await demo.act('stop', 'p3')
  await disk.restoreAndExpect(0x52, known + 2)
})

test('a wiped disk is detected and rebuilt', async () => {
  const known = await disk.countUnfitEvents()
  await disk.write(0x61)
  await demo.act('kill', 'p3')
  disk.wipe()
  await disk.startAndExpect(0x61, known + 1)
})

test.run()
