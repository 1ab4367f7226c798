// Chooses what hints suggest if the daemon of this machine does not answer.
import { existsSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'

const unitDirs = ['etc/systemd/system', 'usr/lib/systemd/system', 'lib/systemd/system']

/**
 * Returns the command that starts the system's daemon. A daemon that is started by hand beside an
 * installed unit would end with its terminal, and keep the unit from starting. Tests pass a `root`.
 */
export function startDaemonCommand(root = '/'): string {
  const runsSystemd = existsSync(join(root, 'run/systemd/system'))
  const hasUnit = unitDirs.some(dir => existsSync(join(root, dir, 'shoal.service')))
  return runsSystemd && hasUnit ? 'systemctl start shoal' : 'shoal daemon run'
}

/** Returns what to do about a daemon that runs although its `socket` was deleted, or null if none does. */
export function deletedSocketAdvice(socket: string): string | null {
  let table: string
  try {
    table = readFileSync('/proc/net/unix', 'utf8')
  } catch {
    return null
  }
  // The kernel still lists the path to which a socket was bound. The flags mark one that listens.
  const paths = [...table.matchAll(/^\S+ \S+ \S+ 00010000 \S+ \S+ +\d+ (.*)$/gm)].map(one => one[1])
  if (!paths.includes(resolve(socket))) return null
  return 'retry in five seconds; the daemon is running, and creates its deleted socket again'
}
