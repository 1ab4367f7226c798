// Manages the other clusters to which mirrors send, and connects to them.

import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import type { ClusterState, MirrorRecord, RemoteRecord } from '../../../data/state.ts'
import { checkCertificates } from '../../credentials/certificates.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { Partner, PartnerAddress } from './partner.ts'
import { partnerOf } from './partner-ids.ts'
import type { RemoteSchema } from './schemas.ts'

/** A remote cluster as the API shows it, without its token. */
export type RemoteView = Static<typeof RemoteSchema>

/** A remote to add. With `replace`, it may exist already. */
export interface NewRemote {
  name: string
  urls: string[]
  token: string
  ca: string | null
  replace: boolean
}

/** The service that adds, removes and connects to remote clusters, which mirrors send to. */
export class Remotes {
  readonly #context: SiteContext
  readonly #dial: (address: PartnerAddress) => Partner
  /** The address that answered last, by the name of the remote. */
  readonly #lastUrl = new Map<string, string>()

  constructor(context: SiteContext, dial: (address: PartnerAddress) => Partner) {
    this.#context = context
    this.#dial = dial
  }

  /**
   * Checks the credentials at the other cluster, and stores them.
   * @throws ShoalError `exists`; `usage` for an invalid address or this cluster itself; the error of
   * the connection.
   */
  async add({ name, urls, token, ca, replace }: NewRemote): Promise<RemoteView> {
    const { cluster } = this.#context
    checkName('remote', name)
    checkCertificates(ca)
    const invalid = urls.find(url => !URL.canParse(url))
    if (invalid !== undefined) {
      throw new ShoalError('usage', `${invalid} is not a valid address`, {
        next: 'give https://HOST:PORT, with an IPv6 address in brackets',
      })
    }
    const refuseTakenName = ({ sites }: ClusterState) => {
      if (replace || sites.remotes.every(one => one.name !== name)) return
      throw new ShoalError('exists', `remote ${name} already exists`, {
        next: 'to change its addresses or its token, repeat the command with --replace',
      })
    }
    refuseTakenName(await cluster.state())
    const { id } = await this.#reach(name, urls, token, ca)
    return this.#save({ name, cluster: id, urls, ca }, token, state => {
      refuseTakenName(state)
      const twin = state.sites.remotes.find(one => one.cluster === id && one.name !== name)
      if (id !== state.cluster_id && !twin) return
      const owner = twin ? `remote ${twin.name}` : 'this cluster'
      throw new ShoalError('usage', `${urls[0]} belongs to ${owner}`, {
        next: 'give the address of a peer of another cluster',
      })
    })
  }

  /**
   * Replaces the certificates to trust, after checking them at the other cluster.
   * @throws ShoalError `not_found`; the errors of `connect`.
   */
  async setCa(name: string, ca: string): Promise<RemoteView> {
    checkCertificates(ca)
    const remote = { ...findRemote(await this.#context.cluster.state(), name), ca }
    const token = await this.#tokenOf(remote)
    await this.connect(remote)
    return this.#save(remote, token, state => {
      if (findRemote(state, name).sealed === remote.sealed) return
      throw new ShoalError('conflict', `remote ${name} was changed meanwhile`, {
        next: 'repeat the command',
      })
    })
  }

  /** Returns the fields of `wanted` in which the remote `name` differs. @throws ShoalError `not_found`. */
  async hiddenDifferences(
    name: string,
    wanted: Pick<NewRemote, 'token' | 'ca'>,
  ): Promise<string[]> {
    const remote = findRemote(await this.#context.cluster.state(), name)
    const hasToken = wanted.token === (await this.#tokenOf(remote))
    const hasCa = wanted.ca?.trim() === remote.ca?.trim()
    return [...(hasToken ? [] : ['token']), ...(hasCa ? [] : ['ca'])]
  }

  /** Stores a remote, provided that `check` passes at the commit. */
  async #save(
    remote: Omit<RemoteRecord, 'sealed'>,
    token: string,
    check: (state: ClusterState) => void,
  ): Promise<RemoteView> {
    const { cluster, secrets } = this.#context
    const save = (sealed: string) =>
      cluster.change(() => ({ type: 'set_remote', remote: { ...remote, sealed } }))
    await cluster.provided(check, () => secrets.store({ token }, save))
    return remoteView(await cluster.state(), remote)
  }

  async #tokenOf({ name, sealed }: RemoteRecord): Promise<string> {
    return (await this.#context.secrets.open<{ token: string }>(sealed, renewal(name))).token
  }

  async list(): Promise<RemoteView[]> {
    const state = await this.#context.cluster.state()
    return state.sites.remotes.map(remote => remoteView(state, remote))
  }

  /**
   * Forgets a remote cluster.
   * @throws ShoalError `not_found`; `busy` while a mirror sends to it.
   */
  async remove(name: string): Promise<void> {
    await this.#context.cluster.change(state => {
      const { cluster } = findRemote(state, name)
      const user = state.sites.mirrors.find(
        one => partnerOf(state, one) === cluster && one.state.role !== 'secondary',
      )
      if (user) {
        throw new ShoalError('busy', `mirror ${user.name} sends to remote ${name}`, {
          next: `delete it first: shoal mirror delete ${user.name}`,
        })
      }
      return { type: 'remove_remote', name }
    })
  }

  /**
   * Returns a peer of the remote that answers.
   * @throws ShoalError `conflict` if another cluster answers; the error of the connection.
   */
  async connect(remote: RemoteRecord): Promise<Partner> {
    const { name, cluster, urls, ca } = remote
    const { partner, id } = await this.#reach(name, urls, await this.#tokenOf(remote), ca)
    if (id === cluster) return partner
    throw new ShoalError(
      'conflict',
      `another cluster than remote ${name} answers at ${partner.url}`,
      {
        next: `correct the address: ${renewal(name)}`,
      },
    )
  }

  async #reach(name: string, urls: string[], token: string, ca: string | null) {
    const start = Math.max(0, urls.indexOf(this.#lastUrl.get(name) ?? ''))
    const errors: ShoalError[] = []
    for (const url of [...urls.slice(start), ...urls.slice(0, start)]) {
      const partner = this.#dial({ url, token, ca: ca ?? undefined })
      try {
        const { id } = await partner.identify()
        this.#lastUrl.set(name, url)
        return { partner, id }
      } catch (thrown) {
        if (!(thrown instanceof ShoalError)) throw thrown
        errors.push(thrown)
      }
    }
    throw explainFailure(name, errors.find(one => one.status < 500) ?? errors[0]!)
  }
}

