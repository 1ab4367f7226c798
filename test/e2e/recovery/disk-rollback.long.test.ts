// A disk whose image is taken back to an older one is recognised and filled anew, whenever the
// image was taken; so is one that was replaced and comes back. What clients then read is what they
// wrote last.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { fio } from '../../helpers/cluster/demo-cluster.ts'
import { OlderImage } from '../../helpers/scenarios/disk-rollback.ts'

const limitMs = 120_000

const rollback = suite('rolled-back disk')
const disk = new OlderImage()
const { demo } = disk
before(rollback, () => disk.up())
rollback.after(() => demo.down())

rollback('an ordinary stop and start, and a kill, are no rollback', async () => {
  await disk.write(0x11)
  await demo.act('stop', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
  await disk.write(0x12)
  await demo.act('kill', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy(limitMs)
  assert.is(await disk.timesUnfit(), 0)
})

rollback('an image of an earlier run, put back after a stop and after a kill', async () => {
  for (const [times, end] of (['stop', 'kill'] as const).entries()) {
    await demo.act('stop', 'p3')
    disk.save()
    await demo.act('start', 'p3')
    await demo.waitHealthy(limitMs)
    const value = 0x21 + times
    await disk.write(value)
    await demo.act(end, 'p3')
    await disk.putBackAndExpect(value, times + 1)
  }
})

rollback('an image of the same run, put back after a kill', () => disk.ofTheSameRun(0x41, 0x42, 3))

rollback('a disk that was replaced, put back after the new one was filled', async () => {
  const known = await disk.timesUnfit()
  // Rounds of its log: it ends far beyond what the cluster heard at its start.
  const small = ['--bs=4k', '--iodepth=16', '--size=96M', '--do_verify=0']
  await fio({ uri: demo.uri, rw: 'write', more: small })
  await disk.write(0x51)
  await demo.act('kill', 'p3')
  disk.save()
  disk.wipe()
  await demo.act('start', 'p3')
  await disk.untilUnfit(known + 1)
  await demo.waitHealthy(limitMs)
  await disk.write(0x52)
  await demo.act('stop', 'p3')
  await disk.putBackAndExpect(0x52, known + 2)
})

rollback.run()
