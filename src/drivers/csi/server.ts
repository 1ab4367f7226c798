// Serves the CSI driver on a unix socket, and registers it with the kubelet. It admits one call per volume
// at a time, because the retry of a call that has timed out can overlap it. `shoal csi` starts it.
import { mkdir, rm } from 'node:fs/promises'
import { dirname } from 'node:path'
import { promisify } from 'node:util'
import { type handleUnaryCall, Server, ServerCredentials } from '@grpc/grpc-js'
import type { ApiClient } from '../../api/client.ts'
import type { Log } from '../../common/log.ts'
import { programVersion } from '../../common/version.ts'
import { CsiError, toCsiError } from './errors.ts'
import * as messages from './messages.ts'
import { NodeService } from './node-service.ts'
import { SnapshotService } from './snapshot-service.ts'
import { VolumeService } from './volume-service.ts'
import { definitionOf, type Handlers, type Method } from './wire.ts'

/** The settings of `shoal csi`. */
export interface CsiSettings {
  /** The path of the socket to serve. */
  socket: string
  driverName: string
  /** The start of the names of new volumes. */
  prefix: string
  hasController: boolean
  hasNode: boolean
  /** The socket in the kubelet's registry, and the path under which the kubelet sees `socket`. */
  registration: { socket: string; kubeletPath: string } | null
}

type Request = {
  volume_id?: string
  snapshot_id?: string
  group_snapshot_id?: string
  name?: string
  target_path?: string
}

const pluginServices = { controller: 1, groupController: 3 }
const onlineExpansion = 1
/** These methods change nothing. They are frequent, so they are neither serialized nor logged. */
const readOnlyMethod = /Get|List|Probe|Validate/

/** A running driver. */
export class CsiServer {
  readonly #log: Log
  readonly #servers: Server[] = []
  readonly #busy = new Set<string>()
  readonly #failure = Promise.withResolvers<string>()

  constructor(log: Log) {
    this.#log = log
  }

  /** Resolves with the kubelet's reason if it refuses the driver. It asks again only after a restart. */
  get refused(): Promise<string> {
    return this.#failure.promise
  }

  /** Starts serving. The cluster need not be reachable yet. */
  async start(api: ApiClient, settings: CsiSettings): Promise<void> {
    const { prefix, registration } = settings
    const server = new Server()
    this.#add(server, 'csi.v1.Identity', messages.identityMethods, identity(settings))
    if (settings.hasController) {
      const snapshots = new SnapshotService(api, prefix)
      this.#add(server, 'csi.v1.Controller', messages.volumeMethods, new VolumeService(api, prefix))
      this.#add(server, 'csi.v1.Controller', messages.snapshotMethods, snapshots)
      this.#add(server, 'csi.v1.GroupController', messages.groupMethods, snapshots)
    }
    if (settings.hasNode) {
      const node = new NodeService(api, message => this.#log.warn(message))
      this.#add(server, 'csi.v1.Node', messages.nodeMethods, node)
    }
    await this.#listen(server, settings.socket)
    if (!registration) return
    const registrar = new Server()
    const info = {
      type: 'CSIPlugin',
      name: settings.driverName,
      endpoint: registration.kubeletPath,
    }
    this.#add(registrar, 'pluginregistration.Registration', messages.registrationMethods, {
      GetInfo: async () => ({ ...info, supported_versions: ['1.0.0'] }),
      NotifyRegistrationStatus: async ({ plugin_registered, error }) => {
        if (!plugin_registered) this.#failure.resolve(error)
        return {}
      },
    })
    await this.#listen(registrar, registration.socket)
  }

  /** Finishes the calls in flight, and removes the sockets. */
  async stop(): Promise<void> {
    await Promise.all(this.#servers.map(server => promisify(server.tryShutdown.bind(server))()))
  }

  #add<S extends Record<string, Method<unknown, unknown>>>(
    server: Server,
    service: string,
    methods: S,
    handlers: Handlers<S>,
  ): void {
    for (const [name, method] of Object.entries(methods)) {
      const run = (handlers[name] as (request: object) => Promise<object>).bind(handlers)
      const handle: handleUnaryCall<Request, object> = ({ request }, reply) => {
        this.#call(name, request, run).then(response => reply(null, response), reply)
      }
      server.addService({ [name]: definitionOf(service, name, method) }, { [name]: handle })
    }
  }

  async #call(method: string, request: Request, run: (request: object) => Promise<object>) {
    const subject =
      request.volume_id || request.snapshot_id || request.group_snapshot_id || request.name
    const isChange = !readOnlyMethod.test(method)
    // Several pods may publish one volume at the same time.
    const key = isChange && subject ? `${subject} ${request.target_path ?? ''}` : null
    if (key !== null && this.#busy.has(key))
      throw new CsiError('ABORTED', `an earlier call for ${subject} is still running`)
    if (key !== null) this.#busy.add(key)
    try {
      const response = await run(request)
      if (isChange) this.#log.info({ method, subject }, 'completed a call')
      return response
    } catch (thrown) {
      const error = toCsiError(thrown)
      this.#log.warn({ method, subject, code: error.code }, error.message)
      throw error
    } finally {
      if (key !== null) this.#busy.delete(key)
    }
  }

  async #listen(server: Server, path: string): Promise<void> {
    await mkdir(dirname(path), { recursive: true })
    // A killed driver leaves its socket behind.
    await rm(path, { force: true })
    await promisify(server.bindAsync.bind(server))(
      `unix:${path}`,
      ServerCredentials.createInsecure(),
    )
    this.#servers.push(server)
    this.#log.info({ path }, 'listening')
  }
}

/** `Probe` does not ask the cluster, because restarting the driver would not end an outage. */
function identity({
  driverName,
  hasController,
}: CsiSettings): Handlers<typeof messages.identityMethods> {
  const services = hasController ? Object.values(pluginServices) : []
  return {
    GetPluginInfo: async () => ({ name: driverName, vendor_version: programVersion() }),
    GetPluginCapabilities: async () => ({
      capabilities: [
        ...services.map(type => ({ service: { type } })),
        { volume_expansion: { type: onlineExpansion } },
      ],
    }),
    Probe: async () => ({ ready: { value: true } }),
  }
}
