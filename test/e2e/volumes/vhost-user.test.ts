// A minimal guest boots from a vhost-user export and writes to it. test/vm/vhost-user.long.test.ts has
// crashes and a migration.
import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { QtestMachine } from '../../helpers/platforms/qtest-machine.ts'
import { until } from '../../helpers/until.ts'

const test = suite('vhost-user')
const demo = new DemoCluster()
let qemu: ChildProcess | undefined
const machines: QtestMachine[] = []
before(test, async () => {
  await demo.up('--peers', '1')
})
test.after(async () => {
  qemu?.kill('SIGKILL')
  await Promise.all(machines.map(one => one.kill()))
  await demo.down()
})

const create = () =>
  demo.json<{ id: number; kind: string; uri: string }>(
    'p1',
    'export',
    'create',
    'demo',
    '--vhost-user',
  )

test('a guest uses the export, which alone cannot be deleted meanwhile', async () => {
  const image = await buildCountingGuest(demo.dir)
  await tool('qemu-img', 'convert', '-n', '-f', 'raw', '-O', 'raw', image, demo.uri)
  const created = await create()
  assert.is(created.kind, 'vhost-user')
  assert.match(created.uri, /\/run\/vhost\.d\/demo~\d+\.sock$/)
  assert.equal(await create(), { ...created, changed: false })
  qemu = spawn(
    'qemu-system-x86_64',
    [
      ...['-nodefaults', '-display', 'none', '-m', '16', '-machine', 'memory-backend=ram'],
      ...['-object', 'memory-backend-memfd,id=ram,size=16M,share=on'],
      ...['-chardev', `socket,id=disk,path=${created.uri}`],
      ...['-device', 'vhost-user-blk-pci,chardev=disk'],
    ],
    { stdio: ['ignore', 'inherit', 'inherit'] },
  )
  await until('the writes of the guest', async () => (await countedSectors(demo.uri, demo.dir)) > 5)
  const deleteByName = () => demo.json<{ deleted: number }>('p1', 'export', 'delete', 'demo')
  // The guest is no client of the NBD exports, of which one is older than its own and one newer.
  assert.ok((await deleteByName()).deleted < created.id)
  const lookedAt = await demo.json<{ id: number }>('p1', 'export', 'create', 'demo')
  assert.match(await qemuIo(demo.uri, 'write 0 4k').then(String, String), 'Permission denied')
  assert.is((await deleteByName()).deleted, lookedAt.id)
  await demo.json('p1', 'export', 'create', 'demo')
  const remove = (...flags: string[]) =>
    demo.shoal('p1', 'export', 'delete', `${created.id}`, ...flags)
  assert.match((await remove()).stderr, 'clients are connected')
  assert.is((await remove('--force')).code, 0)
  assert.not(existsSync(created.uri))
  assert.ok((await countedSectors(demo.uri, demo.dir, true)) > 5)
})

test('a machine keeps its export while it has not reconnected after a restart', async () => {
  await demo.json('p1', 'export', 'create', 'demo')
  const { id, uri } = await create()
  const start = async (name: string) => {
    const machine = await QtestMachine.start(demo.dir, name, uri)
    machines.push(machine)
    return machine
  }
  const owner = await start('owner')
  assert.ok(await owner.write(0x11))
  await owner.loseServer(() => demo.killAtOnce('p1'))
  await owner.submit(0x22)
  process.kill(owner.pid, 'SIGSTOP')
  await demo.act('start', 'p1')
  await until('the export', () => qemuIo(demo.uri, 'read -P 0x11 0 4k').then(() => true))

  const intrusion = await start('second').then(() => 'it has started', String)
  assert.match(intrusion, 'QEMU has exited')
  const deletion = await demo.shoal('p1', 'export', 'delete', `${id}`)
  assert.match(deletion.stderr, `process ${owner.pid} has the disk`)
  process.kill(owner.pid, 'SIGCONT')
  assert.ok(await owner.completion())
  await qemuIo(demo.uri, 'read -P 0x22 0 4k')

  await owner.kill()
  assert.ok(await (await start('successor')).write(0x33))
})

test.run()
