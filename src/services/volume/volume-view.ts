// Builds the API's representation of volumes and exports, and estimates the space that a volume
// uses. These are pure functions of the cluster state, called by the volume and export services and
// by the metrics.

import type { Static } from 'typebox'
import type { Fill } from '../../common/fill.ts'
import { limitsInForce } from '../../common/io-limits.ts'
import type { DataMethods } from '../../data/protocol.ts'
import type { IscsiTarget } from '../../data/state.ts'
import {
  type ClusterState,
  conversionOf,
  dataShards,
  type ExportRecord,
  isActive,
  isEncrypted,
  overheadOf,
  type PolicyRecord,
  peerName,
  placementsOf,
  policyById,
  policyName,
  redundancyText,
  snapshotsOf,
  type VolumeRecord,
  width,
} from '../../data/state.ts'
import { formerNames } from '../../state/documents/former-names.ts'
import { projectIoLookup } from '../../state/documents/project-io.ts'
import { iscsiUri, targetOf } from '../../state/exports/iscsi.ts'
import {
  isWorkload,
  nvmeExportsOf,
  serviceName,
  serviceOf,
  serviceUri,
} from '../../state/exports/services.ts'
import { exportedName } from '../../state/exports/tls-exports.ts'
import { isTransferExport } from '../../state/exports/transfer-exports.ts'
import { isClientView } from '../../state/grants.ts'
import { incompleteIn } from '../../state/incomplete.ts'
import { fullName, parentOf, policiesReadBy, volumeWithId } from '../../state/lookups.ts'
import { cutOffVolumes } from '../cluster/availability/cut-off-peers.ts'
import { effectivePolicyState } from '../cluster/blocked-io.ts'
import { snapshotLimits } from '../cluster/capacity/space-limits.ts'
import { afterCompression, type Used, usageEstimator } from '../cluster/capacity/used-space.ts'
import { type PresenceOf, worstState } from '../cluster/views.ts'
import { lifetimeOf } from './clone-lifetime.ts'
import { exportUri } from './nbd-uri.ts'
import type { AttachmentSchema, VolumeSchema } from './schemas.ts'
import { volumeStore } from './settings.ts'
import { scheduleViews } from './snapshots/snapshot-view.ts'

/** The output of `shoal volume show`. Sizes are bytes. */
export type VolumeView = Static<typeof VolumeSchema>

/** The use of a volume by one peer. */
export type AttachmentView = Static<typeof AttachmentSchema>

/** Returns a lookup of the fill of volumes' file systems, as their peers have last reported it. */
export type ReadFills = () => (volume: VolumeRecord) => Fill | undefined

/** An export as the API shows it. `uri` is the address for its clients. */
export interface ExportView {
  id: number
  volume: string
  peer: string
  kind: string
  uri: string
}

/**
 * Builds the views of `listed`, by default all outside the recycle bin. `usage` is keyed by volume ID. Each
 * policy's PGs are scanned only once.
 */
export function volumeViews(
  state: ClusterState,
  presenceOf: PresenceOf,
  usage: ReadonlyMap<number, Used> = new Map(),
  listed: readonly VolumeRecord[] = state.volumes.filter(volume => !volume.recycled),
): VolumeView[] {
  const stateOf = volumeStates(state, presenceOf)
  const lookups = lookupsOf(state)
  return listed.map(one => viewOf(state, one, usage.get(one.id) ?? null, stateOf, lookups))
}

/** Builds the view of one volume. */
export function volumeView(
  state: ClusterState,
  volume: VolumeRecord,
  used: Used | null,
  presenceOf: PresenceOf,
): VolumeView {
  const policies = state.policies.filter(one => policiesReadBy(state, volume).includes(one.id))
  return viewOf(state, volume, used, volumeStates(state, presenceOf, policies), lookupsOf(state))
}

/** Gathers once what the views of many volumes need. */
function lookupsOf(state: ClusterState) {
  return {
    exported: exportedVolumes(state),
    exports: Map.groupBy(state.exports, one => one.volume),
    projectIoOf: projectIoLookup(state),
    snapshotLimitOf: snapshotLimits(state),
    renamed: formerNames.all(state),
  }
}

/** Returns the IDs of the volumes that may have an export. A disabled one has no attachment. */
function exportedVolumes({ exports, iscsi, services }: ClusterState): Set<number> {
  return new Set([...exports, ...iscsi.targets, ...services].map(one => one.volume))
}

/** Returns the state that a volume's view shows. */
export type StateOf = (volume: VolumeRecord) => VolumeView['state']

