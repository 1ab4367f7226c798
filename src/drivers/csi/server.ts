// Serves the CSI driver on a unix socket, and registers it with the kubelet. It admits one call per volume
// at a time, because the retry of a call that has timed out can overlap it. It also owns the driver's
// background tasks. `shoal csi` starts it.
import { mkdir, rm } from 'node:fs/promises'
import { dirname } from 'node:path'
import { promisify } from 'node:util'
import { type handleUnaryCall, Server, ServerCredentials, status } from '@grpc/grpc-js'
import type { ApiClient } from '../../api/client.ts'
import { systemClock } from '../../common/clock.ts'
import type { Log } from '../../common/log.ts'
import { Loops } from '../../common/loop.ts'
import { gauge } from '../../common/text/prometheus.ts'
import { programVersion } from '../../common/version.ts'
import { CsiError, toCsiError } from './errors.ts'
import { ClaimHealth } from './kubernetes/claim-health.ts'
import { KubernetesClient } from './kubernetes/client.ts'
import { Events } from './kubernetes/events.ts'
import type { FailoverRules } from './kubernetes/failover-plan.ts'
import { PodFailover } from './kubernetes/pod-failover.ts'
import * as messages from './messages.ts'
import { Monitor } from './monitor.ts'
import { NodeService } from './node-service.ts'
import { SnapshotService } from './snapshot-service.ts'
import type { Installation } from './topology.ts'
import { VolumeService } from './volume-service.ts'
import { definitionOf, type Handlers, type Method } from './wire.ts'

/** The settings of `shoal csi`. */
export interface CsiSettings extends Installation, FailoverRules {
  /** The path of the socket to serve. */
  socket: string
  hasController: boolean
  hasNode: boolean
  /** The socket in the kubelet's registry, and the path under which the kubelet sees `socket`. */
  registration: { socket: string; kubeletPath: string } | null
  /** The address of the probes and the metrics. */
  http: { host: string; port: number } | null
  /**
   * Whether the driver reports the health of claims to Kubernetes, and moves pods away from failed
   * nodes.
   */
  watchesKubernetes: boolean
}

type Request = {
  volume_id?: string
  snapshot_id?: string
  group_snapshot_id?: string
  name?: string
  target_path?: string
}

const pluginServices = { controller: 1, topology: 2, groupController: 3 }
const intervalsMs = { connection: 10_000, failover: 5_000, claims: 30_000 }
const onlineExpansion = 1
/**
 * Matches the CSI methods that change nothing. They are frequent, so they are neither serialized
 * nor logged.
 */
const readOnlyMethod = /Get|List|Probe|Validate/

/** The gRPC server of the CSI driver, while it is running. */
export class CsiServer {
  readonly #log: Log
  readonly #monitor: Monitor
  readonly #loops: Loops
  readonly #servers: Server[] = []
  readonly #busy = new Set<string>()
  readonly #failure = Promise.withResolvers<string>()

  constructor(log: Log) {
    this.#log = log
    this.#monitor = new Monitor(log)
    this.#loops = new Loops(systemClock, log)
  }

  /**
   * Resolves with the kubelet's reason if it refuses to register the driver. The kubelet asks again
   * only after the driver has restarted.
   */
  get refused(): Promise<string> {
    return this.#failure.promise
  }

  /** Starts serving. The cluster need not be reachable yet. */
  async start(api: ApiClient, settings: CsiSettings): Promise<void> {
    const { socket, registration, http } = settings
    if (settings.watchesKubernetes) this.#watchKubernetes(api, settings)
    if (http) {
      await this.#monitor.listen(http, registration ? [socket, registration.socket] : [socket])
      this.#repeat('check the connection', intervalsMs.connection, () =>
        this.#monitor.checkConnection(api),
      )
    }
    await this.#serve(api, settings)
  }

  #watchKubernetes(api: ApiClient, rules: FailoverRules): void {
    const kubernetes = new KubernetesClient(process.env)
    const events = new Events(kubernetes, systemClock, rules.driverName)
    const context = { api, kubernetes, events, loops: this.#loops, log: this.#log }
    const health = new ClaimHealth(context, rules.driverName)
    const failover = new PodFailover(context, rules)
    this.#loops.watch()
    this.#repeat('check the claims', intervalsMs.claims, () => health.pass())
    if (rules.failoverPercent > 0)
      this.#repeat('check the nodes', intervalsMs.failover, () => failover.pass())
    this.#monitor.include(() => [
      ...health.metrics(),
      ...failover.metrics(),
      ...gauge('shoal_csi_failing_tasks', 'Background tasks that fail; the log has the cause.', [
        [{}, this.#loops.failures().length],
      ]),
    ])
  }

  #repeat(task: string, intervalMs: number, work: () => Promise<void>): void {
    this.#loops.repeat(task, intervalMs, work).wake()
  }

  async #serve(api: ApiClient, settings: CsiSettings): Promise<void> {
    const { prefix, registration } = settings
    const server = new Server()
    this.#add(server, 'csi.v1.Identity', messages.identityMethods, identity(settings))
    if (settings.hasController) {
      const volumes = new VolumeService(api, prefix, settings.driverName)
      const snapshots = new SnapshotService(api, prefix)
      this.#add(server, 'csi.v1.Controller', messages.volumeMethods, volumes)
      this.#add(server, 'csi.v1.Controller', messages.snapshotMethods, snapshots)
      this.#add(server, 'csi.v1.GroupController', messages.groupMethods, snapshots)
    }
    if (settings.hasNode) {
      const node = new NodeService(api, message => this.#log.warn(message), settings)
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
    this.#loops.stop()
    this.#monitor.close()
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
        const startMs = systemClock.monotonicMs()
        const finish = (error: CsiError | null, response?: object) => {
          const code = status[error?.code ?? status.OK]
          this.#monitor.count(name, code, systemClock.monotonicMs() - startMs)
          reply(error, response)
        }
        this.#call(name, request, run).then(response => finish(null, response), finish)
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

/**
 * Returns the handlers of the CSI identity service. `Probe` does not ask the cluster, because
 * restarting the driver would not end an outage.
 */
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
