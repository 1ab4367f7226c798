// A peer whose list of its disks is damaged finds them again by what is on them, wherever they are.
import { readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../../src/disk/disks.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'

const limitMs = 30_000
const damaged = suite('damaged list of disks')
const demo = new DemoCluster()
before(damaged, async () => {
  await demo.up('--peers', '1', '--disks', '2', '--disk-size', '128MiB')
})
damaged.after(() => demo.down())

damaged('the only peer serves its data again, and the damaged list is kept', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x31 0 8M', demo.uri)
  const [one, two] = await demo.json<DiskView[]>('p1', 'disk', 'list')
  await demo.act('stop', 'p1')
  renameSync(one!.path, `${one!.path}.aside`)
  renameSync(two!.path, one!.path)
  renameSync(`${one!.path}.aside`, two!.path)
  const dir = join(demo.dir, 'p1')
  const rest = readFileSync(join(dir, 'disks.json'), 'utf8').slice(0, 40)
  writeFileSync(join(dir, 'disks.json'), rest)
  await demo.act('start', 'p1')
  await demo.waitHealthy(limitMs)
  const read = await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x31 0 8M', demo.uri)
  assert.not.match(read, /verification failed/)
  const [kept] = readdirSync(dir).filter(name => name.startsWith('disks.json.damaged'))
  assert.is(readFileSync(join(dir, kept!), 'utf8'), rest)
})

damaged.run()
