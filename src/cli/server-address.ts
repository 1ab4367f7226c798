// Selects the daemon that a command connects to: the one named by --server or SHOAL_SERVER, or else
// the local system daemon.

import { existsSync, statSync } from 'node:fs'
import { dirname } from 'node:path'
import type { Server } from '../api/client.ts'
import { defaults } from '../common/defaults.ts'
import { ShoalError } from '../common/errors.ts'
import { readTextFile } from '../common/os/bounded-input.ts'
import { defaultDir, peerPaths } from '../common/paths.ts'
import { savedToken } from './saved-tokens.ts'

export { defaultDir }

const systemSocket = '/run/shoal/shoal.sock'

/** The parsed flags that describe a server. */
export interface ServerValues {
  server?: string | undefined
  'token-file'?: string | undefined
  'ca-file'?: string | undefined
}

/**
 * Returns the server that the flags select. `envToken` is used unless they name a token file, and
 * without either, the token that `shoal login` has saved. Each request reads the files of the token and
 * of the CA again, so that a driver follows their rotation.
 * @throws ShoalError `usage` for an invalid address, token or file.
 */
export function resolveServer(flags: ServerValues, envToken: string | undefined): Server {
  const { server, 'token-file': tokenFile, 'ca-file': caFile } = flags
  // The parser takes an empty variable for an absent one, and the command would reach another cluster.
  if (!server && process.env.SHOAL_SERVER === '')
    throw new ShoalError('usage', 'SHOAL_SERVER is empty', {
      next: 'set it to the address of a daemon, or unset it to use the local one',
    })
  if (!server?.startsWith('https://')) return serverSocket(server)
  const token = tokenFile
    ? followFile('--token-file', tokenFile, parseToken)
    : () => parseToken(envToken ?? '')
  const hasToken = token() !== '' || Boolean(tokenFile)
  const ca = caFile ? followFile('--ca-file', caFile, text => checkCa(caFile, text)) : undefined
  const [url, ...fallbackUrls] = server.split(',').map(serverUrl)
  const remote = { url: url!, ...(fallbackUrls.length > 0 && { fallbackUrls }) }
  const saved = hasToken ? undefined : savedToken(remote)
  return {
    ...remote,
    get ca() {
      return ca?.()
    },
    get token() {
      return hasToken ? token() : saved
    },
  }
}

/**
 * Reads a file now, and returns a function that reads it again. That returns the previous value if the
 * file is a pipe, or is missing, empty or invalid while it is being replaced.
 */
function followFile(flag: string, path: string, parse: (text: string) => string): () => string {
  let value = parse(readFlagFile(flag, path))
  return () => {
    try {
      if (statSync(path).isFile()) value = parse(readTextFile(path, 'key')) || value
      return value
    } catch {
      return value
    }
  }
}

function parseToken(text: string): string {
  if (/^[!-~]{0,1024}$/.test(text.trim())) return text.trim()
  throw new ShoalError('usage', 'the token is malformed', {
    next: 'pass only the one line that `shoal token create NAME --role ROLE` printed',
  })
}

function checkCa(path: string, text: string): string {
  if (text.includes('-----BEGIN CERTIFICATE-----')) return text
  throw new ShoalError('usage', `${path} contains no certificate in PEM format`, {
    next: 'save the output of `shoal cluster ca` from a peer',
  })
}

/**
 * Checks the address of a remote API, and returns it with its port. The address is not repeated in
 * the error, because it may contain a secret.
 */
export function serverUrl(server: string): string {
  // `URL` cannot tell whether the port 443 was given.
  const [, host, port = defaults.apiPort] =
    /^https:\/\/(\[[^\]]+\]|[^:/@?#]+)(?::(\d+))?\/?$/.exec(server) ?? []
  const url = `https://${host}:${port}`
  if (host !== undefined && URL.canParse(url)) return url
  throw new ShoalError('usage', 'invalid daemon address', {
    next: 'use --server https://HOST:PORT, and pass the token in SHOAL_TOKEN',
  })
}

/**
 * Returns the key, the token or the certificates in the file that a command-line flag names.
 * @throws ShoalError `usage`, which names the flag.
 */
export function readFlagFile(flag: string, path: string): string {
  try {
    return readTextFile(path, 'key')
  } catch (thrown) {
    if (thrown instanceof ShoalError) throw thrown
    throw new ShoalError('usage', `cannot read the file of ${flag}`, {
      why: (thrown as Error).message,
    })
  }
}

/**
 * Returns the API socket path for `server`, which is `unix:PATH`, an absolute path or unset.
 * @throws ShoalError `usage` for any other form.
 */
function serverSocket(server: string | undefined): string {
  if (server === undefined || server === '') {
    return existsSync(systemSocket) ? systemSocket : peerPaths(defaultDir).apiSocket
  }
  const path = server.replace(/^unix:/, '')
  if (path !== '' && (path !== server || path.startsWith('/'))) return path
  throw new ShoalError('usage', `invalid daemon address "${server}"`, {
    next: 'use --server unix:/path/to/shoal.sock or --server https://HOST:PORT',
  })
}

/**
 * Returns the run directory of the peer that owns `socket`. If `api.socket` places the socket
 * elsewhere, the run directory is derived from the peer directory `dir` instead.
 */
export function findRunDir(socket: string, dir: string | undefined): string {
  const isInRunDir = peerPaths(dirname(dirname(socket))).apiSocket === socket
  const peerDir = dir ?? (socket === systemSocket ? defaultDir : undefined)
  return isInRunDir || peerDir === undefined ? dirname(socket) : peerPaths(peerDir).run
}
