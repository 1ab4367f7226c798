// Adds the records of schedules, backups, mirrors, shares and NVMe exports to the cluster that
// record-cluster.ts freezes. No job may become due, however late a version opens the cluster.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import type { Command } from '../../src/data/command.ts'
import { writeCommands } from '../../src/data/documents.ts'
import type { ServiceProtocol } from '../../src/data/generated/state.ts'
import type { ClusterState } from '../../src/data/state.ts'
import { allServices } from '../../src/state/exports/services.ts'
import { shareSpec } from '../../src/state/exports/share-spec.ts'
import { newWorkload, workloadWrite } from '../../src/state/exports/workloads.ts'
import { askData, propose } from '../helpers/cluster/data-socket.ts'
import { addPlainTarget } from '../helpers/cluster/plain-target.ts'
import type { ModelledCluster } from '../helpers/cluster/rescue.ts'
import { noise } from '../helpers/cluster/site.ts'
import { until } from '../helpers/until.ts'

const century = '36500d'

/** Adds a locked group of snapshots, a snapshot schedule, and a backup with its schedule. */
export async function createSchedules(demo: ModelledCluster) {
  await demo.run(`cluster set --longest-lock ${century}`)
  await demo.run(`snapshot create thick@group shared@group --lock-for ${century}`)
  for (const volume of ['thick', 'shared'])
    demo.images.set(`${volume}@group`, Buffer.from(demo.images.get(volume)!))
  await demo.run(`schedule add --volume shared --every ${century} --keep ${century}`)
  mkdirSync(join(demo.dir, 'backups'))
  await demo.run(await addPlainTarget(line => demo.run(line), 'nas', join(demo.dir, 'backups')))
  const snapshot = await demo.backUp('lun', 'nas')
  await demo.run(`schedule add --volume lun --to nas --every ${century} --keep ${century}`)
  return { target: 'nas', directory: 'backups', volume: 'lun', snapshot }
}

/** Starts `far`, and makes `demo` the primary of its mirror `sent` and the secondary of `received`. */
export async function createMirrors(demo: ModelledCluster, far: ModelledCluster): Promise<void> {
  await far.up('--peers', '1', '--disk-size', '96MiB', '--no-volume', '--timeout', '100s')
  await far.run('policy create three --replicas 1 --groups 1')
  await demo.addRemote(far)
  await far.addRemote(demo)
  const mirrored = [
    [demo, 'sent'],
    [far, 'received'],
  ] as const
  for (const [site, volume] of mirrored) {
    await site.create(volume, 8, '--policy three')
    await site.put(volume, 9, noise(volume.length, 4096))
    const flags = `--to far --every ${century} --remote-policy three --wait`
    await site.run(`mirror create ${volume} ${volume} ${flags}`)
  }
  demo.images.set(`received@${await far.sync('received')}`, far.images.get('received')!)
  await demo.run('mirror set sent --pause')
}

/** Adds two shares and an NVMe export. They are disabled, because serving them needs ublk. */
export async function createServices(demo: ModelledCluster): Promise<void> {
  const share = (address: string) => ({
    address,
    file_system: 'ext4' as const,
    networks: ['198.51.100.0/25'],
    read_only_networks: [],
    squashes_root: true,
    users: [],
  })
  const { level } = await demo.api.call('cluster.show')
  const exportId = level >= 2 && { export_id: 77 }
  await createService(demo, 'nfs', { type: 'nfs', ...share('198.51.100.5/24'), ...exportId })
  await createService(demo, 'smb', { type: 'smb', ...share('198.51.100.6/24') })
  const user = { params: { name: 'smb', user: 'alice' } }
  await demo.api.call('share.set_user', {
    ...user,
    body: { password: 'frozen-password', read_only: true },
  })
  await demo.run('host create nvme --initiator nqn.2026-01.test:frozen')
  const nqn = 'nqn.2026-12.dev.shoal:demo:nvme'
  await createService(demo, 'nvme', { type: 'nvme', nqn, transports: ['tcp'], hosts: ['nvme'] })
}

async function createService(demo: ModelledCluster, name: string, protocol: ServiceProtocol) {
  await demo.run(`volume create ${name} --size 64MiB --policy three`)
  const { dir } = demo.peer('p1')
  const { level } = await demo.api.call('cluster.show')
  const state = () => askData<ClusterState>(dir, 'state.get')
  const before = await state()
  const volume = before.volumes.find(one => one.name === name)!.id
  const portal = protocol.type === 'nvme' ? '198.51.100.7:4420' : null
  const candidates = [{ peer: before.peers.find(one => one.name === 'p1')!.id, portal, slot: 0 }]
  const settings = { candidates, is_enabled: false, protocol }
  const identity = noise(volume, 16).toString('hex')
  let command: Command = { type: 'create_service', volume, identity, settings }
  // Up to level 3, a share is a row of the state machine, like an NVMe export.
  if (protocol.type !== 'nvme' && level >= 4) {
    const { type, address, ...options } = protocol
    const spec = shareSpec(type, { id: volume, name }, address)
    const share = { ...options, privileged_ports: false }
    const record = newWorkload(identity, { ...settings, protocol: { ...spec, access: [], share } })
    command = writeCommands([workloadWrite(before, record, record)])[0]!
  }
  assert.is(await propose(dir, command), 'applied')
  await until('the report of the candidate', async () =>
    allServices(await state()).some(one => one.volume === volume && one.reports.length > 0),
  )
}
