// Reads the records of a frozen cluster that are not volumes, once when it is frozen and again in
// every later version.
import type { ApiClient } from '../../../src/api/client.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { formerNames } from '../../../src/state/documents/former-names.ts'
import { sharesOf } from '../../../src/state/exports/shares.ts'
import { obligationsAt } from '../../../src/state/schedules/obligations.ts'
import { apiOf } from './api.ts'
import { askData } from './data-socket.ts'

/** Returns the values that do not change with time. `dir` is the directory of the shares' peer. */
export async function readRecords(api: ApiClient, dir: string): Promise<Record<string, unknown>> {
  const snapshots = await api.call('snapshot.list')
  const { backups } = await api.call('backup.status')
  const nvme = await api.call('nvme.show', { params: { name: 'nvme' } })
  return {
    // A lock is extended while expiry is suspended, so its end is not compared.
    locked_snapshots: pick(
      snapshots.filter(one => one.locked_until !== null),
      'name identity group created_at',
    ),
    schedules: pick(await api.call('schedule.list'), 'volume every_ms keep'),
    backups: pick(backups, 'volume target schedule last'),
    remotes: pick(await api.call('remote.list'), 'name cluster_id urls mirrors'),
    mirrors: pick(await api.call('mirror.list'), 'name role volumes every_ms paused last_point'),
    shares: pick(
      await api.call('share.list'),
      'volume protocol address networks root_squash users',
    ),
    nvme: pick([nvme], 'nqn uuid transports hosts'),
    password_hashes: await openPasswordHashes(dir),
    ...(await readLevel2(api)),
    ...(await readLevel3(dir)),
    ...(await readLevel4(dir)),
    ...(await readLevel5(api)),
  }
}

/** Returns what test/golden/record-level-2.ts has added. */
async function readLevel2(api: ApiClient): Promise<Record<string, unknown>> {
  const cluster = await api.call('cluster.show')
  return {
    settings: pick([cluster], 'networks preferred_zone scrub_interval_ms scrub_window'),
    tie_breaker: pick([await api.call('tie_breaker.show')], 'url'),
    authority: pick([await api.call('remote.show')], 'ca'),
    projects: pick(
      await api.call('project.list'),
      'name prefix size_max volumes_max lock_max_ms policies',
    ),
    tokens: pick(await api.call('token.list'), 'name role prefix parent'),
    grants: pick([await api.call('peer.show', { params: { name: 'c1' } })], 'grants'),
    named_schedules: pick(
      await api.call('named_schedule.list'),
      'name every_ms keep group volumes',
    ),
    mirror_settings: pick(await api.call('mirror.list'), 'name auto_yield'),
    share_settings: pick(await api.call('share.list'), 'volume privileged_ports'),
    volume_limits: pick(
      [await api.call('volume.show', { params: { name: 'plain' } })],
      'snapshot_space_max',
    ),
    policy_limits: pick(await api.call('policy.list'), 'name overcommit_max'),
  }
}

/** Returns what test/golden/record-level-3.ts has added. */
async function readLevel3(dir: string): Promise<Record<string, unknown>> {
  const api = apiOf(peerPaths(dir).apiSocket)
  const state = await askData<ClusterState>(dir, 'state.get')
  const { id } = state.volumes.find(one => one.name === 'app')!
  const { terms } = obligationsAt(state, Date.now()).get(id)!
  return {
    project_resources: pick(await api.call('project.list'), 'keep_deleted targets images'),
    services: pick(await api.call('service.list'), 'name kind target volumes address'),
    former_names: formerNames.get(state, `${id}`),
    owed: pick(terms, 'state schedule every_ms keep'),
  }
}

/** Returns what test/golden/record-level-4.ts has added. */
async function readLevel4(dir: string): Promise<Record<string, unknown>> {
  const api = apiOf(peerPaths(dir).apiSocket)
  return {
    disk_classes: pick(await api.call('disk.list'), 'id class'),
    policy_classes: pick(await api.call('policy.list'), 'name class'),
    service_extras: pick(await api.call('service.list'), 'name extra_units extra_addresses probe'),
  }
}

/** Returns what test/golden/record-level-5.ts has added. */
async function readLevel5(api: ApiClient): Promise<Record<string, unknown>> {
  const projects = await api.call('project.list')
  return {
    project_settings: pick(
      projects,
      'name iops_max write_bandwidth_max burst_ms default_policy suspended',
    ),
  }
}

/** Returns `found` without the fields, at any depth, that a later version has added to `recorded`. */
export function withoutNewFields(found: unknown, recorded: unknown): unknown {
  const isObject = (value: unknown) => typeof value === 'object' && value !== null
  if (!isObject(found) || !isObject(recorded)) return found
  const valueAt = (key: PropertyKey) =>
    withoutNewFields(Reflect.get(found, key), Reflect.get(recorded, key))
  if (Array.isArray(found)) return found.map((_, index) => valueAt(index))
  return Object.fromEntries(Object.keys(recorded).map(key => [key, valueAt(key)]))
}

function pick(rows: object[], fields: string): object[] {
  const entryOf = (row: object, field: string) => {
    if (!(field in row)) throw new Error(`no field ${field} in ${JSON.stringify(row)}`)
    return [field, Reflect.get(row, field)]
  }
  return rows.map(row => Object.fromEntries(fields.split(' ').map(field => entryOf(row, field))))
}

/** Returns the NT hashes of the SMB users, which only the key of their peer opens. */
async function openPasswordHashes(dir: string): Promise<(string | null)[]> {
  const shares = sharesOf(await askData<ClusterState>(dir, 'state.get'))
  const users = shares.flatMap(one => one.settings.protocol.share.users)
  const sealed = users.flatMap(user => user.copies.map(copy => copy.sealed))
  return (await askData<{ secrets: (string | null)[] }>(dir, 'secret.open', { sealed })).secrets
}
