// The records of workloads, which are the floating services of `shoal service` and `shoal share`
// (docs/internals/failover.md). A workload is a document in the shape of the state machine's record of an
// NVMe export, so that the same code assigns and runs both.
import { ShoalError } from '../../common/errors.ts'
import type { Command, DocumentWrite } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import type {
  ClusterState,
  FloatingService,
  HostAccess,
  ServiceReport,
  ServiceSettings,
} from '../../data/state.ts'
import { volumeWithId } from '../lookups.ts'
import type { Maintenance, Share, ShareOptions } from './shares.ts'

/** What `shoal service` can run: systemd units, a libvirt domain, or an NBD export with TLS. */
export const workloadKinds = ['unit', 'domain', 'nbd'] as const

/** One of `workloadKinds`. */
export type WorkloadKind = (typeof workloadKinds)[number]

/**
 * The settings of a workload, which is what `shoal service` runs. Only `access`, `share`, `probe`
 * and `unsupervised_until_ms` can change.
 */
export interface WorkloadSettings {
  type: 'workload'
  name: string
  kind: WorkloadKind | 'nfs' | 'smb'
  /** The name of the unit or the domain, or the `ADDRESS:PORT` of the export. */
  target: string
  /** The units beside `target`. */
  extra_units?: string[]
  /**
   * The volumes of the workload, with their mount points. A volume without a `dir` is only
   * attached.
   */
  volumes: { id: number; name: string; dir: string | null }[]
  /** The file system to create on a blank volume with a `dir`. Without it, such a volume is refused. */
  mkfs?: 'ext4' | 'xfs'
  /** The floating address, as `ADDRESS/BITS`. */
  address: string | null
  /** The floating addresses beside `address`. */
  extra_addresses?: string[]
  /** The hosts of an export. */
  access: HostAccess[]
  /** The further settings of a share. */
  share?: ShareOptions
  /**
   * The health probe of the workload: a TCP port of `address`, or the name of a command in each
   * peer's allow list (rule F6).
   */
  probe?: string
  /**
   * The cluster time until which the workload is not restarted if it stops. The leader then removes
   * this field.
   */
  unsupervised_until_ms?: number
}

/**
 * The accounts and commands of the peer on which a workload has last worked. A standby should have
 * the same (rule W9).
 */
export interface Profile {
  /** The owners of the files on the volumes. */
  accounts: { kind: 'user' | 'group'; name: string; id: number }[]
  /** The command line and the user of each unit. */
  commands: Record<string, string>
}

/** The record of a workload. Its `id` and `volume` are the ID of its first volume. */
export interface Workload extends Omit<FloatingService, 'settings' | 'assigned_ms'> {
  settings: Omit<ServiceSettings, 'protocol'> & { protocol: WorkloadSettings }
  /**
   * The only peer on which the workload may be running, with that peer's hold time (rule W1). A
   * share has none.
   */
  holder: { peer: number; hold_ms: number } | null
  /**
   * The number of times that a peer has claimed the workload as its `holder`, so that each claim
   * changes the document.
   */
  claims: number
  /** The peers on which its last start has failed (rule W4). */
  failures: { peer: number; error: string }[]
  profile?: Profile
  /** The epoch of an assignment that no failure has caused, until its owner serves. */
  planned_epoch?: number
  /** Whether a candidate has ever been removed from the cluster. */
  has_lost_peer?: true
  maintenance?: Maintenance
}

/**
 * The records of all workloads. The key is the name of a service, or `share:` and the ID of a
 * share's volume. By that key, the data process recognizes the devices that must stall (rule F4). It
 * also reads `settings.protocol.volumes`, to keep restricted clients away from those.
 */
const records = new Collection<Workload>('workload', workload => {
  const { name, volumes, access } = workload.settings.protocol
  const noun = isShare(workload) ? 'share' : 'service'
  const holder = (next: string) => () => ({ name: `the ${noun} ${name}`, next })
  return [
    ...volumes.map(({ id }) => ({
      to: { kind: 'volume', key: id } as const,
      owns: true,
      holder: holder(`shoal ${noun} delete ${name}`),
    })),
    ...access.map(({ host }) => ({
      to: { kind: 'host', key: host } as const,
      holder: holder(`shoal export set ${volumes[0]!.name} --remove-host ${host}`),
    })),
  ]
})
const parsed = new WeakMap<ClusterState, { index: number; all: Workload[] }>()

