// Parses the key of an encrypted target, which is an age identity.
import { decodeAgeIdentity } from '../../../../common/age-identity.ts'
import { ShoalError } from '../../../../common/errors.ts'

/**
 * Returns the 32 bytes of the one identity in `text`, which may also have comments.
 * @throws ShoalError `usage`.
 */
export function parseAgeKey(text: string): Buffer {
  const key = decodeAgeIdentity(text)
  if (key !== null) return Buffer.from(key, 'hex')
  throw new ShoalError('usage', 'the key file does not contain exactly one valid age identity', {
    next: 'pass the file that --new-key-file or age-keygen has created',
  })
}