/** Scans the PGs of `policies` once. The result is valid for the volumes that read only from those. */
export function volumeStates(
  state: ClusterState,
  presenceOf: PresenceOf,
  policies: PolicyRecord[] = state.policies,
): StateOf {
  if (isClientView(state)) return () => 'unknown'
  const states = new Map(
    policies.map(one => [one.id, effectivePolicyState(state, one, presenceOf)]),
  )
  const cutOff = cutOffVolumes(state)
  const isIncomplete = incompleteIn(state)
  return volume => {
    if (!isActive(volume)) return deletionState(volume)
    if (cutOff.has(volume.id)) return 'blocked'
    const worst = worstState(policiesReadBy(state, volume).map(id => states.get(id) ?? 'empty'))
    const serves = worst === 'ok' || worst === 'degraded'
    return serves && isIncomplete(volume) ? 'incomplete' : worst
  }
}

function viewOf(
  state: ClusterState,
  volume: VolumeRecord,
  used: Used | null,
  stateOf: StateOf,
  { exported, exports, snapshotLimitOf, renamed, projectIoOf }: ReturnType<typeof lookupsOf>,
): VolumeView {
  const attachments = volume.attachments.map(({ peer, via, read_only, generation, boot }) => ({
    peer: peerName(state, peer),
    via,
    // The read-only flag belongs to a device, and does not apply once only an export remains.
    read_only: via !== 'export' && read_only,
    generation,
    transient: Boolean(boot),
  }))
  const parent = parentOf(state, volume)
  const policy = state.policies.find(one => one.id === volume.policy)
  const settings = volumeStore.read(state, volume)
  return {
    name: volume.name,
    id: volume.id,
    size: volume.size_bytes,
    used: used?.bytes ?? null,
    stored: used?.stored ?? null,
    logical: used && (used.logical ?? used.bytes),
    used_is_estimate: used?.isEstimate ?? false,
    block_size: volume.block_size,
    policy: policyName(state, volume.policy),
    redundancy: policy ? redundancyText(policy) : 'unknown',
    conversion: conversionView(state, volume),
    state: stateOf(volume),
    settings,
    limits: limitsInForce(volume.limits, policy?.limits),
    own_limits: limitsInForce(volume.limits),
    project_limits: projectIoOf(volume.name),
    snapshot_space_max: snapshotLimitOf(volume),
    own_snapshot_space_max: settings.snapshot_space_max,
    weight: settings.weight,
    encrypted: isEncrypted(volume) && volume.rekey?.kind !== 'plain',
    key_id: volume.encryption.kind === 'encrypted' ? volume.encryption.key.id : null,
    thick: volume.is_thick,
    compressed: settings.compress,
    cached: volume.is_cached,
    protected: volume.protected,
    shared: settings.shared,
    handover: volume.is_handing_over,
    attached: attachments[0] ?? null,
    attachments,
    head: volume.head.owner && peerName(state, volume.head.owner.peer),
    fencing: volume.fencing.map(one => peerName(state, one.peer)),
    fenced: volume.fenced.map(one => peerName(state, one.peer)),
    exports: exported.has(volume.id) ? exportsOf(state, volume.id, exports.get(volume.id)) : [],
    parent: parent && {
      snapshot: fullName(parent),
      deleted: parent.snapshot.state === 'deleted',
      flattening: volume.parent!.is_flattening,
      weaker_policy: weakerPolicy(state, volume),
      unencrypted: isEncrypted(volume) && inheritsPlaintext(state, volume),
    },
    expires_at: volume.expiry ? new Date(volume.expiry.expires_ms).toISOString() : null,
    keep_ms: lifetimeOf(volume),
    snapshots: snapshotsOf(volume).map(one => one.name),
    schedules: scheduleViews(state, volume),
    labels: volume.labels,
    former_names: renamed.get(`${volume.id}`) ?? [],
    created_at: new Date(volume.created_ms).toISOString(),
  }
}

function deletionState(volume: VolumeRecord): VolumeView['state'] {
  if (volume.recycled) return 'deleted'
  return volume.state === 'retained' ? 'retained' : 'deleting'
}

function weakerPolicy(state: ClusterState, volume: VolumeRecord): string | null {
  const tolerated = (policy: PolicyRecord) => width(policy) - dataShards(policy)
  const inherited = policiesReadBy(state, volume).slice(placementsOf(volume).length)
  const [weakest] = inherited
    .map(id => policyById(state, id))
    .sort((a, b) => tolerated(a) - tolerated(b))
  return weakest && tolerated(weakest) < tolerated(policyById(state, volume.policy))
    ? weakest.name
    : null
}

