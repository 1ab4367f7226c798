// Talks to the OpenID Connect provider, and returns the identity that it has verified. The client holds the
// secrets of its own attempt, so a peer keeps no state, and another peer can complete what one has begun.
// `SignIn` calls it. The library is loaded on first use, because most clusters have no provider.

import type * as Library from 'openid-client'
import type { Static } from 'typebox'
import type { Clock } from '../../../common/clock.ts'
import { ShoalError } from '../../../common/errors.ts'
import { loadTextFile } from '../../../common/os/bounded-input.ts'
import { providerFetch } from './provider-fetch.ts'
import type { DeviceAttemptSchema } from './schemas.ts'

/** The settings of the section `oidc`. */
export interface ProviderSettings {
  issuer: string
  clientId: string
  clientSecretFile: string | null
  caFile: string | null
  proxy: string | null
  scopes: string
  groupsClaim: string
}

/** A user, as the provider describes them. Only `subject` is certain to be unique. */
export interface Identity {
  subject: string
  user: string
  groups: string[]
}

/** What ties the provider's response to the browser that has asked for it. */
export interface BrowserSecrets {
  state: string
  nonce: string
  /** The code verifier of PKCE (RFC 7636). */
  verifier: string
}

/** A started device grant (RFC 8628, section 3.2). */
export type DeviceAttempt = Static<typeof DeviceAttemptSchema>

/** Why a device grant has no result yet (RFC 8628, section 3.5). */
export type DeviceDelay = 'authorization_pending' | 'slow_down'

type Tokens = Library.TokenEndpointResponse & Library.TokenEndpointResponseHelpers
type Step<T> = (library: typeof Library, client: Library.Configuration) => Promise<T>

const deviceGrant = 'urn:ietf:params:oauth:grant-type:device_code'
/**
 * The time limit of one request to the provider. Four in a row must end before the client of the
 * API gives up.
 */
const timeoutS = 7
const metadataLifetimeMs = 60_000

/**
 * A client of one OpenID Connect identity provider. Its methods throw `denied` if the provider
 * refuses or its response fails a check, `unavailable` if it cannot be reached, and
 * `config_invalid` if one of its files cannot be read.
 */
export class Provider {
  readonly #settings: ProviderSettings
  readonly #clock: Clock
  #discovered: { metadata: Library.ServerMetadata; atMs: number } | undefined

  constructor(settings: ProviderSettings, clock: Clock) {
    this.#settings = settings
    this.#clock = clock
  }

