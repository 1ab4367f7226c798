// The API routes for a sign-in with OpenID Connect. All but the last need no token.

import { Type } from 'typebox'
import { ShoalError } from '../../common/errors.ts'
import { roles } from '../../common/roles.ts'
import { parseSignInTokenName } from '../../common/sign-in.ts'
import type { Identity } from '../../services/remote-api/sign-in/provider.ts'
import { DeviceAttemptSchema } from '../../services/remote-api/sign-in/schemas.ts'
import { define, definePublic, type PublicInput } from '../route.ts'
import { Model, Name, Nullable, OrNull, Secret } from './schemas.ts'

const Text = Type.String({ minLength: 1, maxLength: 8_192 })
const secretFields = { state: Secret(Text), nonce: Secret(Text), verifier: Secret(Text) }
const Project = OrNull(Name)

const SignedIn = Model('SignedIn', {
  token: Secret(Type.String({ description: 'the secret, which only this reply contains' })),
  name: Type.String({ description: 'the name of the token' }),
  user: Type.String(),
  role: Type.Enum([...roles]),
  project: Nullable(Type.String({ description: 'null stands for the whole cluster' })),
  projects: Type.Array(Type.String(), { description: "those of the user's groups" }),
  expires_at: Type.String(),
})

/**
 * Completes a sign-in by creating the user's token. The history records the outcome with the user's
 * exact identity, because the token's name only abridges it.
 */
function admit(
  { services: { signIn, history }, address }: PublicInput<unknown>,
  identity: Identity,
  project: string | null,
) {
  const name = signIn.nameToken(identity)
  const { user, subject } = identity
  const entry = history.identify({
    actor: `token ${name}`,
    // All attempts of a user share one account, so that they cannot displace the entries of others.
    account: `token oidc.${parseSignInTokenName(name)!.account}`,
    origin: address,
    operation: 'sign_in',
    input: JSON.stringify({ user, subject, ...(project && { project }) }),
  })
  return history.recordOutcome(entry, () => signIn.admit(identity, name, project))
}

function parseUrl(text: string): URL {
  const url = URL.parse(text)
  if (url?.protocol === 'https:') return url
  throw new ShoalError('bad_request', 'the address of the console must be an https URL')
}

/** The `sign_in.*` routes. */
export const signInRoutes = {
  'sign_in.show': definePublic(
    {
      endpoint: 'GET /v1/sign-in',
      summary: 'Show whether users can sign in with an identity provider',
      reply: Type.Object({
        provider: Nullable(Type.String({ description: 'its host name' })),
        has_projects: Type.Boolean({ description: 'some groups are limited to a project' }),
      }),
    },
    async ({ services }) => services.signIn.describe(),
  ),
  'sign_in.begin_browser': definePublic(
    {
      endpoint: 'POST /v1/sign-in/browser',
      summary: 'Begin a sign-in with an authorization code; keep the secrets, and go to the URL',
      body: Type.Object({ redirect_uri: Text }),
      reply: Type.Object({ url: Type.String(), ...secretFields }),
    },
    ({ services, body }) =>
      services.signIn.provider.beginInBrowser(parseUrl(body.redirect_uri).href),
  ),
  'sign_in.finish_browser': definePublic(
    {
      endpoint: 'POST /v1/sign-in/browser/finish',
      summary:
        'Exchange the URL to which the provider has redirected, and the secrets, for a token',
      body: Type.Object({ url: Secret(Text), ...secretFields, project: Project }),
      reply: SignedIn,
    },
    async input => {
      const { url, project, ...secrets } = input.body
      const identity = await input.services.signIn.provider.finishInBrowser(parseUrl(url), secrets)
      return admit(input, identity, project)
    },
  ),
  'sign_in.begin_device': definePublic(
    {
      endpoint: 'POST /v1/sign-in/device',
      summary: 'Begin a sign-in with a device code; show the URL and the code to the user',
      reply: DeviceAttemptSchema,
    },
    ({ services }) => services.signIn.provider.beginOnDevice(),
  ),
  'sign_in.poll_device': definePublic(
    {
      endpoint: 'POST /v1/sign-in/device/poll',
      summary: 'Exchange a device code for a token, if the user has approved it',
      body: Type.Object({ device_code: Secret(Text), project: Project }),
      reply: Type.Object({
        signed_in: Nullable(SignedIn),
        slow_down: Type.Boolean({ description: 'add 5 s to the interval' }),
      }),
    },
    async input => {
      const result = await input.services.signIn.provider.pollDevice(input.body.device_code)
      if (typeof result === 'string') return { signed_in: null, slow_down: result === 'slow_down' }
      return { signed_in: await admit(input, result, input.body.project), slow_down: false }
    },
  ),
  'sign_in.end': define(
    {
      endpoint: 'DELETE /v1/sign-in',
      summary: "Sign out, which revokes the caller's token if a sign-in has created it",
      role: 'viewer',
    },
    async ({ services, caller }) => {
      await services.signIn.end(caller)
      return null
    },
  ),
}
