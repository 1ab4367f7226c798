// The units, domains and probes that this machine's root lets the cluster run (docs/internals/failover.md,
// rule W5). Any admin token can write a workload's record, so a peer trusts nothing that is not in this list.
import { readFile, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { isName } from '../../../common/names.ts'
import { targetsOf } from '../../../state/exports/workloads.ts'
import type { WorkloadSpec } from './workload-server.ts'

/**
 * The file that lists what a peer may run as a service. Each line is `unit NAME... DIR...`,
 * `domain NAME DIR...` or `probe NAME COMMAND`.
 */
export const allowListPath = '/etc/shoal/services.allow'
/**
 * The largest allow list that is read. A disk is far larger, so a file that `shoal disk add` has
 * created is never taken for the list.
 */
const sizeBytesMax = 65_536
const writableByOthers = 0o022

/** The lines of the file at `path`. A list that cannot be trusted has none, and `fault` says why. */
export interface AllowList {
  path: string
  lines: string[]
  fault?: string
}

/** Returns why this machine must not run a workload, with the remedy, or null. */
export function whyForbidden(spec: WorkloadSpec, list: AllowList): string | null {
  // The name becomes a part of file names and unit files.
  if (!isName(spec.name)) return 'the name of the service is invalid'
  const targets = targetsOf(spec)
  const dirs = spec.volumes.flatMap(one => one.dir ?? [])
  if (isAllowed(spec.kind, targets, dirs, list)) return null
  const wanted = [spec.kind, ...targets, ...dirs.sort()].join(' ')
  return list.fault ?? `its root has not allowed that; add the line "${wanted}" to ${list.path}`
}

/** Returns whether the list has a line for exactly these units or this domain, and these mount points. */
export function isAllowed(
  kind: string,
  targets: string[],
  dirs: string[],
  { lines }: AllowList,
): boolean {
  return lines.some(line => {
    const [first, ...words] = line.replace(/#.*/, '').trim().split(/\s+/)
    const names = words.filter(word => !isPath(word))
    return first === kind && isSameSet(names, targets) && isSameSet(words.filter(isPath), dirs)
  })
}

/** Returns the shell command that root has allowed as the probe `name`, if any. */
export function probeCommand(name: string, { lines }: AllowList): string | undefined {
  const entries = lines.map(line => /^\s*probe\s+(\S+)\s+(\S.*)$/.exec(line))
  return entries.find(entry => entry?.[1] === name)?.[2]
}

/** Returns why this machine must not run a workload's probe, or null. A port needs no permission. */
export function whyProbeForbidden(probe: string | undefined, list: AllowList): string | null {
  if (probe === undefined || /^\d+$/.test(probe) || probeCommand(probe, list)) return null
  return `it cannot run the probe; add a line "probe ${probe} COMMAND" to ${list.path}`
}

/** Reads the allow list. A missing one allows nothing. */
export async function readAllowList(path = allowListPath): Promise<AllowList> {
  const file = await stat(path).catch(() => null)
  if (!file) return { path, lines: [] }
  if ([file, await stat(dirname(path))].some(one => one.uid !== 0 || one.mode & writableByOthers))
    return { path, lines: [], fault: `only root may be able to change ${path} and its directory` }
  if (!file.isFile() || file.size > sizeBytesMax)
    return { path, lines: [], fault: `${path} is not a text of at most 64 KiB` }
  return { path, lines: (await readFile(path, 'utf8')).split('\n') }
}

function isPath(word: string): boolean {
  return word.startsWith('/')
}

function isSameSet(one: string[], other: string[]): boolean {
  return JSON.stringify(one.toSorted()) === JSON.stringify(other.toSorted())
}
