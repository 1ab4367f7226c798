// Explains a version mismatch between the CLI and the daemon. After an upgrade, the daemon runs the
// old version until it is restarted and may lack the route that a new command calls. The client
// reports that instead of a bare 404. Its requests and replies may also lack a field.
import { ShoalError } from '../common/errors.ts'
import { programVersion } from '../common/version.ts'
import type { EndpointName } from './endpoints.ts'

const restartAdvice = 'restart the daemon on each peer in turn to run the installed version'

/**
 * Returns an `unsupported` error if `error` means that the daemon lacks endpoint `name`, and
 * otherwise `error` itself. `fetchOpenApi` fetches the daemon's OpenAPI document.
 */
export async function explainNoRoute(
  name: EndpointName,
  error: ShoalError,
  fetchOpenApi: () => Promise<string>,
): Promise<ShoalError> {
  if (error.data?.unknown_route !== true) return error
  const text = await fetchOpenApi().catch(() => null)
  // Keep the original error unless the document shows that the endpoint is missing.
  if (text === null || text.includes(`"operationId":"${name}"`)) return error
  return new ShoalError('unsupported', 'the daemon is older than this command', {
    why: `it runs ${describeVersion(text)}, which lacks ${name}; this command is version ${programVersion()}`,
    next: restartAdvice,
  })
}

/**
 * Returns an `unsupported` error if a command has failed on a field that an older daemon does not accept
 * or return, and otherwise `error` itself. `fetchVersion` fetches the version of the daemon.
 */
export async function explainNoField(
  error: Error,
  fetchVersion: () => Promise<string>,
): Promise<Error> {
  const fault = error instanceof ShoalError ? error.data?.field_fault : undefined
  const isRefused = fault === 'unknown' || fault === 'missing'
  if (!isRefused && !(error instanceof TypeError)) return error
  const own = programVersion()
  const version = await fetchVersion().catch(() => own)
  if (version.localeCompare(own, 'en', { numeric: true }) >= 0) return error
  const effect = isRefused
    ? `has refused the request (${error.message})`
    : `its reply cannot be read (${error.message}), although a requested change may have been made`
  return new ShoalError('unsupported', 'the daemon is older than this command', {
    why: `it runs version ${version}, and ${effect}; this command is version ${own}`,
    next: restartAdvice,
  })
}

function describeVersion(document: string): string {
  try {
    return `version ${JSON.parse(document).info.version}`
  } catch {
    return 'an unknown version'
  }
}
