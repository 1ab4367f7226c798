// Freezes the file systems on block devices for the duration of a snapshot (fsfreeze(8)). The kernel
// does not thaw a file system when the process that froze it dies, so each freeze belongs to a small
// process of its own, which thaws when its input closes or its time is up.
import { spawn } from 'node:child_process'
import { readdir, readFile } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'
import { run } from './file-systems.ts'
import { deviceNumber, ownMounts } from './mount-table.ts'

/** The time after which a frozen file system is thawed, even if this process hangs. */
const frozenMsMax = 30_000
const expiredStatus = 3

/**
 * The script that freezes a file system and thaws it again. Its working directory keeps that file
 * system mounted, so that it thaws the one that it froze.
 */
const guardScript = `
trap '' HUP INT TERM PIPE
cd "$1" && fsfreeze --freeze . || exit 1
echo frozen
timeout --foreground --signal=KILL "$2" cat >/dev/null
waited=$?
fsfreeze --unfreeze . || exit 1
[ $waited = 0 ] || exit ${expiredStatus}
`

/**
 * Runs `work` while all file systems on the devices and their partitions are frozen. They are thawed
 * when it ends, when this process dies, and at the latest after `limitMs`.
 * @throws ShoalError `conflict` if a device has no mounted file system; `io` if a freeze or a thaw
 *   fails; `timeout` if the limit passed before `work` had finished.
 */
export async function whileFrozen<T>(
  devices: readonly string[],
  signal: AbortSignal,
  work: () => Promise<T>,
  limitMs = frozenMsMax,
): Promise<T> {
  const dirs = (await Promise.all(devices.map(mountPointsOf))).flat()
  const guards = dirs.map(dir => startGuard(dir, limitMs))
  const release = () => {
    for (const guard of guards) guard.release()
  }
  // A freeze waits for all dirty data, during which the other file systems are already frozen.
  signal.addEventListener('abort', release)
  try {
    await Promise.all(guards.map(guard => guard.frozen))
    signal.removeEventListener('abort', release)
    const result = await work()
    release()
    for (const failure of await Promise.all(guards.map(guard => guard.ended)))
      if (failure) throw failure
    return result
  } finally {
    release()
    await Promise.all(guards.map(guard => guard.ended))
  }
}

/** Thaws the file systems on a device and its partitions. It ignores those that are not frozen. */
export async function thawDevice(device: string): Promise<void> {
  for (const dir of await mountPointsOf(device).catch(() => []))
    await run('fsfreeze', ['--unfreeze', dir]).catch(() => undefined)
}

function startGuard(dir: string, limitMs: number) {
  const child = spawn('sh', ['-c', guardScript, 'shoal-freeze', dir, String(limitMs / 1000)], {
    detached: true,
  })
  let stderr = ''
  child.stderr.on('data', chunk => {
    stderr += chunk
  })
  child.stdin.on('error', () => undefined)
  child.on('error', error => {
    stderr += error.message
  })
  let wasFrozen = false
  const ended = new Promise<ShoalError | null>(resolve =>
    child.on('close', status =>
      resolve(status === 0 ? null : guardError(dir, wasFrozen, status, stderr.trim())),
    ),
  )
  const frozen = new Promise<void>((resolve, reject) => {
    child.stdout.on('data', () => {
      wasFrozen = true
      resolve()
    })
    void ended.then(reject)
  })
  return { frozen, ended, release: () => void child.stdin.end() }
}

function guardError(dir: string, wasFrozen: boolean, status: number | null, why: string) {
  if (!wasFrozen) {
    return new ShoalError('io', `failed to freeze ${dir}; no snapshot was taken`, {
      why,
      next: 'check that the daemon runs as root and that nothing else has frozen it, or omit --freeze',
    })
  }
  if (status === expiredStatus) {
    return new ShoalError('timeout', `the snapshot was taken, but ${dir} had been thawed early`, {
      why: 'the freeze reached its time limit, so the snapshot may only be crash-consistent',
      next: 'take another one if you need a clean file system',
    })
  }
  return new ShoalError('io', `the snapshot was taken, but thawing ${dir} failed`, {
    why,
    next: `fsfreeze --unfreeze ${dir}`,
    data: { may_be_frozen: true },
  })
}

/** Returns one mount point for each file system on the device or on one of its partitions. */
async function mountPointsOf(device: string): Promise<string[]> {
  const whole = await deviceNumber(device)
  const numbers = whole === null ? [] : [whole, ...(await partitionsOf(whole))]
  const mounts = await ownMounts()
  const visible = [...new Map(mounts.map(one => [one.dir, one])).values()]
  const dirs = numbers.flatMap(number => visible.find(one => one.device === number)?.dir ?? [])
  if (dirs.length > 0) return dirs
  throw new ShoalError('conflict', `no file system on ${device} is mounted`, {
    why: 'only a file system that is mounted directly from the device or a partition can be frozen',
    next: 'omit --freeze; for LVM or an encrypted device, run fsfreeze around the command',
  })
}

async function partitionsOf(number: string): Promise<string[]> {
  const dir = `/sys/dev/block/${number}`
  const names = (await readdir(dir).catch(() => [])).filter(name => /p\d+$/.test(name))
  return Promise.all(names.map(async name => (await readFile(`${dir}/${name}/dev`, 'utf8')).trim()))
}
