// Looks up the machine's users and groups through NSS, and gives sockets to a group.

import { execFile } from 'node:child_process'
import { chmod, chown, readFile, stat } from 'node:fs/promises'
import { promisify } from 'node:util'

const run = promisify(execFile)
const sameUser = -1

/** Returns the fields of the matching entries of a database such as `passwd`, or of all without a key. */
async function entriesOf(database: string, ...keys: string[]): Promise<string[][]> {
  const found = await run('getent', ['--', database, ...keys], { maxBuffer: 64 << 20 }).catch(
    // It also fails if only some of the keys are unknown.
    thrown => ({ stdout: `${thrown.stdout ?? ''}` }),
  )
  return found.stdout.split('\n').flatMap(line => (line ? [line.split(':')] : []))
}

async function idOf(database: string, name: string): Promise<number | undefined> {
  const id = Number((await entriesOf(database, name))[0]?.[2])
  return Number.isInteger(id) ? id : undefined
}

/** Returns the ID of the named group, or undefined if the system has no such group. */
export function findGroup(name: string): Promise<number | undefined> {
  return idOf('group', name)
}

/** Returns the ID of the named user, or undefined. A number needs no account, as in a container. */
export async function findUser(name: string): Promise<number | undefined> {
  const isNumber = /^\d+$/.test(name) && Number(name) < 2 ** 32 - 1
  return isNumber ? Number(name) : idOf('passwd', name)
}

/** Returns the IDs of the members of a group other than root, also of those whose primary group it is. */
export async function usersInGroup(name: string): Promise<number[]> {
  const [group] = await entriesOf('group', name)
  if (!group) return []
  const members = group[3] ? await entriesOf('passwd', ...group[3].split(',')) : []
  // Only local accounts are listed, because a directory service may have very many.
  const local = (await readFile('/etc/passwd', 'utf8')).split('\n')
  const primary = local.map(line => line.split(':')).filter(user => user[3] === group[2])
  return [...new Set([...members, ...primary].map(user => Number(user[2])))].filter(id => id !== 0)
}

/**
 * Gives the socket to `group` with mode 0660. If that is impossible the mode is 0600, because the
 * socket's default group might include all users.
 */
export async function setAccess(path: string, group: number | undefined): Promise<void> {
  const isShared = group !== undefined && (await tryChangeGroup(path, group))
  await setMode(path, isShared ? 0o660 : 0o600)
}

/** Sets the permissions of a file, unless it has them. On a hung disk, any write would wait. */
export async function setMode(path: string, mode: number): Promise<void> {
  if (((await stat(path)).mode & 0o7777) !== mode) await chmod(path, mode)
}

/**
 * Gives a file to a group. Returns false on failure. Only root can assign a group that the user
 * does not belong to.
 */
async function tryChangeGroup(path: string, group: number): Promise<boolean> {
  if ((await stat(path)).gid === group) return true
  try {
    await chown(path, sameUser, group)
    return true
  } catch {
    return false
  }
}
