// Who may use the sockets of a peer, for the API and for NBD: its user, and the group that `api.group` names.
import { execFile } from 'node:child_process'
import { chmodSync, chownSync } from 'node:fs'
import { promisify } from 'node:util'

const run = promisify(execFile)
const sameUser = -1

/** Undefined when the system has no such group. */
export async function findGroup(name: string): Promise<number | undefined> {
  try {
    const { stdout } = await run('getent', ['group', name])
    const gid = Number(stdout.split(':')[2])
    return Number.isInteger(gid) ? gid : undefined
  } catch {
    return undefined
  }
}

/** FOR ITS USER ALONE without the group: the one that a socket has by itself may be that of all users. */
export function setAccess(path: string, group: number | undefined): void {
  const isShared = group !== undefined && isGiven(path, group)
  chmodSync(path, isShared ? 0o660 : 0o600)
}

/** Only root can give it to a group that our user is not in. */
function isGiven(path: string, group: number): boolean {
  try {
    chownSync(path, sameUser, group)
    return true
  } catch {
    return false
  }
}
