// Tests how the changes of a snapshot are cut into the parts of a backup.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ChangedRange } from '../../../src/native.ts'
import {
  cutIntoWindows,
  dataBytesOfPart,
} from '../../../src/services/protection/backups/writing/windows.ts'

const test = suite('the windows of a backup')
const [block, MiB, GiB] = [4096, 2 ** 20, 2 ** 30]

/** These take their arguments in blocks. */
const data = (at: number, count: number) => ({
  offset: at * block,
  length: count * block,
  zero: false,
})
const zeros = (at: number, count: number) => ({ ...data(at, count), zero: true })
const window = (start: number, end: number, dataBlocks: number, ...changes: ChangedRange[]) => ({
  start: start * block,
  end: end * block,
  changes,
  data: dataBlocks * block,
})

/** Cuts the blocks from `start` to `end` into windows of four blocks of data. */
async function cut(start: number, end: number, ...pages: ChangedRange[][]) {
  const bounds = { start: start * block, end: end * block }
  const windows = []
  for await (const one of cutIntoWindows(pages, bounds, 4 * block)) windows.push(one)
  return windows
}

test('a long range is divided, and a window continues across pages', async () => {
  assert.equal(await cut(2, 100, [data(3, 9)], [], [data(20, 2), data(30, 2)]), [
    window(2, 7, 4, data(3, 4)),
    window(7, 11, 4, data(7, 4)),
    window(11, 31, 4, data(11, 1), data(20, 2), data(30, 1)),
    window(31, 100, 1, data(31, 1)),
  ])
})

test('a range of zeros counts as one block, and is never divided', async () => {
  assert.equal(await cut(0, 100, [data(0, 3), zeros(3, 50), zeros(60, 10)]), [
    window(0, 60, 3, data(0, 3), zeros(3, 50)),
    window(60, 100, 0, zeros(60, 10)),
  ])
})

test('the last window ends with the volume, also without changes', async () => {
  assert.equal(await cut(0, 100, [data(0, 4)]), [window(0, 100, 4, data(0, 4))])
  assert.equal(await cut(0, 4.125, [data(0, 4.125)]), [
    window(0, 4, 4, data(0, 4)),
    window(4, 4.125, 0.125, data(4, 0.125)),
  ])
  assert.equal(await cut(0, 100, []), [window(0, 100, 0)])
  assert.equal(await cut(100, 100), [])
})

test('parts grow with the backup, and shrink under a low limit', () => {
  const sizes = [0, 256, 512, 4096].map(gib => dataBytesOfPart(gib * GiB, null) / MiB)
  assert.equal(sizes, [8, 8, 16, 32])
  assert.is(dataBytesOfPart(GiB, 1000), MiB)
})

test.run()
