// Runs two libvirt daemons with Shoal's hook, each beside a peer of a real cluster, and migrates a guest that
// writes to its volume. The boot disk is an NBD export; a second disk is a block device.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { dirname, join } from 'node:path'
import { pipeline } from 'node:stream'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { DomainVolumes } from '../../../src/drivers/hypervisors/libvirt.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { ConfinedAgent } from '../../helpers/platforms/guest-agent.ts'
import { LibvirtHosts } from '../../helpers/platforms/libvirt-hosts.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running libvirt')
const test = suite('libvirt')
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const agent = new ConfinedAgent(demo.dir)
const libvirt = new LibvirtHosts(demo, hosts)
const { sockets } = libvirt
const api = () => apiOf(demo.peer('p3').server)
const uriOf = (peer: string) => libvirt.uriOf(peer)
const virsh = (peer: string, ...args: string[]) => libvirt.virsh(peer, ...args)
const failure = (call: Promise<unknown>) => call.then(() => 'it succeeded', String)

const domain = (name: string, digit: number) => `
<domain type='qemu'>
  <name>${name}</name><uuid>${String(digit).repeat(32)}</uuid><memory unit='MiB'>16</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>
    <controller type='usb' model='none'/><memballoon model='none'/>
    <disk type='network'><driver type='raw' cache='none' error_policy='stop'/><target dev='vda'/><boot order='1'/>
      <source protocol='nbd' name='boot'><host transport='unix' socket='/run/peer/nbd.d/boot.sock'/></source></disk>
    <disk type='block'><driver type='raw' cache='none'/><target dev='vdb'/><source dev='/run/links/data'/></disk>
  </devices>
</domain>`

async function users(): Promise<string> {
  const volumes = await api().call('volume.list', { query: { usage: false, current: true } })
  const own = volumes.filter(one => one.name !== 'demo')
  return own
    .map(one => `${one.name}:${one.attachments.map(held => held.peer)}${one.handover ? '+' : ''}`)
    .join(' ')
}

async function keepsWriting(peer: string): Promise<void> {
  const uri = `nbd+unix:///boot?socket=${peerPaths(demo.peer(peer).dir).nbdSocketDir}/boot.sock`
  const first = await countedSectors(uri, demo.dir)
  await until('further writes', async () => (await countedSectors(uri, demo.dir)) > first + 5)
}

function migrate(from: string, to: string, ...more: string[]): Promise<string> {
  return virsh(from, 'migrate', '--live', 'vm', uriOf(to), '--listen-address', '127.0.0.1', ...more)
}

before(test, async () => {
  await demo.up()
  for (const name of ['boot', 'data']) await createVolume(api(), name, 16 * 2 ** 20)
  const { id, uri } = await api().call('export.create', { body: { volume: 'boot', kind: 'nbd' } })
  await tool(
    'qemu-img',
    'convert',
    '-n',
    '-f',
    'raw',
    '-O',
    'raw',
    await buildCountingGuest(demo.dir),
    uri,
  )
  await api().call('export.delete', { params: { id }, query: { force: true } })
  writeFileSync(join(demo.dir, 'vm.xml'), domain('vm', 1))
  writeFileSync(join(demo.dir, 'other.xml'), domain('other', 2))
  await Promise.all(['p1', 'p2'].map(peer => libvirt.start(peer)))
})

test.after(async () => {
  libvirt.stop()
  await agent.stop()
  await hosts.close()
  await demo.down()
})

test('a domain whose disk cannot reconnect does not start', async () => {
  const path = join(demo.dir, 'fragile.xml')
  writeFileSync(path, domain('vm', 1).replace(" error_policy='stop'", ''))
  assert.match(await failure(virsh('p1', 'create', path)), 'boot cannot reconnect')
  assert.is(await users(), 'boot: data:')
})

test('a domain starts with its volumes, but not a second time', async () => {
  await virsh('p1', 'create', join(demo.dir, 'vm.xml'))
  await keepsWriting('p1')
  assert.match(
    await failure(virsh('p2', 'create', join(demo.dir, 'vm.xml'))),
    'boot is exported on p1',
  )
  assert.match(
    await failure(virsh('p1', 'create', join(demo.dir, 'other.xml'))),
    'in use by domain 1111',
  )
  assert.is(await users(), 'boot:p1 data:p1')
  await keepsWriting('p1')
})

