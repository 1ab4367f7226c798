// Creates, lists, renews, revokes and checks the bearer tokens of the remote API. The cluster state holds
// only their SHA-256 hashes. A token has 256 random bits, so a slow hash would add nothing.

import { createHash } from 'node:crypto'
import type { Static, TObject } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { checkName } from '../../common/names.ts'
import { systemRandom } from '../../common/random.ts'
import type { Caller, Role } from '../../common/roles.ts'
import { parseSignInTokenName } from '../../common/sign-in.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ApiTokenRecord, ClusterState } from '../../data/state.ts'
import { findProject, projectLookup } from '../../state/documents/projects.ts'
import { creatorOf, lastUseMs } from '../../state/documents/token-uses.ts'
import { refuseIfUnscheduling } from '../../state/schedules/tenant-volumes.ts'
import { refuseLeftovers } from '../cluster/projects/leftovers.ts'
import type { tokenFields } from './schemas.ts'
import { TokenUseLog } from './token-use-log.ts'

/** A token without its secret. Times are in RFC 3339 format. */
export type TokenView = Static<TObject<typeof tokenFields>>

/** The limits of a new token. A `project` stands for its prefix. */
export type TokenLimits = Pick<TokenView, 'prefix' | 'quota'> & { project?: string | null }

const secretBytes = 32
const askForToken = 'ask an administrator for a new one: shoal token create NAME --role ROLE'

/** The token service. */
export class ApiTokens {
  readonly uses: TokenUseLog
  readonly #cluster: ClusterPort

  constructor(cluster: ClusterPort) {
    this.#cluster = cluster
    this.uses = new TokenUseLog(cluster)
  }

  /**
   * Creates a token. The result is the only place where its secret appears. If `creator` has a
   * token, the new one expires no later, and is revoked with it.
   * @throws ShoalError `exists` if the name is taken; `usage` if it is invalid; `not_found` for an
   *   unknown project.
   */
  async create(
    name: string,
    role: Role,
    ttlMs: number,
    limits: TokenLimits = { prefix: null, quota: null },
    creator: Caller | null = null,
  ): Promise<TokenView & { token: string }> {
    checkName('token', name)
    return this.#cluster.change(async state => {
      const scope = checkScope(role, withProjectPrefix(state, limits))
      if (state.api_tokens.some(one => one.name === name)) {
        throw new ShoalError('exists', `token ${name} already exists`, {
          next: `choose another name, or revoke it first: shoal token revoke ${name}`,
        })
      }
      refuseIfUnscheduling(state, { role, scope })
      if (scope && !projectLookup(state)(scope.prefix)) refuseLeftovers(state, scope.prefix)
      const token = `shoal_${systemRandom.hex(secretBytes)}`
      const hash = hashOf(token)
      const lifetime = await this.#lifetimeOf(ttlMs, creator)
      return {
        writes: { type: 'create_api_token', name, hash, role, scope, ...lifetime },
        reply: async ({ state }) => ({ ...(await this.#show(name, state)), token }),
      }
    })
  }

  async list(): Promise<TokenView[]> {
    return this.#views(await this.#cluster.state())
  }

  async #views(state: ClusterState): Promise<TokenView[]> {
    const nowMs = await this.#cluster.nowMs()
    const projectOf = projectLookup(state)
    return state.api_tokens.map(record => ({
      name: record.name,
      fingerprint: record.hash.slice(0, 16),
      role: record.role,
      prefix: record.scope?.prefix ?? null,
      project: (record.scope && projectOf(record.scope.prefix)?.name) ?? null,
      quota: record.scope?.quota_bytes ?? null,
      parent: record.parent ?? null,
      creator: creatorOf(state, record)?.user ?? null,
      state: record.expires_ms <= nowMs ? 'expired' : 'active',
      created_at: new Date(record.created_ms).toISOString(),
      expires_at: new Date(record.expires_ms).toISOString(),
      used_at: isoTime(lastUseMs(state, record)),
    }))
  }

