// The plugin's durable state, `docker.json` in the peer directory (docs/internals/formats/peer.md).
// It lets the plugin answer the engine while the cluster is unreachable, and release volumes after
// a crash or a reboot. It never decides whether a volume is in use; the mount tables do.
import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { isDeepStrictEqual } from 'node:util'
import type { Log } from '../../common/log.ts'
import { replaceFile } from '../../common/os/replace-file.ts'
import type { ClusterState } from '../../data/state.ts'
import type { ServedDir } from '../../filesystems/served-dir.ts'
import { type DockerVolume, dockerVolumes } from './options.ts'

/** A volume that the plugin has mounted or begun to mount, and must release eventually. */
export interface Claim {
  /** Shoal's name of the volume. */
  volume: string
  /** The Unix time in ms of the last Mount request, by mount ID, until its Unmount. */
  requests: Map<string, number>
  /** The directory that containers get, or null until the volume is mounted. */
  dir: ServedDir | null
}

/** A position in the log of a cluster. */
type Position = Pick<ClusterState, 'cluster_id' | 'incarnation' | 'index'>

const version = 1

interface Contents {
  version: number
  position: Position | null
  volumes: DockerVolume[]
  claims: {
    name: string
    volume: string
    requests: [id: string, atMs: number][]
    dir?: ServedDir | null
  }[]
}

/** Returns the engine's names of the volumes in the file at `path`, or none if that cannot be read. */
export async function readVolumeNames(path: string): Promise<string[]> {
  try {
    const found: Contents = JSON.parse(await readFile(path, 'utf8'))
    return found.volumes.map(one => one.name)
  } catch {
    return []
  }
}

/**
 * The Docker plugin's state file, which holds its mounts and a cached list of its volumes. Changes
 * become durable with `save`.
 */
export class PluginFile {
  /**
   * The claims of containers on volumes, keyed by the engine's name of the volume.
   * `ContainerMounts` maintains them.
   */
  readonly claims = new Map<string, Claim>()
  readonly #path: string
  readonly #log: Log
  #volumes: DockerVolume[] = []
  /** The position in the cluster's log at which `#volumes` last changed. */
  #position: Position | null = null
  #savedText: string
  #saving: Promise<void> = Promise.resolve()

  /** Loads the file. One that is missing, damaged or of another version counts as empty. */
  constructor(path: string, log: Log) {
    this.#path = path
    this.#log = log
    try {
      const found: Contents = JSON.parse(readFileSync(path, 'utf8'))
      if (found.version !== version) throw new Error(`unknown version ${found.version}`)
      this.#volumes = [...found.volumes]
      this.#position = found.position
      for (const { name, volume, requests, dir = 'data' } of found.claims)
        this.claims.set(name, { volume, requests: new Map(requests), dir })
    } catch (thrown) {
      const { code, message } = thrown as NodeJS.ErrnoException
      if (code !== 'ENOENT') log.warn({ path, why: message }, "ignored the volume plugin's file")
    }
    this.#savedText = this.#text()
  }

  /** The plugin's volumes in the newest cluster state that this peer has seen. */
  get volumes(): readonly DockerVolume[] {
    return this.#volumes
  }

  /**
   * Takes the volumes from `state`, unless that is older than the cached ones. A restarted data
   * process may report such a state until it has caught up with the leader.
   */
  update(state: ClusterState): void {
    const { cluster_id, incarnation, index } = state
    const known = this.#position
    if (
      known?.cluster_id === cluster_id &&
      known.incarnation === incarnation &&
      index < known.index
    )
      return
    const volumes = dockerVolumes(state)
    if (isDeepStrictEqual(volumes, this.#volumes)) return
    this.#volumes = volumes
    this.#position = { cluster_id, incarnation, index }
  }

  /** Writes the file if it changed. A failure is only logged, so that containers still start. */
  save(): Promise<void> {
    this.#saving = this.#saving.then(async () => {
      const text = this.#text()
      if (text === this.#savedText) return
      try {
        await replaceFile(this.#path, text)
        this.#savedText = text
      } catch (thrown) {
        this.#log.warn({ err: thrown }, "failed to write the volume plugin's file")
      }
    })
    return this.#saving
  }

  #text(): string {
    const claims = [...this.claims].map(([name, { volume, requests, dir }]) => ({
      name,
      volume,
      requests: [...requests],
      dir,
    }))
    const contents: Contents = { version, position: this.#position, volumes: this.#volumes, claims }
    return `${JSON.stringify(contents)}\n`
  }
}
