// Formats volumes, disks, peers, policies, devices and exports. It defines the table columns of the
// list commands and the fields of the show commands.

import type { Reply } from '../../api/contract.ts'
import { defaults } from '../../common/defaults.ts'
import { parseErasureCode } from '../../common/erasure-code.ts'
import { describeFill, formatFill } from '../../common/fill.ts'
import { formatLimits, type IoLimits } from '../../common/io-limits.ts'
import { formatLabels } from '../../common/labels.ts'
import { type Column, renderTable } from '../../common/text/table.ts'
import { capacityFields } from './capacity.ts'
import { formatSizeCell, renderFields } from './output.ts'
import { formatProjectIo } from './projects.ts'
import { abbreviate, formatSchedule, formatTime } from './snapshots.ts'
import { volumeIoFields } from './stats.ts'

type Volume = Reply<'volume.show'>
type Disk = Reply<'disk.show'>
type Peer = Reply<'peer.show'>
type Policy = Reply<'policy.create'>
type Device = Reply<'device.attach'>
type Export = Reply<'export.create'>

/** The columns of `volume list`. `isExact` prints sizes in bytes. */
export function volumeColumns(isExact: boolean): Column<Volume>[] {
  return [
    { header: 'name', value: row => row.name },
    { header: 'size', value: row => formatSizeCell(row.size, isExact), align: 'right' },
    { header: 'used', value: row => formatSizeCell(row.used, isExact), align: 'right' },
    { header: 'policy', value: row => row.policy },
    { header: 'state', value: row => row.state },
    { header: 'attached', value: row => row.attachments.map(one => one.peer).join(',') || '-' },
    { header: 'exports', value: row => String(row.exports.length), align: 'right' },
    {
      header: 'on disks',
      value: row => formatSizeCell(row.stored, isExact),
      align: 'right',
      isWide: true,
    },
    { header: 'block', value: row => String(row.block_size), align: 'right', isWide: true },
    { header: 'created', value: row => row.created_at, isWide: true },
    { header: 'labels', value: row => formatLabels(row.labels) || '-', isWide: true },
    { header: 'parent', value: row => row.parent?.snapshot ?? '-', isWide: true },
    { header: 'expires', value: row => formatTime(row.expires_at ?? null), isWide: true },
    { header: 'fill', value: row => formatFill(row.fill), align: 'right' },
  ]
}

/** The columns of `volume list --deleted`. `isExact` prints sizes in bytes. */
export function deletedVolumeColumns(isExact: boolean): Column<Reply<'volume.show_deleted'>>[] {
  return [
    { header: 'name', value: row => row.name },
    { header: 'size', value: row => formatSizeCell(row.size, isExact), align: 'right' },
    { header: 'used', value: row => formatSizeCell(row.used, isExact), align: 'right' },
    { header: 'policy', value: row => row.policy },
    { header: 'snapshots', value: row => String(row.snapshots.length), align: 'right' },
    { header: 'deleted', value: row => row.deleted_at },
    { header: 'expires', value: row => row.expires_at },
    { header: 'labels', value: row => formatLabels(row.labels) || '-', isWide: true },
  ]
}

/** The measurements that `volume show` adds to a volume. */
interface Measurements {
  space?: Reply<'volume.space'>
  io?: Reply<'volume.io'> | null
  coverage?: Reply<'named_schedule.coverage'>[number] | null
  clients?: Reply<'volume.clients'>['clients'] | null
}

