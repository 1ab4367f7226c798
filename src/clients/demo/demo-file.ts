// Manages the demo directory: demo.json, which records the peers for later commands, and the lock
// file (docs/internals/formats/peer.md). The demo deletes files and kills processes based on this
// directory, so it is validated before use.
import {
  linkSync,
  lstatSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { ShoalError } from '../../common/errors.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import { readPidFile, writePidFile } from '../../common/os/process-identity.ts'
import { type Demo, type DemoPeer, peerName } from './plan.ts'

/** The files that the demo creates beside the peer directories. */
export const demoFiles = ['demo.json', 'demo.json.new', 'demo.lock']

const writableByOthers = 0o022

/** Returns `$XDG_STATE_HOME/shoal/demo`, or its default below the home directory. */
export function defaultDemoDir(env: NodeJS.ProcessEnv): string {
  const state = env.XDG_STATE_HOME || join(homedir(), '.local/state')
  return join(state, 'shoal/demo')
}

/**
 * Reads the demo in `dir`, or returns undefined if there is none.
 * @throws ShoalError `denied` if other users control the directory; `conflict` if demo.json is
 *   invalid or has an unknown format.
 */
export function readDemo(dir: string): Demo | undefined {
  let text: string
  try {
    requirePrivateDir(dir)
    text = readFileSync(join(dir, 'demo.json'), 'utf8')
  } catch (thrown) {
    const { code } = thrown as NodeJS.ErrnoException
    if (code === 'ENOENT' || code === 'ENOTDIR') return undefined
    throw thrown
  }
  try {
    const demo = JSON.parse(text) as Demo
    if (demo.format === 1 && demo.peers.every(hasGeneratedName)) return relocateDemo(dir, demo)
  } catch {
    // Fall through to the error below.
  }
  throw new ShoalError('conflict', `${join(dir, 'demo.json')} is not a demo file of this version`, {
    next: 'choose another directory with --dir',
  })
}

/**
 * Returns whether a peer has the name that the demo gives to its position. Peer names become paths
 * that `demo down` deletes, so only generated names are accepted.
 */
function hasGeneratedName(peer: DemoPeer, index: number): boolean {
  return peer.name === peerName(index)
}

/**
 * Rejects a directory that another user controls. That user could otherwise choose what this
 * process, possibly running as root, writes, kills and deletes.
 */
function requirePrivateDir(dir: string): void {
  const found = statSync(dir)
  const user = process.getuid?.()
  // Check a symbolic link too, because its owner could retarget it at any moment.
  const isOwned = found.uid === user && lstatSync(dir).uid === user
  if (isOwned && (found.mode & writableByOthers) === 0) return
  const why = isOwned ? 'it is writable by other users' : 'it belongs to another user'
  throw new ShoalError('denied', `cannot use ${dir} as the demo directory`, {
    why,
    next: 'choose a directory below your home, such as --dir ~/demo; it is created if necessary',
  })
}

/** Overrides the recorded paths, because the directory may have been moved or copied. */
function relocateDemo(dir: string, demo: Demo): Demo {
  const peers = demo.peers.map(peer => ({ ...peer, dir: join(dir, peer.name) }))
  return { ...demo, dir, peers }
}

/**
 * Creates the demo directory if necessary.
 * @throws ShoalError `usage` if it cannot be created; `denied` if other users control it.
 */
export async function makeDemoDir(dir: string): Promise<void> {
  try {
    await makeDir(dir)
  } catch (thrown) {
    throw new ShoalError('usage', `cannot use ${dir} as the demo directory`, {
      why: (thrown as Error).message,
      next: 'choose another directory with --dir',
    })
  }
  requirePrivateDir(dir)
}

function isDemoFile(name: string): boolean {
  return demoFiles.includes(name) || name.startsWith('demo.lock.')
}

/**
 * Checks that `dir` holds no unrelated files, because `demo down` deletes from it.
 * @throws ShoalError `conflict` if it does.
 */
export function requireEmpty(dir: string): void {
  if (readdirSync(dir).every(isDemoFile)) return
  throw new ShoalError('conflict', `${dir} is not empty and contains no demo`, {
    next: 'choose a new or empty directory with --dir',
  })
}

/**
 * Reads the description of the demo cluster in `dir`, for commands that need an existing one.
 * @throws ShoalError `not_found` if there is none.
 */
export function requireDemo(dir: string): Demo {
  const demo = readDemo(dir)
  if (demo) return demo
  throw new ShoalError('not_found', `no demo found in ${dir}`, {
    next: 'start one with shoal demo up, or select its directory with --dir',
  })
}

/** Replaces demo.json atomically. */
export function writeDemo(demo: Demo): void {
  const path = join(demo.dir, 'demo.json')
  writeFileSync(`${path}.new`, `${JSON.stringify(demo, null, 2)}\n`)
  renameSync(`${path}.new`, path)
}

/**
 * Runs `work` while holding the demo's lock. A lock whose holder has died is taken over.
 * @throws ShoalError `busy` if a running command holds the lock.
 */
export async function withDemoLock<T>(dir: string, work: () => Promise<T>): Promise<T> {
  const path = join(dir, 'demo.lock')
  takeLock(path)
  try {
    return await work()
  } finally {
    rmSync(path, { force: true })
  }
}

function takeLock(path: string): void {
  // Create the lock as a hard link, so that it is never visible without a pid in it.
  const own = `${path}.${process.pid}`
  writePidFile(own, process.pid)
  try {
    linkSync(own, path)
  } catch {
    if (readPidFile(path)) {
      throw new ShoalError('busy', 'another command is changing this demo', {
        next: 'wait for it to finish, then retry',
      })
    }
    renameSync(own, path)
  } finally {
    rmSync(own, { force: true })
  }
}
