// Creates the volumes that the soak test uses from beginning to end, and their clients.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { setClusterKey } from '../../../src/cli/recovery-file.ts'
import type { History } from '../../helpers/clients/history.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { createPolicy } from '../../helpers/cluster/api.ts'
import type { Dice } from '../../helpers/dice.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { Client, SharingClient } from './clients.ts'
import { type Connection, initiator, openSocket, overIscsi, overNbd } from './connections.ts'
import { Image } from './image.ts'
import type { Run } from './run.ts'

const blocks = 2048
/** The interval of the snapshot schedule of the volume "scheduled". */
export const scheduleMs = 20_000

/**
 * The size of the permanent disks, of which 1/4096 holds the cluster state. That grows by about 35 KiB an
 * hour, because it holds the name of each export that was deleted by force for a day.
 */
export const diskBytes = 768 << 20

/** The peer that may use only the volume "granted". */
export const restrictedClient = 'p6'

const volumes = {
  plain: {},
  coded: { policy: 'coded' },
  secret: { encrypt: true },
  'coded-secret': { policy: 'coded', encrypt: true },
  packed: {},
  thick: { thick: true },
  limited: {},
  scheduled: {},
  lun: {},
  shared: { shared: true },
  granted: { encrypt: true },
  outgoing: {},
}

/** The names of the permanent volumes. */
export const volumeNames = Object.keys(volumes)

/**
 * Adds a key, an encrypted disk, an erasure code, the volumes, an iSCSI export, a backup target and the
 * restricted client.
 */
export async function provision(run: Run): Promise<void> {
  const { net } = run
  const { api, dir } = net.peer('p1')
  await setClusterKey(api, join(net.dir, 'recovery.key'), null)
  const path = join(dir, 'disks/encrypted')
  const disk = { path, size: diskBytes, class: null, wipe: false, reserve: true, encrypt: true }
  await run.until('the encrypted disk', () => api.call('disk.add', { body: disk }))
  await createPolicy(api, 'coded', { ec: '2+2', pg_count: 8 })
  // The longer faults then start a rebuild.
  const unchanged = {
    replace_voter_after_ms: null,
    volume_retention_ms: null,
    longest_lock_ms: null,
  }
  await api.call('cluster.set', { body: { rebuild_after_ms: 20_000, ...unchanged } })
  for (const [name, settings] of Object.entries(volumes)) {
    const plain = { name, size: blocks * blockBytes, policy: 'default', block_size: 4096 } as const
    await api.call('volume.create', { body: { ...plain, ...settings } })
  }
  const named = (name: string) => ({ params: { name } })
  await api.call('volume.set', { ...named('packed'), body: { compress: true } })
  await api.call('volume.set', { ...named('limited'), body: { iops_max: 10 } })
  const keep = [{ period_ms: scheduleMs, count: 3 }]
  const schedule = { every_ms: scheduleMs, keep, lock_ms: null }
  await api.call('schedule.add', { ...named('scheduled'), body: schedule })
  await addBackupTarget(run)
  await exportLun(run)
  await addRestrictedClient(run)
}

async function addRestrictedClient({ net }: Run): Promise<void> {
  const { api } = await net.addPeer(restrictedClient)
  const restricted = { projects: [], volumes: ['granted'], read_only: false }
  const body = { ttl_ms: 600_000, restricted }
  const { token } = await net.peer('p1').api.call('cluster.token', { body })
  await api.call('cluster.join', { body: { token, witness: false } })
}

async function addBackupTarget({ net }: Run): Promise<void> {
  const dir = join(net.dir, 'backups')
  mkdirSync(dir)
  const noS3 = {
    endpoint: null,
    region: null,
    ca: null,
    access_key_id: null,
    secret_access_key: null,
  }
  const body = { name: 'nas', url: `file://${dir}`, key: goldenKey, replace: false, ...noS3 }
  await net.peer('p1').api.call('backup_target.add', { body })
}

async function exportLun({ net }: Run): Promise<void> {
  const { api } = net.peer('p1')
  const peers = ['p2', 'p3', 'p4']
  for (const name of peers) {
    const body = { address: `${net.peer(name).address}:3260` }
    await api.call('portal.set', { params: { name }, body })
  }
  const host = { name: 'soak', initiators: [initiator], networks: null, secret: null }
  await api.call('host.create', { body: { ...host, chap: 'none' } })
  const body = { volume: 'lun', hosts: ['soak'], read_only_hosts: [], peers, target: null }
  await api.call('iscsi.create', { body })
}

/** Returns a client for each volume but the shared one. It picks a peer for each connection. */
export function soleClients(run: Run, dice: Dice): Client[] {
  return volumeNames
    .filter(name => name !== 'shared')
    .map(name => {
      const own = dice.fork()
      const open = () => {
        if (name === 'granted') return openAtClient(run, name)
        return name === 'lun' ? logIn(run, own) : takeOver(run, own, name)
      }
      return new Client(run, own, { name, image: new Image(blocks), open })
    })
}

/** Returns three clients of the shared volume. */
export function sharingClients(run: Run, dice: Dice, history: History): SharingClient[] {
  return ['p1', 'p4', 'p5'].map(name => {
    const at = { volume: 'shared', peer: run.net.peer(name), history }
    return new SharingClient(run, dice.fork(), at)
  })
}

async function takeOver(run: Run, dice: Dice, volume: string): Promise<Connection | null> {
  const socket = await openSocket(dice.pick(run.members), volume, true)
  if (socket) run.count('NBD connections with a takeover')
  return socket && overNbd(run, socket)
}

async function openAtClient(run: Run, volume: string): Promise<Connection | null> {
  const socket = await openSocket(run.net.peer(restrictedClient), volume, false)
  if (socket) run.count('NBD connections at the restricted client')
  return socket && overNbd(run, socket)
}

async function logIn(run: Run, dice: Dice): Promise<Connection | null> {
  const { uris } = await dice.pick(run.members).api.call('iscsi.show', { params: { name: 'lun' } })
  const connection = await overIscsi(run, dice.pick(run.members), dice.pick(uris))
  if (connection) run.count('iSCSI logins')
  return connection
}