/** Formats the output of `volume show`. */
export function formatVolume(volume: Volume & Measurements): string {
  return renderFields([
    ['name', volume.name],
    ['size', formatSizeCell(volume.size, false)],
    ['used', formatUsed(volume.used, volume)],
    ...spaceFields(volume),
    ...compressionFields(volume),
    ['on disks', formatUsed(volume.stored, volume)],
    ...fileSystemFields(volume),
    ['policy', formatVolumePolicy(volume)],
    ['redundancy', volume.redundancy],
    ['state', volume.state],
    ...(volume.encrypted ? [['encrypted', 'yes'] as const] : []),
    ...(volume.thick ? [['thick', 'yes'] as const] : []),
    ...(volume.cached ? [['read cache', 'on'] as const] : []),
    ...limitFields('limits', volume.limits),
    ...(volume.project_limits
      ? [['project limits', formatProjectIo(volume.project_limits)] as const]
      : []),
    ...(volume.snapshot_space_max ? [['snapshot limit', volume.snapshot_space_max] as const] : []),
    ...(volume.weight === defaults.weight ? [] : [['weight', String(volume.weight)] as const]),
    ...(volume.protected ? [['protected', 'yes'] as const] : []),
    ['block size', String(volume.block_size)],
    ...attachmentFields(volume),
    ...(volume.io ? volumeIoFields(volume.io) : []),
    ...(volume.fenced.length > 0 ? [['fenced', formatFenced(volume)] as const] : []),
    ...volume.exports.map(one => [`export ${one.id}`, `${one.peer}  ${one.uri}`] as const),
    ...clientFields(volume),
    ...snapshotFields(volume),
    ...coverageFields(volume),
    ...Object.entries(volume.labels).map(([key, value]) => ['label', `${key}=${value}`] as const),
    ['created', volume.created_at],
  ])
}

function fileSystemFields({ fill, settings }: Volume): [string, string][] {
  const fields: [string, string][] = fill ? [['file system', describeFill(fill)]] : []
  if (settings.grow_to) fields.push(['grows to', formatSizeCell(settings.grow_to, false)])
  return fields
}

function spaceFields({ space, snapshots }: Volume & Measurements): [string, string][] {
  if (!space || (snapshots.length === 0 && space.live === space.used)) return []
  const size = (bytes: number) =>
    `${space.is_estimate ? 'about ' : ''}${formatSizeCell(bytes, false)}`
  const fields: [string, string][] = [
    ['  live data', size(space.live)],
    ['  snapshots', size(space.snapshots)],
  ]
  return space.freeing > 0 ? [...fields, ['  being freed', size(space.freeing)]] : fields
}

function clientFields({ clients }: Measurements): [string, string][] {
  return (clients ?? []).map(({ peer, pid, name, kind, fenced }) => [
    fenced ? 'fenced client' : 'client',
    `${peer}  process ${pid} (${name}), ${kind}`,
  ])
}

function coverageFields({ coverage }: Measurements): [string, string | null][] {
  if (!coverage) return []
  const { state, schedules, why, last_backup_at } = coverage
  const summary = schedules.length === 0 ? 'none' : `${schedules.join(', ')}: ${state}`
  return [
    ['schedules', why === null ? summary : `${summary} (${why})`],
    ['last backup', last_backup_at],
  ]
}

function compressionFields(volume: Volume): [string, string][] {
  const { compressed, used, logical } = volume
  if (!compressed && logical === used) return []
  const ratio = used && logical ? `, ratio ${(logical / used).toFixed(2)}` : ''
  return [
    ['logical', formatUsed(logical, volume)],
    ['compression', `${compressed ? 'on' : 'off'}${ratio}`],
  ]
}

function attachmentFields({
  shared,
  handover,
  attachments,
  head,
  fencing,
}: Volume): [string, string | null][] {
  const all = attachments.map(
    one =>
      `${one.peer} (${one.via}${one.read_only ? ', read-only' : ''}${one.transient ? ', transient' : ''})`,
  )
  const fields: [string, string | null][] = [['attached', all.join(', ') || null]]
  if (shared) fields.unshift(['shared', 'yes'])
  if (handover) fields.push(['handover', 'in progress, until one of the attachments ends'])
  if (shared) fields.push(['head', head])
  if (fencing.length > 0) fields.push(['fencing', `${fencing.join(', ')} (writes may still land)`])
  return fields
}

