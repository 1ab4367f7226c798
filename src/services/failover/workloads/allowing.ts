// Implements `shoal service allow`, which prepares this machine for a service. It runs in the command and as
// root, because the daemon must never extend its own allow list (docs/internals/failover.md, rule W5).
import { existsSync } from 'node:fs'
import { chmod, chown, mkdir, readdir, readFile, realpath, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { ShoalError } from '../../../common/errors.ts'
import { replaceFile } from '../../../common/os/replace-file.ts'
import { run } from '../../../filesystems/file-systems.ts'
import { ownMounts } from '../../../filesystems/mount-table.ts'
import { allowListPath, isAllowed, readAllowList } from './allow-list.ts'
import { showUnits } from './systemd.ts'

/** The units and the mount points of a service. */
export interface Allowance {
  units: string[]
  dirs: string[]
}

/** What `allow` has to do. */
export interface AllowPlan extends Allowance {
  /** Whether the allow list has the line already. A service may then be running, so nothing is touched. */
  isAllowed: boolean
  /** The mount points that hold files. */
  filled: string[]
}

/** Returns where the files of a mount point are kept once a volume takes its place. */
export function localCopyOf(dir: string): string {
  return `${dir}.local`
}

/**
 * Checks that this machine can run the units, and finds the files that are in the way.
 * @throws ShoalError `denied` unless root runs it; `usage`; `not_found` for a unit; `conflict`.
 */
export async function planAllowance({ units, dirs }: Allowance): Promise<AllowPlan> {
  if (process.getuid!() !== 0) throw new ShoalError('denied', 'only root can allow a service')
  const invalid = [
    ...units.filter(one => !/^\w[\w@.:-]*\.[a-z]+$/.test(one)),
    ...dirs.filter(one => !/^(\/\w[\w@.:-]*)+$/.test(one)),
  ]
  if (invalid.length > 0)
    throw new ShoalError('usage', `invalid unit or directory "${invalid[0]}"`, {
      next: 'use the full name of a unit, such as db.service, and an absolute path without spaces',
    })
  if (isAllowed('unit', units, dirs, await readAllowList()))
    return { units, dirs, isAllowed: true, filled: [] }
  const unknown = (await showUnits(units)).find(one => one.LoadState !== 'loaded')
  if (unknown)
    throw new ShoalError('not_found', `systemd cannot load ${unknown.Id} (${unknown.LoadState})`, {
      next: 'install the application on this machine first',
    })
  const filled: string[] = []
  for (const dir of dirs) if (await hasFiles(dir)) filled.push(dir)
  return { units, dirs, isAllowed: false, filled }
}

async function hasFiles(dir: string): Promise<boolean> {
  if (!existsSync(dir)) return false
  if ((await realpath(dir)) !== dir || !(await stat(dir)).isDirectory())
    throw new ShoalError('conflict', `${dir} must be a directory, without links`)
  const mount = (await ownMounts()).find(one => `${one.dir}/`.startsWith(`${dir}/`))
  if (mount) throw new ShoalError('conflict', `a file system is mounted at ${mount.dir}`)
  if ((await readdir(dir)).length === 0) return false
  if (!existsSync(localCopyOf(dir))) return true
  throw new ShoalError('conflict', `${dir} has files, and ${localCopyOf(dir)} exists already`, {
    next: 'move one of the two elsewhere',
  })
}

/**
 * Stops the units, moves the files out of the mount points, and adds the line to the allow list. The line
 * comes last, so that repeating the command finishes an interrupted one.
 */
export async function allow({ units, dirs, filled }: AllowPlan): Promise<void> {
  await run('systemctl', ['stop', '--', ...units])
  // An overlay file system cannot rename a directory of its lower layer, and mv then copies it.
  for (const dir of filled) await run('mv', ['--no-target-directory', '--', dir, localCopyOf(dir)])
  for (const dir of dirs.filter(one => !existsSync(one))) {
    await mkdir(dir, { recursive: true })
    // A service gives a new file system the owner and the mode of its mount point.
    const former = await stat(localCopyOf(dir)).catch(() => null)
    if (!former) continue
    await chown(dir, former.uid, former.gid)
    await chmod(dir, former.mode)
  }
  await mkdir(dirname(allowListPath), { recursive: true, mode: 0o755 })
  const old = existsSync(allowListPath) ? await readFile(allowListPath, 'utf8') : ''
  const separator = old === '' || old.endsWith('\n') ? '' : '\n'
  await replaceFile(allowListPath, `${old}${separator}${['unit', ...units, ...dirs].join(' ')}\n`)
}
