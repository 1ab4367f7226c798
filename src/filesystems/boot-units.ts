// Starts the units that systemd gave up on during the boot, because a volume came later than its
// timeout for devices, and the services that failed without it. systemd never repeats such a job
// (docs/internals/processes.md).
import { existsSync } from 'node:fs'
import { basename } from 'node:path'
import { run } from './file-systems.ts'

const properties = [
  ...['Id', 'Names', 'ActiveState', 'Job', 'Requires', 'BindsTo', 'Wants', 'SysFSPath', 'Where'],
  ...['ConditionTimestampMonotonic', 'InactiveExitTimestampMonotonic'],
  ...['Type', 'ActiveEnterTimestampMonotonic', 'InactiveEnterTimestampMonotonic'],
]

/** The targets of systemd in which the operator has chosen not to start the default target. */
const repairTargets = ['rescue.target', 'emergency.target']

/** What systemd knows about a unit. */
export interface Unit {
  id: string
  names: string[]
  /** The units without which it does not start. */
  requires: string[]
  wants: string[]
  /** The kernel's name of a device that is present, or the directory of a mount; otherwise empty. */
  subject: string
  isActive: boolean
  /** Whether it is inactive, has no job, and was never started since the boot. */
  isUntouched: boolean
  /** When an active mount was mounted, in µs since the boot; otherwise 0. */
  mountedUs: number
  /** When a service that should keep running has failed, in µs since the boot; otherwise null. */
  failedUs: number | null
}

/** Parses the output of `systemctl show` (org.freedesktop.systemd1(5)). */
export function parseUnits(text: string): Unit[] {
  return text
    .split('\n\n')
    .filter(block => block.trim() !== '')
    .map(block => {
      const field = (name: string) => new RegExp(`^${name}=(.*)$`, 'm').exec(block)?.[1] ?? ''
      // A name with a backslash is quoted as in a shell.
      const list = (name: string) =>
        (field(name).match(/\S+/g) ?? []).map(word =>
          word.startsWith('"') ? word.slice(1, -1).replace(/\\(.)/g, '$1') : word,
        )
      const times = [field('ConditionTimestampMonotonic'), field('InactiveExitTimestampMonotonic')]
      const hasStarted = times.some(time => Number(time) > 0)
      const isMounted = field('Id').endsWith('.mount') && field('ActiveState') === 'active'
      // A second run of a script may do harm.
      const isDaemon = field('Id').endsWith('.service') && field('Type') !== 'oneshot'
      const hasFailed = isDaemon && field('ActiveState') === 'failed' && field('Job') === ''
      return {
        mountedUs: isMounted ? Number(field('ActiveEnterTimestampMonotonic')) : 0,
        failedUs: hasFailed ? Number(field('InactiveEnterTimestampMonotonic')) : null,
        id: field('Id'),
        names: list('Names'),
        requires: [...list('Requires'), ...list('BindsTo')],
        wants: list('Wants'),
        subject: basename(field('SysFSPath')) || field('Where'),
        isActive: field('ActiveState') === 'active',
        isUntouched: field('ActiveState') === 'inactive' && field('Job') === '' && !hasStarted,
      }
    })
}

/**
 * Returns the units that `target` pulls in, that have never started, and that require one of `subjects`,
 * directly or through others. A unit that the operator has stopped is thus left alone. Few services declare
 * their mounts, so it also returns all that had failed before one of these was mounted.
 * @param subjects The kernel's names of devices, and mount points.
 * @param addedDirs The mount points that were added after the boot. Their users may not be set up yet.
 */
export function abandonedUnits(
  units: readonly Unit[],
  target: string,
  subjects: readonly string[],
  addedDirs: readonly string[] = [],
): string[] {
  if (units.some(unit => unit.isActive && repairTargets.includes(unit.id))) return []
  const byName = new Map(units.flatMap(unit => unit.names.map(name => [name, unit] as const)))
  const named = (names: string[]) => names.flatMap(name => byName.get(name) ?? [])
  // A set's iterator also visits what is added meanwhile.
  const wanted = new Set(named([target]))
  for (const unit of wanted)
    for (const other of named([...unit.requires, ...unit.wants])) wanted.add(other)
  const needs = units.flatMap(unit => named(unit.requires).map(needed => ({ unit, needed })))
  const needsByNeeded = Map.groupBy(needs, one => one.needed)
  const dependentsOf = (roots: readonly string[]) => {
    const found = new Set(units.filter(unit => roots.includes(unit.subject)))
    for (const needed of found)
      for (const { unit } of needsByNeeded.get(needed) ?? []) found.add(unit)
    return found
  }
  const added = dependentsOf(addedDirs)
  const waiting = [...dependentsOf(subjects)].filter(unit => unit.isUntouched)
  const mounts = units.filter(unit => subjects.includes(unit.subject) && !added.has(unit))
  const failed = units.filter(({ failedUs }) =>
    mounts.some(mount => failedUs !== null && failedUs < mount.mountedUs),
  )
  return [...waiting, ...failed]
    .filter(unit => wanted.has(unit) && !added.has(unit) && !unit.id.endsWith('.device'))
    .map(unit => unit.id)
}

/** The service manager, as far as mounts concern it. */
export interface Systemd {
  /** Returns whether systemd is about to mount `dir` itself. */
  isMounting(dir: string): Promise<boolean>
  /** Queues the start of the `abandonedUnits` of `subjects`, and returns their names. */
  resume(subjects: readonly string[], addedDirs: readonly string[]): Promise<string[]>
}

/** Returns systemd, or null if it does not run this machine. Its methods throw ShoalError `io`. */
export function findSystemd(): Systemd | null {
  if (!existsSync('/run/systemd/system')) return null
  const systemctl = async (...args: string[]) => (await run('systemctl', args)).trim()
  return {
    async isMounting(dir) {
      const unit = (await run('systemd-escape', ['--path', '--suffix=mount', dir])).trim()
      return (await systemctl('show', '--property=Job', '--value', '--', unit)) !== ''
    },
    async resume(subjects, addedDirs) {
      const shown = await systemctl('show', '--all', `--property=${properties.join()}`, '*')
      const target = await systemctl('get-default')
      const units = abandonedUnits(parseUnits(shown), target, subjects, addedDirs)
      // In this mode, a start never cancels another job, such as one of a shutdown.
      if (units.length > 0)
        await systemctl('start', '--no-block', '--job-mode=fail', '--', ...units)
      return units
    },
  }
}
