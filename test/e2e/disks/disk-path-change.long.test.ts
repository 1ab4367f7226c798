// Paths lead to other disks after a start, as /dev/sdb and /dev/sdc do after a reboot. Disks are found
// by what is on them, and what only has the name of a removed disk is left as it is.
import { copyFileSync, readFileSync, renameSync, rmSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../../src/disk/disks.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { until } from '../../helpers/scenarios/interrupted-command.ts'

const limitMs = 60_000
const moved = suite('moved disks')
const demo = new DemoCluster()
before(moved, async () => {
  await demo.up('--peers', '1', '--disks', '4', '--disk-size', '128MiB')
})
moved.after(() => demo.down())

const disks = () => demo.json<DiskView[]>('p1', 'disk', 'list')

async function events(): Promise<string[]> {
  const found = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  return found.map(event => event.code)
}

moved('two disks that changed their names serve as before', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x31 0 8M', demo.uri)
  const [one, two, ...others] = await disks()
  await demo.act('stop', 'p1')
  renameSync(one!.path, `${one!.path}.aside`)
  renameSync(two!.path, one!.path)
  renameSync(`${one!.path}.aside`, two!.path)
  await demo.act('start', 'p1')
  await demo.waitHealthy(limitMs)
  const paths = [two, one, ...others].map(disk => disk!.path)
  await until('the cluster knows the new paths', async () => {
    const found = await disks()
    return found.every((disk, at) => disk.state === 'in' && disk.path === paths[at])
  })
  const read = await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x31 0 8M', demo.uri)
  assert.not.match(read, /verification failed/)
  const codes = await events()
  assert.is(codes.filter(code => code === 'disk_moved').length, 2)
  assert.not.ok(codes.includes('store_rebuilt'))
})

moved('what has the name of a removed disk is not erased', async () => {
  const [first, , , dead] = await disks()
  await demo.act('kill', 'p1')
  rmSync(dead!.path)
  copyFileSync(first!.path, dead!.path)
  const before = readFileSync(dead!.path)
  await demo.act('start', 'p1')
  await demo.waitFor('a warning', status => status.health !== 'ok', limitMs)
  const id = String(dead!.id)
  await demo.json('p1', 'disk', 'remove', id, '--force', '--yes', '--confirm', id)
  await demo.waitFor('three disks', status => status.disks.total === 3, limitMs)
  await until('it is said that the disk was left as it is', async () =>
    (await events()).includes('store_not_erased'),
  )
  assert.ok(readFileSync(dead!.path).equals(before), 'not a byte of it is changed')
})

moved.run()
