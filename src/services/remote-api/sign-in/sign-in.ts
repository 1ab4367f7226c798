// Turns an identity that the provider has verified into an ordinary token (docs/internals/access.md), and
// deletes such tokens when they have expired. The `sign_in.*` routes call it.
import { createHash } from 'node:crypto'
import type { Clock } from '../../../common/clock.ts'
import type { Config } from '../../../common/config.ts'
import { ShoalError, toShoalError } from '../../../common/errors.ts'
import type { Loops } from '../../../common/loop.ts'
import { systemRandom } from '../../../common/random.ts'
import { type Caller, roles } from '../../../common/roles.ts'
import { type Grant, parseSignInTokenName, signInTokenName } from '../../../common/sign-in.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ApiTokenRecord, ClusterState } from '../../../data/state.ts'
import { projects } from '../../../state/documents/projects.ts'
import type { ApiTokens, TokenView } from '../tokens.ts'
import { type Identity, Provider } from './provider.ts'

/** The result of a sign-in. `projects` are those for which the user's groups grant a role. */
export interface SignedIn extends Pick<TokenView, 'name' | 'role' | 'project' | 'expires_at'> {
  token: string
  user: string
  projects: string[]
}

const lifetimeMs = 8 * 3_600_000
/**
 * The most sign-ins of one user. A further sign-in ends the user's oldest one, so that no user can
 * exhaust the cluster's tokens.
 */
export const tokensPerUserMax = 8
/**
 * The most tokens that all sign-ins together may have. The cluster holds 1,024 tokens, and the rest
 * stays free for administrators and drivers.
 */
export const signInTokensMax = 768
const sweepMs = 60_000

/** The sign-in service. */
export class SignIn {
  readonly #cluster: ClusterPort
  readonly #tokens: ApiTokens
  readonly #issuer: string | null
  readonly #grants: ReadonlyMap<string, Grant>
  readonly #provider: Provider | null

  constructor(cluster: ClusterPort, tokens: ApiTokens, config: Config, clock: Clock) {
    this.#cluster = cluster
    this.#tokens = tokens
    const issuer = config['oidc.issuer']
    const client = {
      clientId: config['oidc.client_id'],
      clientSecretFile: config['oidc.client_secret_file'],
      caFile: config['oidc.ca_file'],
      proxy: config['oidc.proxy'],
      scopes: config['oidc.scopes'],
      groupsClaim: config['oidc.groups_claim'],
    }
    this.#issuer = issuer
    this.#grants = config['oidc.groups'] ?? new Map()
    this.#provider = issuer === null ? null : new Provider({ issuer, ...client }, clock)
  }