  /** Returns the URL to which the browser must go. The provider checks `redirectUri`. */
  beginInBrowser(redirectUri: string): Promise<BrowserSecrets & { url: string }> {
    return this.#run(async (library, client) => {
      const state = library.randomState()
      const nonce = library.randomNonce()
      const verifier = library.randomPKCECodeVerifier()
      const url = library.buildAuthorizationUrl(client, {
        redirect_uri: redirectUri,
        scope: this.#settings.scopes,
        code_challenge: await library.calculatePKCECodeChallenge(verifier),
        code_challenge_method: 'S256',
        state,
        nonce,
      })
      return { url: url.href, state, nonce, verifier }
    })
  }

  /** Redeems the code in `url`, to which the provider has sent the browser back. */
  finishInBrowser(url: URL, { state, nonce, verifier }: BrowserSecrets): Promise<Identity> {
    return this.#run(async (library, client) => {
      const checks = { expectedState: state, expectedNonce: nonce, pkceCodeVerifier: verifier }
      const tokens = await library.authorizationCodeGrant(client, url, checks)
      return this.#identify(library, client, tokens)
    })
  }

  /**
   * Begins a sign-in with the device grant. The returned `device_code` also holds the verifier of
   * PKCE, so that clients need not know of that.
   */
  beginOnDevice(): Promise<DeviceAttempt> {
    return this.#run(async (library, client) => {
      // RFC 8628 has no PKCE, but Keycloak demands it. Others must ignore it (RFC 6749, section 3.1).
      // See test/upstream-faults/keycloak-device-grant-needs-pkce.sh.
      const verifier = library.randomPKCECodeVerifier()
      const begun = await library.initiateDeviceAuthorization(client, {
        scope: this.#settings.scopes,
        code_challenge: await library.calculatePKCECodeChallenge(verifier),
        code_challenge_method: 'S256',
      })
      return {
        device_code: `${verifier} ${begun.device_code}`,
        user_code: begun.user_code,
        url: begun.verification_uri_complete ?? begun.verification_uri,
        interval_ms: 1_000 * (begun.interval ?? 5),
        expires_in_ms: 1_000 * begun.expires_in,
      }
    })
  }

  /** Asks once whether the user has approved the grant. */
  pollDevice(code: string): Promise<Identity | DeviceDelay> {
    const [, code_verifier, device_code = code] = /^(\S+) (.+)$/.exec(code) ?? []
    const grant = { device_code, ...(code_verifier && { code_verifier }) }
    return this.#run(async (library, client) => {
      try {
        const tokens = await library.genericGrantRequest(client, deviceGrant, grant)
        return await this.#identify(library, client, tokens)
      } catch (thrown) {
        const error = thrown instanceof library.ResponseBodyError ? thrown.error : null
        if (error === 'authorization_pending' || error === 'slow_down') return error
        throw thrown
      }
    })
  }

  /**
   * Returns the user's name and groups, from the ID token or else from UserInfo. Many providers put
   * them only into the latter.
   */
  async #identify(library: typeof Library, client: Library.Configuration, tokens: Tokens) {
    const { groupsClaim } = this.#settings
    const verified = tokens.claims()
    if (!verified) throw new Error('there is no ID token; oidc.scopes must include openid')
    const isComplete =
      claimAt(verified, groupsClaim) !== undefined && nameIn(verified) !== undefined
    const more =
      isComplete || !client.serverMetadata().userinfo_endpoint
        ? {}
        : await library.fetchUserInfo(client, tokens.access_token, verified.sub)
    const claims: Record<string, unknown> = { ...more, ...verified }
    const listed = claimAt(verified, groupsClaim) ?? claimAt(more, groupsClaim)
    const groups = [listed].flat().filter(one => typeof one === 'string')
    return { subject: verified.sub, user: nameIn(claims) ?? verified.sub, groups }
  }

  async #run<T>(step: Step<T>): Promise<T> {
    const library = await import('openid-client')
    const { issuer, clientId, clientSecretFile, caFile, proxy } = this.#settings
    const secret = await readSetting('oidc.client_secret_file', clientSecretFile)
    const send = providerFetch({ ca: await readSetting('oidc.ca_file', caFile), proxy })
    const metadata = await this.#discover(library, send).catch(thrown => {
      throw unreachable(issuer, thrown)
    })
    const client = new library.Configuration(
      metadata,
      clientId,
      undefined,
      authenticationOf(library, metadata, secret),
    )
    client.timeout = timeoutS
    client[library.customFetch] = send
    // A new configuration fetches the keys again, so their rotation takes effect at once.
    library.enableNonRepudiationChecks(client)
    return step(library, client).catch(thrown => {
      throw isNetworkError(thrown) ? unreachable(issuer, thrown) : refused(thrown)
    })
  }

  async #discover(
    library: typeof Library,
    send: Library.CustomFetch,
  ): Promise<Library.ServerMetadata> {
    const { issuer, clientId } = this.#settings
    const atMs = this.#clock.monotonicMs()
    const last = this.#discovered
    if (last && atMs - last.atMs < metadataLifetimeMs) return last.metadata
    const options = { timeout: timeoutS, [library.customFetch]: send }
    const found = await library.discovery(new URL(issuer), clientId, undefined, undefined, options)
    // The spread leaves out the helper functions, which a configuration could not copy.
    this.#discovered = { metadata: { ...found.serverMetadata() }, atMs }
    return this.#discovered.metadata
  }
}

