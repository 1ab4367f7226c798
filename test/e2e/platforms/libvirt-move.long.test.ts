// Moves the disk of a writing guest to a volume with `shoal volume import`, under a real libvirt daemon.
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { LibvirtHosts } from '../../helpers/platforms/libvirt-hosts.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running libvirt')
const test = suite('libvirt: moving in')
const site = new Site()
const hosts = new LoopHosts(site)
const libvirt = new LibvirtHosts(site, hosts)
const MiB = 2 ** 20
const old = join(site.dir, 'old.img')
const device = join(hosts.linkDir('p1'), 'vm1')
const data = noise(1, MiB)
const virsh = (...args: string[]) => libvirt.virsh('p1', ...args)
const [recipe] = codeBlocks('docs/operating/moving-in.md', 'libvirt')

const domain = `
<domain type='qemu'>
  <name>vm1</name><memory unit='MiB'>16</memory><os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>
    <controller type='usb' model='none'/><memballoon model='none'/>
    <disk type='file'><driver type='raw'/><source file='${old}'/><target dev='vda'/></disk>
  </devices>
</domain>`

/** Starts the guide's command among libvirt's mounts. `bin` is a directory that comes first in the PATH. */
function startMove(bin = dirname(shoalPath)) {
  const env = {
    PATH: `${bin}:${dirname(shoalPath)}:${process.env.PATH}`,
    SHOAL_SERVER: `unix:${libvirt.sockets.p1}`,
    LIBVIRT_DEFAULT_URI: libvirt.uriOf('p1'),
  }
  // The command stays outside libvirt's PID namespace, where the test can signal it, so it needs another /proc.
  const enter = [`--mount=/proc/${libvirt.daemons.p1!.pid}/ns/mnt`, 'unshare', '--mount-proc']
  const args = [...enter, 'sh', '-c', `exec ${recipe}`]
  const output = Promise.withResolvers<string>()
  const child = execFile('nsenter', args, { env }, (_, stdout, stderr) =>
    output.resolve(stdout + stderr),
  )
  return { child, output: output.promise }
}

/** Starts a move whose copy does not finish, and returns once that is running. */
async function startSlowMove() {
  const wrapper =
    '[ "$1" != blockcopy ] || set -- "$@" --bandwidth 1 --bytes; exec /usr/bin/virsh "$@"'
  writeFileSync(join(site.dir, 'virsh'), `#!/bin/sh\n${wrapper}\n`, { mode: 0o755 })
  const move = startMove(site.dir)
  await until('the copy', async () => (await virsh('dumpxml', 'vm1')).includes('<mirror'))
  return move
}

async function says(move: { output: Promise<string> }, expected: string): Promise<void> {
  const output = await move.output
  assert.ok(output.includes(expected), output)
}

async function keepsWriting(disk: string): Promise<void> {
  const first = await countedSectors(disk, site.dir)
  await until('further writes', async () => (await countedSectors(disk, site.dir)) > first + 5)
}

async function staysOnOldDisk(move: { output: Promise<string> }): Promise<void> {
  await says(move, 'vm1 keeps its old disk')
  assert.not.match(await virsh('dumpxml', 'vm1'), device)
  const query = { prefix: 'vm1', active: true, usage: false, current: true }
  assert.equal([await site.api.call('volume.list', { query }), hosts.attached()], [[], []])
  await keepsWriting(old)
}

before(test, async () => {
  await site.up('--peers', '1')
  await tool('cp', await buildCountingGuest(site.dir), old)
  await tool('truncate', '--size', `${12 * MiB}`, old)
  writeFileSync(old, Buffer.concat([data, Buffer.alloc(512)]), { flag: 'a' })
  writeFileSync(join(site.dir, 'vm.xml'), domain)
  await libvirt.start('p1', hosts.linkDir('p1'))
  await virsh('define', join(site.dir, 'vm.xml'))
})

test.after(async () => {
  libvirt.stop()
  await hosts.close()
  await site.down()
})

test('a stopped domain is refused, and a disk of an odd size must grow first', async () => {
  await says(startMove(), 'is not running')
  await virsh('start', 'vm1')
  const advice = /virsh (blockresize .*)/.exec(await startMove().output)
  await virsh(...advice![1]!.split(' '))
  await keepsWriting(old)
})

test('a move that is interrupted, or whose job ends, leaves the guest on its old disk', async () => {
  const interrupted = await startSlowMove()
  interrupted.child.kill('SIGHUP')
  await staysOnOldDisk(interrupted)
  const aborted = await startSlowMove()
  await virsh('blockjob', 'vm1', 'vda', '--abort')
  await staysOnOldDisk(aborted)
})

test('after a killed attempt, the guest moves in, restarts there, and has lost no write', async () => {
  const killed = await startSlowMove()
  killed.child.kill('SIGKILL')
  await killed.output
  await says(startMove(), 'virsh blockjob vm1 vda --abort')
  await virsh('blockjob', 'vm1', 'vda', '--abort')

  await says(startMove(), 'imported vm1')
  const left = await countedSectors(old, site.dir, true)
  await keepsWriting(device)
  await virsh('destroy', 'vm1')
  await until('the release', () => hosts.attached().length === 0)
  assert.is(await countedSectors(old, site.dir), left)
  assert.ok((await site.withExport('vm1', uri => countedSectors(uri, site.dir, true))) > left + 5)
  assert.ok((await site.read('vm1')).subarray(12 * MiB, 13 * MiB).equals(data))
  const { labels } = await site.api.call('volume.show', { params: { name: 'vm1' } })
  assert.equal(Object.keys(labels), ['libvirt.domain'])

  await virsh('start', 'vm1')
  assert.match(await virsh('domblklist', 'vm1'), device)
  await virsh('destroy', 'vm1')
})

test.run()
