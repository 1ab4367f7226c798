// The section `[[service]]` of a cluster file. A dump omits `serve_on`, so that applying it later moves nothing,
// and `mkfs`, so that no service starts on a volume that has not been restored yet.
import { requireCertificate } from '../../../common/host-rules.ts'
import * as is from '../fields.ts'
import { defineKind, required } from '../kind.ts'
import {
  accessChange,
  accessFields,
  adjustAccess,
  grantsOf,
  listServices,
  peerChange,
  verifyHosts,
} from './exports.ts'

const recreate = 'delete the service first, which keeps its volumes: shoal service delete NAME'

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[service]]` of a cluster
 * file.
 */
export const services = defineKind({
  section: 'service',
  fields: {
    name: is.name('service'),
    kind: is.choice('unit', 'domain', 'nbd'),
    target: is.text,
    extra_units: is.set(is.text),
    volumes: is.set(is.text),
    address: is.orNone(is.text),
    extra_addresses: is.set(is.text),
    probe: is.orNone(is.text),
    ...accessFields,
    peers: is.set(is.text),
    enabled: is.flag,
    serve_on: is.writeOnly(is.text),
    mkfs: is.writeOnly(is.choice('ext4', 'xfs')),
  },
  id: ['name'],
  fixed: {
    kind: recreate,
    target: recreate,
    extra_units: recreate,
    volumes: recreate,
    address: recreate,
    extra_addresses: recreate,
  },
  isRemovedFirst: true,
  read: async api =>
    (await listServices(api)).map(({ name, kind, target, address, ...one }) => ({
      name,
      kind,
      address,
      ...(kind === 'nbd' ? grantsOf(one) : { target, probe: one.probe ?? null }),
      extra_units: (one.extra_units ?? []).toSorted(),
      extra_addresses: (one.extra_addresses ?? []).toSorted(),
      volumes: one.volumes.toSorted(),
      peers: one.peers.map(peer => peer.name).sort(),
      enabled: one.state !== 'disabled',
    })),
  references: ({ volumes = [], hosts = [], read_only_hosts = [] }) => [
    ...volumes.map((one): [string, string] => ['volume', one.split(':')[0]!]),
    ...[...hosts, ...read_only_hosts].map((one): [string, string] => ['host', one]),
  ],
  adjust: adjustAccess,
  verify: (object, context) => verifyHosts(object, context, requireCertificate),
  hasHiddenChange: async ({ name, serve_on, enabled }, current, { api }) => {
    if (serve_on === undefined || !(enabled ?? current.enabled)) return false
    return (await api.call('service.show', { params: { name } })).serving_peer !== serve_on
  },
  create: (wanted, { api }) => {
    const { name, target = null, address = null, peers = [], enabled = true, serve_on } = wanted
    const body = {
      name,
      target,
      address,
      peers,
      enabled,
      extra_units: wanted.extra_units,
      extra_addresses: wanted.extra_addresses,
      probe: wanted.probe,
      mkfs: wanted.mkfs,
      ...grantsOf(wanted),
      kind: required(wanted.kind, 'kind'),
      volumes: required(wanted.volumes, 'volumes'),
    }
    const run = async () => {
      await api.call('service.create', { body })
      if (enabled && serve_on !== undefined)
        await api.call('service.set', {
          params: { name },
          body: { ...peerChange([], []), serve_on },
        })
    }
    return { run }
  },
  change: (current, changes, { api }) => {
    const { name, volumes } = current
    const { enabled = null, hosts, read_only_hosts } = changes
    const serve_on = (enabled ?? current.enabled) ? (changes.serve_on ?? null) : null
    const body = {
      ...peerChange(current.peers, changes.peers),
      enabled,
      serve_on,
      probe: changes.probe,
    }
    const access = { params: { name: volumes![0]! }, body: accessChange(current, changes) }
    const run = async () => {
      if (hosts ?? read_only_hosts) await api.call('nbd.set', access)
      await api.call('service.set', { params: { name }, body })
    }
    return { run, note: serve_on === null ? undefined : `it runs on ${serve_on} afterwards` }
  },
  remove: ({ name, enabled }, { api }) => ({
    risk: enabled ? `stop service ${name}` : undefined,
    run: () => api.call('service.delete', { params: { name } }),
  }),
})
