// The roles of API tokens, and the identity of the caller of an API request.
import { ShoalError } from './errors.ts'

/**
 * The roles in rising order of privilege. Each includes the ones before it, except that only an admin
 * may also do what `mirror` permits.
 */
export const roles = ['mirror', 'viewer', 'operator', 'admin'] as const

/** One of `roles`. */
export type Role = (typeof roles)[number]

/** The authenticated sender of a request. */
export interface Caller {
  /** The name of the token, or null if the request entered through a unix socket. */
  token: string | null
  /** The hash that identifies the token, whose name may be reused; null without a token. */
  tokenHash: string | null
  /**
   * The name of the first token in the chain of tokens that created this one, or the user of a
   * sign-in. It is null for a token that was created on a peer.
   */
  ancestor: string | null
  /** The user who opened the unix socket, such as `user root`; null for the holder of a token. */
  user: string | null
  role: Role
  /** The start of the names of the volumes to which the token is limited; null if it is not. */
  prefix: string | null
  /** The ID of the project to which that prefix belongs, which no later project has. */
  project?: number | undefined
  /** The name of the peer that forwarded the request, or null if it arrived directly. */
  via: string | null
}

/**
 * Calls `onEnd` once when the token of a caller has been revoked or has expired. It returns the
 * function that cancels this.
 */
export type CallerWatch = (onEnd: (reason: ShoalError) => void) => () => void

/**
 * Checks that the caller has at least the role `required`. `action` names what it attempts.
 * @throws ShoalError `denied`.
 */
export function requireRole(caller: Caller, required: Role, action: string): void {
  const least = required === 'mirror' && caller.role !== 'mirror' ? 'admin' : required
  if (roles.indexOf(caller.role) >= roles.indexOf(least)) return
  throw new ShoalError('denied', `${action} requires the role ${required}`, {
    why: `token ${caller.token} has the role ${caller.role}`,
    next: `ask an administrator for another token: shoal token create NAME --role ${required}`,
  })
}