function inheritsPlaintext(state: ClusterState, volume: VolumeRecord): boolean {
  const parent = parentOf(state, volume)?.volume
  return parent !== undefined && (!isEncrypted(parent) || inheritsPlaintext(state, parent))
}

function conversionView(state: ClusterState, volume: VolumeRecord): VolumeView['conversion'] {
  const ids = conversionOf(volume)
  const percent = volume.sweeps.copy.progress.percent
  return ids && { from: policyName(state, ids.from), to: policyName(state, ids.to), percent }
}

/** Builds the view of one export. */
export function exportView(state: ClusterState, record: ExportRecord): ExportView {
  const protocol = record.endpoint.type === 'vhost_user' ? 'vhost-user' : 'nbd'
  return {
    id: record.id,
    volume: exportedName(state, record),
    peer: peerName(state, record.peer),
    kind: isTransferExport(record) ? 'transfer' : protocol,
    uri: exportUri(state, record),
  }
}

/** Describes an iSCSI target as an export. `peer` lists its gateways, and `uri` is the first one's. */
export function targetAsExport(state: ClusterState, target: IscsiTarget): ExportView {
  const [first] = target.gateways
  return {
    id: target.id,
    volume: volumeWithId(state, target.volume)!.name,
    peer: target.gateways.map(one => peerName(state, one.peer)).join(','),
    kind: 'iscsi',
    uri: first ? iscsiUri(state, target, first.peer) : '',
  }
}

/** Returns NVMe exports, with all their candidates as `peer`. */
export function nvmeExportViews(
  state: ClusterState,
  services = nvmeExportsOf(state),
): ExportView[] {
  return services.map(one => ({
    id: one.id,
    volume: serviceName(state, one),
    peer: one.settings.candidates.map(({ peer }) => peerName(state, peer)).join(','),
    kind: 'nvme',
    uri: serviceUri(state, one),
  }))
}

function exportsOf(
  state: ClusterState,
  volume: number,
  records: ExportRecord[] = [],
): ExportView[] {
  const service = serviceOf(state, volume)
  if (service && !isWorkload(service)) return nvmeExportViews(state, [service])
  const target = targetOf(state, volume)
  if (target) return [targetAsExport(state, target)]
  return records.map(one => exportView(state, one))
}

/**
 * Returns the used space of a volume from a reply of the data process, with the savings of
 * compression.
 */
export function measuredUsage(
  state: ClusterState,
  volume: VolumeRecord,
  { written_bytes, compression }: DataMethods['volume.usage']['result'],
): Used | null {
  const savedOn = (disk: number) => compression?.[disk]?.saved_bytes ?? 0
  return afterCompression(bytes => usedBytes(state, volume, bytes), written_bytes, savedOn)
}

/**
 * Estimates the space of `volume` from the bytes on the disks that responded, keyed by disk ID. The
 * sum is scaled from the number of PG members on those disks to one replica, or the data shards, of
 * each PG. Returns null if no disk responded.
 */
export function usedBytes(
  state: ClusterState,
  volume: VolumeRecord,
  writtenByDisk: Readonly<Record<string, number>>,
): Used | null {
  if (placementsOf(volume).length > 1) return usedWhileCopying(state, volume, writtenByDisk)
  const estimate = usageEstimator(state, volume.policy, disk => writtenByDisk[disk] !== undefined)
  return estimate?.(disk => writtenByDisk[disk]!) ?? null
}

/**
 * Estimates the used space of a volume that is moving to another policy. The disks then hold all
 * data under the old policy, and the part that is done under the new one.
 */
function usedWhileCopying(
  state: ClusterState,
  volume: VolumeRecord,
  writtenByDisk: Readonly<Record<string, number>>,
): Used | null {
  const reports = Object.values(writtenByDisk)
  if (reports.length === 0) return null
  const stored = reports.reduce((sum, bytes) => sum + bytes, 0)
  const { from, to } = conversionOf(volume)!
  const [source, target] = [from, to].map(policy => overheadOf(policyById(state, policy)))
  // A reversal soon frees the copies, and returns to the layer that has all the data.
  const isReversing = volume.conversion?.phase === 'reversing'
  const done = volume.sweeps.copy.progress.percent / 100
  const overhead = isReversing ? target! : source! + done * target!
  return { bytes: Math.round(stored / overhead), stored, isEstimate: true }
}
