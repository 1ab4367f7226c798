// Formats usable space for `shoal df`, `shoal status` and `shoal policy show`.
import type { Reply } from '../../api/contract.ts'
import { type Column, renderTable } from '../../common/text/table.ts'
import { formatSize } from '../../common/units.ts'
import { formatSizeCell } from './output.ts'
import { projectColumns } from './projects.ts'

type Capacity = Reply<'capacity.show'>
type Policy = Capacity['policies'][number]
type Disk = Capacity['disks'][number]

/** Formats the output of `df`: the policies, projects and disks. `isExact` prints sizes in bytes. */
export function formatCapacity(capacity: Capacity, isExact: boolean): string {
  const { raw, policies, projects, disks, recycle_bin: bin } = capacity
  const size = (bytes: number) => formatSizeCell(bytes, isExact)
  // A project's token gets space, but no disks.
  const seesDisks = disks.length > 0 || (raw.total === 0 && projects.length === 0)
  const rawLine = `raw: ${size(raw.used)} of ${size(raw.total)} used on live disks`
  return [
    renderTable(policies, policyColumns(isExact, policies.some(hasCompressedData))),
    ...(projects.length > 0 ? [renderTable(projects, projectColumns(isExact))] : []),
    ...(seesDisks ? [renderTable(disks, diskColumns(isExact)), rawLine] : []),
    ...(bin.volumes > 0 ? [formatRecycleBin(bin, size)] : []),
  ].join('\n\n')
}

function formatRecycleBin(
  { volumes, used, stored }: Capacity['recycle_bin'],
  size: (bytes: number) => string,
): string {
  const space =
    used === null || stored === null ? '' : `, ${size(used)} used, ${size(stored)} on disks`
  return `recycle bin: ${volumes} volume${volumes === 1 ? '' : 's'}${space} (shoal volume list --deleted)`
}

/** Formats the available space of a policy together with the disk that limits it. */
export function formatAvailable(policy: Pick<Policy, 'available' | 'limited_by'>): string {
  const { available, limited_by: limit } = policy
  if (available === null) return 'unknown: a disk has not reported its usage'
  if (limit === null) return available > 0 ? formatSize(available) : 'none'
  const disk = `disk ${limit.disk} on ${limit.peer} (${formatFill(limit.fill)} full)`
  return `${formatSize(available)}, limited by ${disk}`
}

/** Returns the capacity fields of `policy show`. */
export function capacityFields(policy: Policy): [string, string][] {
  return [
    ['provisioned', formatSize(policy.provisioned)],
    ['used', formatMeasured(policy, policy.used, false)],
    ['on disks', formatMeasured(policy, policy.stored, false)],
    ['available', formatAvailable(policy)],
    ['peer loss', formatPeerLoss(policy)],
  ]
}

function formatMeasured(policy: Policy, bytes: number | null, isExact: boolean): string {
  if (bytes === null) return 'unknown'
  return `${policy.used_is_estimate ? 'about ' : ''}${formatSizeCell(bytes, isExact)}`
}

function hasCompressedData({ used, logical }: Policy): boolean {
  return logical !== used
}

function policyColumns(isExact: boolean, showsLogical: boolean): Column<Policy>[] {
  const size = (bytes: number | null) => formatSizeCell(bytes, isExact)
  const usable = ({ used, available }: Policy) =>
    available === null || used === null ? null : used + available
  const fill = (row: Policy) => (usable(row) ? row.used! / usable(row)! : null)
  const logical: Column<Policy> = {
    header: 'logical',
    value: row => formatMeasured(row, row.logical, isExact),
    align: 'right',
  }
  return [
    { header: 'policy', value: row => row.name },
    { header: 'redundancy', value: row => row.redundancy },
    { header: 'usable', value: row => size(usable(row)), align: 'right' },
    { header: 'used', value: row => formatMeasured(row, row.used, isExact), align: 'right' },
    { header: 'avail', value: row => size(row.available), align: 'right' },
    { header: 'use', value: row => formatFill(fill(row)), align: 'right' },
    ...(showsLogical ? [logical] : []),
    { header: 'provisioned', value: row => size(row.provisioned), align: 'right' },
    { header: 'on disks', value: row => formatMeasured(row, row.stored, isExact), align: 'right' },
    { header: 'limited by', value: row => (row.limited_by ? `disk ${row.limited_by.disk}` : '-') },
    { header: 'peer loss', value: formatPeerLoss },
  ]
}

function diskColumns(isExact: boolean): Column<Disk>[] {
  const size = (bytes: number | null) => formatSizeCell(bytes, isExact)
  return [
    { header: 'disk', value: row => String(row.id), align: 'right' },
    { header: 'peer', value: row => row.peer },
    { header: 'state', value: row => row.state },
    { header: 'size', value: row => size(row.size), align: 'right' },
    { header: 'used', value: row => size(row.used), align: 'right' },
    { header: 'avail', value: row => size(row.available), align: 'right' },
    { header: 'use', value: row => formatFill(row.fill), align: 'right' },
  ]
}

function formatPeerLoss({ peer_loss: { outcome, peer } }: Policy): string {
  const texts = {
    repairable: 'repairable',
    unknown: 'unknown',
    no_spare_domain: 'no spare failure domain',
    no_space: `no space to rebuild ${peer ?? 'a peer'}`,
    no_redundancy: 'loses data',
  }
  return texts[outcome]
}

function formatFill(fill: number | null): string {
  return fill === null ? '-' : `${Math.floor(100 * fill)} %`
}
