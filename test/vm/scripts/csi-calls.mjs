// Calls the CSI services in the order of Kubernetes, for shoal-csi.sh. The argument is the daemon's socket.
// It is JavaScript, because stripping types is slow under emulation.
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'

const load = path => import(`${process.env.SHOAL_VM_PROGRAM}/dist/${path}.js`)
const { ApiClient } = await load('api/client')
const { NodeService } = await load('drivers/csi/node-service')
const { VolumeService } = await load('drivers/csi/volume-service')

const api = new ApiClient(process.argv[2])
const [controller, node] = [new VolumeService(api, 'k8s-'), new NodeService(api, console.log)]
const mib = 2 ** 20
const range = size => ({ required_bytes: size * mib, limit_bytes: 0 })
const capability = mount_flags => ({
  block: null,
  mount: { fs_type: 'ext4', mount_flags },
  access_mode: { mode: 1 },
})

/** Kubernetes repeats a call that has timed out, which happens in a slow guest. */
async function repeated(call) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await call()
    } catch (error) {
      // 14 is gRPC's UNAVAILABLE.
      if (attempt === 10 || !['timeout', 'unavailable', 14].includes(error.code)) throw error
      await sleep(2_000)
    }
  }
}

/** Creates a volume, publishes it, and returns the fields that the further calls need. */
async function start(name, size, via, source = null, mountFlags = []) {
  console.log(`== ${name}`)
  const { volume } = await repeated(() =>
    controller.CreateVolume({
      name,
      capacity_range: range(size),
      volume_capabilities: [capability([])],
      parameters: { via },
      mutable_parameters: {},
      volume_content_source: source && { volume: { volume_id: source.volume_id } },
    }),
  )
  const claim = {
    ...volume,
    volume_capability: capability(mountFlags),
    staging_target_path: `/run/staging/${name}`,
    target_path: `/run/pods/${name}`,
    volume_path: `/run/pods/${name}`,
  }
  await repeated(() => node.NodeStageVolume(claim))
  await node.NodePublishVolume(claim)
  return claim
}

async function totalMibOf(claim) {
  const { usage, volume_condition } = await node.NodeGetVolumeStats(claim)
  assert.equal(volume_condition.abnormal, false)
  return usage[0].total / mib
}

const fileOf = claim => `${claim.target_path}/file`

const origin = await start('origin', 32, 'nbd')
writeFileSync(fileOf(origin), 'before', { flush: true })
assert.ok((await totalMibOf(origin)) < 32)

console.log('== growth while it is published')
const growth = { ...origin, capacity_range: range(160) }
await repeated(() => controller.ControllerExpandVolume(growth))
assert.equal((await repeated(() => node.NodeExpandVolume(growth))).capacity_bytes, 160 * mib)
assert.ok((await totalMibOf(origin)) > 128)
assert.equal(readFileSync(fileOf(origin), 'utf8'), 'before')
writeFileSync(fileOf(origin), 'after', { flush: true })

const reader = await start('reader', 160, 'ublk', origin, ['ro'])
assert.equal(readFileSync(fileOf(reader), 'utf8'), 'after')
assert.throws(() => writeFileSync(fileOf(reader), 'no'), { code: 'EROFS' })

const larger = await start('larger', 300, 'ublk', origin)
assert.ok((await totalMibOf(larger)) > 256)
assert.equal(readFileSync(fileOf(larger), 'utf8'), 'after')

for (const claim of [origin, reader, larger]) {
  await node.NodeUnpublishVolume(claim)
  await repeated(() => node.NodeUnstageVolume(claim))
}
assert.deepEqual(await api.call('device.list'), [])
