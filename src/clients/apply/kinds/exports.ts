import type { Api } from '../../../api/client.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import {
  type HostIdentity,
  refuseTwoRoles,
  requireCertificate,
  requireNqn,
} from '../../../common/host-rules.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, missingFrom, required, type Values } from '../kind.ts'

const nbdPort = 10_809
const iscsiPort = 3260
const names = is.set(is.text)
/** The keys for the hosts of an export. */
export const accessFields = { hosts: names, read_only_hosts: names }
const recreate = 'delete the export first: shoal export delete VOLUME'

type Access = Values<typeof accessFields>

function references({ volume, hosts = [], read_only_hosts = [] }: Access & { volume: string }) {
  const used = [...hosts, ...read_only_hosts].map((host): [string, string] => ['host', host])
  return [['volume', volume.split('@')[0]!] as [string, string], ...used]
}

function accessOf(hosts: { name: string; read_only: boolean }[]): Required<Access> {
  const select = (isReader: boolean) =>
    hosts.flatMap(one => (one.read_only === isReader ? [one.name] : [])).sort()
  return { hosts: select(false), read_only_hosts: select(true) }
}

/**
 * Returns both wanted lists of hosts. A host that the file puts into one list leaves the other,
 * even if the file omits that other list.
 */
export function adjustAccess(wanted: Access, current: Access): Access {
  const { hosts, read_only_hosts } = wanted
  return {
    hosts: hosts ?? (read_only_hosts && missingFrom(read_only_hosts, current.hosts)),
    read_only_hosts: read_only_hosts ?? (hosts && missingFrom(hosts, current.read_only_hosts)),
  }
}

/** Checks the hosts of an export, each with the `rule` of its protocol. */
export function verifyHosts(
  { hosts = [], read_only_hosts = [] }: Access,
  context: Context,
  rule?: (host: HostIdentity) => void,
): void {
  refuseTwoRoles(hosts, read_only_hosts)
  // These are then the hosts that the export has already, and they stay as they are.
  if (!context.concerns('host')) return
  for (const name of [...hosts, ...read_only_hosts])
    rule?.({ name, initiators: [], certificates: [], ...context.require('host', name) })
}

/** Returns the check that each of the `peers` has an iSCSI portal, or gets one from the file. */
function portalCheck(peers: string[], { api, isListed }: Context) {
  return async (): Promise<void> => {
    const portals = await api.call('portal.list')
    const bare = peers.find(
      peer => !isListed('portal', peer) && !portals.some(one => one.peer === peer),
    )
    if (bare === undefined) return
    throw new ShoalError('conflict', `${bare} has no iSCSI portal`, {
      next: 'add a [[portal]] for it',
    })
  }
}

/** Returns the fields of a request that admits hosts. */
export function grantsOf({ hosts = [], read_only_hosts = [] }: Access) {
  return { hosts, read_only_hosts }
}

/** Returns the fields of a request that changes the hosts. */
export function accessChange(current: Access, changes: Access) {
  const all = (access: Access) => Object.values(grantsOf(access)).flat()
  const next = { ...current, ...changes }
  return { ...grantsOf(next), remove_hosts: missingFrom(all(next), all(current)) }
}

/** Returns the fields of a request that changes the peers of an export or a share. */
export function peerChange(current: string[] | undefined, wanted: string[] | undefined) {
  const peers = {
    add_peers: missingFrom(current, wanted),
    remove_peers: missingFrom(wanted, current),
  }
  return { ...peers, enabled: null, force: false }
}

/** Returns the services, or none for a project's token, which may not list them. */
export function listServices(api: Pick<Api, 'call'>) {
  return api.call('service.list').catch(thrown => {
    if (toShoalError(thrown).code === 'denied') return []
    throw thrown
  })
}

/** Calls `show` for each volume that has an export of `kind`. */
async function showAll<T>(api: Api, kind: string, show: (name: string) => Promise<T>) {
  const exports = (await api.call('export.list')).filter(one => one.kind === kind)
  const shown: T[] = []
  for (const name of new Set(exports.map(one => one.volume))) shown.push(await show(name))
  return shown
}

function removeExport({ volume }: { volume: string }, { api }: Context) {
  return { run: () => api.call('export.delete_of_volume', { params: { name: volume } }) }
}

/**
 * How `shoal apply` handles the section `[[portal]]` of a cluster file, which names an address at
 * which a peer accepts iSCSI initiators.
 */
export const portals = defineKind({
  section: 'portal',
  fields: { peer: is.text, address: is.address(iscsiPort) },
  id: ['peer'],
  read: async api =>
    (await api.call('portal.list')).map(({ peer, address }) => ({ peer, address })),
  create: ({ peer, address }, context) => setPortal(peer, required(address, 'address'), context),
  change: ({ peer }, { address }, context) => setPortal(peer, address!, context),
  remove: ({ peer }, { api }) => ({
    run: () => api.call('portal.remove', { params: { name: peer } }),
  }),
})

