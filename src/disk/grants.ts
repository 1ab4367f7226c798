// Permits the confined data process to create or overwrite the files of a disk that is being added. A grant
// is a symbolic link to the file, which the data process cannot forge, and which its broker looks for
// (native/crates/system/src/disk/access.rs). A file that holds a store needs none.
import { randomUUID } from 'node:crypto'
import { mkdir, rm, symlink } from 'node:fs/promises'
import { join } from 'node:path'

/**
 * Runs `work` while the data process is permitted to create or overwrite the files at `paths`. Each
 * permission is an entry in the folder `grantDir`.
 */
export async function withGrants<T>(
  grantDir: string,
  paths: string[],
  work: () => Promise<T>,
): Promise<T> {
  const links = paths.map(path => ({ path, link: join(grantDir, randomUUID()) }))
  try {
    await mkdir(grantDir, { recursive: true, mode: 0o700 })
    for (const { path, link } of links) await symlink(path, link)
    return await work()
  } finally {
    for (const { link } of links) await rm(link, { force: true })
  }
}

/**
 * Withdraws all permissions that `withGrants` has given. A read-only peer directory must not
 * prevent a start, so this ignores errors.
 */
export async function removeGrants(grantDir: string): Promise<void> {
  try {
    await rm(grantDir, { recursive: true, force: true })
  } catch {
    // The remaining grants name files that the operator has chosen as disks.
  }
}
