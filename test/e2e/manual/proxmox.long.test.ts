// Runs Proxmox VE's own `qm` and `pvesm` on two nodes, against the packaged plugin, a real cluster and QEMU.
// No package registry has them, so SHOAL_PROXMOX must name a directory with copies of a node's
// usr/share/perl5/PVE and usr/share/qemu-server. docs/operating/limits.md names the tested versions.
import { existsSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { skipExitCode } from '../../../scripts/testing/uvu-file.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { ProxmoxNodes } from '../../helpers/platforms/proxmox-nodes.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

const proxmox = process.env.SHOAL_PROXMOX
if (!proxmox) {
  console.log('set SHOAL_PROXMOX to a directory with the files of Proxmox VE')
  process.exit(skipExitCode)
}
requireRoot('creating loop devices and namespaces')
const test = suite("Proxmox VE's own code")
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const nodes = new ProxmoxNodes(demo.dir)
const mebibyte = 2 ** 20
const api = () => apiOf(demo.peer('p3').server)
const qm = (node: string, line: string) => nodes.run(node, `qm ${line}`)
const failure = (call: Promise<unknown>) => call.then(() => 'it succeeded', String)
const device = (node: string, disk: string) => join(hosts.linkDir(node), `pve-${disk}`)
const holders = (disk: string) =>
  hosts.attached().flatMap(one => (one.endsWith(`:pve-${disk}`) ? [one.split(':')[0]] : []))

async function volumes(): Promise<string[]> {
  const query = { active: true, usage: false, current: true }
  return (await api().call('volume.list', { query })).map(one => one.name.slice(4)).sort()
}

async function keepsWriting(node: string, disk: string): Promise<void> {
  assert.equal(holders(disk), [node])
  const count = () => countedSectors(device(node, disk), demo.dir)
  const first = await count()
  await until('further writes', async () => (await count()) > first + 5)
}

/** Writes `byte` to a range that the guest does not reach. QEMU's own programs would respect its lock. */
async function mark(disk: string, byte: number): Promise<void> {
  const file = join(demo.dir, 'mark')
  await writeFile(file, Buffer.alloc(4096, byte))
  await tool('dd', `if=${file}`, `of=${disk}`, 'bs=4k', 'seek=3072', 'conv=notrunc,fsync')
}

async function markOf(disk: string): Promise<number> {
  const read = await tool('dd', `if=${disk}`, 'bs=4k', 'skip=3072', 'count=1', 'iflag=direct')
  return read.charCodeAt(4095)
}

before(test, async () => {
  await demo.up('--no-volume')
  await nodes.start(proxmox, hosts)
  const image = join(demo.dir, 'files/guest.raw')
  await tool('cp', await buildCountingGuest(demo.dir), image)
  await tool('truncate', '--size=16M', image)
  await mark(image, 1)
})

test.after(async () => {
  await nodes.stop()
  await hosts.close()
  await demo.down()
})

test("the guide's command adds the storage, and a machine is created on it", async () => {
  const add = /^pvesm add .*/m.exec(
    codeBlocks('docs/operating/hypervisors.md', 'Install the plugin')[0]!,
  )![0]
  const paths = '--shoal-socket /run/shoal/api/shoal.sock --shoal-link-dir /run/shoal/dev'
  await nodes.run('p1', `${add} ${paths}`)
  await nodes.run('p1', 'pvesm add dir files --path /srv/files --content images --shared 1')
  assert.match(await nodes.run('p2', 'pvesm status --storage fast'), /^fast +shoal +active +[1-9]/m)
  const machine = '--kvm 0 --cpu qemu64 --memory 32 --balloon 0 --vga none --tablet 0'
  const disks = '--virtio0 fast:0,import-from=/srv/files/guest.raw --ide2 fast:cloudinit'
  await qm('p1', `create 100 ${machine} ${disks} --boot order=virtio0`)
  assert.equal(await volumes(), ['vm-100-cloudinit', 'vm-100-disk-0'])
})

test('a template has linked and full clones', async () => {
  await qm('p1', 'template 100')
  await qm('p1', 'clone 100 101')
  await qm('p1', 'clone 100 102 --full --target p2')
  const listed = await nodes.run('p2', 'pvesm list fast')
  assert.match(listed, /^fast:base-100-disk-0\/vm-101-disk-0 +raw +images +16777216 101$/m)
  assert.match(listed, /^fast:vm-102-disk-0 +raw +images +16777216 102$/m)
  await qm('p2', 'start 102')
  await keepsWriting('p2', 'vm-102-disk-0')
  assert.is(await markOf(device('p2', 'vm-102-disk-0')), 1)
  assert.match(await failure(qm('p1', 'destroy 100')), 'in use by linked cloned')
})

test('a stopped machine starts on another node, although its disks were left active', async () => {
  await qm('p1', 'disk resize 101 virtio0 24M')
  await qm('p1', 'cloudinit update 101')
  await qm('p1', 'migrate 101 p2')
  assert.equal(holders('vm-101-disk-0'), ['p1'])
  await qm('p2', 'start 101')
  await keepsWriting('p2', 'vm-101-disk-0')
  assert.equal(holders('vm-101-cloudinit'), ['p2'])
  const size = await tool('blockdev', '--getsize64', device('p2', 'vm-101-disk-0'))
  assert.is(Number(size), 24 * mebibyte)
})

test("a running machine's disk is not taken by another machine", async () => {
  await qm('p1', 'create 103 --kvm 0 --cpu qemu64 --memory 32')
  const line = 'virtio0: fast:vm-102-disk-0'
  await nodes.run('p1', `echo ${line} >>/etc/pve/qemu-server/103.conf`)
  assert.match(await failure(qm('p1', 'start 103')), 'pve-vm-102-disk-0 is exported on p2')
  await keepsWriting('p2', 'vm-102-disk-0')
  await qm('p1', 'destroy 103')
  await qm('p2', 'stop 102')
  assert.equal(holders('vm-102-disk-0'), [])
})

test('a machine migrates while it writes, and its disk grows', async () => {
  for (const [from, to] of [
    ['p2', 'p1'],
    ['p1', 'p2'],
  ] as const) {
    assert.match(await qm(from, `migrate 101 ${to} --online`), 'migration finished successfully')
    await keepsWriting(to, 'vm-101-disk-0')
  }
  await qm('p2', 'disk resize 101 virtio0 32M')
  assert.match(await qm('p2', 'config 101'), 'size=32M')
  await keepsWriting('p2', 'vm-101-disk-0')
})

test('the disk of a running machine moves to another storage and back', async () => {
  await qm('p2', 'disk move 101 virtio0 files --delete')
  assert.ok(existsSync(join(demo.dir, 'files/images/101/vm-101-disk-0.raw')))
  assert.not((await volumes()).includes('vm-101-disk-0'))
  await qm('p2', 'disk move 101 virtio0 fast --delete')
  await keepsWriting('p2', 'vm-101-disk-0')
  await qm('p2', 'suspend 101')
  assert.ok((await countedSectors(device('p2', 'vm-101-disk-0'), demo.dir, true)) > 20)
  await qm('p2', 'resume 101')
})

test('a snapshot of a running machine is cloned, rolled back to and deleted', async () => {
  const disk = device('p2', 'vm-101-disk-0')
  await qm('p2', 'snapshot 101 Before')
  await mark(disk, 2)
  await qm('p2', 'snapshot 101 later')
  await qm('p2', 'rollback 101 Before --start')
  assert.is(await markOf(disk), 1)
  await qm('p2', 'stop 101')
  await qm('p2', 'clone 101 104 --snapname later --target p1')
  await qm('p1', 'start 104')
  assert.is(await markOf(device('p1', 'vm-104-disk-0')), 2)
  await qm('p1', 'stop 104')
  for (const name of ['Before', 'later']) await qm('p2', `delsnapshot 101 ${name}`)
  const left = await api().call('snapshot.list', { query: { usage: false, current: true } })
  assert.equal(
    left.map(one => one.name),
    ['pve-base-100-disk-0@base'],
  )
})

test('the disk of a stopped machine moves to another storage, back, and to another machine', async () => {
  await qm('p2', 'disk move 102 virtio0 files --delete')
  await qm('p2', 'disk move 102 virtio0 fast --delete')
  await qm('p2', 'disk move 102 virtio0 --target-vmid 101 --target-disk virtio1')
  await qm('p2', 'start 101')
  const moved = device('p2', 'vm-101-disk-1')
  assert.is(await markOf(moved), 1)
  assert.ok((await countedSectors(moved, demo.dir, true)) > 5)
  await qm('p2', 'stop 101')
})

test('deletion leaves nothing', async () => {
  for (const id of [101, 102]) await qm('p2', `destroy ${id}`)
  for (const id of [104, 100]) await qm('p1', `destroy ${id}`)
  assert.equal([await volumes(), hosts.attached()], [[], []])
})

test.run()
