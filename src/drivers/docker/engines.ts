// Asks Docker and Podman for what they keep to themselves about a volume: the options of a creation
// that they have not passed on, and Podman's count of its users (docs/internals/drivers.md).
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { get } from 'node:http'
import { json } from 'node:stream/consumers'
import { promisify } from 'node:util'

export type Engine = 'docker' | 'podman'

/** What `volume inspect` of an engine shows. */
export interface EngineVolume {
  Options?: Record<string, string> | null
  /** The number of users that Podman counts. It sends Mount only when that rises from 0. */
  MountCount?: number
}

/** Returns an engine's record of a volume, or null if the engine does not answer or has none. */
export type InspectVolume = (engine: Engine, name: string) => Promise<EngineVolume | null>

/** The ID that Podman sends with every Mount and Unmount: `pseudoCtrID` in its source. */
export const podmanMountId = '2f73349cfc4630255319c6c8dfc1b46a8996ace9d14d8e07563b165915918ec2'

const dockerSocket = '/run/docker.sock'
/** Docker answers no request while it starts the containers that have a restart policy. */
const dockerTimeoutMs = 3_000
const podmanTimeoutMs = 10_000

/** Returns the engine that has sent a request with this mount ID. */
export function engineOf(mountId: string): Engine {
  return mountId === podmanMountId ? 'podman' : 'docker'
}

/** Asks the engines of this machine. Podman does not answer while it waits for a Mount of the volume. */
export const inspectVolume: InspectVolume = (engine, name) =>
  (engine === 'docker' ? askDocker(name) : askPodman(name)).catch(() => null)

async function askDocker(name: string): Promise<EngineVolume | null> {
  const path = `/volumes/${encodeURIComponent(name)}`
  const signal = AbortSignal.timeout(dockerTimeoutMs)
  const request = get({ socketPath: dockerSocket, path, signal, agent: false })
  const [response] = await once(request, 'response')
  const body = (await json(response)) as EngineVolume
  return response.statusCode === 200 ? body : null
}

async function askPodman(name: string): Promise<EngineVolume | null> {
  const args = ['volume', 'inspect', '--', name]
  const { stdout } = await promisify(execFile)('podman', args, { timeout: podmanTimeoutMs })
  const found: (EngineVolume & { Name: string })[] = JSON.parse(stdout)
  // Podman also accepts the beginning of a name.
  return found.find(one => one.Name === name) ?? null
}
