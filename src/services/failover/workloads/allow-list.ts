// The units and domains that this machine's root lets the cluster run (docs/internals/failover.md, rule W5).
// Any admin token can write a workload's record, so a peer trusts nothing in it that is not in this list.
import { readFileSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import type { WorkloadSpec } from './workload-server.ts'

/** Each line is `unit NAME DIR...` or `domain NAME DIR...`, with the mount points. */
export const allowListPath = '/etc/shoal/services.allow'
/** A disk is far larger, so a file that `shoal disk add` has created is never read. */
const sizeBytesMax = 65_536
const writableByOthers = 0o022

/** Returns why this machine must not run a workload, with the remedy, or null. */
export function whyForbidden(spec: WorkloadSpec, path = allowListPath): string | null {
  const dirs = spec.volumes.flatMap(one => one.dir ?? []).sort()
  const wanted = [spec.kind, spec.target, ...dirs]
  const refusal = `its root has not allowed that; add the line "${wanted.join(' ')}" to ${path}`
  const file = statSync(path, { throwIfNoEntry: false })
  if (!file) return refusal
  if ([file, statSync(dirname(path))].some(one => one.uid !== 0 || one.mode & writableByOthers))
    return `only root may be able to change ${path} and its directory`
  if (!file.isFile() || file.size > sizeBytesMax) return `${path} is not a text of at most 64 KiB`
  const matches = (line: string) => {
    const [kind, target, ...allowed] = line.replace(/#.*/, '').trim().split(/\s+/)
    return JSON.stringify([kind, target, ...allowed.sort()]) === JSON.stringify(wanted)
  }
  if (!readFileSync(path, 'utf8').split('\n').some(matches)) return refusal
  return null
}
