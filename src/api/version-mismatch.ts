// A daemon runs the version that it was started with, and does not know what newer commands ask for.
import { ShoalError } from '../common/errors.ts'
import { programVersion } from '../common/version.ts'
import type { EndpointName } from './endpoints.ts'

/** As a daemon of any version answers where it has no such route. */
const noRoute = /^there is no (GET|POST|DELETE) \/v1\//

/** `document`: asks the daemon for the description of its API. */
export async function explainNoRoute(
  name: EndpointName,
  error: ShoalError,
  document: () => Promise<string>,
): Promise<ShoalError> {
  if (error.code !== 'not_found' || !noRoute.test(error.message)) return error
  const text = await document().catch(() => null)
  // It has the route, and something else about the request is wrong.
  if (text === null || text.includes(`"operationId":"${name}"`)) return error
  return new ShoalError('unsupported', 'the daemon is older than this command', {
    why: `it runs ${versionOf(text)} and does not know ${name}; this is ${programVersion()}`,
    next: 'restart the daemon, one peer after the other: it then runs what is installed',
  })
}

function versionOf(document: string): string {
  try {
    return `version ${JSON.parse(document).info.version}`
  } catch {
    return 'an unknown version'
  }
}
