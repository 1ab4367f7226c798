// Opens this peer's copy of a secret that the cluster state has sealed once for each of several peers.
import { ShoalError } from '../common/errors.ts'
import type { DataPort } from '../data/client.ts'

/**
 * Returns the secret in `copies`.
 * @throws ShoalError `unavailable` if none of them is sealed for this peer.
 */
export async function openOwnCopy(
  data: DataPort,
  copies: readonly { sealed: string }[],
): Promise<string> {
  const sealed = copies.map(one => one.sealed)
  const { secrets } = await data.request('secret.open', { sealed })
  const secret = secrets.find(Boolean)
  if (secret) return secret
  throw new ShoalError('unavailable', 'no peer that is up can read the stored secret', {
    next: 'repeat the command when all peers are up, or set the secret again',
  })
}
