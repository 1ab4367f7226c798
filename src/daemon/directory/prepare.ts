// Prepares the peer directory for the daemon, and for each new data process.

import { constants } from 'node:fs'
import { access, chmod } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import type { Config } from '../../common/config.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import { findGroup, setAccess } from '../../common/os/accounts.ts'
import { exists } from '../../common/os/exists.ts'
import { makeDir } from '../../common/os/make-dir.ts'
import type { PeerPaths } from '../../common/paths.ts'
import { removeGrants } from '../../disk/grants.ts'
import { dataConfig, writeDataConfig } from '../data-process/config.ts'
import { hasSurvivedCrash } from './crash-evidence.ts'
import { preserveNewerFiles } from './newer-files.ts'
import { makeRoomForStart } from './system-disk.ts'
import { discardUnusedKey } from './unused-key.ts'

/** Creates the directories of a peer. @throws ShoalError `usage` if they are not writable. */
export async function makeDirectories(paths: PeerPaths): Promise<void> {
  try {
    // Other users must traverse the directory to reach the sockets, but may not read keys, state or
    // logs.
    await makeDir(paths.dir, 0o711)
    for (const dir of [paths.run, paths.deviceDir, paths.logDir]) await makeDir(dir)
    await chmod(paths.logDir, 0o700)
    // The directories may already exist and belong to another user.
    await access(paths.run, constants.W_OK)
  } catch (thrown) {
    const { code = '', message } = thrown as NodeJS.ErrnoException
    // In another directory, a member would start without its identity.
    const isDiskFault = ['EROFS', 'EIO', 'ENOSPC'].includes(code) && (await exists(paths.run))
    throw new ShoalError('usage', `cannot use ${paths.dir} as the peer directory`, {
      why: message,
      next: isDiskFault
        ? 'check the kernel log, and make that file system writable again'
        : 'choose another directory with --dir, or give this user write access',
    })
  }
}

/**
 * Prepares the peer directory for a new data process. It rewrites the configuration each time,
 * because that file determines the confinement, and the previous data process could have changed
 * it.
 */
export async function prepareDataStart(config: Config, paths: PeerPaths, log: Log): Promise<void> {
  await makeRoomForStart(paths)
  await preserveNewerFiles(paths.dir, log)
  // A daemon that was killed while it added a disk has left its grants.
  await removeGrants(paths.grantDir)
  // A peer that cannot write its directory keeps the key that it has.
  await discardUnusedKey(paths).catch(err => log.warn({ err }, 'failed to renew the unused key'))
  const is_vouched_for = config['data.never_restored'] || (await hasSurvivedCrash(paths))
  const settings = dataConfig(config, paths, availableParallelism())
  await writeDataConfig(paths, { ...settings, is_vouched_for })
}

/** Returns the ID of the group that may use the sockets, if it exists. */
export async function findApiGroup(config: Config, log: Log): Promise<number | undefined> {
  const group = await findGroup(config['api.group'])
  if (group === undefined) {
    const message = "api.group does not exist; only root and the daemon's user can use the sockets"
    log.info({ group: config['api.group'] }, message)
  }
  return group
}

/** Opens the NBD socket to the API group. The data process creates it for the owner only. */
export async function shareNbdSocket(
  paths: PeerPaths,
  group: number | undefined,
  log: Log,
): Promise<void> {
  try {
    if (await exists(paths.nbdSocket)) await setAccess(paths.nbdSocket, group)
  } catch (err) {
    log.warn(
      { err },
      'failed to set the permissions of the NBD socket; only the daemon user can use it',
    )
  }
}
