// Tests which parts a restore fetches, against a model, and the order of parallel work.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Link } from '../../../src/services/protection/backups/format/archive.ts'
import type { Changes, Part } from '../../../src/services/protection/backups/format/layout.ts'
import { pipelined } from '../../../src/services/protection/backups/format/pipeline.ts'
import {
  clip,
  mergeRanges,
  type Range,
} from '../../../src/services/protection/backups/format/ranges.ts'
import { planSteps } from '../../../src/services/protection/backups/format/steps.ts'
import { Dice } from '../../helpers/dice.ts'

const test = suite('restore plan')
const size = 32
const partLength = 8
const offsets = Array.from({ length: size }, (_, offset) => offset)
const has = (ranges: readonly Range[], offset: number) => clip(ranges, [offset, 1]).length > 0

function randomRanges(dice: Dice): Range[] {
  const ranges = [0, 1, 2].map((): Range => [dice.below(size), 1 + dice.below(12)])
  return clip(mergeRanges(ranges), [0, size])
}

function linkAt(sequence: number): Link {
  const starts = offsets.filter(offset => offset % partLength === 0)
  const parts = starts.map(start => ({ start, end: start + partLength }) as Part)
  return {
    at: { volume: 'v', chain: 'c', sequence },
    sequence,
    manifest: null,
    isSigned: false,
    identity: '',
    parts,
    gaps: [],
    extras: [],
  }
}

test('a plan gives every wanted byte its newest data, and exact lists make it minimal', async () => {
  for (let seed = 0; seed < 300; seed++) {
    const dice = new Dice(seed)
    const links = Array.from({ length: 1 + dice.below(5) }, (_, at) => linkAt(at))
    const written = links.map(() => randomRanges(dice))
    const lists = written.map(
      (ranges): Changes =>
        dice.below(5) > 0 ? { exact: true, ranges } : { exact: false, ranges: [[0, size]] },
    )
    const wanted = randomRanges(dice)
    const steps = await planSteps(links, wanted, async link => lists[link.sequence]!)
    const needed = new Set<unknown>()
    for (const offset of offsets.filter(one => has(wanted, one))) {
      const last = steps.findLast(
        ({ link, range }) => has([range], offset) && has(written[link.sequence]!, offset),
      )
      const newest = written.findLastIndex(ranges => has(ranges, offset))
      assert.is(last?.link.sequence ?? -1, newest, `seed ${seed}, byte ${offset}`)
      if (last) needed.add(last)
    }
    if (lists.every(one => one.exact)) assert.is(steps.length, needed.size, `seed ${seed}`)
  }
})

test('parallel work yields the results before a failure, and discards those after it', async () => {
  const [started, yielded, discarded]: [number[], number[], number[]] = [[], [], []]
  const work = async (item: number) => {
    started.push(item)
    if (item === 2) throw new Error('failed')
    return item
  }
  const consume = async () => {
    for await (const [, result] of pipelined(offsets, 3, work, one => discarded.push(one)))
      yielded.push(result)
  }
  assert.is(await consume().catch(error => error.message), 'failed')
  assert.equal(
    { started, yielded, discarded },
    { started: [0, 1, 2, 3, 4], yielded: [0, 1], discarded: [3, 4] },
  )
})

test.run()
