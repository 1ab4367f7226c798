// More blocks are lost than one scrub names: it says so, and by scrubs and writes in turns all are found.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Damage } from '../../../src/cluster/health/lost-blocks.ts'
import type { DiskView } from '../../../src/disk/disks.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'

const byte = 0x5a
const lostBytes = 40 << 20

const many = suite('many lost blocks')
const demo = new DemoCluster()

before(many, async () => {
  await demo.up()
  await io(`write -P ${byte} 0 ${lostBytes}`)
  await demo.folded()
  for (const { path } of await demo.json<DiskView[]>('p1', 'disk', 'list'))
    flipAt(path, cellsOf(path, byte))
})
many.after(() => demo.down())

many('each is named in the end, and status warns until then', async () => {
  let named = 0
  for (let scrubs = 0; named < lostBytes; scrubs++) {
    assert.ok(scrubs < 5, `${named} bytes were named`)
    const { ranges, unnamed_bytes } = await scrubbed()
    assert.ok(scrubs > 0 || unnamed_bytes > 0, 'one scrub does not name them all')
    named += ranges.reduce((sum, range) => sum + range.length, 0)
    await io(...ranges.map(({ offset, length }) => `write -q -P ${byte} ${offset} ${length}`))
    if (named === lostBytes) break
    const asksForScrub = ({ next }: { next: string }) => next.startsWith('shoal volume scrub')
    await demo.waitFor('the word of more', ({ reasons }) => reasons.some(asksForScrub), 60_000)
  }
  assert.is(named, lostBytes)
  assert.not.match(await io(`read -P ${byte} 0 ${lostBytes}`), /failed/)
  const { ranges, unnamed_bytes } = await scrubbed()
  assert.equal([ranges, unnamed_bytes], [[], 0])
  await demo.waitHealthy()
})

async function scrubbed(): Promise<Damage> {
  await demo.json('p1', 'volume', 'scrub', 'demo', '--wait')
  return demo.json('p1', 'volume', 'show', 'demo', '--damage')
}

function io(...commands: string[]): Promise<string> {
  return tool('qemu-io', '-f', 'raw', ...commands.flatMap(one => ['-c', one]), demo.uri)
}

many.run()
