// Sends the HTTP requests of the control process to other people's services, through the proxy that `proxyFor`
// chooses. The global `fetch` is not used, because it ignores proxies and refuses the ports that browsers block.
import { once } from 'node:events'
import * as http from 'node:http'
import * as https from 'node:https'
import { proxyFor } from './proxy.ts'

/** One request, and how its server is reached. */
export interface OutgoingRequest {
  method: string
  headers: Record<string, string>
  body: string | undefined
  signal: AbortSignal | undefined
  /** The certificates to trust, in PEM format, in place of those that Node.js trusts. */
  ca?: string | null
  /** The URL of an HTTP proxy, in place of those that the environment names. */
  proxy?: string | null
}

/**
 * The time after which the connection to a proxy that does not answer is closed. The signal of a
 * request cannot abort that connection.
 */
const tunnelMs = 10_000

/** Sends a request, and returns the reply as soon as its headers have arrived. It follows no redirect. */
export async function sendRequest(
  url: string,
  { method, headers, body, signal, ca, proxy }: OutgoingRequest,
): Promise<http.IncomingMessage> {
  const { Agent, request } = url.startsWith('https:') ? https : http
  const chosen = proxy || proxyFor(url)
  const proxyEnv = { HTTPS_PROXY: chosen, HTTP_PROXY: chosen }
  const agent = new Agent({ proxyEnv, timeout: tunnelMs })
  const outgoing = request(url, { method, headers, signal, agent, ca: ca ?? undefined })
  // The wait below reports a failure. One that follows an abort has no other listener.
  outgoing.on('error', () => undefined)
  outgoing.end(body)
  const [incoming] = await once(outgoing, 'response', { signal })
  return incoming
}