/** Reads a file again for each step, so that it can be replaced. `key` is its setting. */
async function readSetting(key: string, path: string | null): Promise<string | null> {
  if (path === null) return null
  try {
    return await loadTextFile(path, 'key')
  } catch (thrown) {
    throw new ShoalError('config_invalid', `this peer cannot read the file of ${key}`, {
      why: (thrown as NodeJS.ErrnoException).code ?? null,
      next: `have an administrator check ${key} in shoal.toml`,
    })
  }
}

/**
 * Returns the claim at a path such as `realm_access.roles`. A name may contain dots itself, as a URL or
 * the ID of a client does, so the longest name that exists is taken at each level.
 */
export function claimAt(claims: unknown, path: string): unknown {
  if (typeof claims !== 'object' || claims === null) return undefined
  const [name] = Object.keys(claims)
    .filter(one => path === one || path.startsWith(`${one}.`))
    .sort((a, b) => b.length - a.length)
  if (name === undefined) return undefined
  const value = (claims as Record<string, unknown>)[name]
  return name === path ? value : claimAt(value, path.slice(name.length + 1))
}

/**
 * Returns how this client authenticates at the token endpoint. Basic authentication is the default
 * of OpenID Connect Core, section 9.
 */
function authenticationOf(
  library: typeof Library,
  { token_endpoint_auth_methods_supported: methods }: Library.ServerMetadata,
  secret: string | null,
): Library.ClientAuth {
  if (secret === null) return library.None()
  const hasBasic = methods?.includes('client_secret_basic') ?? true
  return hasBasic ? basicAuthentication(secret) : library.ClientSecretPost(secret)
}

/**
 * RFC 6749, section 2.3.1, has the server decode the credentials, but GitLab compares them as they are. The
 * library would encode the `-` in each of its secrets. Leaving `-`, `_` and `.` alone suits both kinds of
 * server, whereas the form would be refused by those that hold a client to its registered method.
 */
function basicAuthentication(secret: string): Library.ClientAuth {
  return (_server, { client_id }, _body, headers) => {
    const credentials = [client_id, secret].map(encodeURIComponent).join(':')
    headers.set('authorization', `Basic ${btoa(credentials)}`)
  }
}

function nameIn(claims: Record<string, unknown>): string | undefined {
  return [claims.preferred_username, claims.email].find(
    (one): one is string => typeof one === 'string' && one !== '',
  )
}

/** The fields that the library's errors and those of `fetch` may have. */
type Failure = Error & { code?: string; error?: string; error_description?: string }

function isNetworkError({ message, code }: Failure): boolean {
  const codes = ['OAUTH_TIMEOUT', 'OAUTH_RESPONSE_IS_NOT_CONFORM', 'OAUTH_RESPONSE_IS_NOT_JSON']
  return message === 'fetch failed' || codes.includes(code ?? '')
}

/**
 * Returns a short, printable reason for a failure. Anyone can read this text, and the caller can
 * choose parts of it.
 */
function describe({ error, error_description, message, cause }: Failure): string {
  const answer = error && [error, error_description].filter(Boolean).join(': ')
  const text = answer ?? (cause instanceof Error ? cause.message : message)
  return text.replace(/[^ -~]+/g, ' ').slice(0, 200)
}

function unreachable(issuer: string, thrown: Failure): ShoalError {
  return new ShoalError('unavailable', `this peer cannot use the identity provider ${issuer}`, {
    why: describe(thrown),
    next: 'retry later, or use a token; existing tokens keep working',
  })
}

function refused(thrown: Failure): ShoalError {
  return new ShoalError('denied', 'the identity provider has not confirmed the sign-in', {
    why: describe(thrown),
    next: 'sign in again; if that fails too, have an administrator check [oidc] in shoal.toml',
  })
}
