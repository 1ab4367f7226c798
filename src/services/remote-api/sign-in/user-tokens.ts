// The tokens that belong to a user of the identity provider: those of the sign-ins, their descendants, and
// the lasting ones that the user has created (docs/internals/access.md). The `token.*` routes call it.
import { ShoalError } from '../../../common/errors.ts'
import type { Caller } from '../../../common/roles.ts'
import { parseSignInTokenName, readableUser, type SignInName } from '../../../common/sign-in.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ApiTokenRecord, ClusterState } from '../../../data/state.ts'
import { creatorOf, tokenCreators } from '../../../state/documents/token-uses.ts'
import { type ApiTokens, hashOf } from '../tokens.ts'

/** The names of all tokens of a user. `lasting` lists those among them that outlast a sign-in. */
export interface UserTokenNames {
  tokens: string[]
  lasting: string[]
}

/**
 * Creates, renews and revokes the API tokens of users who have signed in through the identity
 * provider.
 */
export class UserTokens {
  readonly #cluster: ClusterPort
  readonly #tokens: ApiTokens

  constructor(cluster: ClusterPort, tokens: ApiTokens) {
    this.#cluster = cluster
    this.#tokens = tokens
  }

  /**
   * Creates an API token that outlasts the sign-in of its `creator`.
   * @throws ShoalError `denied` for the role admin, and for a creator with another kind of token.
   */
  async createLasting(
    ...[name, role, ttlMs, limits, creator]: Required<Parameters<ApiTokens['create']>>
  ) {
    if (!creator?.token) return this.#tokens.create(name, role, ttlMs, limits)
    const user = parseSignInTokenName(creator.token)
    if (!user || role === 'admin') {
      throw new ShoalError(
        'denied',
        user
          ? 'a lasting token cannot have the role admin'
          : 'only a sign-in can create a lasting token',
        {
          why: 'a stolen token could otherwise outlast its revocation',
          next: user
            ? 'use the role operator, or create the token on a peer'
            : 'shoal login; or create the token on a peer',
        },
      )
    }
    const created = await this.#tokens.create(name, role, ttlMs, limits)
    try {
      await this.#record(name, { ...user, hash_start: hashOf(created.token).slice(0, 16) })
      // `revoke` ends the sign-ins first, so it either finds this record or makes this check fail.
      await this.#tokens.requireValid(creator)
    } catch (thrown) {
      // If this fails too, the secret has still not left this peer.
      await this.#tokens.revoke(name).catch(() => undefined)
      throw thrown
    }
    return { ...created, creator: user.user }
  }

  /**
   * Extends an API token. A user who has signed in can extend a lasting token beyond the end of
   * that sign-in.
   */
  async renew(name: string, ttlMs: number, caller: Caller) {
    const state = await this.#cluster.state()
    const isLasting = state.api_tokens.some(one => one.name === name && creatorOf(state, one))
    const isFree = isLasting && parseSignInTokenName(caller.token ?? '') !== null
    return this.#tokens.renew(name, ttlMs, isFree ? null : caller)
  }

  /**
   * Revokes all tokens of a user, who is given by name or by account. Their descendants end with them.
   * @throws ShoalError `not_found` if there are none; `conflict` if several accounts have that name.
   */
  async revoke(user: string, isDryRun: boolean): Promise<UserTokenNames> {
    const account = findAccount(user, await this.#cluster.state())
    const result: UserTokenNames = { tokens: [], lasting: [] }
    for (const isLasting of [false, true]) {
      const state = await this.#cluster.state()
      const own = state.api_tokens.filter(one => ownerOf(one, state)?.account === account)
      for (const { name } of own.filter(one => Boolean(creatorOf(state, one)) === isLasting)) {
        result.tokens.push(name, ...(isDryRun ? [] : await this.#revoke(name)))
        if (isLasting) result.lasting.push(name)
      }
    }
    return result
  }

  /**
   * Revokes a token if it still exists. A user who signs out meanwhile must not interrupt the
   * revocation of the other tokens.
   */
  #revoke(name: string): Promise<string[]> {
    return this.#tokens.revoke(name).catch(thrown => {
      if (thrown instanceof ShoalError && thrown.code === 'not_found') return []
      throw thrown
    })
  }

  /**
   * Records the user who has created a token, and deletes the records of tokens that no longer
   * exist.
   */
  #record(name: string, creator: SignInName & { hash_start: string }): Promise<unknown> {
    return this.#cluster.change(state => {
      const existing = new Set(state.api_tokens.map(one => one.name))
      const ended = [...tokenCreators.all(state).keys()].filter(
        one => one !== name && !existing.has(one),
      )
      const deletions = ended
        .slice(0, deletionsMax)
        .map(one => tokenCreators.write(state, one, undefined))
      return [tokenCreators.write(state, name, creator), ...deletions]
    })
  }
}

/** The most old records that one command deletes, because it has room for only so many writes. */
const deletionsMax = 8

function ownerOf(token: ApiTokenRecord, state: ClusterState): SignInName | null {
  return parseSignInTokenName(token.name) ?? creatorOf(state, token)
}

/**
 * Returns the account that `user` names, as an account or as a user's name. An account takes
 * precedence, because a user may be able to choose another's account as a name.
 */
function findAccount(user: string, state: ClusterState): string {
  const owners = state.api_tokens.flatMap(one => ownerOf(one, state) ?? [])
  if (owners.some(one => one.account === user)) return user
  const accounts = [
    ...new Set(owners.filter(one => one.user === readableUser(user)).map(one => one.account)),
  ]
  if (accounts.length === 1) return accounts[0]!
  if (accounts.length === 0)
    throw new ShoalError('not_found', `user ${user} has no token`, { next: 'shoal token list' })
  throw new ShoalError('conflict', `${accounts.length} accounts have the name ${user}`, {
    next: `give one of them instead of the name: ${accounts.join(', ')}`,
  })
}