  /**
   * Makes a token valid for `ttlMs` from now, with the same secret. It never shortens a life, and never
   * extends one beyond that of the token's parent or of the `caller`'s token.
   * @throws ShoalError `not_found`; `refused` if one of those limits prevents any extension.
   */
  async renew(name: string, ttlMs: number, caller: Caller | null = null): Promise<TokenView> {
    const own = caller?.token ? await this.#findValid(one => isTokenOf(caller, one)) : null
    const wantedMs = (await this.#cluster.nowMs()) + ttlMs
    const expires_ms = Math.min(wantedMs, own?.record.expires_ms ?? Infinity)
    const { before, after } = await this.#cluster.change(async state => {
      const before = await this.#show(name, state)
      return {
        writes: { type: 'renew_api_token', name, expires_ms },
        reply: async ({ state }) => ({ before, after: await this.#show(name, state) }),
      }
    })
    if (after.expires_at !== before.expires_at || Date.parse(after.expires_at) >= wantedMs)
      return after
    const limiting = expires_ms < wantedMs ? caller?.token : after.parent
    throw new ShoalError('refused', `token ${name} cannot outlive token ${limiting}`, {
      next: `on a peer, without a token: shoal token renew ${limiting}`,
    })
  }

  /**
   * Revokes a token and its descendants, and returns the names of the descendants.
   * @throws ShoalError `not_found`.
   */
  async revoke(name: string): Promise<string[]> {
    return this.#cluster.change(async state => {
      await this.#show(name, state)
      const descendants = state.api_tokens.filter(one => ancestorsOf(state, one).includes(name))
      return {
        writes: { type: 'revoke_api_token', name },
        reply: () => descendants.map(one => one.name),
      }
    })
  }

  /**
   * Returns the holder of `token`.
   * @throws ShoalError `unauthorized` if the token is unknown, revoked or expired.
   */
  async authenticate(token: string): Promise<Caller> {
    // The time of this comparison can reveal only a part of a hash, which does not lead to a token.
    const hash = hashOf(token)
    const { state, record } = await this.#findValid(one => one.hash === hash)
    return {
      token: record.name,
      tokenHash: record.hash,
      ancestor: accountOf(ancestorsOf(state, record), record),
      user: null,
      role: record.role,
      prefix: record.scope?.prefix ?? null,
      project: (record.scope && projectLookup(state)(record.scope.prefix)?.id) ?? undefined,
      via: null,
    }
  }

  /**
   * Checks the caller's token again, for a request that has been running for a while.
   * @throws ShoalError `unauthorized` if the caller has a token, and it is no longer valid.
   */
  async requireValid(caller: Caller): Promise<void> {
    if (caller.token !== null) await this.#findValid(one => isTokenOf(caller, one))
  }

  async #findValid(isWanted: (record: ApiTokenRecord) => boolean) {
    const state = await this.#cluster.state()
    const record = state.api_tokens.find(isWanted)
    // A removed peer no longer learns of revocations.
    if (!record || state.removed) {
      throw new ShoalError('unauthorized', 'the token is not valid', {
        why: 'it is mistyped, was revoked, or belongs to another cluster',
        next: `check the token, sign in again, or ${askForToken}`,
      })
    }
    const nowMs = await this.#cluster.nowMs()
    this.uses.note(record, nowMs)
    if (record.expires_ms <= nowMs) {
      const message = `token ${record.name} expired at ${new Date(record.expires_ms).toISOString()}`
      throw new ShoalError('unauthorized', message, {
        next: parseSignInTokenName(record.name)
          ? 'sign in again, in the console or with: shoal login'
          : `ask an administrator to renew it: shoal token renew ${record.name}`,
      })
    }
    return { state, record }
  }

  /** Returns the fields of the command that tie a new token to the token of its creator. */
  async #lifetimeOf(ttlMs: number, creator: Caller | null) {
    if (!creator?.token) return { ttl_ms: ttlMs }
    const { record } = await this.#findValid(one => isTokenOf(creator, one))
    return { ttl_ms: ttlMs, parent: record.hash }
  }

  async #show(name: string, state: ClusterState): Promise<TokenView> {
    const found = (await this.#views(state)).find(one => one.name === name)
    if (found) return found
    // The name is not repeated, because it may be a secret that was pasted by mistake.
    throw new ShoalError('not_found', 'no token has this name', {
      next: 'list the tokens: shoal token list',
    })
  }
}

function isTokenOf({ tokenHash }: Caller, record: ApiTokenRecord): boolean {
  return record.hash === tokenHash
}

/**
 * Returns the account under which the history counts a token's requests. All sign-ins of a user
 * count as descendants of one token, or each would gain room in the history.
 */
function accountOf(ancestors: readonly string[], { name }: ApiTokenRecord): string | null {
  const first = ancestors.at(-1)
  const signIn = parseSignInTokenName(first ?? name)
  return signIn ? `oidc.${signIn.account}` : (first ?? null)
}

/** Returns the names of a token's parent, of that token's parent, and so on. */
function ancestorsOf({ api_tokens }: ClusterState, { parent }: ApiTokenRecord): string[] {
  if (parent === undefined) return []
  const parents = new Map(api_tokens.map(one => [one.name, one.parent]))
  const names: string[] = []
  for (let name: string | undefined = parent; name !== undefined; name = parents.get(name))
    names.push(name)
  return names
}

function withProjectPrefix(state: ClusterState, limits: TokenLimits): TokenLimits {
  if (!limits.project) return limits
  if (limits.prefix === null)
    return { ...limits, prefix: findProject(state, limits.project).prefix }
  throw new ShoalError('usage', 'a token has either a project or a prefix', {
    next: 'omit the prefix, which the project supplies',
  })
}

function checkScope(role: Role, { prefix, quota }: TokenLimits) {
  if (prefix === null && quota === null) return null
  if (prefix === null) {
    throw new ShoalError('usage', 'a quota needs a prefix', {
      next: 'add the text with which the names of the volumes begin, as in --prefix k8s-',
    })
  }
  if (role === 'admin') {
    throw new ShoalError('usage', 'an admin token cannot be limited to a prefix or a project', {
      next: 'use the role operator',
    })
  }
  return { prefix: checkName('prefix', prefix), quota_bytes: quota }
}

function isoTime(ms: number | null): string | null {
  return ms === null ? null : new Date(ms).toISOString()
}

/** Returns the hash by which the cluster state knows a token, in hexadecimal. */
export function hashOf(token: string): string {
  return createHash('sha256').update(token).digest('hex')
}