  /** Returns what the sign-in page shows. Anyone can read it. */
  describe(): { provider: string | null; has_projects: boolean } {
    return {
      provider: this.#issuer && new URL(this.#issuer).hostname,
      has_projects: [...this.#grants.values()].some(one => one.project !== null),
    }
  }

  /**
   * The identity provider of this peer.
   * @throws ShoalError `unsupported` if this peer has none.
   */
  get provider(): Provider {
    if (this.#provider) return this.#provider
    throw new ShoalError('unsupported', 'this peer has no identity provider', {
      next: 'use a token, or have an administrator set oidc.issuer in shoal.toml',
    })
  }

  /**
   * Begins a sign-in as `shoal login` does, and checks the table of groups. Returns what would prevent a
   * sign-in, or null if this peer has no provider.
   */
  async findProblems(): Promise<ShoalError[] | null> {
    if (!this.#provider) return null
    const existing = projects.all(await this.#cluster.state())
    const problem = (message: string, next: string) =>
      new ShoalError('config_invalid', message, { next })
    const problems = [...this.#grants].flatMap(([group, { project }]) =>
      project === null || existing.has(project)
        ? []
        : problem(
            `group ${group} has access to project ${project}, which does not exist`,
            `shoal project create ${project}`,
          ),
    )
    if (this.#grants.size === 0)
      problems.push(problem('no group has access', 'set oidc.groups in shoal.toml'))
    return this.#provider.beginOnDevice().then(
      () => problems,
      thrown => [toShoalError(thrown), ...problems],
    )
  }

  /** Returns the name of a new token for `identity`. */
  nameToken({ subject, user }: Identity): string {
    const hash = createHash('sha256').update(`${this.#issuer}\0${subject}`).digest('hex')
    return signInTokenName({ user, account: hash.slice(0, 12) }, systemRandom.hex(2))
  }

  /**
   * Creates the token `name`, which `nameToken` has returned. See `chooseGrant` for `wanted`.
   * @throws ShoalError `denied` if the user's groups grant nothing; `conflict` if there are too many
   *   sign-ins; `unavailable` without a quorum.
   */
  async admit(identity: Identity, name: string, wanted: string | null): Promise<SignedIn> {
    await this.#cluster.catchUp()
    const state = await this.#cluster.state()
    const existing = projects.all(state)
    const grants = identity.groups
      .flatMap(group => this.#grants.get(group) ?? [])
      .filter(one => one.project === null || existing.has(one.project))
    const grant = chooseGrant(grants, wanted)
    if (!grant) throw noGrant(identity, grants, wanted)
    refuseTooMany(state.api_tokens, name)
    const limits = { prefix: null, quota: null, project: grant.project }
    const created = await this.#tokens.create(name, grant.role, lifetimeMs, limits)
    await this.#endOldest(name)
    const { token, role, project, expires_at } = created
    const { user } = identity
    return { name, token, role, project, expires_at, user, projects: projectsOf(grants) }
  }

  /** Revokes the caller's token. @throws ShoalError `refused` unless a sign-in has created it. */
  async end({ token }: Caller): Promise<void> {
    if (token !== null && parseSignInTokenName(token)) return this.#revoke(token)
    throw new ShoalError('refused', 'this request does not belong to a sign-in', {
      next: 'an administrator ends any other token: shoal token revoke NAME',
    })
  }

  start(loops: Loops): void {
    loops.poll(this.#cluster, {
      task: 'delete expired sign-ins',
      on: 'leader',
      everyMs: sweepMs,
      pass: state => this.sweep(state),
    })
  }

  /** Deletes the expired tokens of sign-ins. */
  async sweep({ api_tokens }: ClusterState): Promise<void> {
    const own = api_tokens.filter(one => parseSignInTokenName(one.name))
    if (own.length === 0) return
    const nowMs = await this.#cluster.nowMs()
    for (const { name, expires_ms } of own) if (expires_ms <= nowMs) await this.#revoke(name)
  }

  async #endOldest(newest: string): Promise<void> {
    const isOlder = ({ name }: ApiTokenRecord) =>
      name !== newest && accountOf(name) === accountOf(newest)
    const older = (await this.#cluster.state()).api_tokens.filter(isOlder)
    older.sort((a, b) => b.created_ms - a.created_ms)
    for (const { name } of older.slice(tokensPerUserMax - 1)) await this.#revoke(name)
  }

  async #revoke(name: string): Promise<void> {
    await this.#tokens.revoke(name).catch(thrown => {
      // Another request has revoked it meanwhile.
      if (!(thrown instanceof ShoalError) || thrown.code !== 'not_found') throw thrown
    })
  }
}

/**
 * Selects the one role and project that a token can have. Unless a project is `wanted`, that is the whole
 * cluster if any group grants it, and otherwise the first project by name. The highest role applies.
 */
export function chooseGrant(grants: readonly Grant[], wanted: string | null): Grant | undefined {
  const hasCluster = grants.some(one => one.project === null)
  const project = wanted ?? (hasCluster ? null : projectsOf(grants)[0])
  const [best] = grants
    .filter(one => one.project === null || one.project === project)
    .sort((a, b) => roles.indexOf(b.role) - roles.indexOf(a.role))
  if (!best || project === undefined) return undefined
  // A project has no administrator.
  return { role: project !== null && best.role === 'admin' ? 'operator' : best.role, project }
}

function accountOf(name: string): string | undefined {
  return parseSignInTokenName(name)?.account
}

/**
 * Refuses a sign-in if the cluster has too many of them. The new token `name` needs no room if it
 * replaces the oldest one of its user.
 */
function refuseTooMany(tokens: readonly ApiTokenRecord[], name: string): void {
  const accounts = tokens.flatMap(one => accountOf(one.name) ?? [])
  const isReplacing = accounts.filter(one => one === accountOf(name)).length >= tokensPerUserMax
  if (accounts.length < signInTokensMax || isReplacing) return
  throw new ShoalError('conflict', `a cluster can have at most ${signInTokensMax} sign-ins`, {
    next: 'sign out elsewhere, or have an administrator revoke some: shoal token list',
  })
}

function projectsOf(grants: readonly Grant[]): string[] {
  return [...new Set(grants.flatMap(one => one.project ?? []))].sort()
}

function noGrant({ user, groups }: Identity, grants: readonly Grant[], wanted: string | null) {
  if (grants.length > 0) {
    return new ShoalError('denied', `user ${user} has no access to project ${wanted}`, {
      next: `choose one of these projects: ${projectsOf(grants).join(', ')}`,
    })
  }
  return new ShoalError('denied', `user ${user} is in no group that has access to this cluster`, {
    why: `the identity provider reports these groups: ${groups.slice(0, 20).join(', ') || 'none'}`,
    next: 'have an administrator list one of your groups in oidc.groups, and create its project if it names one',
  })
}
