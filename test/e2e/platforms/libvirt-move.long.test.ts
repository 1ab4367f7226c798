// Moves the disk of a writing guest to a volume with `shoal volume import`, under a real libvirt daemon.
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { DomainVolumes } from '../../../src/drivers/hypervisors/libvirt.ts'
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
/** The end of the disk, whose size is no multiple of 4 KiB. */
const data = noise(1, MiB + 512)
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

/** Starts a move that runs a shell script in place of `virsh blockcopy`. */
function startMoveWith(script: string) {
  const wrapper = `#!/bin/sh\n[ "$1" = blockcopy ] || exec /usr/bin/virsh "$@"\n${script}\n`
  writeFileSync(join(site.dir, 'virsh'), wrapper, { mode: 0o755 })
  return startMove(site.dir)
}

/** Starts a move whose copy does not finish, and returns once that is running. */
async function startSlowMove() {
  const move = startMoveWith('exec /usr/bin/virsh "$@" --bandwidth 1 --bytes')
  await until('the copy', async () => (await virsh('dumpxml', 'vm1')).includes('<mirror'))
  return move
}

/** Cancels the job as the guide advises. */
async function cancelCopy(): Promise<void> {
  await virsh('suspend', 'vm1')
  await virsh('blockjob', 'vm1', 'vda', '--abort')
  await virsh('resume', 'vm1')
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
  writeFileSync(old, data, { flag: 'a' })
  writeFileSync(join(site.dir, 'vm.xml'), domain)
  await libvirt.start('p1', hosts.linkDir('p1'))
  await virsh('define', join(site.dir, 'vm.xml'))
})

test.after(async () => {
  libvirt.stop()
  await hosts.close()
  await site.down()
})

test('a stopped domain is refused', async () => {
  await says(startMove(), 'is not running')
  await virsh('start', 'vm1')
  await keepsWriting(old)
})

test('a move that is interrupted, or whose job ends, leaves the guest on its old disk', async () => {
  const interrupted = await startSlowMove()
  interrupted.child.kill('SIGHUP')
  await staysOnOldDisk(interrupted)
  const aborted = await startSlowMove()
  await cancelCopy()
  await staysOnOldDisk(aborted)
})

test('a copy that differs is not switched to', async () => {
  const damage = `dd if=/dev/urandom of=${device} bs=512 seek=20001 count=1 oflag=direct status=none`
  const move = startMoveWith(`/usr/bin/virsh "$@" && ${damage}`)
  await says(move, `at byte ${20_001 * 512}`)
  await staysOnOldDisk(move)
})

test('after a killed attempt, the guest moves in, restarts there, and has lost no write', async () => {
  const killed = await startSlowMove()
  killed.child.kill('SIGKILL')
  await killed.output
  await says(startMove(), 'virsh blockjob vm1 vda --abort')
  await cancelCopy()
  assert.match(await site.run('volume list'), /vm1 .* incomplete /)
  for (const use of ['snapshot create vm1@a', 'volume clone vm1 copy', 'export create vm1'])
    assert.match(await site.run(use, exitCode.conflict), 'vm1 is incomplete')
  const other = new DomainVolumes(site.api, { uuid: '1', disks: [{ volume: 'vm1', socket: null }] })
  assert.match(await other.attach().then(() => 'attached', String), 'vm1 is incomplete')

  await says(startMove(), 'equal to the source')
  const left = await countedSectors(old, site.dir, true)
  await keepsWriting(device)
  await virsh('destroy', 'vm1')
  await until('the release', () => hosts.attached().length === 0)
  assert.is(await countedSectors(old, site.dir), left)
  assert.ok((await site.withExport('vm1', uri => countedSectors(uri, site.dir, true))) > left + 5)
  assert.ok((await site.read('vm1')).subarray(12 * MiB).equals(data))
  const { labels, used } = await site.api.call('volume.show', { params: { name: 'vm1' } })
  assert.equal(Object.keys(labels), ['libvirt.domain', 'shoal.origin'])
  assert.ok(used! < 6 * MiB, `the volume uses ${used} bytes`)

  await virsh('start', 'vm1')
  assert.match(await virsh('domblklist', 'vm1'), device)
  await virsh('destroy', 'vm1')
})

test.run()
