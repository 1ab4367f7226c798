// Explains a version mismatch between the CLI and the daemon. After an upgrade, the daemon runs the
// old version until it is restarted and may lack the route that a new command calls. The client
// reports that instead of a bare 404.
import { ShoalError } from '../common/errors.ts'
import { programVersion } from '../common/version.ts'
import type { EndpointName } from './endpoints.ts'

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
    next: 'restart the daemon on each peer in turn to run the installed version',
  })
}

function describeVersion(document: string): string {
  try {
    return `version ${JSON.parse(document).info.version}`
  } catch {
    return 'an unknown version'
  }
}