/** Returns all workloads, without the candidates that have left the cluster. */
export function workloadsOf(state: ClusterState): Workload[] {
  const known = parsed.get(state)
  if (known && known.index === state.index) return known.all
  const all = [...records.all(state).values()].map(one => withoutLostPeers(state, one))
  parsed.set(state, { index: state.index, all })
  return all
}

/** Returns the present record of a workload. A transaction then depends on no other workload. */
export function currentWorkload<T extends Workload>(state: ClusterState, old: T): T | undefined {
  const stored = records.get(state, keyOf(old))
  return stored?.identity === old.identity ? (withoutLostPeers(state, stored) as T) : undefined
}

function keyOf(workload: Workload): string {
  return isShare(workload) ? `share:${workload.volume}` : workload.settings.protocol.name
}

function withoutLostPeers(state: ClusterState, one: Workload): Workload {
  const candidates = one.settings.candidates.filter(({ peer }) =>
    state.peers.some(({ id }) => id === peer),
  )
  const hasLost = candidates.length < one.settings.candidates.length
  const record: Workload = hasLost ? { ...one, has_lost_peer: true } : one
  return withSettings(record, { ...one.settings, candidates })
}

/** Returns whether a service is an NFS or an SMB share. */
export function isShare(service: Pick<Workload | FloatingService, 'settings'>): service is Share {
  return 'share' in service.settings.protocol
}

/** Returns the workload that a volume belongs to, if any. */
export function workloadOf(state: ClusterState, volume: number): Workload | undefined {
  return workloadsOf(state).find(one => one.settings.protocol.volumes.some(v => v.id === volume))
}

/** Returns the names of all units that the operator has listed, or that of the domain. */
export function targetsOf(spec: Pick<WorkloadSettings, 'target' | 'extra_units'>): string[] {
  return [spec.target, ...(spec.extra_units ?? [])]
}

/** Returns all floating addresses, as `ADDRESS/BITS`. */
export function addressesOf(spec: Pick<WorkloadSettings, 'address' | 'extra_addresses'>): string[] {
  return spec.address === null ? [] : [spec.address, ...(spec.extra_addresses ?? [])]
}

/** Returns the write that replaces `old` as `state` has it, or deletes it. */
export function workloadWrite(state: ClusterState, old: Workload, next?: Workload): DocumentWrite {
  return records.write(state, keyOf(old), next, isShare(old) ? old.volume : undefined)
}

/** Returns the record of a new workload. */
export function newWorkload(identity: string, settings: Workload['settings']): Workload {
  const { id } = settings.protocol.volumes[0]!
  const progress = { revision: 1, owner: null, epoch: 0, has_served: false, claims: 0 }
  return {
    id,
    volume: id,
    identity,
    settings,
    ...progress,
    reports: [],
    holder: null,
    failures: [],
  }
}

/** Returns the record with other settings. An owner that they rule out loses the workload. */
export function withSettings(old: Workload, settings: Workload['settings']): Workload {
  const isCandidate = (peer: number) => settings.candidates.some(one => one.peer === peer)
  const losesOwner = old.owner !== null && !(settings.is_enabled && isCandidate(old.owner))
  const reports = old.reports.filter(one => isCandidate(one.peer))
  return { ...old, settings, reports, ...(losesOwner && { owner: null, epoch: old.epoch + 1 }) }
}

/**
 * Returns the record with a candidate's report. If a peer now serves whose start had failed, the cause has
 * passed, so the same failure of other peers is forgotten too.
 */
export function withReport(old: Workload, report: ServiceReport): Workload {
  const reports = [...old.reports.filter(one => one.peer !== report.peer), report]
  if (report.phase !== 'serving' || report.epoch !== old.epoch) return { ...old, reports }
  // The unit and its result precede the lines from its journal.
  const causeOf = (failure?: { error: string }) => failure?.error.split(';')[0]
  const passed = causeOf(old.failures.find(one => one.peer === report.peer))
  const failures = old.failures.filter(one => causeOf(one) !== passed)
  const { planned_epoch: _, ...served } = old
  return { ...served, reports, failures, has_served: true }
}

