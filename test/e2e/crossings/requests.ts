// API requests as values, so that a step can send one and a refusal can list many.
import type { ApiClient, CallInput } from '../../../src/api/client.ts'
import type { EndpointName } from '../../../src/api/endpoints.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import type { Volume } from './model.ts'

/** Mirrors send points only on request. */
const mirrorIntervalMs = 365 * 86_400_000
/** No peer has an address in this network (RFC 5737), so none can serve a share or NVMe there. */
export const foreignNetwork = '198.51.100'

/** One call of an endpoint. */
export interface Request<K extends EndpointName = EndpointName> {
  name: K
  input: CallInput<K>
}

/** Returns a request, after its input has been type-checked. */
export function request<K extends EndpointName>(name: K, input: CallInput<K>): Request<K> {
  return { name, input }
}

/** Sends a request, and returns its reply. */
export function send<K extends EndpointName>(api: ApiClient, { name, input }: Request<K>) {
  return api.call(name, input)
}

/** Returns the request that creates a mirror to the other cluster. */
export function mirrorRequest(name: string, volumes: string[], policy: string) {
  const settings = { remote: 'far', every_ms: mirrorIntervalMs, limit: null, policy }
  return request('mirror.create', { body: { name, volumes, ...settings } })
}

/** Builds the requests that name one volume. */
export class Requests {
  readonly #volume: Volume
  readonly #name: string
  readonly #params: { name: string }

  constructor(volume: Volume) {
    this.#volume = volume
    this.#name = volume.name
    this.#params = { name: volume.name }
  }

  create(size = this.#volume.content.length) {
    const body = { name: this.#name, size, policy: 'two', block_size: 512 } as const
    return request('volume.create', { body })
  }

  resize(size = this.#volume.content.length + blockBytes) {
    return request('volume.resize', { params: this.#params, body: { size } })
  }

  shrink() {
    return this.resize(blockBytes)
  }

  rename(name: string, force = false) {
    return request('volume.rename', { params: this.#params, body: { name, force } })
  }

  protect(isProtected: boolean) {
    return request('volume.set', { params: this.#params, body: { protect: isProtected } })
  }

  rekey() {
    return request('volume.encrypt', {
      params: this.#params,
      body: { rekey: true, dry_run: false },
    })
  }

  delete() {
    return request('volume.delete', { params: this.#params })
  }

  purge() {
    return request('volume.delete', { params: this.#params, query: { purge: true } })
  }

  snapshot(name = 'unused', lock_ms: number | null = null) {
    const body = { snapshots: [`${this.#name}@${name}`], keep_ms: null, lock_ms, freeze: false }
    return request('snapshot.create', { body })
  }

  deleteSnapshot(name: string) {
    const body = { snapshots: [`${this.#name}@${name}`], force: false, dry_run: false }
    return request('snapshot.delete', { body })
  }

  rollBack(snapshot: string) {
    const params = { name: `${this.#name}@${snapshot}` }
    return request('snapshot.rollback', { params, body: { undo: false, dry_run: false } })
  }

  cloneCurrent(name = 'unused') {
    const body = { names: [name], policy: null }
    return request('volume.clone_current', { params: this.#params, body })
  }

  backUp(target = 'sealed', full = false) {
    return request('backup.create', { body: { volume: this.#name, target, full, limit: null } })
  }

  mirror() {
    return mirrorRequest('unused', [this.#name], 'two')
  }

  /** The flag also gives a volume the name of its predecessor, so it is set only where it is needed. */
  get #reuse() {
    return { reuse_name: this.#volume.hasOldClients }
  }

  exportOnSocket() {
    return request('export.create', { body: { volume: this.#name, kind: 'nbd' } })
  }

  /** The request must be sent to `peer`. */
  exportWithTls(peer: string) {
    const listen = this.#volume.site.tlsAddresses.get(peer)!
    const access = { hosts: ['client'], read_only_hosts: [] }
    return request('nbd.create', {
      body: { volume: this.#name, listen, ...access, takeover: false, ...this.#reuse },
    })
  }

  exportOverIscsi() {
    const access = { hosts: ['client'], read_only_hosts: [] }
    const peers = this.#volume.site.peers.map(one => one.name)
    return request('iscsi.create', {
      body: { volume: this.#name, ...access, peers, target: null, ...this.#reuse },
    })
  }

  exportOverNvme() {
    const where = { peers: [`p1=${foreignNetwork}.250`], transports: ['tcp' as const], port: null }
    return request('nvme.create', {
      body: { volume: this.#name, hosts: ['nvme'], ...where, ...this.#reuse },
    })
  }

  share() {
    const where = { address: `${foreignNetwork}.250/24`, peers: ['p1'] }
    const access = { networks: [], read_only_networks: [], root_squash: true }
    const volume = { name: this.#name, size: null, policy: null, file_system: 'ext4' } as const
    return request('share.create', { body: { protocol: 'nfs', ...volume, ...where, ...access } })
  }

  /** Enables or disables the volume's iSCSI export, NVMe export or share. */
  setEnabled(enabled: boolean): Request {
    const params = this.#params
    const common = { add_peers: [], remove_peers: [], enabled, force: false }
    const hosts = { hosts: [], remove_hosts: [] }
    const { kind } = this.#volume.export!
    if (kind === 'iscsi')
      return request('iscsi.set', { params, body: { ...common, ...hosts, read_only_hosts: [] } })
    if (kind === 'nvme')
      return request('nvme.set', { params, body: { ...common, ...hosts, serve_on: null } })
    const networks = { networks: [], read_only_networks: [], remove_networks: [] }
    const body = { ...common, ...networks, root_squash: null, serve_on: null }
    return request('share.set', { params, body })
  }

  unexport(force: boolean): Request {
    const isShare = ['nfs', 'smb'].includes(this.#volume.export!.kind)
    const name = isShare ? 'share.delete' : 'export.delete_of_volume'
    return request(name, { params: this.#params, query: { force } })
  }
}