function snapshotFields({ parent, expires_at, snapshots, schedules }: Volume): [string, string][] {
  const fields: [string, string][] = []
  if (parent) {
    const notes = [parent.deleted ? ' (deleted)' : '', parent.flattening ? ', flattening' : '']
    fields.push(['parent', `${parent.snapshot}${notes.join('')}`])
    if (parent.weaker_policy)
      fields.push(['warning', `the inherited data has the weaker policy ${parent.weaker_policy}`])
    if (parent.unencrypted) fields.push(['warning', 'the inherited data is not encrypted'])
  }
  if (expires_at) fields.push(['expires', expires_at])
  if (snapshots.length > 0) fields.push(['snapshots', abbreviate(snapshots.toReversed())])
  for (const schedule of schedules) fields.push(['schedule', formatSchedule(schedule)])
  return fields
}

function formatUsed(bytes: number | null, { used_is_estimate }: Volume): string {
  return `${used_is_estimate ? 'about ' : ''}${formatSizeCell(bytes, false)}`
}

function formatVolumePolicy({ policy, conversion }: Volume): string {
  if (!conversion) return policy
  return `${conversion.to} (changing from ${conversion.from}, ${conversion.percent} % done)`
}

/**
 * Names the peers with a fenced device and the command that removes it. If such a peer has attached
 * the volume again, the volume name may refer to the working device, so the fenced one must be
 * detached by path.
 */
function formatFenced({ name, fenced, attachments }: Volume): string {
  const isReattached = attachments.some(one => one.via !== 'export' && fenced.includes(one.peer))
  const next = isReattached
    ? 'shoal device list, then detach the fenced device by its path'
    : `shoal detach ${name}`
  return `${[...new Set(fenced)].join(', ')} (run there: ${next})`
}

/** Describes the replicas that a disk or peer holds, for the confirmation of its removal. */
export function describeReplicas(holder: { groups: number; only_copies: number }): string {
  if (holder.groups === 0) return 'it holds no replicas'
  const held = `it holds replicas or shards of ${holder.groups} placement groups`
  if (holder.only_copies === 0) return `${held}, all of which have enough others in sync`
  return `${held}, ${holder.only_copies} of which cannot be read without it`
}

/** The columns of `disk list`. `isExact` prints sizes in bytes. */
export function diskColumns(isExact: boolean): Column<Disk>[] {
  return [
    { header: 'id', value: row => String(row.id), align: 'right' },
    { header: 'peer', value: row => row.peer },
    { header: 'path', value: row => row.path },
    { header: 'size', value: row => formatSizeCell(row.size, isExact), align: 'right' },
    { header: 'used', value: row => formatSizeCell(row.used, isExact), align: 'right' },
    { header: 'class', value: row => row.class },
    { header: 'state', value: row => row.state },
    { header: 'scrubbed', value: row => formatTime(row.scrubbed_at) },
    { header: 'weight', value: row => String(row.weight), align: 'right', isWide: true },
    { header: 'model', value: row => row.model ?? '-', isWide: true },
    { header: 'serial', value: row => row.serial ?? '-', isWide: true },
    {
      header: 'latency us',
      value: row => String(row.write_us ?? '-'),
      align: 'right',
      isWide: true,
    },
  ]
}

type Layout = Reply<'volume.layout'>

/** Formats the output of `volume show --layout`: the volume's extents per disk. */
export function formatLayout(layout: Layout): string {
  const share = (extents: number) =>
    `${((100 * extents) / Math.max(1, layout.extents)).toFixed(1)}%`
  const table = renderTable(layout.disks, [
    { header: 'disk', value: row => String(row.disk), align: 'right' },
    { header: 'peer', value: row => row.peer },
    { header: 'rack', value: row => row.rack },
    { header: 'zone', value: row => row.zone },
    { header: 'extents', value: row => String(row.extents), align: 'right' },
    { header: 'share', value: row => share(row.extents), align: 'right' },
  ])
  const size = formatSizeCell(layout.extent_bytes, false)
  const groups = `${layout.extents} extents of ${size} in ${layout.groups.length} placement groups`
  return `${groups} of policy ${layout.policy}\n${table}`
}

