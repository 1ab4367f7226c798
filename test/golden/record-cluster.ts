// Builds a cluster that uses every feature that leaves a trace on a disk, kills it, and stores it for
// test/e2e/cluster/frozen-clusters.test.ts. A release that adds such a feature adds it here.
//
// The first writes are folded, and a disk check writes the index pages. The last ones are only in the
// data logs.
import { truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Reply } from '../../src/api/contract.ts'
import { findFreePorts } from '../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../src/common/random.ts'
import type { ClusterState } from '../../src/data/state.ts'
import { blockBytes } from '../helpers/clients/nbd-socket.ts'
import { askData, propose } from '../helpers/cluster/data-socket.ts'
import { packCluster, sha256 } from '../helpers/cluster/frozen-cluster.ts'
import { readRecords } from '../helpers/cluster/frozen-records.ts'
import { ModelledCluster } from '../helpers/cluster/rescue.ts'
import { noise } from '../helpers/cluster/site.ts'
import { waitForStateBackups } from '../helpers/cluster/state-backups.ts'
import { until } from '../helpers/until.ts'
import { recordClient, useLevel2 } from './record-level-2.ts'
import { useLevel3 } from './record-level-3.ts'
import { oddVolumeBytes, useLevel4 } from './record-level-4.ts'
import { useLevel5 } from './record-level-5.ts'
import { createMirrors, createSchedules, createServices } from './record-services.ts'

const MiB = 2 ** 20
/** A disk keeps a copy of the cluster state in 1/4096 of its size, and this state exceeds 64 KiB. */
const frozenDiskSize = '512MiB'
const peers = ['p1', 'p2', 'p3']
const initiator = 'iqn.2026-01.test:frozen'
/** The recycle bin must not be emptied, however late a version opens the cluster. */
const centuryMs = 36_500 * 86_400_000

/** The settings of the volumes, as the API shows them. */
const shown = {
  plain: { size: 8 * MiB, policy: 'all', labels: { team: 'a' }, snapshots: ['first', 'second'] },
  thick: { thick: true, block_size: 4096, limits: { iops_max: 5000, bandwidth_max: null } },
  packed: { compressed: true },
  secret: { encrypted: true, policy: 'coded' },
  shared: { shared: true },
  shrunk: { size: 8 * MiB },
  hybrid: { policy: 'hybrid' },
  odd: { size: oddVolumeBytes },
}

let patterns = 0

/** Returns blocks that differ from all others, and that compress well. */
function pattern(blocks: number): Buffer {
  const block = () => Buffer.alloc(blockBytes, `block ${++patterns};`)
  return Buffer.concat(Array.from({ length: blocks }, block))
}

/**
 * Starts `demo` with five disks of `diskSize`, and creates every kind of volume,
 * access, schedule and mirror in it. `far` is started as the partner of the mirrors.
 */
export async function populate(demo: ModelledCluster, far: ModelledCluster, diskSize: string) {
  await createPool(demo, diskSize)
  await createVolumes(demo)
  await createHistory(demo)
  const iscsi = await createAccess(demo)
  const backup = await createSchedules(demo)
  await createMirrors(demo, far)
  return { iscsi, backup }
}

/** Records the cluster under `name`. The partner of its mirrors is not kept. */
export async function recordCluster(name: string): Promise<void> {
  const [demo, far] = [new ModelledCluster(), new ModelledCluster()]
  try {
    const { iscsi, backup } = await populate(demo, far, frozenDiskSize).finally(() => far.down())
    await useLevel2(demo, line => demo.run(line))

    await restart(demo)
    // A disabled service is a warning, so the cluster is not healthy from here on.
    await createServices(demo)
    await demo.run('share set nfs --privileged-ports')
    await useLevel3(demo)
    await useLevel4(demo)
    const cloneBackup = await useLevel5(demo)
    const client = await recordClient(demo)
    await waitForStateBackups(demo)
    for (const volume of ['plain', 'coded', 'secret', 'packed', 'copy']) {
      await demo.put(volume, 3, pattern(1))
      await demo.put(volume, 5, blockBytes)
    }
    const { level } = await demo.api.call('cluster.show')
    const records = await readRecords(demo.api, demo.peer('p1').dir)
    await demo.put('plain', 4, pattern(2))
    await demo.killAtOnce(...peers)
    const images = Object.fromEntries([...demo.images].map(([id, image]) => [id, sha256(image)]))
    const backups = { backup, cloneBackup }
    packCluster(name, { level, dir: demo.dir, images, shown, iscsi, ...backups, client, records })
  } finally {
    await demo.down()
  }
}

