// Freezes a virtual machine for snapshots and backups, through the real guest agent. A stopped QEMU has the
// disks `system` and `data` open, and the agent's socket takes the place of its channel. The file system
// that the agent freezes is on `system`.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { whileGuestsFrozen } from '../../../src/filesystems/guest-freeze.ts'
import { findGuests, type Guest } from '../../../src/filesystems/guests.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { ConfinedAgent } from '../../helpers/platforms/guest-agent.ts'
import { LoopDevice } from '../../helpers/platforms/loop-device.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('freezing a file system')
const test = suite('guest freeze')
const site = new Site()
const agent = new ConfinedAgent(site.dir)
const { signal } = new AbortController()
const size = 16 * 2 ** 20
let loop: LoopDevice | undefined
let qemu: ChildProcess | undefined
let guest: Guest
/** The peer of the guest, which is not the leader. */
let host: string

/** A write waits while the file system is frozen. */
const untilThawed = () => writeFile(join(agent.dir, 'probe'), 'x')
const unreachable = async () => assert.unreachable()

/** Waits for a snapshot of both disks by a schedule, and returns those. */
async function takenBy(schedule: string) {
  const query = { usage: false, current: true, label: [`shoal.schedule=${schedule}`] }
  const list = () => site.api.call('snapshot.list', { query })
  const isSettled = ({ labels }: { labels: object }) =>
    !Object.values(labels).includes('unconfirmed')
  await until('the snapshots', async () => (await list()).filter(isSettled).length === 2)
  return list()
}

before(test, async () => {
  await site.up('--no-volume')
  host = (await site.api.call('cluster.show')).leader === 'p2' ? 'p3' : 'p2'
  const uris: string[] = []
  for (const name of ['system', 'data']) {
    await createVolume(site.api, name, size)
    uris.push((await exportAt(apiOf(site.peer(host).server), name, { limitMs: hangGuardMs })).uri)
  }
  const channel = [
    ...['-chardev', `socket,path=${agent.socket},server=on,wait=off,id=qga0`],
    ...['-device', 'virtio-serial'],
    ...['-device', 'virtserialport,chardev=qga0,name=org.qemu.guest_agent.0'],
  ]
  const disks = uris.flatMap(uri => ['-drive', `file=${uri},format=raw,if=virtio`])
  const machine = ['-nodefaults', '-display', 'none', '-m', '16', '-S', '-qmp', 'stdio']
  qemu = spawn('qemu-system-x86_64', [...machine, ...channel, ...disks])
  await once(qemu.stdout!, 'data')
  assert.ok(existsSync(agent.socket))
  guest = (await findGuests()).find(one => one.pid === qemu!.pid)!
  loop = new LoopDevice(join(site.dir, 'loop'), uris[0]!)
  await loop.start(size, false)
  await tool('mkfs.ext4', '-q', loop.path)
  await agent.start(loop.path)
})

test.after(async () => {
  qemu?.kill('SIGKILL')
  await agent.stop()
  await loop?.remove()
  await site.down()
})

test('schedules freeze the guest in turn, and take its disks at one instant', async () => {
  mkdirSync(join(site.dir, 'nas'))
  await site.run(`backup target add nas file://${site.dir}/nas --no-encrypt`)
  await writeFile(join(agent.dir, 'note'), 'never synced')
  const add = (line: string) => site.run(`schedule add ${line} --all --freeze --every 1d --keep 2d`)
  await Promise.all([add('near'), add('far --to nas')])
  const [one, other] = await takenBy('near')
  assert.equal([one!.frozen, other!.frozen, one!.group], [true, true, other!.group])
  const backups = () => site.api.call('backup.list', { params: { name: 'nas' }, query: {} })
  await until('the backups', async () => (await backups()).filter(one => one.taken_at).length === 2)
  for (const backup of await backups()) assert.equal([backup.frozen, backup.group_size], [true, 2])
  assert.not(await agent.isFrozen())

  const { name } = [one!, other!].find(({ volume }) => volume === 'system')!
  assert.match(await site.run(`snapshot list ${name}`), /^consistency:? +frozen$/m)
  const copy = join(site.dir, 'copy')
  await tool(
    'qemu-img',
    'convert',
    '-f',
    'raw',
    (await exportAt(site.api, name, { limitMs: hangGuardMs })).uri,
    copy,
  )
  assert.not.match(await tool('dumpe2fs', '-h', copy), 'needs_recovery')
  assert.is(await tool('debugfs', '-R', 'cat note', copy), 'never synced')
})

