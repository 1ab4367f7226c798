// Restores what the daemon keeps in `run`, after an operator or a cleaner of old files has deleted it. The
// data process listens on its own sockets again, but only this process may open them to their users.
import { stat } from 'node:fs/promises'
import type { Loops } from '../../common/loop.ts'
import { exists } from '../../common/os/exists.ts'
import { writePidFile } from '../../common/os/process-identity.ts'
import { deletionCheckMs } from '../../common/os/unix-socket.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { ServiceMark } from './crash-evidence.ts'
import { makeDirectories } from './prepare.ts'

/** Dependencies of `restoreDeletedFiles`. */
export interface DeletedFilesInit {
  paths: PeerPaths
  loops: Loops
  mark: ServiceMark
  /** Returns the ID of the data process, if one runs. */
  dataPid: () => number | null
  /** Sets the permissions of the data process's sockets. */
  shareSockets: () => Promise<void>
}

/** Starts the check. While no directory of sockets changes, its cost does not depend on the exports. */
export function restoreDeletedFiles(init: DeletedFilesInit): void {
  const { paths, loops, mark } = init
  const dirs = [paths.run, paths.nbdSocketDir, paths.vhostSocketDir]
  let checked = ''
  loops.repeat('restore deleted files', deletionCheckMs, async () => {
    const versions = (await Promise.all(dirs.map(versionOf))).join()
    if (versions === checked) return
    if (!(await exists(paths.deviceDir))) await makeDirectories(paths)
    // Without these, the next daemon would not find the data process, or would wait for an operator.
    if (!(await exists(paths.controlPid))) writePidFile(paths.controlPid, process.pid)
    const dataPid = (await exists(paths.dataPid)) ? null : init.dataPid()
    if (dataPid !== null) writePidFile(paths.dataPid, dataPid)
    if (!(await exists(paths.serviceMark))) await mark.restore()
    await init.shareSockets()
    checked = versions
  })
}

/** Returns a text that changes whenever a file is created or deleted in `dir`. */
async function versionOf(dir: string): Promise<string> {
  const found = await stat(dir, { bigint: true }).catch(() => null)
  return found ? `${found.ino} ${found.mtimeNs}` : ''
}