/**
 * For each command that conflicts with a workload, whether the workload of its volume must first be
 * deleted or only disabled. The cluster state has the same rules for NVMe exports.
 */
const needs: Partial<Record<Command['type'], 'deleted' | 'disabled'>> = {
  create_service: 'deleted',
  create_target: 'deleted',
  delete_volume: 'deleted',
  expire_volume: 'deleted',
  recycle_keeping_snapshots: 'deleted',
  recycle_volume: 'deleted',
  rename_volume: 'deleted',
  set_shared: 'deleted',
  shrink_volume: 'deleted',
  reset_clones: 'disabled',
  rollback_volume: 'disabled',
  start_restore_in_place: 'disabled',
}

/**
 * Checks that commands do not conflict with a workload.
 * @throws ShoalError `busy` if one would take a volume from its workload.
 */
export async function refuseIfClaimed(commands: Command[], read: () => Promise<ClusterState>) {
  for (const one of commands) {
    if (one.type === 'change_mirror' && ['demote', 'resync'].includes(one.change.step))
      refuseIfMirrorIsServed(await read(), one.key)
    const need = needs[one.type]
    if (!need || (one.type === 'set_shared' && !one.shared)) continue
    const state = await read()
    const volumes =
      one.type === 'reset_clones'
        ? one.clones.map(([id]) => id)
        : [(one as { volume: number }).volume]
    for (const volume of volumes) {
      const workload = workloadOf(state, volume)
      if (workload && (need === 'deleted' || workload.settings.is_enabled))
        throw claimedError(state, volume, workload, need)
    }
  }
}

/**
 * Refuses to attach or export a workload's volume for anyone but that workload. The requests of a
 * workload are transient, so any other would add a second writer, even on the owner.
 * @throws ShoalError `busy` if the volume belongs to a workload, and the request is not from that.
 */
export function refuseUnlessOwner(
  state: ClusterState,
  volume: number,
  peer: number | null,
  { transient }: { transient?: boolean | undefined },
): void {
  const workload = workloadOf(state, volume)
  if (!workload || (transient && workload.owner === peer)) return
  throw claimedError(state, volume, workload, 'deleted')
}

/**
 * Refuses a device or an export of a workload's volume to a client of the API. A workload attaches its
 * volumes without the API.
 * @throws ShoalError `busy` if the volume belongs to a workload. If that is a libvirt domain that `peer`
 *   must run, `data.domain` names it, so that the hook lets it start.
 */
export function refuseSecondUser(state: ClusterState, volume: number, peer: number | null): void {
  const workload = workloadOf(state, volume)
  if (!workload) return
  const error = claimedError(state, volume, workload, 'deleted')
  const { kind, target } = workload.settings.protocol
  if (kind !== 'domain' || workload.owner !== peer) throw error
  throw new ShoalError(error.code, error.message, { next: error.next, data: { domain: target } })
}

/**
 * Refuses to change the role of a mirror whose volumes belong to a workload that is in service.
 * Those volumes are detached for a moment while it moves, and a mirror can yield by itself.
 */
function refuseIfMirrorIsServed(state: ClusterState, key: string): void {
  for (const volume of state.sites.mirrors.find(one => one.key === key)?.volumes ?? []) {
    const workload = workloadOf(state, volume)
    if (workload?.settings.is_enabled) throw claimedError(state, volume, workload, 'disabled')
  }
}

function claimedError(
  state: ClusterState,
  volume: number,
  workload: Workload,
  need: 'deleted' | 'disabled',
): ShoalError {
  const { name } = workload.settings.protocol
  const noun = isShare(workload) ? 'share' : 'service'
  const message = `${volumeWithId(state, volume)?.name} belongs to the ${noun} ${name}`
  const step = need === 'deleted' ? `delete ${name}` : `set ${name} --disable`
  return new ShoalError('busy', message, { next: `shoal ${noun} ${step}` })
}
