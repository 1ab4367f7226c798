import { formatInterval } from './duration.ts'
import { formatSize } from './units.ts'

/** Requests and bytes per second; null where there is no limit. */
export interface IoLimits {
  iops_max: number | null
  bandwidth_max: number | null
}

/** The limits that a project sets for each of its volumes. Null means that there is none. */
export interface ProjectIoLimits extends IoLimits {
  read_iops_max: number | null
  read_bandwidth_max: number | null
  write_iops_max: number | null
  write_bandwidth_max: number | null
  /** For how long a volume can save up the allowance that it does not use. */
  burst_ms: number | null
}

/** A change of I/O limits. Null removes a limit, and a limit that is absent stays as it is. */
export type LimitChanges = Partial<IoLimits>

/** Returns the limits in force for a volume: each is its own, or else that of its policy. */
export function limitsInForce(own?: LimitChanges, defaults?: LimitChanges): IoLimits {
  return {
    iops_max: own?.iops_max ?? defaults?.iops_max ?? null,
    bandwidth_max: own?.bandwidth_max ?? defaults?.bandwidth_max ?? null,
  }
}

/** Returns whether `changes` would raise or remove one of the limits `current`. */
export function raisesLimits(current: IoLimits, changes: LimitChanges): boolean {
  return (['iops_max', 'bandwidth_max'] as const).some(key => {
    const limit = current[key]
    const wanted = changes[key]
    return limit !== null && wanted !== undefined && (wanted === null || wanted > limit)
  })
}

/** Returns text such as `5000 IOPS, 200MiB/s`, which is empty if there is no limit. */
export function formatLimits({ iops_max, bandwidth_max }: IoLimits): string {
  const parts = [iops_max && `${iops_max} IOPS`, bandwidth_max && `${formatSize(bandwidth_max)}/s`]
  return parts.filter(Boolean).join(', ')
}

/** Returns text such as `5000 IOPS; writes 1000 IOPS; bursts of 1m`, which is empty without a limit. */
export function formatProjectLimits(limits: ProjectIoLimits): string {
  const of = (kind: 'read' | 'write') => {
    const text = formatLimits({
      iops_max: limits[`${kind}_iops_max`],
      bandwidth_max: limits[`${kind}_bandwidth_max`],
    })
    return text && `${kind}s ${text}`
  }
  const parts = [formatLimits(limits), of('read'), of('write')].filter(Boolean)
  if (parts.length > 0 && limits.burst_ms)
    parts.push(`bursts of ${formatInterval(limits.burst_ms)}`)
  return parts.join('; ')
}