/**
 * Turns the failure of a request to a remote into an error for the operator. It replaces the codes
 * of refused credentials, which would seem to describe the caller's own.
 */
function explainFailure(name: string, { status, message, why }: ShoalError): ShoalError {
  if (status >= 500) {
    return new ShoalError('unavailable', `remote ${name} cannot be reached`, {
      why: why ? `${message}: ${why}` : message,
      next: 'check the link, the firewall and the health of that cluster',
    })
  }
  return new ShoalError('refused', `the credentials for remote ${name} do not work`, {
    why: why ? `${message}: ${why}` : message,
    next: `at the other cluster, save the output of "shoal cluster ca" and of "shoal token create NAME --role mirror"; then here: ${renewal(name)}; if only its CA has changed: shoal remote add ${name} --replace --remote-ca-file FILE`,
  })
}

function renewal(name: string): string {
  return `shoal remote add ${name} --url URL --remote-token-file FILE --remote-ca-file FILE --replace`
}

function remoteView(
  state: ClusterState,
  { name, cluster, urls }: Omit<RemoteRecord, 'sealed'>,
): RemoteView {
  const mirrors = state.sites.mirrors
    .filter(one => partnerOf(state, one) === cluster)
    .map(one => one.name)
  return { name, cluster_id: cluster, urls, mirrors }
}

/**
 * Returns the record of the remote cluster `name`.
 * @throws ShoalError `not_found`.
 */
export function findRemote({ sites }: ClusterState, name: string): RemoteRecord {
  const remote = sites.remotes.find(one => one.name === name)
  if (remote) return remote
  throw new ShoalError('not_found', `remote ${name} does not exist`, {
    next: 'list the remotes: shoal mirror list --remotes',
  })
}

/**
 * Returns the remote that has the other side of a mirror.
 * @throws ShoalError `not_found`, as after the first promotion of a secondary.
 */
export function remoteOf(state: ClusterState, mirror: MirrorRecord): RemoteRecord {
  const remote = state.sites.remotes.find(one => one.cluster === partnerOf(state, mirror))
  if (remote) return remote
  throw new ShoalError('not_found', `no remote leads to cluster ${mirror.partner_name}`, {
    next: `create a token with the role mirror there; then here: shoal remote add ${mirror.partner_name} --url URL --remote-token-file FILE --remote-ca-file FILE`,
  })
}