test('a migration that the destination refuses attaches nothing, and permits no start there', async () => {
  const namesake = join(demo.dir, 'namesake.xml')
  writeFileSync(namesake, domain('vm', 3).replace(/<disk.*<\/disk>/s, ''))
  await virsh('p2', 'create', namesake)
  assert.match(await failure(migrate('p1', 'p2')), 'already')
  assert.is(await users(), 'boot:p1 data:p1')
  await virsh('p2', 'destroy', 'vm')
  assert.match(await failure(virsh('p2', 'create', join(demo.dir, 'vm.xml'))), 'exported on p1')
})

test('a failed migration leaves the volumes with the source', async () => {
  // The destination listens on another address, so the migration fails after its hooks have run.
  assert.match(await failure(migrate('p1', 'p2', '--migrateuri', 'tcp://127.0.0.2')), 'refused')
  await until('the release on p2', async () => (await users()) === 'boot:p1 data:p1')
  await keepsWriting('p1')
})

test('the guest migrates twice, and loses no write', async () => {
  for (const [from, to] of [
    ['p1', 'p2'],
    ['p2', 'p1'],
  ] as const) {
    await migrate(from, to, '--migrateuri', 'tcp://127.0.0.1')
    await until(`the release on ${from}`, async () => (await users()) === `boot:${to} data:${to}`)
    await keepsWriting(to)
  }
  // A definition that was saved after a migration does not repeat its handover.
  const saved = join(demo.dir, 'saved.xml')
  writeFileSync(saved, await virsh('p1', 'dumpxml', 'vm'))
  assert.match(await failure(virsh('p2', 'create', saved)), 'exported on p1')
  await virsh('p1', 'destroy', 'vm')
  await until('the release on p1', async () => (await users()) === 'boot: data:')
  const { uri } = await api().call('export.create', { body: { volume: 'boot', kind: 'nbd' } })
  assert.ok((await countedSectors(uri, demo.dir, true)) > 25)
})

const usersOf = async (name: string) =>
  (await users()).split(' ').find(one => one.startsWith(`${name}:`))
const onLoopback = ['--listen-address', '127.0.0.1', '--migrateuri', 'tcp://127.0.0.1']

/** Starts a paused domain on p1, whose only disk is a new volume of the same name. */
async function startIdle(name: string, digit: number, shared = false): Promise<void> {
  const body = { name, size: 16 * 2 ** 20, policy: 'default', block_size: 512, shared } as const
  await api().call('volume.create', { body })
  const xml = domain(name, digit)
    .replace(/<disk type='block'.*/, '')
    .replace("name='boot'", `name='${name}'`)
    .replace('boot.sock', `${name}.sock`)
  const path = join(demo.dir, `${name}.xml`)
  writeFileSync(path, xml)
  await virsh('p1', 'define', path)
  await virsh('p1', 'start', name, '--paused')
}

/** Writes a definition as release 1.1 accepted it, and returns the path. */
function withoutReconnection(xml: string): string {
  const path = join(demo.dir, 'old.xml')
  assert.match(xml, " error_policy='stop'")
  writeFileSync(path, xml.replace(" error_policy='stop'", ''))
  return path
}

test('an offline migration of a running domain permits no start at its destination', async () => {
  await startIdle('copied', 4)
  // The second one replaces a definition.
  for (let round = 0; round < 2; round++) {
    await virsh('p1', 'migrate', '--offline', '--persistent', 'copied', uriOf('p2'))
    assert.match(await failure(virsh('p2', 'start', 'copied', '--paused')), 'exported on p1')
    assert.is(await usersOf('copied'), 'copied:p1')
  }
  await virsh('p1', 'migrate', '--live', '--persistent', 'copied', uriOf('p2'), ...onLoopback)
  await until('the release on p1', async () => (await usersOf('copied')) === 'copied:p2')
  await virsh('p2', 'destroy', 'copied')
})

test('a running domain on a shared volume migrates although it cannot reconnect', async () => {
  await startIdle('common', 5, true)
  const path = withoutReconnection(await virsh('p1', 'dumpxml', '--migratable', 'common'))
  await virsh('p1', 'migrate', '--live', 'common', uriOf('p2'), '--xml', path, ...onLoopback)
  await until('the release on p1', async () => (await usersOf('common')) === 'common:p2')
  await virsh('p2', 'destroy', 'common')
})

test('a saved domain resumes although it cannot reconnect', async () => {
  await startIdle('asleep', 6)
  await virsh('p1', 'managedsave', 'asleep')
  const path = withoutReconnection(await virsh('p1', 'managedsave-dumpxml', 'asleep'))
  await virsh('p1', 'managedsave-define', 'asleep', path)
  await virsh('p1', 'start', 'asleep')
  const resumed = await virsh('p1', 'dumpxml', 'asleep')
  assert.not.match(resumed, 'error_policy')
  assert.is(await usersOf('asleep'), 'asleep:p1')
  await virsh('p1', 'destroy', 'asleep')
})

