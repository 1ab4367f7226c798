// A disk whose image is taken back to an older one while its peer is down (rollback.long.test.ts
// has images of more moments).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { OlderImage } from '../../helpers/scenarios/disk-rollback.ts'

const rollback = suite('rolled-back disk')
const disk = new OlderImage()
before(rollback, () => disk.up('--disk-size', '256MiB'))
rollback.after(() => disk.demo.down())

rollback('an older image is recognised, and the disk filled anew with what was written last', () =>
  disk.ofTheSameRun(0x11, 0x12, 1),
)

rollback('so is a disk that was wiped', async () => {
  await disk.write(0x13)
  await disk.demo.act('kill', 'p3')
  disk.wipe()
  await disk.startAndExpect(0x13, 2)
})

rollback.run()
