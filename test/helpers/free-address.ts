// Finds an address at which a test can have a peer listen.

import { findFreePorts } from '../../src/clients/demo/free-port.ts'
import { systemRandom } from '../../src/common/random.ts'

/** Returns `host` with a port that is free now. */
export async function freeAddress(host = '127.0.0.1'): Promise<string> {
  return `${host}:${(await findFreePorts(1, systemRandom))[0]}`
}