test('a guest is frozen through libvirt, which holds the socket of its agent', async () => {
  const image = join(demo.dir, 'scratch.img')
  await tool('mkfs.ext4', '-q', image, '16M')
  await agent.start(image)
  // The agent's socket is a link into /proc, and libvirt has a PID namespace of its own.
  const relayPath = join(demo.dir, 'relay.sock')
  const relay = createServer(client => pipeline(client, connect(agent.socket), client, () => {}))
  await once(relay.listen(relayPath).unref(), 'listening')
  // libvirt waits for the guest to open the port, unless it is a console. QEMU must leave the socket alone.
  const emulator = join(demo.dir, 'emulator')
  const wrapper = `#!/bin/bash
    words=("\${@/virtserialport/virtconsole}")
    exec qemu-system-x86_64 "\${words[@]/#socket,id=charchannel0*/null,id=charchannel0}"`
  writeFileSync(emulator, wrapper, { mode: 0o755 })
  const devices = `<emulator>${emulator}</emulator><channel type='unix'>
    <source mode='connect' path='${relayPath}'/><target type='virtio' name='org.qemu.guest_agent.0'/></channel>`
  const path = join(demo.dir, 'agent.xml')
  writeFileSync(path, domain('agent', 7).replace(/<disk.*<\/disk>/s, devices))
  await virsh('p1', 'create', path)
  const code = `
    import { spawnSync } from 'node:child_process'
    import { whileGuestsFrozen } from '${import.meta.resolve('../../../src/filesystems/guest-freeze.ts')}'
    import { findGuests } from '${import.meta.resolve('../../../src/filesystems/guests.ts')}'
    const guests = (await findGuests()).filter(one => one.agent)
    const isFrozen = async () => spawnSync('fsfreeze', ['--freeze', '${agent.dir}']).status !== 0
    const frozen = await whileGuestsFrozen(guests, new AbortController().signal, isFrozen)
    console.log(guests.map(one => one.agent.domain).join(), frozen)`
  const ns = `/proc/${libvirt.daemons.p1!.pid}/ns`
  const enter = [`--mount=${ns}/mnt`, `--pid=${ns}/pid_for_children`]
  // The program finds the daemon at its usual place. The host's mounts are older than the agent's.
  const line = `ln -s ${libvirt.dirOf('p1')}/libvirt-sock /run/libvirt && mount -m $0 ${agent.dir} && exec "$@"`
  const node = [process.execPath, '--input-type=module', '-e', code]
  const freeze = tool('nsenter', ...enter, 'sh', '-c', line, await agent.device(), ...node)
  assert.is(await freeze, '77777777-7777-7777-7777-777777777777 true\n')
  assert.not(await agent.isFrozen())
  await virsh('p1', 'destroy', 'agent')
})

const domainOnP1 = (uuid: string, volume: string) =>
  new DomainVolumes(apiOf(sockets.p1!), { uuid, disks: [{ volume, socket: null }] })

test('of two domains that start at once on one host, only one gets the volume', async () => {
  await createVolume(api(), 'contested', 16 * 2 ** 20)
  const starts = ['a', 'b'].map(uuid => failure(domainOnP1(uuid, 'contested').attach()))
  const [loser, winner] = (await Promise.all(starts)).sort()
  assert.match(loser!, 'in use by domain')
  assert.is(winner, 'it succeeded')
})

test('a domain does not start while its volume is mounted on the host', async () => {
  const [host, dir] = [apiOf(sockets.p1!), join(demo.dir, 'rescue')]
  await createVolume(api(), 'rescued', 16 * 2 ** 20)
  const body = { volume: 'rescued', via: 'auto', read_only: false, queues: 0 } as const
  const { device } = await host.call('device.attach', { body })
  await tool('sh', '-c', 'mkfs.ext4 -q "$0" && mount -m "$0" "$1"', device, dir)
  assert.match(await failure(domainOnP1('a', 'rescued').attach()), `the mount at ${dir}`)
  await tool('umount', dir)
  await domainOnP1('a', 'rescued').attach()
})

test('the shipped script passes its arguments on, and ignores a domain without volumes', async () => {
  const script = join(packageRoot, 'integrations/libvirt/shoal')
  const line = `echo '<domain/>' | PATH=${dirname(shoalPath)}:$PATH ${script} -vm prepare begin -`
  assert.is(await tool('sh', '-c', line), '')
})

test.run()
