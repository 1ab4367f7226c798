// Runs the Linux set-up of docs/operating/iscsi-nvme.md in a guest. Its multipath device has a path to each
// of three gateways, which run on the host and are killed and paused in turn.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { requireGuest } from '../guest.ts'
import { GuestNode } from './node.ts'

requireGuest()
const initiators = { db1: 'iqn.2026-01.test:db1', db2: 'iqn.2026-01.test:db2' }
const params = { name: 'vm0' }

const test = suite('Linux multipath')
const cluster = new NetCluster({ peers: 3, resyncBackoff: false })
const api = () => cluster.peer('p1').api
let guest: GuestNode
let target: Reply<'iscsi.create'>
let secret = ''
let round = 0

async function exportVolume(): Promise<void> {
  for (const { name, address } of cluster.peers)
    await api().call('portal.set', { params: { name }, body: { address } })
  for (const [name, initiator] of Object.entries(initiators)) {
    const chap = name === 'db1' ? ('one_way' as const) : ('none' as const)
    const body = { name, initiators: [initiator], networks: null, chap, secret: null }
    secret += (await api().call('host.create', { body })).credentials?.secret ?? ''
  }
  await createVolume(api(), 'vm0', 64 << 20)
  const access = { hosts: Object.keys(initiators), read_only_hosts: [] }
  target = await api().call('iscsi.create', {
    body: { volume: 'vm0', ...access, peers: [], target: null },
  })
}

/** Returns a code block of the guide, with the values of this export. */
function fromGuide(index: number): string {
  const block = codeBlocks('docs/operating/iscsi-nvme.md', 'Connect a host')[index]!
  const values = { TARGET: target.target, WWID: target.wwid, SECRET: secret }
  const filled = block.replace(/TARGET|WWID|SECRET/g, key => values[key as keyof typeof values])
  return filled.replace('10.0.0.1', cluster.peer('p1').address)
}

/** Fails each gateway under load. The one with the head carries the I/O, and is preferred. */
async function failEach(
  fail: (peer: string) => Promise<void>,
  restore: (peer: string) => Promise<void>,
): Promise<void> {
  const left = new Set(cluster.names)
  while (left.size > 0) {
    await cluster.waitHealthy(hangGuardMs)
    const { paths } = await api().call('iscsi.show', { params })
    const candidates = paths.filter(one => left.has(one.peer))
    const { peer, state } = candidates.find(one => one.state === 'optimized') ?? candidates[0]!
    left.delete(peer)
    await guest.run('start_load')
    console.log(`failing ${peer}, whose path is ${state}`)
    await fail(peer)
    // The new contents would be overwritten by a write that the gateway applies after its return.
    await guest.run(`eventually has_paths 2; await_writes; stop_load; fill ${++round}`)
    await restore(peer)
    await guest.run(`eventually has_paths 3; fill ${round} --verify_only`)
  }
}

before(test, async () => {
  const packages = unpackedTree('open-iscsi', 'multipath-tools', 'sg3-utils', 'fence-agents')
  await cluster.up()
  await exportVolume()
  const env = { SHOAL_VM_PACKAGES: packages, SHOAL_VM_INITIATOR: initiators.db1 }
  const surroundings = { number: 1, tap: cluster.addTap(), dir: cluster.dir, env }
  guest = new GuestNode({ ...surroundings, script: 'iscsi-host' })
  await guest.boot()
  // The fourth disk belongs to a second initiator, which stands for another machine.
  await guest.run(`printf 'blacklist {\n devnode "^sdd"\n}\n' >/etc/multipath.conf`)
  await guest.run(`${fromGuide(0)}\neventually has_paths 3; multipathd show topology`)
})
test.after(async () => {
  await guest?.kill()
  await cluster.down()
})

test('the doctor accepts the host, but not a timeout that permits late writes', async () => {
  const doctor = `${shoalPath} doctor --iscsi-host --all --exit-code`
  const timeout = '/sys/class/iscsi_session/session1/recovery_tmo'
  await guest.run(`${doctor}; echo 4 >${timeout}; refused ${doctor}; echo 5 >${timeout}
    grep 'fail over in less than 5 s' /run/refused.log`)
})

test('fio verifies its writes while each gateway in turn is killed', async () => {
  await failEach(
    peer => cluster.kill(peer),
    peer => cluster.start(peer),
  )
})

test('fio verifies its writes while each gateway in turn is paused', async () => {
  const pids = (peer: string) => Object.values(cluster.pids(peer)).map(pid => pid!)
  await failEach(
    peer => pause(pids(peer)),
    async peer => resume(pids(peer)),
  )
})

test('the device grows, discards and carries a file system', async () => {
  const body = { size: 128 << 20 }
  await api().call('volume.resize', { params, body })
  await guest.run(`${fromGuide(1)}\ntest $(blockdev --getsize64 /dev/dm-0) = ${body.size}`)
  await guest.run('blkdiscard -f /dev/dm-0; cmp -n 4194304 /dev/dm-0 /dev/zero')
  await guest.run(`modprobe ext4; mkfs.ext4 -q /dev/dm-0; mount /dev/dm-0 /mnt/v
    cp /bin/busybox /mnt/v; fstrim /mnt/v; umount /mnt/v; e2fsck -fn /dev/dm-0`)
})

test('fence_scsi stops a second initiator, which stays fenced when its gateway restarts', async () => {
  const node = `iscsiadm -m node -T ${target.target} -p ${cluster.peer('p2').address} -I db2`
  await guest.run(`iscsiadm -m iface -I db2 -o new
    iscsiadm -m iface -I db2 -o update -n iface.initiatorname -v ${initiators.db2}
    ${node} -o new
    ${node} -o update -n node.conn[0].iscsi.HeaderDigest -v CRC32C
    ${node} --login
    eventually test -b /dev/sdd`)
  await guest.run(`fence_scsi -o on -k 2 -d /dev/sdd; fence_scsi -o on -k 1 -d /dev/dm-0
    write_block /dev/sdd; write_block /dev/dm-0`)
  const isFenced = `refused write_block /dev/sdd; grep 'Invalid exchange' /run/refused.log
    write_block /dev/dm-0`
  await guest.run(`fence_scsi -o off -k 2 -d /dev/dm-0; ${isFenced}`)
  const { registrations } = await api().call('reservation.show', { params })
  assert.equal(
    registrations.map(one => one.initiator),
    cluster.names.map(() => initiators.db1),
  )
  await cluster.kill('p2')
  await cluster.start('p2')
  await guest.run(isFenced)
})

test.run()