test('a guest that does not reply gets a crash-consistent copy of one instant, marked as such', async () => {
  process.kill(agent.pid, 'SIGSTOP')
  try {
    await site.run('schedule add silent --all --freeze --every 1d --keep 2d')
    const [one, other] = await takenBy('silent')
    assert.equal([one!.frozen, other!.frozen, one!.group], [false, false, other!.group])
    assert.match(await site.run(`snapshot list ${one!.name}`), /^consistency:? +crash-consistent$/m)
    await site.waitForEvent('schedule_not_frozen')
  } finally {
    process.kill(agent.pid, 'SIGCONT')
  }
  await site.run(`snapshot create system@manual --freeze --peer ${host}`)
  assert.not(await agent.isFrozen())
})

test('the guest is thawed when the work outlasts the limit, which is reported', async () => {
  await failure(whileGuestsFrozen([guest], signal, untilThawed, 50), 'timeout')
})

test("another program's freeze is left in place", async () => {
  await whileGuestsFrozen([guest], signal, async () => {
    const { why } = await failure(whileGuestsFrozen([guest], signal, unreachable), 'conflict')
    assert.equal([why, await agent.isFrozen()], ['another program has frozen it', true])
  })
})

test("the socket is opened with the rights of the guest's process", async () => {
  const { why } = await failure(
    whileGuestsFrozen([{ ...guest, uid: 65534, gid: 65534 }], signal, unreachable),
    'conflict',
  )
  assert.match(why!, 'EACCES')
})

test('the guest is thawed when the process that guards the freeze is killed', async () => {
  const killGuard = async () => {
    const pids = await tool('pgrep', '-P', `${process.pid}`, '-f', 'guest-guard')
    for (const pid of pids.trim().split('\n')) process.kill(Number(pid), 'SIGKILL')
    await untilThawed()
  }
  await failure(whileGuestsFrozen([guest], signal, killGuard), 'timeout')
})

test('a detached volume of a group is not marked as frozen', async () => {
  await createVolume(site.api, 'idle', size)
  await site.run(`snapshot create system@mixed idle@mixed --freeze --peer ${host}`)
  assert.match(await site.run('snapshot list system@mixed'), /^consistency:? +frozen$/m)
  assert.match(await site.run('snapshot list idle@mixed'), /^consistency:? +crash-consistent$/m)
})

test('the guest is thawed after both the daemon and its guard were killed', async () => {
  const { hasBegun, resume } = agent.stall()
  const command = site.shoal(host, 'snapshot', 'create', 'system@twice', '--freeze')
  await until('the start of the freeze', hasBegun)
  const daemon = site.peer(host).pid!
  const guard = Number(await tool('pgrep', '-P', `${daemon}`, '-f', 'guest-guard'))
  for (const pid of [daemon, guard]) process.kill(pid, 'SIGKILL')
  await command
  resume()
  // The agent answers once its freeze has ended, which `isFrozen` would disturb.
  await until('the freeze', async () => {
    const { why } = await failure(whileGuestsFrozen([guest], signal, unreachable), 'conflict')
    return why === 'another program has frozen it'
  })
  assert.ok(await agent.isFrozen())
  await site.act('start', host)
  await untilThawed()
  await site.run(`snapshot create system@after --freeze --peer ${host}`)
})

test('the guest is thawed if the daemon dies before a slow freeze takes effect', async () => {
  const { hasBegun, resume } = agent.stall()

  const command = site.shoal(host, 'snapshot', 'create', 'system@lost', '--freeze')
  await until('the start of the freeze', hasBegun)
  process.kill(site.peer(host).pid!, 'SIGKILL')
  assert.is.not((await command).code, 0)
  resume()
  const isRunning = () =>
    tool('pgrep', '-f', `guest-guard.*"pid":${guest.pid},`).then(Boolean, () => false)
  await until('the end of the guard', async () => !(await isRunning()))
  assert.not(await agent.isFrozen())
})

test.run()