/** Formats the output of `disk show`. */
export function formatDisk(disk: Disk): string {
  return renderFields([
    ['id', String(disk.id)],
    ['peer', disk.peer],
    ['path', disk.path],
    ['model', disk.model],
    ['serial', disk.serial],
    ['size', formatSizeCell(disk.size, false)],
    ['used', formatSizeCell(disk.used, false)],
    ['class', disk.class],
    ...(disk.encrypted ? [['encrypted', 'yes'] as const] : []),
    ['weight', String(disk.weight)],
    ['labels', disk.labels.join(', ')],
    ['reserve', formatSizeCell(disk.reserve, false)],
    ['fill factor', disk.fill_factor.toFixed(2)],
    ['state', disk.state],
    ...(disk.reason ? [['reason', disk.reason] as const] : []),
    ...healthFields(disk.health),
    ['scrubbed', disk.scrubbed_at],
    ['write latency', disk.write_us === null ? null : `${disk.write_us} us`],
    ['pgs', String(disk.groups)],
    ['sole replicas', String(disk.only_copies)],
    ...Object.entries(disk.stats ?? {}).map(([key, value]) => [key, String(value)] as const),
  ])
}

function healthFields(health: Disk['health']): [string, string][] {
  const { verdict, why_unknown, wear_out_date } = health
  const figure = (value: number | null, unit = '') =>
    value === null ? 'unknown' : `${value}${unit}`
  const newErrors = health.new_media_errors ? ` (${health.new_media_errors} in the last day)` : ''
  const projection = wear_out_date ? ` (100 % around ${wear_out_date})` : ''
  return [
    ['health', `${verdict.replace('_', ' ')}${why_unknown ? ` (${why_unknown})` : ''}`],
    ['wear', figure(health.wear_percent, ` %${projection}`)],
    ['spare', figure(health.spare_percent, ' %')],
    ['temperature', figure(health.temperature_celsius, ' °C')],
    ['media errors', figure(health.media_errors, newErrors)],
  ]
}

/** The columns of `peer list`. */
export const peerColumns: Column<Peer>[] = [
  { header: 'name', value: row => row.name },
  { header: 'id', value: row => String(row.id), align: 'right' },
  { header: 'state', value: row => `${row.state}${row.maintenance_until ? ',maintenance' : ''}` },
  { header: 'role', value: peerRole },
  { header: 'disks', value: row => String(row.disks), align: 'right' },
  { header: 'version', value: row => row.version ?? '-' },
  { header: 'change', value: row => String(row.newest_change?.index ?? '-'), align: 'right' },
  { header: 'via', value: row => row.newest_change?.source ?? '-' },
  { header: 'delay', value: changeDelay, align: 'right' },
  { header: 'rack', value: row => row.rack, isWide: true },
  { header: 'zone', value: row => row.zone, isWide: true },
  { header: 'addresses', value: row => row.addresses.join(','), isWide: true },
]

function changeDelay({ newest_change }: Peer): string {
  const delayMs = newest_change?.delay_ms ?? null
  return delayMs === null ? '-' : `${delayMs}ms`
}

function peerRole(peer: Peer): string {
  if (peer.is_leader) return 'leader'
  if (peer.grants) return 'restricted'
  if (peer.is_client) return 'client'
  return peer.is_voter ? 'voter' : '-'
}

/** Formats the grants of a restricted client as one line. */
export function formatGrants(grants: NonNullable<Peer['grants']>): string {
  const texts = grants.map(one => `${one.kind} ${one.name}${one.read_only ? ' (read-only)' : ''}`)
  return texts.join(', ') || 'none'
}

/** Formats the output of `peer show`. */
export function formatPeer(peer: Peer): string {
  return renderFields([
    ['name', peer.name],
    ['id', String(peer.id)],
    ['state', peer.state],
    ['maintenance', peer.maintenance_until && `until ${peer.maintenance_until}`],
    ['role', peerRole(peer)],
    ['grants', peer.grants ? formatGrants(peer.grants) : null],
    ['version', peer.version ?? null],
    ['disks', String(peer.disks)],
    ['pgs', String(peer.groups)],
    ['sole replicas', String(peer.only_copies)],
    ['out of sync', String(peer.out_of_sync)],
    ['rack', peer.rack],
    ['zone', peer.zone],
    ['addresses', peer.addresses.join(', ')],
    ['key', peer.public_key],
    ['joined', peer.joined_at],
  ])
}

