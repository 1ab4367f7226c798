// Creates, lists, revokes and checks the bearer tokens of the remote API. The cluster state holds
// only their SHA-256 hashes. A token has 256 random bits, so a slow hash would add nothing.
import { createHash } from 'node:crypto'
import { ShoalError } from '../common/errors.ts'
import { checkName } from '../common/names.ts'
import { systemRandom } from '../common/random.ts'
import type { Caller, Role } from '../common/roles.ts'
import type { ClusterPort } from '../data/cluster-port.ts'

/** A token without its secret. Times are in RFC 3339 format. */
export interface TokenView {
  name: string
  role: Role
  /** The start of the names of the only volumes that the token may use. */
  prefix: string | null
  /** The limit on the sum of their sizes, in bytes. */
  quota: number | null
  state: 'active' | 'expired'
  created_at: string
  expires_at: string
}

/** The limits of a new token. */
export type TokenLimits = Pick<TokenView, 'prefix' | 'quota'>

const secretBytes = 32
const askForToken = 'ask an administrator for a new one: shoal token create NAME --role ROLE'

/** The token service. */
export class ApiTokens {
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
  }

  /**
   * Creates a token. The result is the only place where its secret appears.
   * @throws ShoalError `exists` if the name is taken; `usage` if it is invalid.
   */
  async create(
    name: string,
    role: Role,
    ttlMs: number,
    limits: TokenLimits = { prefix: null, quota: null },
  ): Promise<TokenView & { token: string }> {
    checkName('token', name)
    const scope = checkScope(role, limits)
    if ((await this.list()).some(one => one.name === name)) {
      throw new ShoalError('exists', `token ${name} already exists`, {
        next: `choose another name, or revoke it first: shoal token revoke ${name}`,
      })
    }
    const token = `shoal_${systemRandom.hex(secretBytes)}`
    const hash = hashOf(token)
    await this.#cluster.propose({
      type: 'create_api_token',
      name,
      hash,
      role,
      ttl_ms: ttlMs,
      scope,
    })
    return { ...(await this.#show(name)), token }
  }

  async list(): Promise<TokenView[]> {
    const [state, nowMs] = await Promise.all([this.#cluster.state(), this.#cluster.nowMs()])
    return state.api_tokens.map(record => ({
      name: record.name,
      role: record.role,
      prefix: record.scope?.prefix ?? null,
      quota: record.scope?.quota_bytes ?? null,
      state: record.expires_ms <= nowMs ? 'expired' : 'active',
      created_at: new Date(record.created_ms).toISOString(),
      expires_at: new Date(record.expires_ms).toISOString(),
    }))
  }

  /** @throws ShoalError `not_found`. */
  async revoke(name: string): Promise<void> {
    await this.#show(name)
    await this.#cluster.propose({ type: 'revoke_api_token', name })
  }

  /**
   * Returns the holder of `token`.
   * @throws ShoalError `unauthorized` if the token is unknown, revoked or expired.
   */
  async authenticate(token: string): Promise<Caller> {
    const state = await this.#cluster.state()
    // The time of this comparison can reveal only a part of a hash, which does not lead to a token.
    const hash = hashOf(token)
    const found = state.api_tokens.find(record => record.hash === hash)
    // A removed peer no longer learns of revocations.
    if (!found || state.removed) {
      throw new ShoalError('unauthorized', 'the token is not valid', {
        why: 'it is mistyped, was revoked, or belongs to another cluster',
        next: `check the token, or ${askForToken}`,
      })
    }
    if (found.expires_ms <= (await this.#cluster.nowMs())) {
      const message = `token ${found.name} expired at ${new Date(found.expires_ms).toISOString()}`
      throw new ShoalError('unauthorized', message, { next: askForToken })
    }
    return {
      token: found.name,
      user: null,
      role: found.role,
      prefix: found.scope?.prefix ?? null,
      via: null,
    }
  }

  async #show(name: string): Promise<TokenView> {
    const found = (await this.list()).find(one => one.name === name)
    if (found) return found
    // The name is not repeated, because it may be a secret that was pasted by mistake.
    throw new ShoalError('not_found', 'no token has this name', {
      next: 'list the tokens: shoal token list',
    })
  }
}

function checkScope(role: Role, { prefix, quota }: TokenLimits) {
  if (prefix === null && quota === null) return null
  if (prefix === null) {
    throw new ShoalError('usage', 'a quota needs a prefix', {
      next: 'add the text with which the names of the volumes begin, as in --prefix k8s-',
    })
  }
  if (role === 'admin') {
    throw new ShoalError('usage', 'an admin token cannot be limited to a prefix', {
      next: 'use the role operator',
    })
  }
  return { prefix: checkName('prefix', prefix), quota_bytes: quota }
}

function hashOf(token: string): string {
  return createHash('sha256').update(token).digest('hex')
}
