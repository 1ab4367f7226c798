// Converts the HOST:PORT addresses of the configuration and the cluster state to libp2p's multiaddr
// notation.
import { parseHostPort } from '../../common/host-port.ts'

const protocols = { ip4: 'ip4', ip6: 'ip6', name: 'dns' }

/** Returns the TCP multiaddr of `address`, or undefined if it is not a valid HOST:PORT. */
export function toMultiaddr(address: string): string | undefined {
  const found = parseHostPort(address)
  return found && `/${protocols[found.kind]}/${found.host}/tcp/${found.port}`
}
