// Takes an existing volume through the calls of the CSI node, for shoal-restricted.sh. The arguments are the
// daemon's socket and the volume.
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'

const load = path => import(`${process.env.SHOAL_VM_PROGRAM}/dist/${path}.js`)
const { ApiClient } = await load('api/client')
const { NodeService } = await load('drivers/csi/node-service')

const [socket, volume_id] = process.argv.slice(2)
const node = new NodeService(new ApiClient(socket), console.log)
const claim = {
  volume_id,
  volume_context: { via: 'ublk' },
  volume_capability: {
    block: null,
    mount: { fs_type: 'ext4', mount_flags: [] },
    access_mode: { mode: 1 },
  },
  staging_target_path: `/run/staging/${volume_id}`,
  target_path: `/run/pods/${volume_id}`,
}
const file = `${claim.target_path}/file`

for (const use of [
  () => writeFileSync(file, 'kept'),
  () => assert.equal(readFileSync(file, 'utf8'), 'kept'),
]) {
  await node.NodeStageVolume(claim)
  await node.NodePublishVolume(claim)
  use()
  await node.NodeUnpublishVolume(claim)
  await node.NodeUnstageVolume(claim)
}
