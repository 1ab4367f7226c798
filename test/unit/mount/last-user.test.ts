// Tests that a device is detached only by its last user, whichever drivers the users came through. The
// devices are loop devices. Nomad stages a volume once for each way in which its tasks use it.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { accessModes } from '../../../src/drivers/csi/messages.ts'
import { NodeService } from '../../../src/drivers/csi/node-service.ts'
import { DomainVolumes } from '../../../src/drivers/hypervisors/libvirt.ts'
import { acquireMount, releaseMount } from '../../../src/drivers/mount/lxc-mounts.ts'
import { Mounter } from '../../../src/drivers/mount/mounter.ts'
import { forgetUsers } from '../../../src/filesystems/device-users.ts'
import { before } from '../../helpers/before.ts'
import { LoopVolumes, needLoopDevices } from '../../helpers/fixtures/loop-volumes.ts'

needLoopDevices()
const test = suite('the last user of a device')
let volumes: LoopVolumes
let node: NodeService
let mounter: Mounter
before(test, async () => {
  volumes = await LoopVolumes.start()
  node = new NodeService(volumes.fixture.api, console.log)
  mounter = new Mounter(volumes.fixture.api, console.log)
})
test.after(() => volumes.close())

const isAttached = (volume: string) => volumes.devices.has(volume)

async function create(name: string, shared = false): Promise<void> {
  const body = { name, size: 2 ** 25, policy: null, block_size: 512 as const, shared }
  await volumes.fixture.api.call('volume.create', { body })
}

/** Returns the CSI request of one task, which has a staging path of its own. */
function claim(volume_id: string, task: 'reader' | 'writer', kind: 'block' | 'mount' = 'block') {
  const staging_target_path = join(volumes.fixture.dir, 'staging', volume_id, task)
  mkdirSync(staging_target_path, { recursive: true })
  return {
    volume_id,
    volume_context: {},
    volume_capability: {
      block: kind === 'block' ? {} : null,
      mount: kind === 'mount' ? { fs_type: 'ext4', mount_flags: [] } : null,
      access_mode: { mode: accessModes.singleNodeWriter },
    },
    readonly: task === 'reader',
    staging_target_path,
    target_path: join(volumes.fixture.dir, 'tasks', volume_id, task),
  }
}

async function start(request: ReturnType<typeof claim>): Promise<void> {
  await node.NodeStageVolume(request)
  await node.NodePublishVolume(request)
}

async function stop(request: ReturnType<typeof claim>): Promise<void> {
  await node.NodeUnpublishVolume(request)
  await node.NodeUnstageVolume(request)
}

async function readableBytes(path: string): Promise<number> {
  const file = await open(path)
  return (await file.read(Buffer.alloc(512), 0, 512, 0).finally(() => file.close())).bytesRead
}

function domain(uuid: string, volume: string): DomainVolumes {
  return new DomainVolumes(volumes.fixture.api, { uuid, disks: [{ volume, socket: null }] })
}

test('CSI: a reader and a writer of a raw volume each keep it when the other ends', async () => {
  await create('last-raw')
  const [reader, writer] = [claim('last-raw', 'reader'), claim('last-raw', 'writer')]
  for (const [first, last] of [
    [reader, writer],
    [writer, reader],
  ] as const) {
    await start(writer)
    await start(reader)
    await stop(first)
    // The orchestrator may repeat a call.
    await node.NodeUnstageVolume(first)
    assert.is(await readableBytes(last.target_path), 512)
    await stop(last)
    assert.not(isAttached('last-raw'))
  }
})

test('CSI: a raw volume is kept for a task that is only staged, or whose record is lost', async () => {
  await create('last-staged')
  const [reader, writer] = [claim('last-staged', 'reader'), claim('last-staged', 'writer')]
  await node.NodeStageVolume(writer)
  await start(reader)
  await stop(reader)
  await node.NodePublishVolume(writer)
  await forgetUsers('last-staged')
  await start(reader)
  await stop(reader)
  assert.is(await readableBytes(writer.target_path), 512)
  await stop(writer)
  assert.not(isAttached('last-staged'))
})

test('CSI: a file system that is staged twice stays mounted for the writer', async () => {
  await create('last-fs')
  const [reader, writer] = [
    claim('last-fs', 'reader', 'mount'),
    claim('last-fs', 'writer', 'mount'),
  ]
  await start(writer)
  await start(reader)
  await stop(reader)
  writeFileSync(join(writer.target_path, 'file'), 'kept')
  assert.is(readFileSync(join(writer.staging_target_path, 'file'), 'utf8'), 'kept')
  await stop(writer)
  assert.not(isAttached('last-fs'))
})

test('shoal umount and LXC leave the device to another mount, and to a staged task', async () => {
  const volume = 'last-mounts'
  await create(volume)
  const at = (name: string) => {
    const dir = join(volumes.fixture.dir, name)
    return { volume, dir, mkfs: 'ext4' as const, options: [], takeover: false }
  }
  const container = { name: 'ct', monitorPid: process.pid }
  await mounter.mount(at('by-hand'))
  await acquireMount(mounter, at('by-lxc'), container)
  await mounter.unmount(volume, at('by-hand').dir)
  assert.ok(isAttached(volume))
  await node.NodeStageVolume(claim(volume, 'reader'))
  await releaseMount(mounter, at('by-lxc'), container)
  assert.ok(isAttached(volume))
  await node.NodeUnstageVolume(claim(volume, 'reader'))
  assert.not(isAttached(volume))
})

test('libvirt: a shared volume is kept for a domain that has not opened it yet', async () => {
  await create('last-shared', true)
  const [stopping, starting] = [domain('1', 'last-shared'), domain('2', 'last-shared')]
  await stopping.attach()
  await starting.attach()
  assert.equal(await stopping.release(), [])
  assert.ok(isAttached('last-shared'))
  assert.equal(await starting.release(), [])
  assert.not(isAttached('last-shared'))
})

test('a user that never ended does not keep the next attachment', async () => {
  await create('last-stale', true)
  await domain('lost', 'last-stale').attach()
  await volumes.fixture.api.call('device.detach', { params: { volume: 'last-stale' } })
  const next = domain('next', 'last-stale')
  await next.attach()
  assert.equal(await next.release(), [])
  assert.not(isAttached('last-stale'))
})

test.run()
