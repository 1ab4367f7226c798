// Tests the order of members within a row: preferred readers and shard positions.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type PgTable, type Policy, planTables } from '../../../src/placement/index.ts'
import { randomChange, randomDisks, rows, SeededRng } from './support/fixtures.ts'

const test = suite('placement: positions and preferred readers')

test('every disk is the preferred reader of its share of PGs, within one', () => {
  for (let seed = 1; seed <= 150; seed++) {
    const rng = new SeededRng(seed * 13)
    let disks = randomDisks(rng, { zones: 3, racks: 3, peers: 4, disks: 4 })
    const policy: Policy = { name: 'a', copies: 2 + rng.below(3), domain: 'disk', pgs: 128 }
    let previous: PgTable[] | undefined
    for (let change = 0; change < 4; change++) {
      const planned = planTables({ disks }, [policy], previous).policies[0]
      const list = rows(planned.table)
      for (const { id } of disks) {
        const members = list.filter(row => row.includes(id)).length
        const reads = list.filter(row => row[0] === id).length
        const off = Math.abs(reads - members / planned.membersPerPg)
        assert.ok(off < 1, `seed ${seed}: ${id} is in ${members}, reads for ${reads}`)
      }
      previous = [planned.table]
      disks = randomChange(rng, disks, seed * 100 + change)
    }
  }
})

test('a sole remaining member becomes the reader, whatever its position was', () => {
  const disks = [0, 1].map(id => ({ id, peer: `p${id}` }))
  const policy: Policy = { name: 'a', copies: 3, pgs: 64 }
  const both = planTables({ disks }, [policy]).policies[0].table
  const { table } = planTables({ disks: disks.slice(1) }, [policy], [both]).policies[0]
  const readers = Array.from({ length: 64 }, (_, pg) => table.disks[table.slots[pg * table.width]])
  assert.equal(new Set(readers), new Set([1]))
})

test('under erasure coding, a retained member keeps its position', () => {
  const rng = new SeededRng(4)
  let disks = randomDisks(rng, { zones: 3, racks: 4, peers: 6, disks: 4 })
  const policy: Policy = { name: 'a', ec: '4+2', pgs: 128 }
  let before = planTables({ disks }, [policy]).policies[0].table
  for (let change = 0; change < 20; change++) {
    disks = randomChange(rng, disks, change)
    const after = planTables({ disks }, [policy], [before]).policies[0].table
    for (let pg = 0; pg < 128; pg++) {
      const was = Array.from(before.slots.subarray(pg * 6, pg * 6 + 6), at => before.disks[at])
      const now = Array.from(after.slots.subarray(pg * 6, pg * 6 + 6), at => after.disks[at])
      was.forEach((id, shard) => {
        if (id !== undefined && now.includes(id)) assert.is(now.indexOf(id), shard)
      })
    }
    before = after
  }
})

test.run()