/** The columns of `policy list`. */
export const policyColumns: Column<Policy>[] = [
  { header: 'name', value: row => row.name },
  { header: 'redundancy', value: row => row.redundancy },
  { header: 'min', value: row => String(row.min_in_sync), align: 'right' },
  { header: 'domain', value: row => row.failure_domain },
  { header: 'class', value: row => row.class ?? 'any' },
  { header: 'volumes', value: row => String(row.volumes), align: 'right' },
  { header: 'state', value: row => row.state },
  { header: 'pgs', value: row => String(row.pg_count), align: 'right', isWide: true },
]

/** Formats the output of `policy show`, and that of `policy create`, which has no capacity. */
export function formatPolicy(policy: Policy | Reply<'policy.show'>): string {
  return renderFields([
    ['name', policy.name],
    schemeField(policy),
    ['min in sync', String(policy.min_in_sync)],
    ['reads', policy.reads],
    ['domain', policy.failure_domain],
    ['class', policy.class ?? 'any'],
    ['max per', formatDomainLimits(policy.max_per)],
    ['labels', policy.labels.join(', ')],
    ['localize', policy.localize],
    ['pgs', formatPgCount(policy)],
    ['extent', formatSizeCell(policy.blocks_per_extent * 4096, false)],
    ['volumes', String(policy.volumes)],
    ...limitFields('volume limits', policy.limits),
    ...(policy.snapshot_space_max ? [['snapshot limit', policy.snapshot_space_max] as const] : []),
    ...(policy.overcommit_max ? [['overcommit max', `${policy.overcommit_max}`] as const] : []),
    ...(policy.compresses ? [['new volumes', 'compressed'] as const] : []),
    ...(policy.caches ? [['read cache', 'on for new volumes'] as const] : []),
    ...(policy.settings.disposable ? [['disposable', 'yes'] as const] : []),
    ['state', policy.state],
    ...('capacity' in policy ? capacityFields(policy.capacity) : []),
  ])
}

function limitFields(label: string, limits: IoLimits): [string, string][] {
  const text = formatLimits(limits)
  return text === '' ? [] : [[label, text]]
}

function schemeField({ copies, ec, follows_peers }: Policy): [string, string] {
  const growth = ' (automatic: two on a single peer, then one per peer with disks, up to 3)'
  if (ec === null) return ['copies', `${copies}${follows_peers ? growth : ''}`]
  const { data, parity } = parseErasureCode(ec)
  const overhead = ((data + parity) / data).toFixed(2)
  return ['erasure code', `${ec} (any ${parity} can be lost; ${overhead} times the data on disks)`]
}

function formatPgCount({ pg_count, pg_count_wanted, follows_disks }: Policy): string {
  if (follows_disks) return `${pg_count} (grows automatically as disks are added)`
  if (pg_count_wanted <= pg_count) return `${pg_count} (fixed)`
  return `${pg_count} (fixed; ${pg_count_wanted} recommended for its disks)`
}

function formatDomainLimits(limits: Policy['max_per']): string {
  return Object.entries(limits)
    .map(([domain, count]) => `${domain}=${count}`)
    .join(', ')
}

/** The columns of `device list`. */
export function deviceColumns(isExact: boolean): Column<Device>[] {
  return [
    { header: 'volume', value: row => row.volume },
    { header: 'device', value: row => row.device },
    { header: 'size', value: row => formatSizeCell(row.size, isExact), align: 'right' },
    { header: 'kind', value: row => row.kind },
    { header: 'state', value: row => row.state },
    { header: 'clients', value: row => String(row.clients), align: 'right' },
    { header: 'reason', value: row => row.reason ?? '' },
    { header: 'path', value: row => row.path, isWide: true },
  ]
}

/** The columns of `export list`. */
export const exportColumns: Column<Export>[] = [
  { header: 'id', value: row => String(row.id), align: 'right' },
  { header: 'volume', value: row => row.volume },
  { header: 'peer', value: row => row.peer },
  { header: 'kind', value: row => row.kind },
  { header: 'uri', value: row => row.uri },
]
