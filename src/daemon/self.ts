// Who this peer is, as its settings say.
import { hostname, networkInterfaces } from 'node:os'
import type { Self } from '../cluster/membership/membership.ts'
import type { Clock } from '../common/clock.ts'
import type { Config } from '../common/config.ts'
import { ShoalError } from '../common/errors.ts'
import { isName } from '../common/names.ts'
import type { Address } from '../data/protocol.ts'

const addressesMax = 8

export function selfOf(config: Config, hosts = () => ownHosts()): Self {
  return {
    peerName: peerNameOf(config['peer.name'], hostname()),
    /** To found a cluster with, or to join one: on a host without a network, one of this host alone. */
    get addresses() {
      const told = addressesOf(config, hosts())
      return told.some(one => one.role === 'data') ? told : addressesOf(config, ['127.0.0.1'])
    },
    domains: { rack: config['peer.rack'], zone: config['peer.zone'] },
  }
}

/** The first label of the host's name, unless the settings name the peer. */
export function peerNameOf(configured: string | null, host: string): string {
  const name = configured ?? host.split('.')[0]!.toLowerCase()
  if (isName(name)) return name
  throw new ShoalError('config_invalid', `"${name}" cannot be the name of this peer`, {
    next: 'set peer.name in shoal.toml: 1 to 63 of a-z 0-9 . _ -',
  })
}

/** Where others reach this peer right now: nowhere before the host has a network. */
export function addressesOf(config: Config, hosts: readonly string[] = ownHosts()): Address[] {
  const advertised = config['net.advertise']
  const data = advertised.length > 0 ? advertised : reachable(config['net.listen'], hosts)
  const gossip = config['gossip.enabled'] ? reachable(gossipListen(config), hosts) : []
  return [
    ...data.map(address => ({ role: 'data' as const, address })),
    ...gossip.map(address => ({ role: 'gossip' as const, address })),
  ]
}

/** So that a second peer on a host needs one address, not two. */
export function gossipListen(config: Config): string {
  const { host, port } = splitPort(config['net.listen'])
  return config['gossip.listen'] ?? `${host}:${port && (port < 65_535 ? port + 1 : port - 1)}`
}

function splitPort(listen: string): { host: string; port: number } {
  const split = listen.lastIndexOf(':')
  return { host: listen.slice(0, split), port: Number(listen.slice(split + 1)) }
}

/** Nobody can dial 0.0.0.0: it stands for every IPv4 address of this host, and [::] for all. */
export function reachable(listen: string, hosts: readonly string[]): string[] {
  const { host, port } = splitPort(listen)
  if (host !== '0.0.0.0' && host !== '[::]') return [listen]
  return hosts
    .filter(own => host === '[::]' || !own.startsWith('['))
    .slice(0, addressesMax)
    .map(own => `${own}:${port}`)
}

/** As others can dial them; an interface that is down, or has no carrier, is not among them. */
export function ownHosts(interfaces = networkInterfaces()): string[] {
  return Object.values(interfaces)
    .flatMap(list => list ?? [])
    .filter(one => !one.internal && !one.address.startsWith('fe80:'))
    .map(one => (one.family === 'IPv6' ? `[${one.address}]` : one.address))
}

export interface AddressWatchInit {
  clock: Clock
  addresses: () => readonly Address[]
  onChange: () => void
}

const lookMs = 10_000

/** Gives what ends it. */
export function watchAddresses(init: AddressWatchInit): () => void {
  let known = read(init)
  let cancel = init.clock.after(lookMs, look)
  function look(): void {
    cancel = init.clock.after(lookMs, look)
    const now = read(init) ?? known
    if (now !== known) init.onChange()
    known = now
  }
  return () => cancel()
}

/** Undefined when the kernel does not say, as without a free file descriptor. */
function read({ addresses }: AddressWatchInit): string | undefined {
  try {
    return JSON.stringify(addresses())
  } catch {
    return undefined
  }
}
