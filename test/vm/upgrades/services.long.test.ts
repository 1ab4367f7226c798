// Upgrades the peers of an NFS share, an SMB share and an NVMe export, and their storage peer. The kernel's
// clients keep their mounts and connections throughout, and must see no error.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { newestLevel, previousRelease } from '../../helpers/cluster/versions.ts'
import { requireGuest } from '../guest.ts'
import { makeProgram } from '../program.ts'
import { Rig } from '../services/rig.ts'
import { all, gather, grow, move, nfs, nvme, smb } from '../services/scenarios.ts'
import type { GuestNode } from '../shared/node.ts'

/** Waits until `node` serves everything, the other is its standby, and all clients have continued. */
async function settleOn(rig: Rig, node: GuestNode): Promise<void> {
  await rig.servedBy(node, all)
  await rig.standby(node === rig.n1 ? rig.n2 : rig.n1, all)
  const loads = all.join(' ')
  await rig.client.run(`eventually has_live_paths 2; continues ${loads}; report ${loads}`)
}

async function serveOn(rig: Rig, node: GuestNode): Promise<void> {
  for (const volume of all)
    await rig.shoal(
      `${volume === 'db0' ? 'export' : 'share'} set ${volume} --serve-on ${node.name}`,
    )
  await settleOn(rig, node)
}

requireGuest()
const test = suite('an upgrade from release 3.0 under shares and an NVMe export')
const [release, current, rig] = [previousRelease(), makeProgram(), new Rig()]
const upgrade = async (node: GuestNode) => {
  await rig.shoal(`peer ok-to-stop ${node.name} --restart`)
  await node.run(`restart_with ${current.dir}`)
}

before(test, async () => {
  await rig.up(release.dir)
  for (const create of [nfs, smb, nvme]) await create(rig)
  await gather(rig)
  await settleOn(rig, rig.n1)
})
test.after(() => rig.down().finally(current.remove))

test('the serving peer is upgraded, and becomes the standby of an old one', async () => {
  await upgrade(rig.n1)
  await settleOn(rig, rig.n2)
})

test('the services move to the upgraded peer, and back to the old one', async () => {
  await serveOn(rig, rig.n1)
  await serveOn(rig, rig.n2)
})

test('the storage peer and the other server are upgraded', async () => {
  await rig.upgradeStorage()
  await rig.client.run(`continues ${all.join(' ')}`)
  await upgrade(rig.n2)
  await settleOn(rig, rig.n1)
})

test('at the new level the services grow and move, and no write was lost', async () => {
  assert.match(await rig.shoal('cluster upgrade'), `from ${release.level} to ${newestLevel}`)
  await grow(rig)
  await move(rig)
})

test.run()
