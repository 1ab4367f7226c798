// Supplies the credentials for the requests to a bucket: the stored ones, or those that the standard chain
// of AWS finds on this peer.
import { Agent } from 'node:https'
import { getCACertificates } from 'node:tls'
import { ShoalError } from '../../../common/errors.ts'
import { proxyFor } from '../../../common/os/proxy.ts'

/** The credentials with which one request is signed. */
export interface Credentials {
  accessKeyId: string
  secretAccessKey: string
  sessionToken?: string
}

/** A service that issues credentials must not hold a job for longer than a bucket may. */
const timeoutsMs = { connectionTimeout: 10_000, socketTimeout: 30_000 }

/**
 * Returns a function that gives the current credentials. Temporary ones are renewed before they end.
 * That function throws ShoalError `config_invalid` if this peer has none.
 */
export function credentialSource(
  stored: { access_key_id?: string; secret_access_key?: string; proxy?: string | undefined },
  { region, ca }: { region: string; ca: string | null },
): () => Promise<Credentials> {
  const { access_key_id: accessKeyId, secret_access_key: secretAccessKey } = stored
  if (accessKeyId && secretAccessKey) return async () => ({ accessKeyId, secretAccessKey })
  const requestHandler = { ...timeoutsMs, httpsAgent: tokenServiceAgent(region, stored.proxy, ca) }
  const chain = import('@aws-sdk/credential-provider-node').then(({ defaultProvider }) =>
    defaultProvider({ clientConfig: { region, requestHandler } }),
  )
  return async () => {
    try {
      const { accessKeyId, secretAccessKey, sessionToken } = await (await chain)()
      return { accessKeyId, secretAccessKey, ...(sessionToken && { sessionToken }) }
    } catch (thrown) {
      throw new ShoalError('config_invalid', 'the daemon cannot get credentials for S3', {
        why: thrown instanceof Error ? thrown.message : String(thrown),
        next: 'give the daemon of every voter a role or a profile, for example with AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE in its environment',
      })
    }
  }
}

/**
 * Returns the agent for STS and SSO, which takes the bucket's route: the SDK itself uses no proxy. The
 * services for the credentials of an instance or a container are local, and do not use this agent.
 */
function tokenServiceAgent(region: string, chosen: string | undefined, ca: string | null): Agent {
  const { AWS_ENDPOINT_URL_STS, AWS_ENDPOINT_URL } = process.env
  const url = AWS_ENDPOINT_URL_STS || AWS_ENDPOINT_URL || `https://sts.${region}.amazonaws.com`
  const trusted = [...getCACertificates('default'), ...getCACertificates('system')]
  const proxyEnv = { HTTPS_PROXY: chosen ?? (URL.canParse(url) ? proxyFor(url) : undefined) }
  return new Agent({ proxyEnv, ca: ca === null ? trusted : [...trusted, ca] })
}
