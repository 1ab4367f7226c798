// What the data process is told at its start (docs/internals/formats/data-config.md): complete, no defaults
// left to fill in. It is written to a file, so that a data process that is started again gets the
// same.
import { readFile, rename, writeFile } from 'node:fs/promises'
import type { Config } from '../../common/config.ts'
import type { PeerPaths } from '../../common/paths.ts'

export interface DataConfig {
  dir: string
  control_socket: string
  nbd_socket: string
  nbd_socket_mode: number
  device_dir: string
  listen: string
  seek: readonly string[]
  io_threads: number
  memory_budget_bytes: number | null
  lease_ms: number
}

const ioThreadsMax = 4
/** Control opens it to the group of the API's. */
const nbdSocketMode = 0o600

export function dataConfig(config: Config, paths: PeerPaths, cores: number): DataConfig {
  return {
    dir: paths.dir,
    control_socket: paths.dataSocket,
    nbd_socket: paths.nbdSocket,
    nbd_socket_mode: nbdSocketMode,
    device_dir: paths.deviceDir,
    listen: config['net.listen'],
    seek: config['net.seek'],
    io_threads: config['data.io_threads'] || Math.min(cores, ioThreadsMax),
    memory_budget_bytes: config['data.memory'],
    lease_ms: config['data.lease'],
  }
}

export async function writeDataConfig(paths: PeerPaths, config: DataConfig): Promise<void> {
  const path = paths.dataConfig
  const text = `${JSON.stringify(config, null, 2)}\n`
  // A disk without room keeps no peer from starting with the settings that it had.
  if ((await readFile(path, 'utf8').catch(() => null)) === text) return
  await writeFile(`${path}.new`, text, { mode: 0o600 })
  await rename(`${path}.new`, path)
}
