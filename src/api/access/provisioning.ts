// Keeps the operations that reach past a snapshot lock away from API tokens. A new peer is trusted with
// all data, and a new disk overwrites whatever its path leads to, so a stolen admin token that could do
// either could destroy locked snapshots. The routes of such operations call this check.
import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import type { Services } from '../services.ts'

/**
 * Checks that the request entered through the unix socket of some peer, unless this peer's
 * configuration allows tokens too. `action` names what the caller attempts.
 * @throws ShoalError `denied`.
 */
export function requireLocalCaller(
  { caller, services }: { caller: Caller; services: Services },
  action: string,
): void {
  if (caller.token === null || services.allowsRemoteProvisioning) return
  throw new ShoalError('denied', `${action} is not allowed with a token`, {
    why: 'a stolen token could use it to destroy locked snapshots',
    next: 'run the command on a peer, without --server; or set api.remote_provisioning = true in shoal.toml of the peer that serves it',
  })
}
