// Turns the configured listen addresses into IP addresses when the daemon starts, so that the data
// process, gossip and the advertised addresses all agree on them.
import { lookup } from 'node:dns/promises'
import type { Config, ConfigOverrides } from '../common/config.ts'
import { ShoalError } from '../common/errors.ts'
import { isLoopback, parseHostPort } from '../common/host-port.ts'

/** Returns the IP addresses of a host name, with IPv6 addresses in brackets. */
export type Resolver = (name: string) => Promise<string[]>

/**
 * Returns the defaults that depend on the host's addresses `hosts`. On a host with only IPv6
 * addresses, no other host could reach 0.0.0.0.
 */
export function hostDefaults(hosts: readonly string[]): ConfigOverrides {
  const isIpv6Only = hosts.length > 0 && hosts.every(host => host.startsWith('['))
  return isIpv6Only ? { 'net.listen': '[::]:7440' } : {}
}

/**
 * Replaces host names in `net.listen` and `gossip.listen` by an address, preferring one of `hosts`.
 * @throws ShoalError `config_invalid` if a name does not resolve, or if a name other than
 *   `localhost` resolves only to loopback addresses.
 */
export async function resolveListenAddresses(
  config: Config,
  hosts: readonly string[],
  resolve: Resolver = systemResolver,
): Promise<Config> {
  const resolved = { ...config }
  for (const key of ['net.listen', 'gossip.listen'] as const) {
    const parsed = parseHostPort(config[key] ?? '')
    if (parsed?.kind !== 'name') continue
    const { host: name, port } = parsed
    const next = `correct the name in DNS or /etc/hosts, or set ${key} to an IP address`
    const found = await resolve(name).catch((thrown: Error) => {
      const message = `cannot resolve ${name} in ${key}`
      throw new ShoalError('config_invalid', message, { why: thrown.message, next })
    })
    const usable = found.filter(host => name === 'localhost' || !isLoopback(`${host}:${port}`))
    const chosen = usable.find(host => hosts.includes(host)) ?? usable[0]
    if (chosen === undefined) {
      const why = `it resolves only to ${found.join(', ')}, which other hosts cannot reach`
      throw new ShoalError('config_invalid', `cannot use ${name} in ${key}`, { why, next })
    }
    resolved[key] = `${chosen}:${port}`
  }
  return Object.freeze(resolved)
}

async function systemResolver(name: string): Promise<string[]> {
  const found = await lookup(name, { all: true, order: 'ipv4first' })
  return found.map(one => (one.family === 6 ? `[${one.address}]` : one.address))
}