/** Each peer has a plain disk. p2 also has an encrypted one, and p3 one with a log device. */
async function createPool(demo: ModelledCluster, diskSize: string): Promise<void> {
  await demo.up('--disk-size', diskSize, '--no-volume', '--timeout', '100s')
  await demo.run(`key create --recovery-file ${demo.recoveryFile}`)
  const { dir } = demo.peer('p1')
  const { settings } = await askData<ClusterState>(dir, 'state.get')
  await propose(dir, {
    type: 'set_settings',
    settings: { ...settings, volume_retention_ms: centuryMs },
  })
  await demo.run('policy delete default')
  const pathOf = (peer: string, file: string) => join(demo.peer(peer).dir, 'disks', file)
  await demo.json('p2', 'disk', 'add', pathOf('p2', 'encrypted'), `--size=${diskSize}`, '--encrypt')
  writeFileSync(pathOf('p3', 'log'), '')
  truncateSync(pathOf('p3', 'log'), 64 * MiB)
  await demo.json(
    'p3',
    'disk',
    'add',
    pathOf('p3', 'hdd'),
    `--size=${diskSize}`,
    '--log',
    pathOf('p3', 'log'),
  )
  // The encrypted disk holds only one volume, because the archive cannot compress it.
  for (const { id, encrypted } of await demo.api.call('disk.list'))
    if (!encrypted) await demo.run(`disk set ${id} --label main`)
  await demo.run('policy create three --replicas 3 --groups 2 --label main')
  await demo.run('policy create coded --ec 2+1 --groups 4 --label main')
  await demo.run('policy create all --replicas 5 --domain disk --groups 1')
  await demo.waitHealthy()
}

async function createVolumes(demo: ModelledCluster): Promise<void> {
  const volumes = {
    plain: '--policy all --label team=a',
    coded: '--policy coded',
    secret: '--policy coded --encrypt',
    packed: '--policy three --compress',
    thick: '--policy three --thick --block-size 4096 --iops-max 5000',
    shared: '--policy three --shared',
    deleted: '--policy three',
    lun: '--policy three',
  }
  for (const [volume, flags] of Object.entries(volumes)) {
    await demo.create(volume, 8, flags)
    await demo.put(volume, 0, pattern(8))
    await demo.put(volume, 1023, pattern(3))
  }
  await demo.put('plain', 64, pattern(32))
  await demo.put('plain', 200, noise(1, blockBytes))
  await demo.put('coded', 64, pattern(64))
  await demo.put('packed', 64, pattern(64))
  await until('compressed data', async () => {
    const { used } = await demo.json<{ used: number }>(
      'p1',
      'volume',
      'compress',
      'packed',
      '--wait',
    )
    return used < 32 * blockBytes
  })
}

/** Adds snapshots, clones, a merged layer, split placement groups and a volume in the recycle bin. */
async function createHistory(demo: ModelledCluster): Promise<void> {
  for (const volume of ['plain', 'coded', 'secret']) {
    await demo.snapshot(volume, 'first')
    await demo.put(volume, 1, pattern(2))
    await demo.put(volume, 6, blockBytes)
  }
  await demo.run('snapshot create plain@merged')
  await demo.put('plain', 2, pattern(2))
  await demo.snapshot('plain', 'second')
  await demo.run('snapshot delete plain@merged --yes --confirm merged')
  await demo.clone('coded@first', 'copy', '--policy three')
  await demo.clone('secret@first', 'secret-copy', '--policy coded')
  for (const volume of ['copy', 'secret-copy']) await demo.put(volume, 7, pattern(2))
  await demo.run('policy set three --groups 4 --yes --confirm three')
  await unexport(demo, 'deleted', 'lun')
  await demo.run('volume delete deleted --yes --confirm deleted')
}

async function unexport(demo: ModelledCluster, ...volumes: string[]): Promise<void> {
  for (const { id, volume } of await demo.api.call('export.list'))
    if (volumes.includes(volume)) await demo.run(`export delete ${id} --force`)
}

/** Adds the hosts, tokens and targets, whose secrets the cluster state holds. */
async function createAccess(demo: ModelledCluster) {
  const host = ['host', 'create', 'frozen', '--initiator', initiator, '--chap']
  const { secret } = (await demo.json<Reply<'host.create'>>('p1', ...host)).credentials!
  await demo.run('export create lun --iscsi --host frozen')
  await demo.run(`host create tls --tls-dir ${join(demo.dir, 'tls')}`)
  const [port] = await findFreePorts(1, systemRandom)
  await demo.run(`export create shared --nbd --listen 127.0.0.1:${port} --host tls`)
  await demo.run('token create frozen --role viewer')
  await demo.run('alert target add hook --webhook http://127.0.0.1:9/ --severity error')
  return { volume: 'lun', host: 'frozen', initiator, secret }
}

async function restart(demo: ModelledCluster): Promise<void> {
  await demo.waitForFold()
  await demo.waitFor('the end of all tasks', ({ tasks }) => tasks.length === 0)
  for (const { id, peer } of await demo.api.call('disk.list'))
    await demo.json(peer, 'disk', 'scrub', `${id}`, '--wait')
  for (const peer of peers) {
    await demo.act('stop', peer)
    await demo.act('start', peer)
    await demo.waitHealthy()
  }
}
