// Tests which local users can open the socket of an export. It uses accounts that every Debian has: the group
// `backup` has one member, and `nogroup` has several.
import { chmodSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running a client as another user')
process.env.SHOAL_EXPORT_GROUP = 'backup'

const test = suite('users of sockets')
const demo = new DemoCluster()
const users = ['backup', 'nobody', 'sync']
const sockets: Record<string, string> = {}
const shoal = (line: string) => demo.shoal('p1', ...line.split(' '))

before(test, async () => {
  await demo.up('--peers', '1', '--no-volume')
  chmodSync(demo.dir, 0o711)
})
test.after(() => demo.down())

async function serve(volume: string, flags = ''): Promise<void> {
  await createVolume(apiOf(demo.peer('p1').server), volume, 8 << 20)
  const { stdout, stderr } = await shoal(`export create ${volume} ${flags}`.trim())
  assert.match(stdout, '.sock', stderr)
  sockets[volume] = stdout.trim().replace(/.*socket=/, '')
}

/** Returns the users that may connect to a socket. */
async function admitted(socket: string): Promise<string[]> {
  const found: string[] = []
  for (const user of users) {
    const group = user === 'backup' ? 'backup' : 'nogroup'
    const identity = [`--reuid=${user}`, `--regid=${group}`, '--clear-groups']
    if (
      await tool('setpriv', ...identity, 'test', '-w', socket).then(
        () => true,
        () => false,
      )
    )
      found.push(user)
  }
  return found
}

async function restart(group: string, between = () => {}): Promise<void> {
  await demo.killAtOnce('p1')
  between()
  process.env.SHOAL_EXPORT_GROUP = group
  await demo.act('start', 'p1')
}

const comesToAdmit = (volume: string, wanted: string[]) =>
  until(
    `${volume} for ${wanted}`,
    async () => `${await admitted(sockets[volume]!)}` === `${wanted}`,
  )

test("a socket admits the group's only member, and no other socket does", async () => {
  await serve('first')
  assert.equal(await admitted(sockets.first!), ['backup'])
  const identity = ['--reuid=backup', '--regid=backup', '--clear-groups']
  await tool('setpriv', ...identity, 'nbdcopy', `nbd+unix:///?socket=${sockets.first}`, 'null:')
  for (const name of ['nbd.sock', 'shoal.sock', 'data.sock'])
    assert.equal(await admitted(join(sockets.first!, '../..', name)), [])
})

test('of several members, each gets only the sockets that name it', async () => {
  await restart('nogroup')
  await serve('unnamed')
  await serve('named', '--user nobody')
  await serve('machine', '--vhost-user --user sync')
  assert.equal(await admitted(sockets.unnamed!), [])
  assert.equal(await admitted(sockets.named!), ['nobody'])
  assert.equal(await admitted(sockets.machine!), ['sync'])
  assert.match((await shoal('export create named --user absent')).stderr, 'has no user absent')
})

test('the user lasts as long as the export', async () => {
  await restart('nogroup')
  await comesToAdmit('first', ['backup'])
  await shoal('export create named')
  await comesToAdmit('named', ['nobody'])
  await shoal('export delete named')
  await shoal('export create named')
  assert.equal(await admitted(sockets.named!), [])
})

test('an export of release 2.0 keeps its group, until the command of the status names a user', async () => {
  for (const volume of ['first', 'unnamed', 'machine']) await shoal(`export delete ${volume}`)
  await restart('nogroup', () => rmSync(join(demo.peer('p1').dir, 'socket-users.json')))
  await comesToAdmit('named', ['nobody', 'sync'])
  const finding = async () =>
    (await demo.status()).reasons.find(one => one.code === 'export_group_socket')
  await until('the warning', async () => (await finding()) !== undefined)
  assert.match((await finding())!.next!, 'shoal export create named --user USER')
  await shoal('export create named --user sync')
  assert.equal(await admitted(sockets.named!), ['sync'])
  await until('the end of the warning', async () => (await finding()) === undefined)
})

test.run()
