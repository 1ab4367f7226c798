// Derives the local peer's name and network addresses from its configuration and the host's
// interfaces, and watches the addresses for changes. The daemon registers the result with the
// cluster.
import { existsSync, readFileSync } from 'node:fs'
import { SocketAddress } from 'node:net'
import { hostname, networkInterfaces } from 'node:os'
import type { Config } from '../common/config.ts'
import { ShoalError } from '../common/errors.ts'
import { isLoopback, isWildcard, parseHostPort } from '../common/host-port.ts'
import type { Loop, Loops } from '../common/loop.ts'
import { isName } from '../common/names.ts'
import { fixedInterfaces } from '../common/os/floating-hosts.ts'
import { replaceFile } from '../common/os/replace-file.ts'
import type { Address } from '../data/state.ts'
import type { Self } from '../services/cluster/membership/membership.ts'

const addressesMax = 8
/** The interfaces that container engines and hypervisors create for their guests. */
const guestInterface = /^(docker|br-[0-9a-f]{12}$|podman|cni|kube-|virbr|lxcbr|lxdbr|incusbr)/

/**
 * Returns the identity with which this peer creates or joins a cluster.
 * @throws ShoalError `config_invalid` if the peer name is invalid.
 */
export function selfOf(config: Config, hosts = () => ownHosts(), machine = hostname()): Self {
  const peerName = peerNameOf(config['peer.name'], machine)
  return {
    peerName,
    isUnnamed: config['peer.name'] === null && peerName === 'localhost',
    /**
     * The addresses of this peer. On a host without a network this is loopback, which suffices for
     * a local cluster.
     */
    get addresses() {
      const current = addressesOf(config, hosts())
      return current.some(one => one.role === 'data') ? current : addressesOf(config, ['127.0.0.1'])
    },
    get addressWarning() {
      if (addressesOf(config, hosts()).some(one => one.role === 'data')) return undefined
      const remedy =
        hosts().length > 0
          ? 'set net.listen to [::]:PORT to use IPv6'
          : 'bring the network up, or set net.advertise'
      return `this host has no address for ${config['net.listen']}, so this peer advertises 127.0.0.1, which other hosts cannot reach; ${remedy}`
    },
    domains: { rack: config['peer.rack'], zone: config['peer.zone'] },
  }
}

/**
 * Returns the configured peer name, or else the first label of the host name.
 * @throws ShoalError `config_invalid` if that is not a valid name.
 */
export function peerNameOf(configured: string | null, host: string): string {
  const name = configured ?? host.split('.')[0]!.toLowerCase()
  if (isName(name)) return name
  throw new ShoalError('config_invalid', `"${name}" is not a valid peer name`, {
    next: 'set peer.name in shoal.toml to 1 to 63 characters from a-z 0-9 . _ -',
  })
}

/** Returns the addresses at which this peer is reachable now; none before the network is up. */
export function addressesOf(config: Config, hosts: readonly string[] = ownHosts()): Address[] {
  const advertised = config['net.advertise']
  const data = advertised.length > 0 ? advertised : reachable(config['net.listen'], hosts)
  const gossip = config['gossip.enabled']
    ? serviceAddresses(config, gossipListen(config), hosts)
    : []
  return [
    ...data.map(address => ({ role: 'data' as const, address })),
    ...gossip.map(address => ({ role: 'gossip' as const, address })),
  ]
}

/**
 * Returns the addresses at which other peers reach a service that listens at `listen`. If other
 * peers need `net.advertise` to reach this host, they need it for every service.
 */
function serviceAddresses(config: Config, listen: string, hosts: readonly string[]): string[] {
  const advertised = config['net.advertise']
  if (advertised.length === 0 || !isWildcard(listen)) return reachable(listen, hosts)
  const { port } = splitPort(listen)
  return [...new Set(advertised.map(address => `${splitPort(address).host}:${port}`))]
}

/**
 * Returns the gossip address. It defaults to the port next to `net.listen`, so that a second peer
 * on a host needs only one address setting.
 */
export function gossipListen(config: Config): string {
  const { host, port } = splitPort(config['net.listen'])
  return config['gossip.listen'] ?? `${host}:${port && (port < 65_535 ? port + 1 : port - 1)}`
}

/**
 * The distance from the data port to the API's default port, which keeps that clear of the ports of
 * a second peer on the same host.
 */
const apiPortOffset = 1_000

/** Returns the address of the remote API, or null if it is disabled. */
export function apiListen(config: Config): string | null {
  if (!config['api.remote']) return null
  const { host, port } = splitPort(config['net.listen'])
  const offset = port + apiPortOffset <= 65_535 ? apiPortOffset : -apiPortOffset
  return config['api.listen'] ?? `${host}:${port && port + offset}`
}

/** Returns the addresses of the remote API, and the hosts that its certificate must cover. */
export function apiNames(
  config: Config,
  hosts: readonly string[] = ownHosts(),
  machine = hostname(),
): { addresses: string[]; hosts: string[] } {
  const listen = apiListen(config)
  if (listen === null) return { addresses: [], hosts: [] }
  const own = serviceAddresses(config, listen, hosts)
  const addresses = [...new Set([...config['api.advertise'], ...own])]
  const others = [
    machine,
    peerNameOf(config['peer.name'], machine),
    'localhost',
    '127.0.0.1',
    '[::1]',
  ]
  const names = [...addresses, ...reachable(listen, hosts), ...others.map(host => `${host}:0`)]
  return { addresses, hosts: [...new Set(names.flatMap(one => parseHostPort(one)?.host ?? []))] }
}

function splitPort(listen: string): { host: string; port: number } {
  const split = listen.lastIndexOf(':')
  return { host: listen.slice(0, split), port: Number(listen.slice(split + 1)) }
}