function setPortal(name: string, address: string, { api }: Context) {
  return { run: () => api.call('portal.set', { params: { name }, body: { address } }) }
}

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[nbd_export]]` of a cluster
 * file. It omits the transient exports, which drivers create.
 */
export const nbdExports = defineKind({
  section: 'nbd_export',
  fields: { volume: is.text, peer: is.text, listen: is.address(nbdPort), ...accessFields },
  id: ['volume', 'peer'],
  fixed: { listen: recreate },
  isRemovedFirst: true,
  read: async api => {
    const all = await showAll(api, 'nbd', name => api.call('nbd.show', { params: { name } }))
    const floating = (await listServices(api)).flatMap(one => one.volumes)
    const fixed = all.filter(one => !floating.includes(one.volume))
    return fixed.flatMap(({ volume, paths }) =>
      paths
        .filter(one => one.uri.startsWith('nbd') && (one.hosts || !one.transient))
        // A file has one entry for each peer, so an export with TLS hides one on the unix socket.
        .filter(one => one.hosts || !paths.some(other => other.peer === one.peer && other.hosts))

        .map(({ peer, uri, hosts }) =>
          hosts
            ? { volume, peer, listen: new URL(uri).host, ...accessOf(hosts) }
            : { volume, peer, listen: 'none' },
        ),
    )
  },
  references,
  verify: (object, context) => {
    if (object.listen !== undefined && object.listen !== 'none')
      verifyHosts(object, context, requireCertificate)
  },
  // One peer at a time exports a volume that is not shared, and after a failover that is another one.
  standIn: (wanted, unlisted, context) => {
    const { volume, peer, listen = 'none' } = wanted
    const isSameKind = (one: typeof wanted) => (one.listen === 'none') === (listen === 'none')
    const moved = unlisted.find(one => one.volume === volume && isSameKind(one))
    if (!moved || volume.includes('@') || context.require('volume', volume).shared) return undefined
    return {
      entry: { ...wanted, peer: moved.peer, listen: moved.listen! },
      note: `the export of ${volume} stays on ${moved.peer}, although the file names ${peer}`,
    }
  },
  adjust: adjustAccess,
  create: (wanted, { api }) => {
    const { volume, peer, listen = 'none' } = wanted
    const grants = grantsOf(wanted)
    if (listen !== 'none') {
      const body = { volume, listen, ...grants, takeover: false }
      return { run: () => api.onPeer(peer).call('nbd.create', { body }) }
    }
    if (Object.values(grants).flat().length > 0)
      throw is.expected('"listen" for an export with hosts')
    return { run: () => api.onPeer(peer).call('export.create', { body: { volume, kind: 'nbd' } }) }
  },
  change: (current, changes, { api }) => {
    if (current.listen === 'none') throw is.expected('no hosts for an export on a unix socket')
    const body = accessChange(current, changes)
    return { run: () => api.call('nbd.set', { params: { name: current.volume }, body }) }
  },
  remove: (current, context) =>
    removeExport(current, { ...context, api: context.api.onPeer(current.peer) }),
})

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[iscsi_export]]` of a cluster
 * file. A dump omits the target's name, which belongs to one volume's ID.
 */
export const iscsiExports = defineKind({
  section: 'iscsi_export',
  fields: {
    volume: is.text,
    peers: names,
    ...accessFields,
    enabled: is.flag,
    target: is.local(is.textual(text => text.toLowerCase(), String)),
  },
  id: ['volume'],
  fixed: { target: recreate },
  isRemovedFirst: true,
  read: api =>
    showAll(api, 'iscsi', async name => {
      const { hosts, paths, enabled, target } = await api.call('iscsi.show', { params: { name } })
      return {
        volume: name,
        peers: paths.map(one => one.peer).sort(),
        ...accessOf(hosts),
        enabled,
        target,
      }
    }),
  references,
  adjust: adjustAccess,
  verify: verifyHosts,
  create: (wanted, context) => {
    const { volume, peers = [], target = null } = wanted
    const body = { volume, peers, target, ...grantsOf(wanted), enabled: wanted.enabled ?? true }
    return {
      check: portalCheck(peers, context),
      run: () => context.api.call('iscsi.create', { body }),
    }
  },
  change: (current, changes, context) => {
    const body = {
      ...accessChange(current, changes),
      ...peerChange(current.peers, changes.peers),
      enabled: changes.enabled ?? null,
    }
    return {
      check: portalCheck(body.add_peers, context),
      run: () => context.api.call('iscsi.set', { params: { name: current.volume }, body }),
    }
  },
  remove: removeExport,
})

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[nvme_export]]` of a cluster
 * file.
 */
export const nvmeExports = defineKind({
  section: 'nvme_export',
  fields: {
    volume: is.text,
    peers: names,
    hosts: names,
    transports: is.set<'tcp' | 'rdma'>(is.choice('tcp', 'rdma')),
    enabled: is.flag,
    port: is.local(is.count(65_535)),
  },
  id: ['volume'],
  fixed: { transports: recreate, port: recreate },
  isRemovedFirst: true,
  read: api =>
    showAll(api, 'nvme', async name => {
      const { hosts, peers, transports, state } = await api.call('nvme.show', { params: { name } })
      const sorted = { hosts: hosts.toSorted(), transports: transports.toSorted() }
      const enabled = state !== 'disabled'
      const port = Number(peers[0]?.portal?.split(':').at(-1)) || undefined
      return { volume: name, peers: peers.map(one => one.name).sort(), ...sorted, enabled, port }
    }),
  references,
  verify: (object, context) => verifyHosts(object, context, requireNqn),
  create: (wanted, { api }) => {
    const { volume, peers = [], hosts = [], transports = ['tcp'], port = null } = wanted
    const body = { volume, peers, hosts, transports, port, enabled: wanted.enabled ?? true }
    return { run: () => api.call('nvme.create', { body }) }
  },
  change: (current, changes, { api }) => {
    const { hosts, remove_hosts } = accessChange(current, changes)
    const body = {
      hosts,
      remove_hosts,
      ...peerChange(current.peers, changes.peers),
      enabled: changes.enabled ?? null,
      serve_on: null,
    }
    return { run: () => api.call('nvme.set', { params: { name: current.volume }, body }) }
  },
  remove: removeExport,
})
