// Parses the limits of a project, for the command line and the console.
import { parseDuration, parsePositiveDuration } from './duration.ts'
import { ShoalError } from './errors.ts'
import { countLimit, rateLimit } from './settings/values.ts'
import { parseSize } from './units.ts'

function parseCount(text: string): number {
  if (/^\d{1,9}$/.test(text)) return Number(text)
  throw new ShoalError('usage', `invalid limit "${text}"`, { next: 'use a whole number, or none' })
}

const parseRequests = (text: string) => countLimit.parse(text, 'the limit')
const parseRate = (text: string) => rateLimit.parse(text, 'the limit')

/** The numeric limits: their field in the API, their flag, and the parser of a value other than `none`. */
export const projectLimits = [
  { field: 'size_max', flag: 'size-max', parse: parseSize },
  { field: 'used_max', flag: 'used-max', parse: parseSize },
  { field: 'volumes_max', flag: 'volumes-max', parse: parseCount },
  { field: 'snapshots_max', flag: 'snapshots-max', parse: parseCount },
  { field: 'lock_max_ms', flag: 'lock-max', parse: parseDuration },
  { field: 'iops_max', flag: 'iops-max', parse: parseRequests },
  { field: 'bandwidth_max', flag: 'bandwidth-max', parse: parseRate },
  { field: 'read_iops_max', flag: 'read-iops-max', parse: parseRequests },
  { field: 'read_bandwidth_max', flag: 'read-bandwidth-max', parse: parseRate },
  { field: 'write_iops_max', flag: 'write-iops-max', parse: parseRequests },
  { field: 'write_bandwidth_max', flag: 'write-bandwidth-max', parse: parseRate },
  { field: 'burst_ms', flag: 'burst', parse: parsePositiveDuration },
] as const

/** The values of a project's limits, in the units of the API. Null removes a limit. */
export type ProjectLimitValues = {
  [K in (typeof projectLimits)[number]['field']]?: number | null
}

/** A planned creation or change of a project. An absent value stays as it is. */
export interface PlannedProject
  extends Pick<ProjectLimitValues, 'size_max' | 'used_max' | 'volumes_max'> {
  name: string
  prefix?: string
  keep_deleted?: boolean
  /** The names of the policies that its volumes may get, or null for all. */
  policies?: string[] | null
}

/** What a planned creation or change of a volume adds to its project at least. Sizes are in bytes. */
export interface PlannedVolume {
  name: string
  volumes: number
  size: number
  reserved: number
  /** The name of the policy that the volume gets. */
  policy: string | undefined
}