/**
 * Expands a listen address into addresses that others can dial. `0.0.0.0` stands for the IPv4
 * addresses in `hosts`, and `[::]` for all of them.
 */
export function reachable(listen: string, hosts: readonly string[]): string[] {
  const { host, port } = splitPort(listen)
  if (!isWildcard(listen)) return [listen]
  return hosts
    .filter(own => host === '[::]' || !own.startsWith('['))
    .slice(0, addressesMax)
    .map(own => `${own}:${port}`)
}

/**
 * Returns the host's addresses except loopback, link-local and floating ones, with IPv6 in brackets.
 * Interfaces that are down or have no carrier are not included. Those for guests come last, so that they
 * cannot displace a port from the advertised addresses.
 */
export function ownHosts(interfaces = networkInterfaces()): string[] {
  const rankOf = (label: string) => Number(guestInterface.test(label))
  return fixedInterfaces(interfaces)
    .sort(([a], [b]) => rankOf(a) - rankOf(b))
    .flatMap(([, list]) => list)
    .filter(one => !one.internal && !one.address.startsWith('fe80:'))
    .map(one => (one.family === 'IPv6' ? `[${one.address}]` : one.address))
}

/**
 * Returns `hosts`, followed by those of the `registered` addresses whose interface has merely lost its
 * carrier. If they were withdrawn, no peer would report the failed cable or switch.
 */
export function withUnpluggedHosts(
  registered: readonly Address[],
  hosts: readonly string[] = ownHosts(),
  configured: () => ReadonlySet<string> = configuredHosts,
): string[] {
  const missing = new Set(registered.map(one => splitPort(one.address).host))
  for (const host of hosts) missing.delete(host)
  const lost = [...missing].filter(host => !isLoopback(`${host}:0`))
  // Without any network, the caller must keep the registered addresses as they are.
  if (lost.length === 0 || hosts.length === 0) return [...hosts]
  const all = configured()
  return [...hosts, ...lost.filter(host => all.has(host))]
}

/**
 * Remembers the interface of each address. systemd-networkd and NetworkManager remove the addresses of an
 * interface that loses its carrier, after which nothing else shows that they belong to it.
 */
export class PortAddresses {
  readonly #path: string
  readonly #interfaceOf: Map<string, string>
  #saved: string
  #written = Promise.resolve()

  /** `path` is the file through which the interfaces outlast a restart. */
  constructor(path: string) {
    this.#path = path
    this.#interfaceOf = readPorts(path)
    this.#saved = JSON.stringify([...this.#interfaceOf])
  }

  /**
   * Returns the IP addresses of this host, including those that the system has removed from a port
   * because its cable was pulled.
   */
  withUnplugged(registered: readonly Address[]): string[] {
    const interfaces = networkInterfaces()
    const hosts = ownHosts(interfaces)
    for (const [host, name] of this.#interfaceOf)
      if (!hasLostCarrier(name)) this.#interfaceOf.delete(host)
    const unplugged = [...this.#interfaceOf.keys()]
    for (const [label, list] of Object.entries(interfaces))
      for (const host of ownHosts({ [label]: list }))
        this.#interfaceOf.set(host, label.split(':')[0]!)
    this.#save()
    return withUnpluggedHosts(
      registered,
      hosts,
      () => new Set([...configuredHosts(), ...unplugged]),
    )
  }

  /** Writes the file in the background. A failure costs only a warning after the next restart. */
  #save(): void {
    const text = JSON.stringify([...this.#interfaceOf].sort())
    if (text === this.#saved) return
    this.#saved = text
    this.#written = this.#written.then(() => replaceFile(this.#path, `${text}\n`)).catch(() => {})
  }
}

function readPorts(path: string): Map<string, string> {
  try {
    return new Map(JSON.parse(readFileSync(path, 'utf8')))
  } catch {
    // The file is missing before the first start, and is written anew if it is damaged.
    return new Map()
  }
}

function hasLostCarrier(name: string): boolean {
  try {
    return readFileSync(`/sys/class/net/${name}/carrier`, 'utf8').trim() === '0'
  } catch {
    // The interface was removed or disabled.
    return false
  }
}

/** Returns the addresses of all interfaces. `networkInterfaces` omits those without a carrier. */
function configuredHosts(): Set<string> {
  const read = (path: string) => (existsSync(path) ? readFileSync(path, 'utf8') : '')
  const ipv4 = read('/proc/net/fib_trie').match(/[\d.]+(?=\n\s+\/32 host LOCAL)/g) ?? []
  const ipv6 = (read('/proc/net/if_inet6').match(/^\w{32}/gm) ?? []).map(hex => {
    const address = hex.match(/.{4}/g)!.join(':')
    return `[${new SocketAddress({ address, family: 'ipv6' }).address}]`
  })
  return new Set([...ipv4, ...ipv6])
}

/** Dependencies of `watchAddresses`. */
export interface AddressWatchInit {
  loops: Loops
  addresses: () => readonly Address[]
  onChange: () => void
}

const addressPollMs = 10_000

/**
 * Polls the host's addresses and calls `onChange` when they differ, for example after a late
 * network start or a new DHCP lease.
 */
export function watchAddresses(init: AddressWatchInit): Loop {
  let known = readAddresses(init)
  return init.loops.repeat('watch the addresses', addressPollMs, () => {
    const now = readAddresses(init) ?? known
    if (now !== known) init.onChange()
    known = now
  })
}

/**
 * Returns this host's addresses as one text, for comparison. Returns undefined if the addresses
 * cannot be read, for example without a free file descriptor.
 */
function readAddresses({ addresses }: AddressWatchInit): string | undefined {
  try {
    return JSON.stringify(addresses())
  } catch {
    return undefined
  }
}
