// Runs OCFS2 in two guests whose QEMUs use NBD exports of one shared volume on different peers. It checks
// what a paused peer does with the writes of its guest (docs/internals/shared-volumes.md, B11 and B12).
import { basename } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { preparePackages, requireGuest } from '../guest.ts'
import { GuestNode } from './node.ts'

requireGuest()
const limitMs = 900_000
const dir = '/mnt/ocfs'
const device = '/dev/vdb'

const test = suite('OCFS2 on exports')
const cluster = new NetCluster({ peers: 3 })
const nodes: GuestNode[] = []
const api = () => cluster.peer('p3').api
const onBoth = (script: string) => Promise.all(nodes.map(node => node.run(script)))
const durable = (node: GuestNode) =>
  node.lines.filter(line => line.startsWith(`durable ${dir}/`)).map(line => basename(line))

async function awaitFiles(node: GuestNode, more: number): Promise<void> {
  const count = durable(node).length + more
  await poll(limitMs, 100, () => durable(node).length >= count || !node.isRunning || undefined)
  assert.ok(node.isRunning && durable(node).length >= count, `${node.name} has stopped writing`)
}

/** Pauses the head's peer until the others have suspended it. Returns its guest and its processes. */
async function suspendHead() {
  const { head } = await api().call('volume.show', { params: { name: 'ocfs' } })
  const suspensions = async () =>
    (await api().call('event.list', { query: {} })).filter(
      event => event.code === 'attachment_suspended',
    ).length
  const earlier = await suspensions()
  const pids = Object.values(cluster.pids(head!)).filter(pid => pid !== null)
  await pause(pids)
  const isSuspended = async () => (await suspensions().catch(() => 0)) > earlier || undefined
  assert.ok(await poll(limitMs, 200, isSuspended))
  return { node: nodes[head === 'p1' ? 0 : 1]!, pids }
}

before(test, async () => {
  preparePackages('curl')
  const env = { SHOAL_VM_PACKAGES: unpackedTree('ocfs2-tools') }
  await cluster.up()
  const body = {
    name: 'ocfs',
    size: 120 << 20,
    policy: 'default',
    block_size: 512 as const,
    shared: true,
  }
  await api().call('volume.create', { body })
  for (const number of [1, 2]) {
    const { api } = cluster.peer(`p${number}`)
    const { uri } = await api.call('export.create', { body: { volume: 'ocfs', kind: 'nbd' } })
    const devices = [
      `-drive if=none,id=shared,format=raw,cache=none,werror=report,file=${uri}`,
      '-device virtio-blk-pci,drive=shared',
    ]
    nodes.push(new GuestNode({ number, tap: cluster.addTap(), dir: cluster.dir, env, devices }))
  }
  await Promise.all(nodes.map(node => node.boot()))
  const [, start, format, mount] = codeBlocks('docs/operating/shared-volumes.md', 'OCFS2').map(
    block => block.replace('shoal attach ocfs', '').replaceAll('/dev/shoal/ocfs', device),
  )
  await onBoth(start!)
  await nodes[0]!.run(format!)
  await onBoth(mount!)
  await onBoth(`start_writer ${dir}`)
  await Promise.all(nodes.map(node => awaitFiles(node, 5)))
})
test.after(async () => {
  await Promise.all(nodes.map(node => node.kill()))
  await cluster.down()
})

test('a short pause of its peer causes no error on a node', async () => {
  const { pids } = await suspendHead()
  resume(pids)
  await Promise.all(nodes.map(node => awaitFiles(node, 3)))
  await onBoth('no_kernel_errors')
})

test('the file system is sound after a node was killed behind a paused peer', async () => {
  const { node: killed, pids } = await suspendHead()
  const survivor = nodes.find(node => node !== killed)!
  await killed.kill()
  // The survivor replays the dead node's journal, and then writes over what that had in flight.
  await survivor.run('eventually sh -c "dmesg | grep -q \'End replay journal\'"')
  await awaitFiles(survivor, 5)
  resume(pids)
  await cluster.waitHealthy(limitMs, 'p3')
  await awaitFiles(survivor, 3)
  await survivor.run(`stop_writer; verify_files ${dir} ${nodes.flatMap(durable).join(' ')}`)
  await survivor.run(`umount ${dir}; fsck.ocfs2 -fn ${device} >/run/fsck.log; cat /run/fsck.log`)
  await survivor.run('grep -q "All passes succeeded" /run/fsck.log; no_kernel_errors')
  await survivor.run('! grep -q "^\\[[A-Z_]*\\]" /run/fsck.log || die "fsck has found faults"')
})

test.run()
