// Builds the configuration of the data process, with all defaults resolved
// (docs/internals/formats/data-config.md). `Control` writes it to a file, so that a restarted data
// process gets the same settings.
import { readFile, rename, writeFile } from 'node:fs/promises'
import type { Config } from '../../common/config.ts'
import { detectHypervisor } from '../../common/os/hypervisor.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { DataConfig } from '../../data/protocol.ts'

/**
 * The mode of the NBD socket, which admits only its owner. The control process later extends access
 * to the API group.
 */
const nbdSocketMode = 0o600

/**
 * Resolves the data process's settings. `cores` determines the default numbers of threads, and
 * `hypervisor` is null on bare metal.
 */
export function dataConfig(
  config: Config,
  paths: PeerPaths,
  cores: number,
  hypervisor = detectHypervisor(),
): DataConfig {
  return {
    dir: paths.dir,
    control_socket: paths.dataSocket,
    nbd_socket: paths.nbdSocket,
    nbd_socket_mode: nbdSocketMode,
    device_dir: paths.deviceDir,
    listen: config['net.listen'],
    seek: [...config['net.seek']],
    io_threads: config['data.io_threads'] || defaultIoThreads(cores),
    link_threads: config['data.link_threads'] ?? defaultLinkThreads(cores),
    lanes: config['data.lanes'] ?? defaultLanes(cores),
    poll_us: config['data.poll_us'],
    memory_budget_bytes: config['data.memory'],
    lease_ms: config['data.lease'],
    clock_may_stop: hypervisor !== null && !config['data.trust_clock'],
  }
}

function defaultIoThreads(cores: number): number {
  return Math.max(Math.min(cores, 4), Math.min(Math.floor(cores / 4), 64))
}

/**
 * Returns the default number of link threads. Link threads need cores besides those of the I/O
 * thread, a store and the client.
 */
function defaultLinkThreads(cores: number): number {
  if (cores < 6) return 0
  return cores < 16 ? 2 : 3
}

/** Returns the most lanes of one volume by default. The stores and the clients need cores too. */
function defaultLanes(cores: number): number {
  return Math.min(Math.floor(cores / 2), 16)
}

/** Replaces the configuration file atomically, unless its contents are already the same. */
export async function writeDataConfig(paths: PeerPaths, config: DataConfig): Promise<void> {
  const path = paths.dataConfig
  const text = `${JSON.stringify(config, null, 2)}\n`
  // Skipping the write lets a peer with unchanged settings start on a full file system.
  if ((await readFile(path, 'utf8').catch(() => null)) === text) return
  await writeFile(`${path}.new`, text, { mode: 0o600 })
  await rename(`${path}.new`, path)
}
