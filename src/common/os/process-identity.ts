// Which process a pid file means: a pid alone may have been given to another process since, so the
// start time of the process goes with it, and where the file lies: a copy of it means nobody.
import {
  closeSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readFileSync,
  renameSync,
  writeSync,
} from 'node:fs'

export interface ProcessIdentity {
  pid: number
  /** Clock ticks after boot, field 22 of /proc/PID/stat. */
  startTicks: number
}

/** Undefined when there is no such process, or only its remains (a zombie). */
export function identifyProcess(pid: number): ProcessIdentity | undefined {
  let stat: string
  try {
    stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
  } catch {
    return undefined
  }
  return parseStat(pid, stat)
}

/** The command name, field 2, may contain blanks and parentheses: fields count from the last. */
export function parseStat(pid: number, stat: string): ProcessIdentity | undefined {
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  const startTicks = Number(fields[19])
  if (fields[0] === 'Z' || fields[0] === 'X' || !Number.isInteger(startTicks)) return undefined
  return { pid, startTicks }
}

export function isAlive(identity: ProcessIdentity): boolean {
  return identifyProcess(identity.pid)?.startTicks === identity.startTicks
}

/** The process that the file was written for, if it is still the same one. */
export function readPidFile(path: string): ProcessIdentity | undefined {
  let file: number
  try {
    file = openSync(path, 'r')
  } catch {
    return undefined
  }
  try {
    const place = placeOf(file)
    const [pid, startTicks, writtenAt = place] = readFileSync(file, 'utf8').trim().split(' ')
    const identity = { pid: Number(pid), startTicks: Number(startTicks) }
    return writtenAt === place && isAlive(identity) ? identity : undefined
  } finally {
    closeSync(file)
  }
}

export function writePidFile(path: string, pid: number): ProcessIdentity | undefined {
  const identity = identifyProcess(pid)
  if (!identity) return undefined
  try {
    write(`${path}.new`, 'w', identity)
    renameSync(`${path}.new`, path)
  } catch (thrown) {
    if (!isNoRoom(thrown)) throw thrown
    overwrite(path, identity)
  }
  return identity
}

/** On a full disk the file of an earlier process has room for the next one. */
function overwrite(path: string, identity: ProcessIdentity): void {
  try {
    write(path, 'r+', identity)
  } catch (thrown) {
    // Without one nobody finds this process, and it runs all the same.
    if (!isNoRoom(thrown) && (thrown as NodeJS.ErrnoException).code !== 'ENOENT') throw thrown
  }
}

function isNoRoom(thrown: unknown): boolean {
  return ['ENOSPC', 'EDQUOT'].includes((thrown as NodeJS.ErrnoException).code ?? '')
}

function write(path: string, flags: 'w' | 'r+', identity: ProcessIdentity): void {
  const file = openSync(path, flags, 0o644)
  try {
    const written = writeSync(file, `${identity.pid} ${identity.startTicks} ${placeOf(file)}\n`)
    ftruncateSync(file, written)
  } finally {
    closeSync(file)
  }
}

function placeOf(file: number): string {
  const { dev, ino } = fstatSync(file, { bigint: true })
  return `${dev}:${ino}`
}

/** Sends a signal only to the very process; false when it is gone. */
export function signalProcess(identity: ProcessIdentity, signal: NodeJS.Signals): boolean {
  if (!isAlive(identity)) return false
  try {
    process.kill(identity.pid, signal)
    return true
  } catch {
    return false
  }
}
