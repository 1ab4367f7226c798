// Runs a full check of an ext4 or XFS file system that is not mounted, and repairs it on request. The
// maintenance of shares calls it. The exit statuses are those of e2fsck(8) and xfs_repair(8).

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { type FileHandle, open } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'
import { isInPath } from '../common/os/program-path.ts'
import { retry } from '../common/retry.ts'
import { extState, mount, unmount } from './file-systems.ts'

/** Parameters of `fsck`. */
export interface FsckRequest {
  device: string
  /** The type of the file system, as blkid(8) names it. */
  type: string
  /** An existing directory at which the file system is mounted briefly, to replay its journal. */
  dir: string
  /** The file that receives the output of the tools. It is replaced. */
  logPath: string
  repair: boolean
  /** Repair even if the journal cannot be replayed, which loses the changes in it. */
  discardJournal: boolean
  /**
   * Aborts the check. It ends the running tool, and starts no other, because the device may be
   * taken away afterwards.
   */
  signal: AbortSignal
}

interface Checker {
  program: string
  check: string[]
  repair: string[]
  /** Whether the exit status of a check reports errors in the file system. */
  isDamage: (status: number) => boolean
}

const e2fsck: Checker = {
  program: 'e2fsck',
  check: ['-f', '-n'],
  repair: ['-f', '-y'],
  isDamage: status => (status & 4) !== 0,
}
const xfsRepair: Checker = {
  program: 'xfs_repair',
  check: ['-n'],
  repair: [],
  isDamage: status => status === 1,
}
const xfsLogIsDirty = 2

/**
 * Checks a file system, and repairs it if `repair` is set. Returns the state in which it has left
 * the file system. Without `repair`, only the replay of the journal writes to it. `repaired` means
 * that a second check has found no error.
 * @throws ShoalError `unsupported` for another type or a missing tool; `refused` if a repair would lose
 *   the journal; `io` if a tool fails; the reason of the signal, once the tool has exited.
 */
export async function fsck(request: FsckRequest): Promise<'clean' | 'repaired' | 'damaged'> {
  const { device, type, logPath, discardJournal, signal } = request
  signal.throwIfAborted()
  const checker = checkerFor(type)
  const log = await open(logPath, 'w', 0o600)
  const runWith = (options: string[]) =>
    runLogged([checker.program, ...options, device], log, signal)
  const isClean = async () => {
    const status = await runWith(checker.check)
    if (status === 0 || checker.isDamage(status)) return status === 0
    throw new ShoalError('io', `${checker.program} failed with status ${status}; see ${logPath}`)
  }
  try {
    const isReplayed = await replayJournal(request, log)
    if ((await isClean()) && isReplayed) return 'clean'
    if (!request.repair) return 'damaged'
    // e2fsck would discard the journal without asking (test/upstream-faults/e2fsck-drops-journal.sh).
    if (checker === e2fsck && !isReplayed && !discardJournal) throw journalError()
    const zeroLog = checker === xfsRepair && discardJournal && !isReplayed ? ['-L'] : []
    const status = await runWith([...checker.repair, ...zeroLog])
    if (checker === xfsRepair && status === xfsLogIsDirty) throw journalError()
    return (await isClean()) ? 'repaired' : 'damaged'
  } finally {
    await log.close()
  }
}

function checkerFor(type: string): Checker {
  const checker = /^ext[234]$/.test(type) ? e2fsck : type === 'xfs' ? xfsRepair : undefined
  if (!checker) throw new ShoalError('unsupported', `only ext4 and XFS can be checked, not ${type}`)
  if (isInPath(checker.program)) return checker
  throw new ShoalError('unsupported', `${checker.program} is not installed`)
}

/**
 * Replays the journal of a file system by mounting it. Returns false if the file system cannot be
 * mounted. The kernel then keeps its journal.
 */
async function replayJournal(
  { device, type, dir }: FsckRequest,
  log: FileHandle,
): Promise<boolean> {
  if ((await extState(device, type))?.needsRecovery === false) return true
  try {
    await mount(device, dir, type, type === 'xfs' ? ['nouuid'] : [])
  } catch (thrown) {
    await log.write(`${(thrown as ShoalError).why ?? thrown}\n`)
    return false
  }
  await retry('busy', () => unmount(dir))
  return true
}

function journalError(): ShoalError {
  return new ShoalError('refused', 'the journal cannot be replayed, and nothing was repaired', {
    next: 'to lose the changes in it, add --discard-journal',
  })
}

/**
 * Runs a command with its output in the file `log`, and returns its exit status. The command is
 * killed when this process ends, because it would keep the device from the next daemon.
 */
async function runLogged(command: string[], log: FileHandle, signal: AbortSignal): Promise<number> {
  signal.throwIfAborted()
  await log.write(`$ ${command.join(' ')}\n`)
  const child = spawn('setpriv', ['--pdeathsig', 'KILL', ...command], {
    stdio: ['ignore', log.fd, log.fd],
  })
  // After SIGTERM, e2fsck writes what it has changed so far.
  const stop = () => child.kill('SIGTERM')
  signal.addEventListener('abort', stop)
  const [status, killedBy] = await once(child, 'exit')
  signal.removeEventListener('abort', stop)
  signal.throwIfAborted()
  if (status === null) throw new ShoalError('io', `${command[0]} was ended by ${killedBy}`)
  return status
}
