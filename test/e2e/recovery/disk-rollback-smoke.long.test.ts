// Replaces a disk with an older image of itself while its peer is down. disk-rollback.long.test.ts
// uses images taken at more points in time.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { DiskRollbackScenario } from '../../helpers/scenarios/disk-rollback.ts'

const test = suite('rolled-back disk')
const disk = new DiskRollbackScenario()
before(test, () => disk.up('--disk-size', '256MiB'))
test.after(() => disk.demo.down())

test('a rolled-back disk is detected and rebuilt with the latest data', () =>
  disk.rollBackWithinRun(0x11, 0x12, 1))

test('a wiped disk is detected and rebuilt', async () => {
  await disk.write(0x13)
  await disk.demo.act('kill', 'p3')
  disk.wipe()
  await disk.startAndExpect(0x13, 2)
})

test.run()
