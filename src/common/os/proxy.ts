// Chooses the proxy for a request to a bucket or to another service, from the environment. `HTTPS_PROXY`
// applies to https URLs, `HTTP_PROXY` to http URLs, and `NO_PROXY` lists the exceptions. No standard defines
// that list, so it may have every form that curl, Go or Node.js accepts.
import { BlockList, isIP } from 'node:net'

/**
 * Returns the URL of the proxy for `url`, or undefined for a direct connection. A variable in lower case
 * has precedence, and a value that is no URL counts as unset.
 */
export function proxyFor(url: string, env: NodeJS.ProcessEnv = process.env): string | undefined {
  const variable = (name: string) => env[name] || env[name.toUpperCase()] || ''
  const { protocol, hostname, port } = new URL(url)
  const named = variable(`${protocol.slice(0, -1)}_proxy`)
  const proxy = named.includes('://') ? named : `http://${named}`
  if (!URL.canParse(proxy)) return undefined
  const host = hostname.replace(/^\[|\]$|\.$/g, '')
  const usedPort = port || (protocol === 'https:' ? '443' : '80')
  const exceptions =
    variable('no_proxy')
      .toLowerCase()
      .match(/[^\s,]+/g) ?? []
  return exceptions.some(entry => covers(entry, host, usedPort)) ? undefined : proxy
}

/** Whether one entry of `NO_PROXY`, which may end in a port, covers a server. */
function covers(entry: string, host: string, port: string): boolean {
  // An IPv6 address needs brackets before a port.
  const match = /^\[(.*)\](?::(\d+))?$/.exec(entry) ?? /^([^:]*):(\d+)$/.exec(entry)
  const [, pattern = entry, onlyPort = port] = match ?? []
  if (onlyPort !== port) return false
  if (pattern === '*') return true
  if (isIP(host)) return coversAddress(pattern, host)
  const domain = pattern.replace(/^\*?\.?|\.$/g, '')
  return host === domain || host.endsWith(`.${domain}`)
}

/** Whether `ADDRESS`, `ADDRESS/BITS`, `FIRST-LAST` or a prefix such as `10.1.*` covers an IP address. */
function coversAddress(pattern: string, address: string): boolean {
  if (/\.\*?$/.test(pattern)) return address.startsWith(pattern.replace(/\*$/, ''))
  const family = isIP(address) === 6 ? 'ipv6' : 'ipv4'
  const [, first = pattern, separator, last = first] = /^(.*)([/-])(.+)$/.exec(pattern) ?? []
  const list = new BlockList()
  try {
    if (separator === '/') list.addSubnet(first, Number(last), family)
    else list.addRange(first, last, family)
  } catch {
    // The entry is a name, is of the other family, or is invalid.
    return false
  }
  return list.check(address, family)
}
