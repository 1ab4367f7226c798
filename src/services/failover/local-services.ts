// The records by which a control process finds the services that its predecessor ran, even if they have
// been deleted since, and the construction of their servers. The records are in memory-backed /run,
// because nothing that they describe survives a boot. The exception is a unit's gate, which has a copy.

import { createHash } from 'node:crypto'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { join, resolve } from 'node:path'
import type { Clock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { PeerPaths } from '../../common/paths.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, HostRecord, NvmeTransport } from '../../data/state.ts'
import type { VolumeMounter } from '../../filesystems/volume-mounter.ts'
import { type Service, serviceName } from '../../state/exports/services.ts'
import { shareSpec } from '../../state/exports/share-spec.ts'
import type { ShareProtocol } from '../../state/exports/shares.ts'
import { isTransferExport } from '../../state/exports/transfer-exports.ts'
import { targetsOf } from '../../state/exports/workloads.ts'
import type { Devices } from '../../ublk/devices.ts'
import type { Exports } from '../volume/exports.ts'
import { SecretCopies } from '../volume/iscsi/host-secrets.ts'
import { NvmeServer } from './servers/nvme-server.ts'
import type { Server } from './servers/server.ts'
import { Domain } from './workloads/domain.ts'
import { coverCommands } from './workloads/mount-points.ts'
import { NbdHost } from './workloads/nbd-host.ts'
import type { Program } from './workloads/program.ts'
import { ProgramHost } from './workloads/program-host.ts'
import { ShareHost } from './workloads/share-host.ts'
import { gateNotes, UnitGate } from './workloads/unit-gate.ts'
import { UnitSet } from './workloads/unit-set.ts'
import {
  type WorkloadHost,
  WorkloadServer,
  type WorkloadSpec,
} from './workloads/workload-server.ts'

/** The properties of a service that never change while this peer is one of its candidates. */
export type LocalService = { id: number; volume: number; name: string; identity: string } & (
  | { kind: 'nvme'; nqn: string; transports: NvmeTransport[]; portal: string; slot: number }
  | { kind: 'workload'; spec: WorkloadSpec; is_old_share?: true }
)

/** The record in which release 1.2 has described a share. */
type OldShare = Omit<LocalService, 'kind'> & Pick<ShareProtocol, 'kind' | 'address'>

/** Returns whether a workload is a share. */
export function isShareSpec(
  spec: WorkloadSpec,
): spec is WorkloadSpec & Pick<ShareProtocol, 'kind' | 'address'> {
  return spec.kind === 'nfs' || spec.kind === 'smb'
}

/**
 * Reads a record. An old share differs from every current service, so the agent removes what it has
 * left, and starts afresh.
 */
function parseRecord(text: string): LocalService {
  const record: LocalService | OldShare = JSON.parse(text)
  if (!('address' in record)) return record
  const { kind, address, ...common } = record
  const spec = shareSpec(kind, { id: record.volume, name: record.name }, address)
  return { ...common, kind: 'workload', spec, is_old_share: true }
}

/** Returns the properties of a service on the peer `self`, or undefined unless that is a candidate. */
export function localService(
  state: ClusterState,
  service: Service,
  self: number | null,
): LocalService | undefined {
  const { id, volume, identity, settings } = service
  const candidate = settings.candidates.find(one => one.peer === self)
  if (!candidate) return undefined
  const [common, { protocol }] = [
    { id, volume, name: serviceName(state, service), identity },
    settings,
  ]
  if (protocol.type === 'workload') {
    const { access, share, probe, unsupervised_until_ms, ...spec } = protocol
    return { ...common, kind: 'workload', spec }
  }
  const { nqn, transports } = protocol
  return {
    ...common,
    kind: 'nvme',
    nqn,
    transports,
    portal: candidate.portal!,
    slot: candidate.slot,
  }
}

/** Dependencies of `LocalServices`. */
export interface LocalServicesInit {
  paths: PeerPaths
  cluster: ClusterPort
  devices: Devices
  exports: Exports
  selfId: () => number | null
  mounter: VolumeMounter
  /** Returns which file system of the volumes with these IDs is full, or null. */
  whyFull?: (volumes: readonly number[]) => string | null
  holdMs: number
  clock: Clock
  log: Log
}

const runDir = '/run/shoal'
const recordFile = 'service.json'

/** Owns the directories of this peer's services. */
export class LocalServices {
  readonly #init: LocalServicesInit
  /** Distinguishes the peers of one machine. */
  readonly #tag: string

  constructor(init: LocalServicesInit) {
    this.#init = init
    this.#tag = createHash('sha256').update(resolve(init.paths.dir)).digest('hex').slice(0, 8)
  }

  /** Returns the services that an earlier control process has left. */
  leftovers(): LocalService[] {
    const parent = join(runDir, 'services')
    const names = existsSync(parent) ? readdirSync(parent) : []
    const running: LocalService[] = names
      .filter(name => name.startsWith(`${this.#tag}-`))
      .map(name => join(parent, name, recordFile))
      .filter(path => existsSync(path))
      .map(path => parseRecord(readFileSync(path, 'utf8')))
    const gated: LocalService[] = gateNotes()
      .filter(note => note.startsWith(`${this.#tag} `))
      .map(note => JSON.parse(note.slice(this.#tag.length)))
    return [
      ...running,
      ...gated.filter(one => !running.some(({ volume }) => volume === one.volume)),
    ]
  }

  /** Records a service, and returns its server. Without root, nothing can be left to record. */
  open(service: LocalService): Server {
    const { paths, devices, holdMs, clock } = this.#init
    const dir = this.#dir('services', service)
    if (process.getuid?.() === 0) {
      mkdirSync(dir, { recursive: true, mode: 0o755 })
      writeFileSync(join(dir, `${recordFile}.new`), JSON.stringify(service))
      renameSync(join(dir, `${recordFile}.new`), join(dir, recordFile))
    }
    if (service.kind === 'workload')
      return new WorkloadServer({ ...this.#init, ...service, host: this.#host(service, dir) })
    const options = { via: 'ublk', read_only: false, queues: 0, takeover: false } as const
    // This peer must not activate the hosts' LVM volumes.
    const request = { volume: service.name, ...options, no_probe: true }
    const attach = async () => (await devices.attach(request)).path
    const logPath = join(paths.logDir, `export-${service.name}.log`)
    const secretsOf = (host: HostRecord) =>
      new SecretCopies(this.#init.cluster, this.#init.selfId()!).open(host)
    return new NvmeServer({ ...service, attach, secretsOf, runDir: dir, logPath, holdMs, clock })
  }

  #host(service: LocalService & { kind: 'workload' }, runDir: string): WorkloadHost {
    const { identity, spec } = service
    const { logDir } = this.#init.paths
    const logPath = join(logDir, `service-${service.name}.log`)
    const init = { ...this.#init, identity, spec, runDir, logPath }
    if (isShareSpec(spec))
      return new ShareHost({ ...init, spec, logDir, mountParent: this.#dir('shares', service) })
    if (spec.kind === 'nbd') return new NbdHost(init)
    return new ProgramHost({ ...init, program: this.#program(service, runDir) })
  }

  #program(service: LocalService & { kind: 'workload' }, runDir: string): Program {
    const { spec } = service
    if (spec.kind === 'domain') return new Domain(spec.target)
    const note = `${this.#tag} ${JSON.stringify(service)}`
    const gate = new UnitGate(spec.name, runDir, note, coverCommands(spec, runDir))
    return new UnitSet(targetsOf(spec), gate, this.#init.clock)
  }

  /** Detaches the volumes of a service. A workload may have exports, and only some of its devices. */
  async detach(service: LocalService, force: boolean): Promise<void> {
    const { cluster, devices, exports, selfId } = this.#init
    if (service.kind !== 'workload') return devices.detach(service.name, force)
    for (const { id, name } of service.spec.volumes) {
      for (const one of (await cluster.state()).exports)
        if (one.volume === id && one.peer === selfId() && !isTransferExport(one))
          await exports.end(one.id)
      await devices.detach(name, force).catch(thrown => {
        if (!(thrown instanceof ShoalError && thrown.data?.is_absent)) throw thrown
      })
    }
  }

  /** Deletes the record of a service, and the files of its server. */
  forget(service: LocalService): void {
    rmSync(this.#dir('services', service), { recursive: true, force: true })
  }

  #dir(parent: 'services' | 'shares', service: LocalService): string {
    const isRow = service.kind === 'nvme' || service.is_old_share
    return join(runDir, parent, `${this.#tag}-${isRow ? '' : 'w'}${service.id}`)
  }
}
